"""Strong names and locks on nodes with a grace: a claim ends with the lease unless it pauses, although its session survives."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import wraps
from typing import Any

import pytest

from quorate import (
    Claim,
    ClaimLost,
    ClaimRegained,
    ConfigError,
    GenServer,
    Name,
    NameTaken,
    Parked,
    Process,
    Ref,
    Singleton,
)
from quorate.consensus.node_session import NodeSession
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.names.survey import NameSurvey
from tests.registry.groups.support import Box, alive, box, on, simulated
from tests.registry.names.test_operations import Clerk

GRACE_S, GAP_S, BACK_S = 20, 4, 3
Body = Callable[..., Coroutine[Any, Any, None]]

steps: list[object] = []  # of all processes in a test


class Device(GenServer):
    """Traps exits, so a mere signal would leave it running."""

    def __init__(self) -> None:
        self.process.trap_exits = True

    def note(self, what: object) -> None:
        steps.append(what)

    async def note_later(self, what: object) -> None:
        await asyncio.sleep(GAP_S - 0.5)
        steps.append(what)

    def terminate(self, reason: object) -> None:
        steps.append(type(reason))


class Keeper(Singleton[list[str]]):
    def take_over(self, state: list[str] | None) -> None:
        self.notes = state or []

    async def take(self, on_lost: Any, *, for_child: bool) -> int:
        self.notes.append("taken")
        pid = (await self.node.start(Box)).pid if for_child else self.pid
        return (await self.node.registry.register("x", pid, on_lost=on_lost)).fence

    async def hold_lock(self) -> None:
        try:
            async with self.node.registry.lock("x") as claim:
                while True:
                    steps.append(claim.valid())
                    await asyncio.sleep(0.5)
        except ClaimLost:
            self.notes.append("lost")

    def read(self) -> list[str]:
        return self.notes

    def hand_over(self) -> list[str]:
        return self.notes

    def reconcile(self, parked: Parked[list[str]]) -> None:
        self.notes += parked.state


def with_grace(grace_s: float = GRACE_S) -> Callable[[Body], Callable[..., None]]:
    """Make a test of `async def test(sim, ...)`, on each store. Only n1 runs objects."""

    def decorate(body: Body) -> Callable[..., None]:
        @wraps(body)
        def test(store: str, **arguments: Any) -> None:
            async def main() -> None:
                async with Simulation(seed=1, nodes=3, store=store, start=False) as sim:
                    for name in sim.names:
                        sim.configure(name, grace_s=grace_s, exports=[Keeper] if name == "n1" else [])
                        sim.restart(name)
                    for name in sim.names:
                        await sim.start(name, (await sim.up(name)).ready())
                    await body(sim, **arguments)

            steps.clear()
            simulate(main)

        signature = inspect.signature(body)
        first, *others = signature.parameters.values()
        vars(test)["__signature__"] = signature.replace(parameters=[first.replace(name="store"), *others])
        return pytest.mark.parametrize("store", ["raft", "sql"])(test)

    return decorate


@contextmanager
def store_down(sim: Simulation) -> Iterator[None]:
    if sim.has_database:
        with sim.database.trouble("silent"):
            yield
    else:
        for name in sim.names:
            sim.isolate(name)
        yield
        sim.heal()


async def outage(sim: Simulation) -> None:
    """One that each session survives."""
    sessions = [sim.node(name).store.session.id for name in sim.names]
    with store_down(sim):
        await sim.run_for(GAP_S)
    await sim.run_for(BACK_S)
    assert [sim.node(name).store.session.id for name in sim.names] == sessions


def register(
    sim: Simulation, name: object, ref: Any, at: str = "n1", **options: Any
) -> "asyncio.Future[Claim]":
    return sim.start(at, sim.node(at).registry.register(name, ref, **options))


async def fence_of(sim: Simulation, name: object) -> int:
    entry = await sim.start("n2", sim.node("n2").registry.lookup(name))
    return 0 if entry is None else entry.fence


async def device(sim: Simulation, *names: str) -> tuple[Ref[Device], list[Claim]]:
    ref = await sim.start("n1", sim.node("n1").start(Device))
    return ref, [await register(sim, name, ref, on_lost="pause") for name in names]


# Claims that end with the lease


@with_grace()
async def test_claims_end_with_the_lease_and_their_records_go(sim: Simulation) -> None:
    exits, notified, regains = [await box(sim, "n1") for _ in range(3)]
    losses: list[ClaimLost] = []
    claims = [
        await register(sim, "exits", exits, on_lost="exit"),
        await register(sim, "notified", notified, on_lost="notify"),
        await register(sim, "called", notified, on_lost=losses.append),
        await register(sim, "regains", regains, on_lost="regain"),
    ]
    with store_down(sim):
        await sim.run_for(GAP_S)
        assert not alive(sim, exits) and len(losses) == 1 and not any(claim.valid() for claim in claims)
    await sim.run_for(BACK_S)
    assert sim.node("n1").store.session.id == claims[0].session_id
    assert not any(claim.valid() for claim in claims) and len(losses) == 1
    assert [await fence_of(sim, name) for name in ("exits", "notified", "called")] == [0, 0, 0]
    assert await sim.start("n1", notified.call(Box.read)) == [ClaimLost("notified", claims[1].fence)]
    lost, regained = await sim.start("n1", regains.call(Box.read))
    assert isinstance(lost, ClaimLost) and isinstance(regained, ClaimRegained) and regained.claim.valid()
    assert await fence_of(sim, "regains") == regained.fence > claims[3].fence


@with_grace()
async def test_many_claims_stay_lost_after_a_gap_in_which_no_code_ran(sim: Simulation) -> None:
    registry, ref = sim.node("n1").registry, await box(sim, "n1")
    claims: list[Any] = await sim.start(
        "n1", registry.register_many([(number, ref) for number in range(600)], on_lost=lambda _: None)
    )
    with store_down(sim):
        sim.pause("n1", GAP_S + 1)
        await sim.run_for(GAP_S)
    await sim.run_for(BACK_S + 1)
    assert sim.node("n1").store.session.id == claims[0].session_id
    assert not any(claim.valid() for claim in claims) and registry.lowlevel.lost_count() == 600
    assert await sim.start("n2", sim.node("n2").registry.names()) == []


@with_grace()
async def test_a_claim_is_invalid_after_a_resumption_before_its_loss_is_reported(
    sim: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    claim = await register(sim, "x", await box(sim, "n1"), on_lost="notify")
    with monkeypatch.context() as patches:  # as behind a long backlog of other losses
        patches.setattr(NodeSession, "settle", lambda _: None)
        await outage(sim)
        assert sim.node("n1").store.session.valid() and not claim.ended and not claim.valid()
    await sim.run_for(1)
    assert claim.ended and await fence_of(sim, "x") == 0


@with_grace()
async def test_a_lock_is_lost_with_the_lease_and_passes_on_when_its_block_has_ended(sim: Simulation) -> None:
    relents = False

    async def first() -> None:
        with pytest.raises(ClaimLost):
            async with sim.node("n1").registry.lock("x") as claim:
                while not relents:
                    try:
                        await asyncio.sleep(0.5)
                    except asyncio.CancelledError:
                        assert not claim.valid()
                        steps.append("cancelled")

    async def second() -> None:
        async with sim.node("n2").registry.lock("x"):
            steps.append("second")

    blocks = [sim.start("n1", first())]
    await sim.run_for(0.2)
    blocks.append(sim.start("n2", second()))
    await sim.run_for(0.2)
    try:
        with store_down(sim):
            await sim.run_for(GAP_S)
            assert "cancelled" in steps
        await sim.run_for(BACK_S)
        assert "second" not in steps
    finally:
        relents = True
    await asyncio.gather(*blocks)
    assert steps[-1] == "second" and sim.node("n1").registry.lowlevel.lost_count() == 1


@with_grace()
async def test_standbys_keep_their_places(sim: Simulation) -> None:
    await register(sim, "x", await box(sim, "n1"), on_lost="exit")
    first = register(sim, "x", await box(sim, "n3"), "n3", wait=True)
    await sim.run_for(0.2)
    second = register(sim, "x", await box(sim, "n2"), "n2", wait=True)
    await sim.run_for(0.2)
    await outage(sim)
    assert (await first).valid() and not second.done()
    second.cancel()


@pytest.mark.parametrize("on_lost", ["notify", "pause"])
@with_grace()
async def test_a_registration_under_way_leaves_no_record_without_a_valid_claim(
    sim: Simulation, on_lost: str
) -> None:
    ref, registry = await box(sim, "n1"), sim.node("n1").registry
    calls = []
    for number in range(20):  # the gap begins before, during and after their commits
        calls.append(register(sim, number, ref, on_lost=on_lost, timeout_s=10))
        await sim.run_for(0.005 * 0.6**number)
    with store_down(sim):
        sim.pause("n1", GAP_S)
        await sim.run_for(GAP_S + 0.5)
    results = await asyncio.gather(*calls, return_exceptions=True)
    await sim.run_for(BACK_S)
    assert any(isinstance(one, ClaimLost) for one in results)
    assert sim.node("n1").store.session.losses == 0
    records = await sim.start("n2", sim.node("n2").registry.names())
    assert {(one.name, one.fence) for one in records} == {(one.name, one.fence) for one in registry.claims()}


@with_grace()
async def test_a_replacer_leaves_a_replacer_alone_that_began_during_its_gap(sim: Simulation) -> None:
    await register(sim, "x", await box(sim, "n3"), "n3", on_lost="exit")
    late, newer = await box(sim, "n1"), await box(sim, "n2")
    with store_down(sim):
        await sim.run_for(0.1)
        replacing = register(sim, "x", late, replace=True, timeout_s=15)
        await sim.run_for(0.1)
        sim.pause("n1")
        await sim.run_for(GAP_S)
    await sim.run_for(BACK_S)
    claim = await register(sim, "x", newer, "n2", replace=True)
    sim.resume("n1")
    with pytest.raises(NameTaken):
        await replacing
    assert claim.valid() and sim.node("n1").store.session.losses == 0


@with_grace()
async def test_a_release_outwaits_the_time_that_a_dead_node_gets_after_an_outage(sim: Simulation) -> None:
    _, (claim,) = await device(sim, "x")
    with store_down(sim):
        sim.pause("n1")
        await sim.run_for(10)
    await sim.run_for(BACK_S)
    releasing = NameSurvey(sim.node("n2").registry).release("x", claim.fence)
    assert await sim.start("n2", releasing) == "released"


@with_grace()
async def test_the_warning_names_the_cause_and_the_cure(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    await register(sim, "x", await box(sim, "n1"), on_lost="exit")
    await device(sim, "y")
    await outage(sim)
    (line,) = [text for text in caplog.messages if "processes lose" in text]
    assert "lose: 1." in line and 'on_lost="pause"' in line and "busy" not in line


@with_grace(1)
async def test_the_warning_says_that_the_grace_is_over(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    await device(sim, "x")
    with store_down(sim):
        await sim.run_for(GAP_S + 1)
    (line,) = [text for text in caplog.messages if "processes lose" in text]
    assert "the grace of 1 s is over" in line and line.endswith("Processes that exit because of that: 1")


# Claims that pause


@with_grace()
async def test_a_process_waits_through_an_outage_and_keeps_its_names(sim: Simulation) -> None:
    ref, claims = await device(sim, "x", "y", "z")
    assert await sim.start("n1", sim.node("n1").registry.unregister("z"))
    with store_down(sim):
        await on(sim, "n1", lambda _: ref.cast(Device.note_later, "in progress"))
        await sim.run_for(GAP_S)
        await on(sim, "n1", lambda _: ref.cast(Device.note, "direct"))
        await on(sim, "n1", lambda node: node.named("x").cast(Device.note, "by name"))
        await sim.run_for(6)  # longer than a cast waits for an owner
        assert not steps and not any(claim.valid() for claim in claims)
    await sim.run_for(BACK_S)
    assert steps == ["in progress", "direct", "by name"]
    assert [claim.valid() for claim in claims] == [True, True, False]
    assert await fence_of(sim, "x") == claims[0].fence


@with_grace()
async def test_a_body_waits(sim: Simulation) -> None:
    async def body(process: Process) -> None:
        claim = await sim.node("n1").registry.register("x", process.pid, on_lost="pause")
        while True:
            steps.append(claim.valid())
            await asyncio.sleep(0.5)

    await on(sim, "n1", lambda node: node.spawn(body))
    await sim.run_for(0.2)
    await outage(sim)
    count = len(steps)
    await sim.run_for(1)
    assert all(steps) and len(steps) > count


@pytest.mark.parametrize("end", ["expiry", "grace"])
@with_grace(3)
async def test_a_process_takes_no_further_step_if_the_session_is_lost(sim: Simulation, end: str) -> None:
    ref, (claim,) = await device(sim, "x")
    await on(sim, "n1", lambda _: ref.cast(Device.note_later, "in progress"))
    await on(sim, "n1", lambda _: ref.cast(Device.note, "waiting"))
    sim.isolate("n1")
    await sim.run_for(5 if end == "expiry" else 7)
    assert alive(sim, ref) == (end == "expiry")
    sim.heal()
    await sim.run_for(BACK_S)
    assert steps == [ClaimLost] and not claim.valid() and await fence_of(sim, "x") == 0


@pytest.mark.parametrize("way", ["unregister", "register again"])
@with_grace()
async def test_the_gate_goes_with_the_last_claim_that_pauses(sim: Simulation, way: str) -> None:
    ref, (claim,) = await device(sim, "x")
    if way == "unregister":
        await sim.start("n1", sim.node("n1").registry.unregister(claim))
    else:
        assert await register(sim, "x", ref, on_lost="notify") is claim
    with store_down(sim):
        await sim.run_for(GAP_S)
        await sim.start("n1", ref.call(Device.note, "handled"))
    await sim.run_for(BACK_S)
    assert steps == ["handled"] and not claim.valid() and await fence_of(sim, "x") == 0


@with_grace()
async def test_registering_again_chooses_whether_a_claim_pauses(sim: Simulation) -> None:
    ref = await box(sim, "n1")
    claim = await register(sim, "x", ref)
    await register(sim, "x", ref, on_lost="pause")
    await outage(sim)
    assert await register(sim, "x", ref, on_lost="notify") is claim and claim.valid()
    await register(sim, "x", ref, on_lost="pause")
    with store_down(sim):
        await sim.run_for(GAP_S)
        with pytest.raises(ClaimLost):
            await register(sim, "x", ref, on_lost="notify")
    await sim.run_for(BACK_S)
    assert not claim.valid() and await fence_of(sim, "x") == 0


@with_grace()
async def test_registering_again_during_the_wait_opens_no_gate(sim: Simulation) -> None:
    ref, _ = await device(sim, "x")
    with store_down(sim):
        await sim.run_for(GAP_S)
        ref.cast(Device.note, "late")
        with pytest.raises(ClaimLost):
            await register(sim, "x", ref, on_lost="notify")
        await sim.run_for(1)
    assert steps == [ClaimLost]


@with_grace()
async def test_a_generator_cleans_up_if_its_reader_loses_the_session(sim: Simulation) -> None:
    async def ticks() -> AsyncIterator[None]:
        try:
            while True:
                yield await asyncio.sleep(0.25)
        finally:
            steps.append("finally")

    class Reader(GenServer):
        async def read(self) -> None:
            async for _ in ticks():
                pass

    ref = await sim.start("n1", sim.node("n1").start(Reader))
    await register(sim, "x", ref, on_lost="pause")
    ref.cast(Reader.read)
    with store_down(sim):
        await sim.run_for(GRACE_S + 2 * GAP_S)
    assert steps == ["finally"]


@with_grace()
async def test_a_pausing_owner_can_be_replaced(sim: Simulation) -> None:
    ref = await box(sim, "n1")
    old = await register(sim, "x", ref, on_lost="pause")
    await outage(sim)
    with pytest.raises(NameTaken):
        await register(sim, "x", await box(sim, "n2"), "n2")
    new = await register(sim, "x", await box(sim, "n2"), "n2", replace=True)
    assert new.valid() and not old.valid() and not alive(sim, ref)


@pytest.mark.parametrize("for_child", [False, True])
@pytest.mark.parametrize("on_lost", ["pause", "exit"])
@with_grace()
async def test_an_object_keeps_its_memory_and_its_own_name_but_a_child_has_to_ask(
    sim: Simulation, on_lost: str, for_child: bool
) -> None:
    keeper = await sim.start("n1", sim.node("n1").singleton(Name(Keeper, "keeper")))
    fence = await sim.start("n1", keeper.call(Keeper.take, on_lost, for_child=for_child))
    await outage(sim)
    assert await fence_of(sim, "x") == (fence if on_lost == "pause" or not for_child else 0)
    assert await sim.start("n1", keeper.call(Keeper.read)) == ["taken"]


@with_grace()
async def test_an_object_continues_without_its_lock(sim: Simulation) -> None:
    keeper = await sim.start("n1", sim.node("n1").singleton(Name(Keeper, "keeper")))
    await on(sim, "n1", lambda _: keeper.cast(Keeper.hold_lock))
    await sim.run_for(0.2)
    await outage(sim)
    assert await sim.start("n1", keeper.call(Keeper.read)) == ["lost"]
    assert steps and all(steps) and await fence_of(sim, "x") == 0


@with_grace()
async def test_pause_is_refused_for_an_available_name_and_for_a_lock(sim: Simulation) -> None:
    with pytest.raises(ConfigError, match="is for strong names"):
        await register(sim, "x", await box(sim, "n1"), on_lost="pause", scope="available")

    async def block() -> None:
        async with sim.node("n1").registry.lock("x") as claim:
            await sim.node("n1").registry.register("x", claim.pid, on_lost="pause")

    with pytest.raises(ConfigError, match="lock cannot wait"):
        await sim.start("n1", block())


@with_grace(0)
async def test_without_a_grace_a_pausing_process_exits(sim: Simulation) -> None:
    await device(sim, "x", "y")
    with store_down(sim):
        await sim.run_for(GAP_S)
    assert steps == [ClaimLost]


@pytest.mark.parametrize("grace_s", [0, 10])
@pytest.mark.parametrize("stall_s", [1.4, 4])
def test_the_log_blames_the_event_loop_only_for_a_stall_that_can_end_a_lease(
    grace_s: float, stall_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    @simulated(nodes=1, store="sql", grace_s=grace_s, exports=[Clerk])
    async def scene(sim: Simulation) -> None:
        await sim.start("n1", sim.node("n1").singleton(Name(Clerk, "clerk")))
        await sim.run_for(1)
        with sim.database.trouble("refusing"):
            await sim.run_for(1.1)
            sim.pause("n1", stall_s)
            await sim.run_for(15)

    scene()
    assert "the session of" in caplog.text and ("event loop" in caplog.text) == (stall_s > 3)
