"""`register(..., replace=True)`: the former claim ends before the new one begins."""

import asyncio
import logging
from typing import Any

import pytest

from quorate import (
    Claim,
    ClaimLost,
    ConfigError,
    ConflictLost,
    EncodeError,
    GenServer,
    Name,
    NameTaken,
    NotLocal,
    OutcomeUnknown,
    SingletonConflict,
    Supervisor,
    child,
)
from quorate.jepsen_like import Simulation
from quorate.registry.names.registration import Scope
from quorate.registry.records.keys import NAMES, REPLACEMENTS
from tests.registry.groups.support import Box, alive, box, entries_in, merge, on, owner, simulated
from tests.registry.names.test_operations import Clerk, both_scopes
from tests.registry.names.test_registry import Names
from tests.registry.support import next_write
from tests.support import run, turns


def claim_on(sim: Simulation, short: str, **options: Any) -> "asyncio.Future[Claim]":
    async def register() -> Claim:
        node = sim.node(short)
        return await node.registry.register("x", await node.start(Box), **options)

    return sim.start(short, register())


@both_scopes
@pytest.mark.parametrize("where", ["n1", "n2"])
@simulated()
async def test_a_blocked_owner_is_told_first_and_calls_go_to_its_successor(
    sim: Simulation, scope: Scope, where: str, caplog: pytest.LogCaptureFixture
) -> None:
    told: list[tuple[ClaimLost, list[Claim]]] = []

    def lost(reason: ClaimLost) -> None:
        told.append((reason, [claim for short in sim.names for claim in sim.node(short).registry.claims()]))

    old = await claim_on(sim, "n1", scope=scope, on_lost=lost)
    watch = await sim.start("n3", sim.node("n3").registry.watch(scope=scope).__aenter__())
    named = sim.node("n3").named(Name(Box, "x", scope))
    await on(sim, "n3", lambda _: named.cast(Box.nap, 30))
    await sim.run_for(0.1)
    caplog.clear()
    new = await claim_on(sim, where, scope=scope, replace=True)
    ((reason, valid),) = told
    assert isinstance(reason, ConflictLost) and reason.owner == new.pid and not valid
    assert new.valid() and not old.valid() and (new.fence > old.fence or scope == "available")
    assert await sim.start("n3", named.call(Box.place)) == where
    while (now := (await sim.start("n3", watch.__anext__())).now) is None or now.pid == old.pid:
        pass
    assert now.pid == new.pid
    assert (
        await sim.start(where, sim.node(where).registry.register("x", new.pid, scope=scope, replace=True))
        is new
    )
    assert not [one for one in caplog.records if one.levelno >= logging.WARNING]


@both_scopes
@simulated()
async def test_each_kind_of_owner_goes_quietly_and_never_comes_back(
    sim: Simulation, scope: Scope, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.clear()
    for on_lost in ("exit", "regain", "notify"):
        merging = {"merge": merge} if scope == "available" else {}
        old = await owner(sim, "n1", "x", scope=scope, on_lost=on_lost, replace=True, **merging)
        new = await claim_on(sim, "n2", scope=scope, replace=True)
        await sim.start("n2", sim.node("n2").registry.unregister(new))
        await sim.run_for(0.5)
        assert alive(sim, old) == (on_lost == "notify") and not sim.node("n1").registry.claims()
    assert [one.owner for one in await sim.start("n1", old.call(Box.read))] == [new.pid]
    assert not [one for one in caplog.records if one.levelno >= logging.WARNING]


@both_scopes
@simulated()
async def test_an_owner_on_a_paused_node_is_replaced_and_does_not_fight_back(
    sim: Simulation, scope: Scope
) -> None:
    here, there = [short for short in sim.names if not sim.node(short).store.leads()]
    old = await owner(sim, there, "x", scope=scope, on_lost="regain", replace=True)
    await sim.run_for(0.1)
    sim.pause(there)
    replacing = claim_on(sim, here, scope=scope, replace=True, timeout_s=0.5)
    await sim.run_for(1.5)
    assert not replacing.done() and not sim.node(here).registry.claims()
    new = await replacing
    sim.resume(there)
    await sim.run_for(4)
    assert new.valid() and not alive(sim, old)


@both_scopes
@simulated()
async def test_wait_s_limits_the_wait_for_a_paused_node(sim: Simulation, scope: Scope) -> None:
    here, there = [short for short in sim.names if not sim.node(short).store.leads()]
    await claim_on(sim, here, scope=scope)
    old = await claim_on(sim, there, scope=scope, replace=True, wait_s=1)
    await sim.run_for(0.1)
    sim.pause(there)
    with pytest.raises(NameTaken) as taken:
        await claim_on(sim, here, scope=scope, replace=True, wait_s=0.3)
    assert taken.value.owner == old.pid
    await sim.run_for(10)
    assert not sim.node(here).registry.claims()
    assert not sim.node(here).store.peek_range(REPLACEMENTS).value
    sim.resume(there)


@simulated()
async def test_a_child_that_restarts_does_not_starve_its_replacer_and_the_log_names_the_cure(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    class Device(GenServer):
        def __init__(self) -> None:
            self.continue_with("register")

        async def handle_continue(self, info: object) -> None:
            await sim.node("n1").registry.register("x", self.pid, replace=True)

    await sim.start("n1", sim.node("n1").start(Supervisor, [child(Device)]))
    await sim.run_for(0.5)
    replacing = claim_on(sim, "n2", replace=True)
    await sim.run_for(0.5)
    assert replacing.result().name == "x"
    assert caplog.text.count('restart="transient"') == 1 and "majority" not in caplog.text


@both_scopes
@pytest.mark.parametrize("taken", [False, True])
@simulated()
async def test_of_many_replacers_one_remains_and_the_others_are_told(
    sim: Simulation, scope: Scope, taken: bool
) -> None:
    told: list[ClaimLost] = []
    if taken:
        await claim_on(sim, "n1", scope=scope)
    calls = [claim_on(sim, short, scope=scope, replace=True, on_lost=told.append) for short in sim.names * 8]
    results = await asyncio.gather(*calls, return_exceptions=True)
    await sim.run_for(0.5)
    assert sum(isinstance(one, Claim) and one.valid() for one in results) == 1
    assert len(told) + sum(isinstance(one, NameTaken | ClaimLost) for one in results) == len(calls) - 1
    assert not sim.node("n1").store.peek_range(REPLACEMENTS).value


@both_scopes
@simulated()
async def test_standbys_do_not_get_a_name_that_changes_hands(sim: Simulation, scope: Scope) -> None:
    claim = await claim_on(sim, "n1", scope=scope)
    standbys = [claim_on(sim, short, scope=scope, wait=True) for short in sim.names]
    for short in sim.names * 2:
        await sim.run_for(0.1)
        claim = await claim_on(sim, short, scope=scope, replace=True)
    assert not any(one.done() for one in standbys)
    await sim.start("n3", sim.node("n3").registry.unregister(claim))
    await asyncio.wait(standbys, return_when=asyncio.FIRST_COMPLETED)
    for one in standbys:
        one.cancel()


@both_scopes
@simulated()
async def test_register_many_replaces_and_a_mistake_costs_no_owner_its_name(
    sim: Simulation, scope: Scope
) -> None:
    registry, me = sim.node("n2").registry, await box(sim, "n2")
    for first, short in enumerate(sim.names):
        ref = await box(sim, short)
        some = [(number, ref) for number in range(first, 150, 3)]
        await sim.start(short, sim.node(short).registry.register_many(some, scope=scope, on_lost="notify"))
    wanted = [(0, me, object()), *((number, me) for number in [1, *range(1, 160)])]
    refused, *claims = await sim.start("n2", registry.register_many(wanted, scope=scope, replace=True))
    assert isinstance(refused, EncodeError) and all(claim.valid() for claim in claims)
    assert [len(sim.node(short).registry.claims()) for short in sim.names] == [1, 159, 0]


@simulated()
async def test_a_replacer_ends_the_block_of_a_lock_and_overtakes_a_busy_queue(sim: Simulation) -> None:
    lost: list[ClaimLost] = []

    async def work(short: str, rounds: int, hold_s: float) -> None:
        for _ in range(rounds):
            try:
                async with sim.node(short).registry.lock("x"):
                    await asyncio.sleep(hold_s)
            except ClaimLost as error:
                lost.append(error)

    holder = sim.start("n1", work("n1", 1, 60))
    await sim.run_for(0.1)
    workers = [sim.start(short, work(short, 30, 0)) for short in sim.names]
    claims = []
    for short in sim.names:
        await sim.run_for(0.01)
        claims.append(await claim_on(sim, short, replace=True))
        assert not any(one.done() for one in workers)
        await sim.start(short, sim.node(short).registry.unregister(claims[-1]))
    await asyncio.gather(holder, *workers)
    assert lost[0].owner == claims[0].pid


@pytest.mark.long
@simulated()
async def test_many_concurrent_replacements_share_their_transactions(sim: Simulation) -> None:
    async def take(short: str) -> list[Claim]:
        node = sim.node(short)
        refs = [await node.start(Box) for _ in range(1000)]
        return await asyncio.gather(*(node.registry.register(*one, replace=True) for one in enumerate(refs)))

    old = await sim.start("n1", take("n1"))
    await sim.run_for(0.2)
    new = await sim.start("n2", take("n2"))
    assert all(map(Claim.valid, new)) and not any(map(Claim.valid, old))
    assert max(one.fence for one in new) - max(one.fence for one in old) < 100


@simulated(exports=[Clerk])
async def test_singletons_and_contradicting_arguments_are_refused(sim: Simulation) -> None:
    node, ref = sim.node("n1"), await box(sim, "n1")
    await sim.start("n1", node.singleton(Name(Clerk, "x")))
    with pytest.raises(SingletonConflict):
        await claim_on(sim, "n2", replace=True)
    for call in (
        node.registry.register("y", ref, replace=True, wait=True),
        node.registry.register_or_get("y", ref, replace=True),
        node.registry.whereis_or_start(Name(Box, "y"), replace=True),
    ):
        with pytest.raises(ConfigError, match="replace=True"):
            await sim.start("n1", call)


def test_a_replacement_needs_no_link_and_leaves_nothing_behind() -> None:
    async def main() -> None:
        async with Names() as names:
            names.wire.cut_off(names.full("a"))
            sizes = []
            for _ in range(3):
                for letter in "ab":
                    assert (await names[letter].register("x", names.sleeper(letter), replace=True)).valid()
                await names.clock.pass_time(0.5)
                sizes.append([entries_in(names[letter]) for letter in "abc"])
            assert sizes[1] == sizes[2]

    run(main())


@pytest.mark.parametrize("last", ["stays", "is cancelled", "exits", "is killed with its node"])
def test_the_newest_of_those_that_wait_for_a_session_wins(last: str) -> None:
    async def main() -> None:
        async with Names("abcd") as names:
            old = await names["a"].register("x", names.sleeper("a"))
            names.cut_off("a")
            calls = []
            for letter in "bcd":
                pid = names.sleeper(letter)
                calls.append(asyncio.ensure_future(names[letter].register("x", pid, replace=True)))
                await names.clock.pass_time(0.3)
            if last == "is cancelled":
                calls[2].cancel()
            elif last == "exits":
                names.nodes["d"].exit(pid, "kill")
                await names.clock.pass_time(0.5)
                assert isinstance(calls[2].exception(), NotLocal)
            elif last != "stays":
                names.kill("d")
            assert old.valid() and not calls[0].done()
            await names.clock.pass_time(12)
            results = await asyncio.gather(*calls, return_exceptions=True)
            (winner,) = [one for one in results if isinstance(one, Claim) and one.valid()]
            assert winner is results[2 if last == "stays" else 1]
            assert not names.stores["b"].peek_range(REPLACEMENTS).value

    run(main())


@pytest.mark.parametrize("newer", [False, True])
@pytest.mark.parametrize("many", [False, True])
def test_a_call_that_outlasts_its_session_replaces_only_an_earlier_owner(newer: bool, many: bool) -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["a"].register("x", names.sleeper("a"))
            await turns()
            names.cut_off("c")
            await names.clock.pass_time(10)
            wanted = "x", names.sleeper("c")
            call = asyncio.ensure_future(
                names["c"].register_many([wanted], replace=True)
                if many
                else asyncio.gather(names["c"].register(*wanted, replace=True), return_exceptions=True)
            )
            await turns()
            if newer:
                await names.clock.pass_time(0.01)
                claim = await names["b"].register("x", names.sleeper("b"), replace=True)
            names.heal("c")
            await names.clock.pass_time(5)
            assert claim.valid() == newer and isinstance(call.result()[0], NameTaken if newer else Claim)

    run(main())


def test_a_request_that_arrives_late_does_not_affect_a_later_owner() -> None:
    async def main() -> None:
        async with Names() as names:
            old = await names["a"].register("x", names.sleeper("a"))
            write = next_write(names.stores["b"], REPLACEMENTS, "is lost")
            with pytest.raises(OutcomeUnknown):
                await names["b"].register("x", names.sleeper("b"), replace=True)
            await names["a"].unregister(old)
            later = await names["a"].register("x", old.pid)
            await write.arrive()
            await turns(60)
            assert later.valid() and not names.stores["a"].peek_range(REPLACEMENTS).value

    run(main())


def test_a_failure_after_the_former_claim_has_ended_does_not_say_that_nothing_happened() -> None:
    async def main() -> None:
        async with Names() as names:
            await names["a"].register("x", names.sleeper("a"))
            await turns()
            next_write(names.stores["b"], NAMES, "fails")
            with pytest.raises(OutcomeUnknown, match="former owner may have lost"):
                await names["b"].register("x", names.sleeper("b"), replace=True)

    run(main())


def test_an_owner_that_has_not_got_its_reply_yet_is_replaced() -> None:
    async def main() -> None:
        async with Names() as names:
            next_write(names.stores["a"], NAMES, "succeeds", after=(reply := asyncio.Event()).wait)
            first = asyncio.ensure_future(names["a"].register("x", names.sleeper("a")))
            await turns(60)
            second = asyncio.ensure_future(names["b"].register("x", names.sleeper("b"), replace=True))
            await names.clock.pass_time(6)
            assert not second.done()
            reply.set()
            assert (await second).valid() and not (await first).valid()

    run(main())
