"""The operations on names that both scopes have, on a simulated cluster."""

import asyncio
from typing import Any

import pytest

from quorate import (
    Change,
    Claim,
    ClaimLost,
    ConfigError,
    EncodeError,
    Entry,
    Name,
    NameTaken,
    NoQuorum,
    NotConnected,
    NotLocal,
    OutcomeUnknown,
    Ref,
    Singleton,
    SingletonConflict,
)
from quorate.jepsen_like import Simulation
from quorate.registry.groups import changes as streams
from quorate.registry.names.registration import Scope
from tests.registry.groups.support import Box, alive, box, entries_in, member, on, owner, simulated

both_scopes = pytest.mark.parametrize("scope", ["strong", "available"])


class Clerk(Singleton[int]):
    def title(self) -> object:
        return self.name


@both_scopes
@simulated()
async def test_register_or_get_returns_the_owner_and_leaves_both_processes_alone(
    sim: Simulation, scope: Scope
) -> None:
    name, first, second = Name(Box, "x", scope), await box(sim, "n1"), await box(sim, "n2")
    await sim.start("n2", sim.node("n2").groups.sync())
    won = await sim.start("n1", sim.node("n1").registry.register_or_get(name, first))
    assert won.owner == first and won.claim is not None and won.claim.valid() and won.claim.scope == scope
    assert await sim.start("n2", sim.node("n2").registry.register_or_get(name, second)) == (first, None)
    await sim.run_for(1)
    assert alive(sim, first) and alive(sim, second) and sim.node("n1").registry.claims() == [won.claim]


@both_scopes
@simulated()
async def test_whereis_or_start_starts_once_on_each_node_and_one_process_remains(
    sim: Simulation, scope: Scope
) -> None:
    name, started = Name(Box, "x", scope), list[Ref[Box]]()

    async def find(short: str) -> Ref[Box]:
        async def start() -> Ref[Box]:
            await asyncio.sleep(0.1)
            started.append(await sim.node(short).start(Box))
            return started[-1]

        return await sim.node(short).registry.whereis_or_start(name, start)

    found = await asyncio.gather(*(sim.start(short, find(short)) for short in sim.names * 10))
    await sim.run_for(1)
    (kept,) = [ref for ref in started if alive(sim, ref)]
    assert len(started) == 3 and (scope == "available" or set(found) == {kept})
    assert await sim.start("n1", sim.node("n1").registry.whereis_or_start(name)) == kept


@simulated()
async def test_a_process_that_whereis_or_start_could_not_register_is_stopped(sim: Simulation) -> None:
    started: list[Ref[Box]] = []

    async def start() -> Ref[Box]:
        sim.isolate("n1")
        started.append(await sim.node("n1").start(Box))
        return started[0]

    with pytest.raises((NoQuorum, OutcomeUnknown)):
        await sim.start("n1", sim.node("n1").registry.whereis_or_start("x", start))
    await sim.run_for(0.1)
    assert not alive(sim, started[0])


@pytest.mark.long
@both_scopes
@simulated()
async def test_wait_for_outlasts_a_partition_or_times_out(sim: Simulation, scope: Scope) -> None:
    registry = sim.node("n3").registry
    with pytest.raises(TimeoutError, match="'x' was found within 1 s"):
        await sim.start("n3", registry.wait_for("x", scope=scope, timeout_s=1))
    sim.isolate("n3")
    waiting = sim.start("n3", registry.wait_for("x", scope=scope))
    await sim.run_for(8)
    ref = await owner(sim, "n1", "x", scope=scope)
    await sim.run_for(8)
    assert not waiting.done()
    sim.heal()
    assert await waiting == ref


@pytest.mark.long
@both_scopes
@simulated()
async def test_a_standby_gets_the_name_when_the_owner_or_its_node_is_gone(
    sim: Simulation, scope: Scope
) -> None:
    first, second, third = (
        await owner(sim, "n1", "x", scope=scope),
        await box(sim, "n2"),
        await box(sim, "n3"),
    )
    standby = sim.start("n2", sim.node("n2").registry.register("x", second, scope=scope, wait=True))
    await sim.run_for(20)
    assert not standby.done()
    sim.node("n1").exit(first.pid, "kill")
    assert (await standby).valid()
    standby = sim.start("n3", sim.node("n3").registry.register("x", third, scope=scope, wait=True))
    await sim.run_for(1)
    sim.crash("n2")
    assert (await standby).pid == third.pid


@pytest.mark.long
@both_scopes
@simulated()
async def test_no_concurrent_change_of_the_metadata_is_lost(sim: Simulation, scope: Scope) -> None:
    await owner(sim, "n1", "x", scope=scope, metadata=0)

    async def count(short: str) -> None:
        registry, done = sim.node(short).registry, 0
        while done < 5:
            entry = await registry.lookup("x", scope=scope)
            assert entry is not None and isinstance(entry.metadata, int)
            done += await registry.compare_and_set(entry, entry.metadata + 1)

    await asyncio.gather(*(sim.start(short, count(short)) for short in sim.names * 2))
    entry = await sim.start("n1", sim.node("n1").registry.lookup("x", scope=scope))
    assert entry is not None and entry.metadata == 30
    await sim.start("n1", sim.node("n1").registry.unregister("x", scope=scope))
    await owner(sim, "n1", "x", scope=scope, metadata=30)
    assert not await sim.start("n2", sim.node("n2").registry.compare_and_set(entry, 31)), "another owner"


@pytest.mark.long
@simulated()
async def test_compare_and_set_says_whether_anything_may_have_happened(sim: Simulation) -> None:
    await owner(sim, "n1", "x", on_lost="regain", metadata=0)
    registry = sim.node("n2").registry
    entry = await sim.start("n2", registry.lookup("x"))
    assert entry is not None and await sim.start("n2", registry.compare_and_set(entry, 1))
    sim.isolate("n1")
    for error in (OutcomeUnknown, NotConnected):
        with pytest.raises(error):
            await sim.start("n2", registry.compare_and_set(entry, 2))
        await sim.run_for(5)
    sim.heal()
    await sim.run_for(5)
    assert [entry.metadata for entry in await sim.start("n2", registry.names())] == [1], "regained with it"


@both_scopes
@simulated()
async def test_register_many_has_a_result_for_each_name(sim: Simulation, scope: Scope) -> None:
    foreign, ref, other = (
        await owner(sim, "n2", "n/70", scope=scope),
        await box(sim, "n1"),
        await box(sim, "n1"),
    )
    wanted: list[Any] = [(f"n/{number}", ref, number) for number in range(200)]
    wanted += [
        ("n/199", other),
        ("far", foreign),
        ("odd", ref, object()),
        ("\ud800", ref),
        ("large", ref, bytes(16_000)),
    ]
    results = await sim.start("n1", sim.node("n1").registry.register_many(iter(wanted), scope=scope))
    errors = {index: type(result) for index, result in enumerate(results) if not isinstance(result, Claim)}
    assert errors == {70: NameTaken, 200: NameTaken, 201: NotLocal, 202: EncodeError, 203: EncodeError}
    assert [claim.name for claim in results[:70] if isinstance(claim, Claim) and claim.valid()] == [
        f"n/{n}" for n in range(70)
    ]
    entries = await sim.start("n3", sim.node("n3").registry.names("n/", scope=scope))
    assert {entry.name: entry.metadata for entry in entries} == {
        f"n/{n}": None if n == 70 else n for n in range(200)
    }
    sim.node("n1").exit(ref.pid, "kill")
    await sim.run_for(1)
    assert [entry.pid for entry in await sim.start("n3", sim.node("n3").registry.names(scope=scope))] == [
        foreign.pid
    ]


@simulated(exports=[Clerk])
async def test_register_many_uses_few_transactions_and_never_takes_the_name_of_a_singleton(
    sim: Simulation,
) -> None:
    node, ref = sim.node("n1"), await box(sim, "n1")
    await sim.start("n1", node.singleton(Name(Clerk, 0)))
    results = await sim.start("n1", node.registry.register_many((number, ref) for number in range(660)))
    assert isinstance(results[0], SingletonConflict)
    assert len({claim.fence for claim in results[60:] if isinstance(claim, Claim)}) == 10


@simulated()
async def test_register_many_gives_up_without_a_majority_and_adopts_what_succeeds_late(
    sim: Simulation,
) -> None:
    short = next(name for name in sim.names if name != sim.leader())
    registry, ref = sim.node(short).registry, await box(sim, short)
    others = [name for name in sim.names if name != short]
    for other in others:
        sim.hold(other, short, one_way=True)
    results = await sim.start(
        short, registry.register_many(((number, ref) for number in range(2000)), timeout_s=0.3)
    )
    unknown = sum(isinstance(result, OutcomeUnknown) for result in results)
    assert 0 < unknown <= 960 and sum(isinstance(result, NoQuorum) for result in results) == 2000 - unknown
    for other in others:
        sim.release(other, short, one_way=True)
    await sim.run_for(1)
    assert len(registry.claims()) == len(await sim.start(short, registry.names())) == unknown


@both_scopes
@simulated()
async def test_pages_list_each_name_once_while_others_come_and_go(sim: Simulation, scope: Scope) -> None:
    for first, short in enumerate(sim.names):
        ref = await box(sim, short)
        wanted = [(f"{kind}/{number:03}", ref) for number in range(first, 100, 3) for kind in "opq"]
        await sim.start(short, sim.node(short).registry.register_many(wanted, scope=scope))
    registry, listed, after = sim.node("n1").registry, list[object](), None
    for _ in range(10):
        page = await sim.start("n1", registry.page("p/", after=after, limit=10, scope=scope))
        listed += [entry.name for entry in page.entries]
        await owner(sim, "n2", f"p/000 and {len(listed)}", scope=scope)
        after = page.after
    assert after is None and listed == [f"p/{number:03}" for number in range(100)]
    with pytest.raises(ConfigError):
        await registry.page(limit=0)


class Mirror:
    """Keeps a dictionary from the changes of a watch, and checks that each follows from the one before."""

    def __init__(self, sim: Simulation, short: str, scope: Scope) -> None:
        self.names: dict[object, Entry] = {}
        self.changes: list[Change[Entry]] = []
        self.reading = asyncio.Event()
        self.reading.set()
        self.task = sim.start(short, self._read(sim.node(short).registry.watch("w/", scope=scope)))

    async def _read(self, watch: streams.Changes[Entry]) -> None:
        async with watch as changes:
            async for change in changes:
                entry = change.before or change.now
                assert entry is not None and self.names.pop(entry.name, None) == change.before != change.now
                self.names |= {entry.name: change.now} if change.now else {}
                self.changes.append(change)
                await self.reading.wait()


@pytest.mark.long
@both_scopes
@simulated()
async def test_a_watch_that_begins_among_changes_reports_each_once(sim: Simulation, scope: Scope) -> None:
    registry, ref = sim.node("n1").registry, await owner(sim, "n1", "other", scope=scope)

    async def churn() -> None:
        for number in range(30):
            await registry.register(f"w/{number}", ref, scope=scope, metadata="first")
            await asyncio.sleep(0.02)
            await registry.register(f"w/{number}", ref, scope=scope, metadata="second")
            await asyncio.sleep(0.02)
            await registry.unregister(f"w/{number - 10}", scope=scope)

    mirrors = [Mirror(sim, "n2", scope)]
    await sim.run_for(1)
    churning = sim.start("n1", churn())
    while not churning.done():
        mirrors.append(Mirror(sim, sim.names[len(mirrors) % 3], scope))
        await sim.run_for(0.067)
    await sim.run_for(1)
    assert len(mirrors[0].changes) == 80
    for mirror in mirrors:
        assert not mirror.task.done() and sorted(map(str, mirror.names)) == [
            f"w/{number}" for number in range(20, 30)
        ]


@pytest.mark.long
@both_scopes
@simulated()
async def test_a_slow_reader_of_a_watch_gets_the_latest_state_of_each_name(
    sim: Simulation, scope: Scope, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "QUEUE_LIMIT", 5)
    registry, ref = sim.node("n1").registry, await owner(sim, "n1", "w/gone", scope=scope)
    mirror = Mirror(sim, "n1", scope)
    mirror.reading.clear()
    await sim.run_for(1)
    await sim.start("n1", registry.unregister("w/gone", scope=scope))
    for number in range(50):
        await sim.start("n1", registry.register("w/busy", ref, scope=scope, metadata=number))
    mirror.reading.set()
    await sim.run_for(1)
    assert {name: entry.metadata for name, entry in mirror.names.items()} == {"w/busy": 49}
    assert len(mirror.changes) == 3


@pytest.mark.long
@pytest.mark.parametrize("kind", ["plain", "async", "raises", "raises later"])
@simulated()
async def test_a_function_is_told_of_a_lost_claim_and_the_process_exits_only_if_that_raises(
    sim: Simulation, kind: str
) -> None:
    told: list[tuple[object, bool]] = []

    def plain(lost: ClaimLost) -> None:
        told.append((lost.name, sim.node("n1").registry.peek("x").value == ref))
        if kind.startswith("raises"):
            raise ValueError("a bug")

    async def later(lost: ClaimLost) -> None:
        await asyncio.sleep(0)
        plain(lost)

    ref = await owner(sim, "n3", "x", on_lost=plain if kind in ("plain", "raises") else later)
    await sim.run_for(1)
    sim.isolate("n3")
    await sim.run_for(10)
    assert told == [("x", True)], "before the others have freed the name"
    assert alive(sim, ref) == (kind in ("plain", "async"))


@both_scopes
@simulated(exports=[Clerk])
async def test_namespaces_do_not_see_each_other(sim: Simulation, scope: Scope) -> None:
    names: list[object] = ["x", ("cart", 1), "\0odd"]
    refs = {app: await box(sim, "n1") for app in ("shop", "shop2")}
    for app, ref in refs.items():
        space = sim.node("n1").namespace(app)
        for name in names:
            assert (await sim.start("n1", space.registry.register(name, ref, scope=scope))).name == name
        space.groups.join("g", ref)
    await member(sim, "n1")
    for app, ref in refs.items():
        space = sim.node("n2").namespace(app)
        entries = await sim.start("n2", space.registry.names(scope=scope))
        assert {(entry.name, entry.pid) for entry in entries} == {(name, ref.pid) for name in names}
        assert [space.registry.peek(name, scope=scope).value for name in names * 2] == [ref] * 6
        assert await sim.start("n2", space.registry.compare_and_set(entries[0], 1))
        assert await sim.start("n2", space.groups.names()) == ["g"]
        assert await on(sim, "n2", lambda _, space=space, app=app: space.groups.publish("g", app)) == 1  # type: ignore[misc]
        assert await sim.start("n2", space.named("x", scope=scope).call(Box.read)) == [app]
        clerk = await sim.start("n2", space.singleton(Name(Clerk, "clerk")))
        assert await clerk.call(Clerk.title) == f"{app}::clerk"
    assert await sim.start("n2", sim.node("n2").registry.whereis("x", scope=scope)) is None
    assert len(sim.node("n1").namespace("shop").registry.claims()) == 3
    with pytest.raises(ConfigError):
        sim.node("n1").namespace("a::b")


@simulated(nodes=1, exports=[Clerk])
async def test_the_scopes_are_apart_and_their_arguments_are_checked(sim: Simulation) -> None:
    node = sim.node("n1")
    strong, available = await owner(sim, "n1", "x"), await owner(sim, "n1", "x", scope="available")
    assert [node.registry.peek(Name(Box, "x", scope)).value for scope in ("strong", "available")] == [
        strong,
        available,
    ]
    wrong: list[dict[str, Any]] = [
        {"scope": "local"},
        {"merge": print},
        {"scope": "available", "resolve_conflict": 1},
        {"scope": "available", "merge": lambda only: None},
    ]
    for options in wrong:
        with pytest.raises(ConfigError):
            await node.registry.register("y", strong, **options)
    with pytest.raises(ConfigError, match="of the scope 'available'"):
        await node.registry.register(Name(Box, "y", "available"), strong, scope="strong")
    with pytest.raises(ConfigError, match="must be strong"):
        await node.singleton(Name(Clerk, "y", "available"))


@pytest.mark.long
@both_scopes
@simulated()
async def test_names_that_came_and_went_leave_no_trace(sim: Simulation, scope: Scope) -> None:
    async def churn(count: int) -> list[int]:
        ref = await box(sim, "n1")
        for number in range(count):
            name = Name(Box, f"{count}/{number}", scope)
            waiting = sim.start("n2", sim.node("n2").named(name).call(Box.read))
            await on(sim, "n3", lambda node, name=name: node.named(name).cast(Box.read))  # type: ignore[misc]
            claim = await sim.start("n1", sim.node("n1").registry.register(name, ref))
            await waiting
            sim.node("n2").registry.peek(name)
            await sim.start("n1", sim.node("n1").registry.unregister(claim))
        await sim.run_for(6)
        return [entries_in(sim.node(short).registry) for short in ("n2", "n3")]

    assert await churn(2) == await churn(40)


@simulated()
async def test_a_standby_without_a_majority_waits_between_its_attempts(sim: Simulation) -> None:
    ref = await box(sim, "n3")
    sim.isolate("n3")
    await sim.run_for(4)
    before, standby = (
        sim.computed_s("n3"),
        sim.start("n3", sim.node("n3").registry.register("x", ref, wait=True, timeout_s=0)),
    )
    await sim.run_for(0.2)
    assert sim.computed_s("n3") - before < 0.02
    standby.cancel()
