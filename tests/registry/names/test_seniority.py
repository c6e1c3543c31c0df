"""The newest connection wins: among replacements, and among processes that regain a name. And the limit for regaining it."""

import asyncio
from typing import Any

import pytest

from quorate import Claim, ClaimLost, ConfigError, NameTaken
from quorate.core import Codec, Pid, Process
from quorate.jepsen_like import Simulation
from quorate.registry.names.origins import decode_origin
from quorate.registry.names.registration import Scope, encode_record, rank_in
from quorate.registry.names.seniority import PLAIN, Rank
from quorate.registry.records.keys import NAMES
from tests.registry.groups.support import Box, alive, box, owner, simulated
from tests.registry.names.test_operations import both_scopes
from tests.registry.names.test_origins import STORED
from tests.registry.names.test_registry import Names
from tests.registry.names.test_replacements import claim_on
from tests.registry.support import TIMING, next_write
from tests.support import run, turns

HOURS_S = 7200
gateways = simulated(nodes=4, members=3)  # n1 is the only voter


def test_the_rank_is_stored_in_the_field_that_earlier_releases_ignore() -> None:
    pid = Pid("a@127.0.0.1:9101", 1, 2)
    record = encode_record(Codec(), pid, "m", 5, STORED, Rank(7, 9))
    assert Codec().decode(record) == [pid, "m", 5, [7, 9], STORED] and decode_origin(record)
    assert rank_in(record) == (7, 9) and rank_in(encode_record(Codec(), pid, "m", 5)) is PLAIN


@pytest.mark.parametrize("taken", [False, True])
@pytest.mark.parametrize("many", [False, True])
@gateways
async def test_a_delayed_replacement_leaves_the_name_to_one_that_began_later(
    sim: Simulation, taken: bool, many: bool
) -> None:
    if taken:
        await claim_on(sim, "n4")
    registry, ref = sim.node("n2").registry, await box(sim, "n2")
    await sim.run_for(0.1)
    sim.hold("n2", "n1")
    if many:
        older: Any = sim.start("n2", registry.register_many([("x", ref)], replace=True))
    else:
        older = asyncio.gather(claim_on(sim, "n2", replace=True), return_exceptions=True)
    await sim.run_for(0.01)
    newer = await claim_on(sim, "n3", replace=True)
    await sim.start("n3", sim.node("n3").registry.register("x", newer.pid, metadata="keeps its rank"))
    sim.release("n2", "n1")
    (refused,) = await older
    assert isinstance(refused, NameTaken) and refused.owner == newer.pid and newer.valid()


@gateways
async def test_the_order_in_which_requests_arrive_does_not_count(sim: Simulation) -> None:
    await claim_on(sim, "n4")
    await sim.run_for(0.1)
    sim.crash("n4")
    sim.hold("n2", "n1")
    older = claim_on(sim, "n2", replace=True)
    await sim.run_for(0.01)
    newer = claim_on(sim, "n3", replace=True)
    await sim.run_for(0.2)
    sim.release("n2", "n1")
    with pytest.raises(NameTaken):
        await older
    assert (await newer).valid()


@both_scopes
@gateways
async def test_a_wrong_clock_locks_no_device_out(sim: Simulation, scope: Scope) -> None:
    sim.jump("n2", HOURS_S)
    sim.jump("n3", 0.1)
    for short in "n2", "n3", "n4", "n2":
        assert (await claim_on(sim, short, scope=scope, replace=True)).valid()
        await sim.run_for(0.02)
    sim.jump("n2", -2 * HOURS_S)
    assert (await claim_on(sim, "n2", scope=scope, replace=True)).valid()
    assert sim.node("n2").registry.lowlevel.claim_counts()[scope] == (1, 2, 0)


@both_scopes
@pytest.mark.parametrize("state", ["lags", "starts"])
@gateways
async def test_nor_does_it_through_a_node_that_has_not_seen_the_claim(
    sim: Simulation, scope: Scope, state: str
) -> None:
    sim.jump("n2", HOURS_S)
    if state == "lags":
        await claim_on(sim, "n3", scope=scope)
        await sim.start("n3", sim.node("n3").registry.unregister("x", scope=scope))
        await sim.run_for(0.1)
        sim.hold("n1", "n3")
        sim.hold("n2", "n3")
    else:
        sim.kill("n3")
    old = await claim_on(sim, "n2", scope=scope, replace=True)
    if state == "starts":
        sim.restart("n3")
        while not sim.ready("n3"):
            await sim.run_for(0.001)
    new = claim_on(sim, "n3", scope=scope, replace=True)
    await sim.run_for(0.05)
    sim.release("n1", "n3")
    sim.release("n2", "n3")
    await new
    await sim.run_for(0.5)
    assert new.result().valid() and not old.valid()


@pytest.mark.parametrize("order", [("n2", "n3"), ("n3", "n2")])
@gateways
async def test_after_a_partition_the_later_replacement_keeps_an_available_name(
    sim: Simulation, order: tuple[str, str]
) -> None:
    sim.isolate("n2")
    older, newer = [await claim_on(sim, short, scope="available", replace=True) for short in order]
    assert older.valid() and newer.valid()
    sim.heal()
    await sim.run_for(3)
    assert newer.valid() and not older.valid()
    assert sim.node(order[0]).registry.lowlevel.claim_counts()["available"] == (0, 0, 1)


@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("back", ["ab", "ba"])
def test_of_two_that_regain_a_name_the_later_keeps_it(back: str, replace: bool) -> None:
    async def main() -> None:
        async with Names() as names:
            claims = {}
            for letter in "ab":
                pid = names.sleeper(letter)
                claims[letter] = await names[letter].register("x", pid, on_lost="regain", replace=replace)
                names.cut_off(letter)
                await names.clock.pass_time(2 * TIMING.session_ttl_s)
            for letter in back:
                names.heal(letter)
                await names.clock.pass_time(2)
            assert [claim.pid for claim in names["b"].claims()] == [claims["b"].pid]
            assert names.nodes["a"].process_info(claims["a"].pid) is None

    run(main())


@gateways
async def test_a_process_does_not_regain_a_name_that_it_has_seen_replaced(sim: Simulation) -> None:
    old = await owner(sim, "n2", "x", on_lost="regain")
    await sim.run_for(0.1)
    sim.hold("n2", "n1", one_way=True)
    new = await claim_on(sim, "n3", replace=True)
    await sim.start("n3", sim.node("n3").registry.unregister(new))
    sim.release("n2", "n1", one_way=True)
    await sim.run_for(3)
    assert not alive(sim, old)


@gateways
async def test_a_cut_off_node_lets_its_processes_go_one_by_one(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    registry, refs = sim.node("n2").registry, [await box(sim, "n2") for _ in range(20)]
    patient = await owner(sim, "n2", "patient", on_lost="regain")
    registering = registry.register_many(enumerate(refs), on_lost="regain", regain_for_s=10)
    claim, *_ = await sim.start("n2", registering)
    assert isinstance(claim, Claim)
    sim.isolate("n2")
    await sim.start("n2", claim.lost())
    left = []
    for seconds in 4.9, 2.6, 2.6:
        await sim.run_for(seconds)
        left.append(sum(alive(sim, ref) for ref in refs))
    assert left[0] == 20 and 3 < left[1] < 17 and left[2] == 0 and alive(sim, patient)
    assert "lose: 21." in caplog.text and 'on_lost="pause"' not in caplog.text


@gateways
async def test_each_loss_has_a_limit_of_its_own(sim: Simulation) -> None:
    ref = await owner(sim, "n2", "x", on_lost="regain", regain_for_s=12)
    for _ in range(3):
        sim.isolate("n2")
        await sim.run_for(4)
        sim.heal()
        await sim.run_for(4)
    assert len(await sim.start("n2", ref.call(Box.read))) == 6 and sim.node("n2").registry.claims()


def test_a_name_that_is_regained_after_the_limit_is_given_up() -> None:
    got: list[Any] = []

    async def trapping(self: Process) -> None:
        self.trap_exits = True
        while True:
            got.append(await self.receive())

    async def main() -> None:
        async with Names() as names:
            await names["c"].register("x", names.nodes["c"].spawn(trapping), on_lost="regain", regain_for_s=8)
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s + 0.5)
            next_write(names.stores["c"], NAMES, "succeeds", after=(reply := asyncio.Event()).wait)
            names.heal("c")
            await names.clock.pass_time(9)
            assert await names["a"].whereis("x")
            reply.set()
            await turns(60)
            assert await names["a"].whereis("x") is None and not names["c"].claims()
            assert len(got) == 2 and isinstance(got[1].reason, ClaimLost)

    run(main())


@simulated(nodes=1)
async def test_a_wrong_limit_is_refused(sim: Simulation) -> None:
    with pytest.raises(ConfigError, match='limit for on_lost="regain"'):
        await claim_on(sim, "n1", regain_for_s=5)
    for wrong in 0, -1, True, "5", (20, 40), float("nan"):
        with pytest.raises(ConfigError, match="seconds above 0"):
            await claim_on(sim, "n1", on_lost="regain", regain_for_s=wrong)


@gateways
async def test_a_beaten_replacer_of_an_available_name_learns_of_the_later_one(sim: Simulation) -> None:
    await claim_on(sim, "n2", replace=True, scope="available")
    await sim.run_for(1)
    sim.hold("n3", "n2")
    older = claim_on(sim, "n3", replace=True, scope="available")
    await sim.run_for(0.6)
    newer = claim_on(sim, "n3", replace=True, scope="available")
    await sim.run_for(0.7)
    sim.release("n3", "n2")
    with pytest.raises(NameTaken) as refused:
        await older
    assert refused.value.owner == (await newer).pid
