"""What singletons and entities have in common: their arguments, their retirement, and calls that are repeated."""

import asyncio
from typing import Any, ClassVar

import pytest

from quorate import (
    CalleeExited,
    ClaimLost,
    ConfigError,
    DoesNotStart,
    Exit,
    Exports,
    Name,
    NoProcess,
    NotASingleton,
    Ref,
    Singleton,
    every,
    factory,
    idempotent,
    reentrant,
)
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import CHECKPOINTS, ENTITIES, WANTS, encode_name


class Job(Singleton[int], name="job"):
    calls: ClassVar[list[str]] = []

    def __init__(self, pool: str, *, size: int = 1) -> None:
        self.pool = f"{pool} {size}"

    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def describe(self) -> tuple[str, str]:
        return self.pid.node, self.pool

    async def add(self) -> int:
        self.count += 1
        await self.checkpoint(self.count)
        return self.count

    async def finish(self) -> int:
        await self.retire()
        return self.count

    @idempotent
    async def leave(self, *, for_good: bool) -> None:
        self.calls.append(self.pid.node)
        if for_good:
            await self.retire()
        raise Exit("gone")


class Busy(Job):
    @every(1)
    async def work(self) -> None:
        await asyncio.sleep(10)

    def hand_over(self) -> int:
        self.calls.append("hand_over")
        return self.count

    @reentrant
    async def poll(self) -> str:
        await asyncio.sleep(2)
        return "news"

    @reentrant
    async def finish_soon(self) -> None:
        await asyncio.sleep(0.5)
        await self.retire()
        await asyncio.sleep(2)


class Awkward(Job):
    """Retires at awkward moments."""

    idle_after_s = 5.0

    async def take_over(self, state: int | None) -> None:  # type: ignore[override]  # `Singleton` allows both
        self.count, self.leaves = state or 0, False
        self.calls.append("take_over")
        if self.name == "early":
            await self.retire()

    async def terminate(self, reason: object) -> None:
        if self.leaves:
            await self.retire()

    def leave_later(self) -> None:
        self.leaves = True

    async def finish_slowly(self) -> str:
        await self.retire()
        await asyncio.sleep(20)
        return "done"

    async def race(self) -> None:
        async def save() -> None:
            await self.checkpoint(7)

        _, saved = await asyncio.gather(self.retire(), save(), return_exceptions=True)
        raise Exit("gone", reply=isinstance(saved, ClaimLost))

    async def race_from_behind(self) -> None:
        """The checkpoint begins at its call, and so before the deletion."""
        await asyncio.gather(self.retire(), self.checkpoint(7))


JOB = Name(Job, "x")
both = pytest.mark.parametrize("entity", [False, True], ids=["singleton", "entity"])


@pytest.fixture(autouse=True)
def no_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Job, "calls", [])


async def job(sim: Simulation, *, entity: bool) -> Ref[Job]:
    """Start the nodes, and return a reference on n1, which does not export the class."""
    for short in sim.names:
        if short != "n1":
            sim.configure(short, exports=[factory(Job, f"pool of {short}", size=3)])
        sim.restart(short)
    await asyncio.gather(*map(sim.up, sim.names))
    await sim.run_for(3)
    return (sim.node("n1").entity(Job, "x") if entity else await sim.node("n1").singleton(JOB)).within(30)


@pytest.mark.long
@both
def test_the_arguments_come_from_the_node_on_which_it_runs(entity: bool) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            ref, nodes = await job(sim, entity=entity), set()
            for _ in range(2):
                node, pool = await ref.call(Job.describe)
                assert pool == f"pool of {sim.short(node)} 3"
                nodes.add(node)
                sim.node(sim.short(node)).singletons.draining = True
                await sim.run_for(2)
            assert len(nodes) == 2

    simulate(main)


def test_a_factory_refuses_what_cannot_start_and_fixes_the_name() -> None:
    class Plain(Singleton[None]): ...

    class Child(Job): ...

    class Named(Singleton[None]):
        def __init__(self, name: str = "default") -> None: ...

    with pytest.raises(NotASingleton, match="by position"):
        factory(Named, name="db")
    wrong: list[tuple[Any, ...]] = [(Job,), (Job, 1, 2), (Plain, 1), (int,)]
    for arguments in wrong:
        with pytest.raises(NotASingleton):
            factory(*arguments)
    exports = Exports()
    assert "secret" not in repr(exports.export(factory(Job, "secret")))
    exports.export(factory(Plain, name="plain"))
    assert [exports.known_as(kind) for kind in (Job, Plain)] == ["job", "plain"]
    assert exports.known_as(Child).endswith("Child")
    with pytest.raises(ConfigError, match="another factory"):
        exports.export(factory(Job, "other"))


def test_a_singleton_that_retires_replies_and_is_gone_with_its_state() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            ref = await job(sim, entity=False)
            await ref.call(Job.add)
            last, later = await asyncio.gather(
                ref.call(Job.finish), ref.call(Job.add), return_exceptions=True
            )
            assert last == 1 and isinstance(later, NoProcess)
            await sim.run_for(2)
            for records in (WANTS, CHECKPOINTS):
                assert await sim.node("n1").store.get(records + encode_name("x")) is None
            assert await (await sim.node("n1").singleton(JOB)).call(Job.add) == 1

    simulate(main)


def test_after_an_entity_has_retired_the_next_message_starts_a_new_one() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            ref = await job(sim, entity=True)
            calls = [Job.add, Job.add, Job.finish, Job.add, Job.finish]
            assert await asyncio.gather(*map(ref.call, calls)) == [1, 2, 2, 1, 1]
            await sim.run_for(2)
            assert not sim.node("n1").store.peek_range(ENTITIES).value

    simulate(main)


def test_a_repeated_call_never_claims_that_nothing_has_happened() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            ref = await job(sim, entity=False)
            with pytest.raises(CalleeExited) as raised:
                await ref.call(Job.leave, for_good=True)
            assert isinstance(raised.value.__cause__, NoProcess)

    simulate(main)


def test_a_job_in_progress_does_not_keep_a_retired_singleton_answering() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[factory(Busy, "")]) as sim:
            ref = (await sim.node("n1").singleton(Name(Busy, "x"))).within(30)
            await sim.run_for(3)
            await ref.call(Busy.finish)
            with pytest.raises(NoProcess):
                await ref.call(Busy.add)

    simulate(main)


@pytest.mark.parametrize(
    ("method", "reply"),
    [
        (Awkward.race, True),
        (Awkward.race_from_behind, None),
        (Awkward.finish_slowly, "done"),
        (Awkward.leave_later, None),
    ],
)
def test_the_state_of_a_retired_entity_does_not_come_back(method: Any, reply: object) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[factory(Awkward, "")]) as sim:
            ref = sim.node("n1").entity(Awkward, "x").within(30)
            await ref.call(Awkward.add)
            assert await ref.call(method) == reply
            await sim.run_for(15)
            assert await ref.call(Awkward.add) == 1

    simulate(main)


def test_an_entity_that_retires_in_take_over_does_not_start() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[factory(Awkward, "")]) as sim:
            with pytest.raises(DoesNotStart, match="retired"):
                await sim.node("n1").entity(Awkward, "early").call(Awkward.add)
            assert Job.calls == ["take_over"]

    simulate(main)


def test_reentrant_calls_of_a_singleton_that_retires_get_their_replies() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[factory(Busy, "")]) as sim:
            ref = (await sim.node("n1").singleton(Name(Busy, "x"))).within(30)
            assert list(await asyncio.gather(ref.call(Busy.poll), ref.call(Busy.finish))) == ["news", 0]

    simulate(main)


def test_a_singleton_that_retires_while_its_node_stops_does_nothing_more() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[factory(Busy, "")]) as sim:
            await sim.run_for(3)
            ref = (await sim.node("n1").singletons.get(Name(Busy, "x"), pin=sim.full("n2"))).within(30)
            await sim.run_for(3)
            finishing = asyncio.ensure_future(ref.call(Busy.finish_soon))
            await sim.run_for(0.1)
            Job.calls.clear()
            stopping = asyncio.ensure_future(sim.stop("n2", drain_s=None))
            await sim.run_for(1)
            with pytest.raises(NoProcess):
                await ref.call(Busy.describe)
            await asyncio.gather(finishing, stopping)
            assert Job.calls == []

    simulate(main)
