"""Singletons that share the owner of a partition behave like those with an owner of their own."""

import asyncio
from dataclasses import dataclass
from datetime import datetime
from typing import Any, ClassVar

import pytest

from quorate import (
    CallTimeout,
    DoesNotStart,
    Durable,
    MailboxFull,
    Name,
    NoProcess,
    Parked,
    Ref,
    Singleton,
    SingletonConflict,
    SingletonError,
    every,
)
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import names_page
from quorate.registry.records.keys import (
    ENTITIES,
    FAILURES,
    JOBS,
    WANTS,
    encode_name,
)
from tests.quorate.durable.stores.support import Database, cluster
from tests.registry.support import shrink

NEIGHBOURS = ("ledger/106", "ledger/145", "ledger/254")  # in one partition
X, Y, Z = NEIGHBOURS


class Bot(Singleton[list[int]], name="bot"):
    partitioned = True
    idle_after_s = 1.0
    starts: ClassVar[list[tuple[object, str]]] = []
    broken: ClassVar[set[object]] = set()

    def take_over(self, state: list[int] | None) -> None:
        self.starts.append((self.name, self.pid.node))
        if self.name in self.broken:
            raise RuntimeError("no token")
        self.seen = state or []
        if "loop" in self.broken:
            Ref.of(self).cast(Bot.crash)

    def hand_over(self) -> list[int]:
        return self.seen

    def note(self, number: int) -> None:
        self.seen.append(number)

    async def save(self, number: int) -> None:
        self.seen.append(number)
        await self.checkpoint(self.seen)

    async def remind(self) -> None:
        await self.set_reminder(self.note, -1, every_s=1)

    def read(self) -> list[int]:
        return self.seen

    def crash(self) -> None:
        raise RuntimeError("on purpose")

    async def ask(self, other: Ref["Bot"]) -> list[int]:
        await asyncio.sleep(1)
        return await other.call(Bot.read)

    async def cast_and_call(self, other: Ref["Bot"]) -> None:
        await asyncio.sleep(1)
        other.cast(Bot.note, 1)
        await other.call(Bot.note, 2)

    async def finish(self) -> str:
        await self.retire()
        return "done"


class Looping(Bot, name="looping"):
    async def run(self) -> None:
        await asyncio.sleep(0.01)
        if "run" in self.broken:
            raise RuntimeError("no connection")


class Working(Bot, name="working"):
    done: ClassVar[list[int]] = []

    @every(2, missed="all")
    async def work(self, at: datetime) -> None:
        await asyncio.sleep(1.5)
        await Ref.of(self).call(Bot.read)
        self.done.append(round(at.timestamp()))


class Hanging(Bot, name="hanging"):
    async def take_over(self, state: list[int] | None) -> None:  # type: ignore[override]  # `Singleton` allows both
        super().take_over(state)
        if self.name == X:
            await asyncio.Event().wait()


class Ticking(Bot, name="ticking"):
    @every(1)
    async def tick(self) -> None:
        self.seen.append(0)
        if self.name == X:
            await asyncio.sleep(12)


class Overlapping(Bot, name="overlapping"):
    @every(1)
    async def tick(self) -> None:
        await asyncio.sleep(4.5)


class Merging(Bot, name="merging"):
    def reconcile(self, parked: Parked[list[int]]) -> None:
        self.seen += [-number for number in parked.state]


class Later(Bot, name="bot"):
    state_version = 1


@dataclass
class Count:
    count: int = 0


class Stored(Durable[Count], name="stored"):
    partitioned = True

    def add(self) -> int:
        self.state.count = count = self.state.count + 1
        return count


@pytest.fixture(autouse=True)
def _fresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Bot, "starts", [])
    monkeypatch.setattr(Bot, "broken", set())
    monkeypatch.setattr(Working, "done", [])


async def bot(sim: Simulation, key: str = X, kind: type[Any] = Bot) -> Ref[Any]:
    return (await sim.node("n1").singleton(Name(kind, key))).within(30)


def owner(sim: Simulation) -> str:
    [status] = sim.node("n1").singletons.partitions()
    assert status.owner is not None
    return sim.short(status.owner)


async def move(sim: Simulation, within_s: float = 2) -> None:
    singletons = sim.node(before := owner(sim)).singletons
    singletons.draining = True
    await sim.run_for(within_s)
    singletons.draining = False
    assert owner(sim) != before


def test_they_are_listed_and_their_names_are_taken() -> None:
    async def main() -> None:
        async with cluster(Bot, Stored) as sim:
            node, ref = sim.node("n1"), await bot(sim)
            await ref.call(Bot.save, 1)
            [status], [partition] = node.singletons.status(), node.singletons.partitions()
            assert (status.name, status.owner, status.fence) == (X, partition.owner, partition.fence)
            assert (status.partition, node.singletons.count()) == (partition.name, 1)
            assert await node.singletons.page("ledger/") == ([status], b"")
            [listed], _ = await names_page(node.store, node.lowlevel.kernel.codec)
            assert listed.node == status.owner
            assert sim.node(owner(sim)).singletons.pid_of(X) is not None
            with pytest.raises(SingletonConflict):
                await node.registry.register(X, (await node.start(Bot)).pid)
            with pytest.raises(SingletonConflict):
                await bot(sim, X, Stored)
            assert await node.entity(Bot, X).call(Bot.read) == []

    simulate(main)


def test_one_that_is_placed_from_the_beginning_has_its_own_owner_and_others_move_with_their_partition() -> (
    None
):
    async def main() -> None:
        async with cluster(Bot) as sim:
            singletons = sim.node("n1").singletons
            await (await singletons.ensure(Name(Bot, X), apart="bots")).call(Bot.save, 1)
            assert singletons.partitions() == []
            assert await (await bot(sim)).call(Bot.read) == [1]
            await bot(sim, Y)
            for pin in (sim.full("n2"), sim.full("n3"), None):
                await singletons.move(Y, pin)
                await sim.run_for(1)
                status = singletons.status_of(Y)
                assert status is not None and status.pin == pin and pin in (None, status.owner)
            with pytest.raises(SingletonError, match="cannot be placed by itself"):
                await singletons.ensure(Name(Bot, Y), apart="bots")

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("before", [False, True])
def test_an_existing_singleton_stays_as_it_is_when_its_class_changes(
    before: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            monkeypatch.setattr(Bot, "partitioned", before)
            await (old := await bot(sim)).call(Bot.save, 1)
            monkeypatch.setattr(Bot, "partitioned", not before)
            assert await (await sim.node("n2").singleton(Name(Bot, X))).call(Bot.read) == [1]
            await sim.node("n1").singletons.remove(X)
            assert await (await bot(sim)).call(Bot.read) == []
            with pytest.raises(NoProcess):
                await old.call(Bot.read)

    simulate(main)


def test_a_pause_keeps_the_state_and_the_order_of_messages_and_holds_up_no_neighbour() -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            singletons, ref, other = sim.node("n1").singletons, await bot(sim), await bot(sim, Y)
            await ref.call(Bot.note, 0)
            await singletons.pause(X)
            await sim.run_for(1)
            for number in range(1, 10):
                ref.cast(Bot.note, number)
                if number % 3 == 0:
                    await move(sim)
                    assert await other.call(Bot.read) == []
            with pytest.raises(CallTimeout, match="which is paused"):
                await ref.within(1).call(Bot.read)
            assert [name for name, _ in Bot.starts].count(X) == 1
            await singletons.resume(X)
            assert await ref.call(Bot.read) == list(range(10))

    simulate(main)


@pytest.mark.parametrize(
    ("limit", "words"),
    [
        ({"held_for_a_partitioned_singleton": 3}, "3 messages wait"),
        ({"bytes_held_for_a_partitioned_singleton": 1500}, "1,500 bytes wait"),
    ],
)
def test_what_waits_for_a_paused_one_is_bounded(monkeypatch, limit, words) -> None:
    shrink(monkeypatch, **limit)

    async def main() -> None:
        async with cluster(Bot) as sim:
            ref = await bot(sim)
            await sim.node("n1").singletons.pause(X)
            await sim.run_for(1)
            for _ in range(3):
                ref.cast(Bot.note, "x" * 1000)
            with pytest.raises(MailboxFull, match=words):
                await ref.call(Bot.read)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("how", ["remove", "retire", "paused", "owner dies"])
def test_a_removal_leaves_nothing(how: str) -> None:
    async def main() -> None:
        async with cluster(Working) as sim:
            node, ref = sim.node("n1"), await bot(sim, X, Working)
            await ref.call(Bot.save, 1)
            await ref.call(Bot.remind)
            await sim.run_for(5)
            if how == "paused":
                await node.singletons.pause(X)
            elif how == "owner dies":
                sim.crash(owner(sim))
            if how == "retire":
                assert await ref.call(Bot.finish) == "done"
                await sim.run_for(35)
            else:
                await node.singletons.remove(X)
            with pytest.raises(NoProcess, match="was removed"):
                await ref.call(Bot.read)
            assert [await node.store.get(one + encode_name(X)) for one in (WANTS, JOBS)] == [None, None]
            assert how == "owner dies" or not await node.store.range(ENTITIES)
            assert node.singletons.status() == []
            await bot(sim, X, Working)
            await sim.run_for(3)
            assert await ref.call(Bot.read) == []

    simulate(main)


@pytest.mark.long
def test_a_removal_deletes_the_stored_state_even_if_the_database_is_away_at_first() -> None:
    async def main() -> None:
        async with cluster(Stored, states=(database := Database())) as sim:
            assert await (await bot(sim, X, Stored)).call(Stored.add) == 1
            database.down = True
            with pytest.raises(SingletonError, match="was removed, but"):
                await sim.node("n1").singletons.remove(X, timeout_s=2)
            with pytest.raises(SingletonConflict, match="has not stopped yet"):
                await sim.node("n1").singleton(Name(Stored, X), timeout_s=1)
            await move(sim)
            database.down = False
            assert await (await bot(sim, X, Stored)).call(Stored.add) == 1

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(("kind", "broken"), [(Bot, X), (Looping, "run")])
def test_one_that_does_not_start_says_why_and_is_tried_again_without_a_storm(
    kind: type[Bot], broken: str
) -> None:
    async def main() -> None:
        async with cluster(kind) as sim:
            Bot.broken.add(broken)
            node, ref = sim.node("n1"), await bot(sim, X, kind)
            await sim.run_for(20)
            ref.cast(Bot.note, 1)
            with pytest.raises(DoesNotStart, match=r"RuntimeError\('no .*8 tries"):
                await ref.call(Bot.read)
            [status] = node.singletons.status()
            assert (len(Bot.starts), status.failed_starts) == (8, 8)
            Bot.broken.clear()
            await node.singletons.resume(X)
            await sim.run_for(0.5)
            assert await ref.call(Bot.read) == [1]
            await sim.run_for(11)
            assert not await node.store.range(FAILURES)

    simulate(main)


@pytest.mark.long
def test_a_job_runs_once_for_each_time_across_moves_and_pauses() -> None:
    async def main() -> None:
        async with cluster(Working) as sim:
            await bot(sim, X, Working)
            for _ in range(4):
                await sim.run_for(2.3)
                await move(sim, 3)
            await sim.node("n1").singletons.pause(X)
            await sim.run_for(5)
            await sim.node("n1").singletons.resume(X)
            await sim.run_for(20)
            assert len(Working.done) > 15
            assert Working.done == list(range(Working.done[0], Working.done[-1] + 1, 2))

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("meanwhile", ["a move", "a pause"])
def test_the_state_of_a_paused_node_counts_for_those_that_were_not_used_since(meanwhile: str) -> None:
    async def main() -> None:
        async with cluster(Merging, nodes=4) as sim:
            used, unused = await bot(sim, X, Merging), await bot(sim, Y, Merging)
            for ref in (used, unused):
                await ref.call(Bot.note, 1)
            sim.pause(owner(sim), 20)
            await sim.run_for(10)
            await used.call(Bot.note, 2)
            if meanwhile == "a move":
                await move(sim)
            else:
                await sim.node("n1").singletons.pause(Y)
            await sim.run_for(20)
            await sim.node("n1").singletons.resume(Y)
            assert [await ref.call(Bot.read) for ref in (used, unused)] == [[2, -1], [1]], (
                "only one has merged"
            )

    simulate(main)


@pytest.mark.long
def test_one_that_keeps_crashing_is_started_after_growing_delays() -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            Bot.broken.add("loop")
            await bot(sim)
            await sim.run_for(20)
            assert 5 < len(Bot.starts) < 12

    simulate(main)


@pytest.mark.long
def test_they_stay_if_the_other_node_cannot_read_their_states() -> None:
    async def main() -> None:
        async with cluster(Later) as sim:
            await (ref := await bot(sim, X, Later)).call(Bot.save, 1)
            sim.configure(other := "n2" if owner(sim) == "n3" else "n3", exports=[Bot])
            await sim.stop(other)
            sim.restart(other)
            await sim.run_for(3)
            sim.node(owner(sim)).singletons.draining = True
            await sim.run_for(5)
            assert await ref.call(Bot.read) == [1]
            sim.configure(other, exports=[Later])
            await sim.stop(other)
            sim.restart(other)
            await sim.run_for(40)
            assert (owner(sim), await ref.call(Bot.read)) == (other, [1])

    simulate(main)


def test_one_that_is_awaited_starts_again_while_its_partition_waits_to_move() -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            asking, asked = await bot(sim, X), await bot(sim, Y)
            await asking.call(Bot.read)
            call = asyncio.ensure_future(asking.call(Bot.ask, asked))
            node = sim.node(owner(sim))
            node.singletons.draining = True
            await sim.run_for(0.7)
            node.lowlevel.kernel.stop_process(node.singletons.pid_of(Y) or node.pid, "kill")
            await sim.run_for(2)
            assert call.done() and call.result() == []

    simulate(main)


def test_one_that_hangs_in_take_over_holds_up_neither_a_move_nor_its_removal() -> None:
    async def main() -> None:
        async with cluster(Hanging) as sim:
            await bot(sim, X, Hanging)
            await (await bot(sim, Y, Hanging)).call(Bot.read)
            await move(sim)
            await sim.node("n1").singletons.remove(X, timeout_s=2)

    simulate(main)


@pytest.mark.long
def test_jobs_go_on_while_a_move_waits_for_the_long_job_of_a_neighbour() -> None:
    async def main() -> None:
        async with cluster(Ticking) as sim:
            await bot(sim, X, Ticking)
            ref = await bot(sim, Y, Ticking)
            await sim.run_for(2)
            await move(sim, 14)
            assert len(await ref.call(Bot.read)) >= 14

    simulate(main)


@pytest.mark.long
def test_neighbours_do_not_hold_up_a_move_by_running_their_jobs_in_turn() -> None:
    async def main() -> None:
        async with cluster(Overlapping) as sim:
            for name in NEIGHBOURS:
                await bot(sim, name, Overlapping)
                await sim.run_for(2)
            await sim.run_for(5)
            await move(sim, 12)

    simulate(main)


def test_a_call_that_a_move_waits_for_does_not_overtake_a_cast() -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            sender, receiver = await bot(sim, X), await bot(sim, Y)
            await receiver.call(Bot.read)
            sender.cast(Bot.cast_and_call, receiver)
            await move(sim)
            assert await receiver.call(Bot.read) == [1, 2]

    simulate(main)


@pytest.mark.parametrize("short", ["n1", "n2", "n3"])
def test_a_call_that_a_move_waits_for_does_not_wait_for_the_messages_of_others(short: str) -> None:
    async def main() -> None:
        async with cluster(Bot) as sim:
            sender, receiver = await bot(sim, X), await bot(sim, Y)
            other = await sim.node(short).singleton(Name(Bot, Y))
            await receiver.call(Bot.read)
            sender.cast(Bot.cast_and_call, receiver)
            moving = asyncio.ensure_future(move(sim))
            await sim.run_for(0.5)
            other.cast(Bot.note, 3)
            await moving
            assert await other.call(Bot.read) == [1, 2, 3]

    simulate(main)


def test_one_whose_class_no_node_exports_is_removed_once_one_does() -> None:
    async def main() -> None:
        async with cluster(Stored) as sim:
            await bot(sim)
            await sim.node("n1").singletons.remove(X, timeout_s=5)
            with pytest.raises(SingletonConflict, match="until a node exports bot"):
                await bot(sim, X, Stored)
            sim.node("n2").export(Bot)
            await sim.run_for(3)
            assert await (await bot(sim, X, Stored)).call(Stored.add) == 1

    simulate(main)


def test_a_call_waits_until_the_owner_has_heard_of_a_new_singleton() -> None:
    async def main() -> None:
        async with cluster(Bot, nodes=5) as sim:
            await (await bot(sim)).call(Bot.read)
            if owner(sim) == sim.leader():
                await move(sim)
            leader, behind = str(sim.leader()), owner(sim)
            caller = next(sim.node(short) for short in sim.names if short not in (leader, behind))
            sim.hold(leader, behind, one_way=True)
            call = asyncio.ensure_future((await caller.singleton(Name(Bot, Y))).call(Bot.read))
            await sim.run_for(0.2)
            assert not call.done()
            sim.release(leader, behind, one_way=True)
            assert await call == []

    simulate(main)


def test_the_log_advises_partitions_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shrink(monkeypatch, singletons_before_advice=3)
    monkeypatch.setattr(Bot, "partitioned", False)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Bot, Looping]) as sim:
            for key in NEIGHBOURS:
                await bot(sim, key)
            await bot(sim, "of another class", Looping)
            await sim.run_for(3)
            sim.kill(next(name for name in sim.names if sim.node(name).store.leads()))
            await sim.run_for(10)

    simulate(main)
    assert caplog.text.count("have an owner each") == 1
    assert "3 singletons of bot have an owner each. With `partitioned = 64`" in caplog.text


def test_a_class_that_has_followed_the_advice_does_not_get_it_again(monkeypatch, caplog):
    monkeypatch.setattr(Bot, "partitioned", False)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Bot]) as sim:
            for key in NEIGHBOURS:
                await bot(sim, key)
            monkeypatch.setattr(Bot, "partitioned", 64)
            shrink(monkeypatch, singletons_before_advice=3)
            await sim.run_for(10)

    simulate(main)
    assert "have an owner each" not in caplog.text
