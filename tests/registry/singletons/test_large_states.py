"""A state that is too large for the store moves in parts, and is on some disk at each step of the move."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from typing import Any

import pytest

from quorate.core import QuorateError, Ref
from quorate.registry import Name, Parked, Singleton
from quorate.registry.records.keys import (
    HISTORIES,
    OWNERS,
    encode_name,
)
from quorate.registry.records.parking import Parking
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, MISSING_LIMIT
from quorate.registry.routing import bulk
from quorate.registry.routing.messages import BulkBegin, BulkPart, BulkReceived, StateReceived
from tests.registry.support import (
    MemoryDisk,
    MemoryFile,
    Messages,
    Singles,
    limit_disk,
    next_write,
    shrink,
    tables_with,
    to_node,
)
from tests.support import run

FILLER = bytes(range(256)) * (CHECKPOINT_BYTES // 256 + 1)
State = tuple[int, bytes]


class Heavy(Singleton[State]):
    copy_every_s = 3600.0

    def take_over(self, state: State | None) -> None:
        self.n, self.filler = state or (0, b"")

    def hand_over(self) -> State:
        return self.n, self.filler

    def reconcile(self, parked: Parked[State]) -> None:
        self.n += parked.state[0] - (parked.base[0] if parked.base else 0)

    def add(self, by: int) -> int:
        self.n += by
        return self.n

    def fill(self) -> None:
        self.filler = FILLER

    def is_filled(self) -> bool:
        return self.filler == FILLER

    async def shrink_and_save(self) -> None:
        self.filler = b""
        await self.checkpoint(self.hand_over())

    def crash(self) -> None:
        raise ValueError("as asked")


class Nodes(Singles):
    """`x` runs on a, with the checkpoint 1 and the large state 11. It is called from c."""

    ref: Ref[Heavy]

    def __init__(self, with_disks: str) -> None:
        self.memory = {letter: MemoryDisk() for letter in with_disks}
        super().__init__(disks=self.memory)
        self.exports.export(Heavy)
        self.go = asyncio.Event()

    async def call(self, method: Any, *args: object) -> Any:
        return await self.soon(self.ref.within(90).call(method, *args))

    async def move(self, letter: str) -> None:
        await self["c"].move("x", self.full(letter))

    async def moved(self, letter: str) -> None:
        await self.move(letter)
        await self.runs_on("x", letter)
        await self.wait(3)

    async def wait(self, seconds: int) -> None:
        for _ in range(2 * seconds):
            await self.clock.pass_time(0.5)

    def lose_power(self, letter: str) -> None:
        """The node that is left behind gets the old disk."""
        self.kill(letter)
        if letter in self.memory:
            old, new = self.memory[letter], MemoryDisk()
            new.durable, new.synced = old.durable, old.synced
            new.crash()
            new.durable = dict(new.files)
            new.synced = {id(data): bytes(data) for data in new.files.values()}
            self.memory[letter] = new

    def slow_disk(self, monkeypatch: pytest.MonkeyPatch, letter: str) -> None:
        """The syncs of this disk wait for `go`."""
        sync, disk = MemoryFile.sync, self.memory[letter]

        async def slow(file: MemoryFile) -> None:
            if file.disk is disk:
                await self.go.wait()
            await sync(file)

        monkeypatch.setattr(MemoryFile, "sync", slow)

    def copies(self) -> dict[str, int]:
        counts = {
            letter: sum(path.endswith(".state") for path in disk.files)
            for letter, disk in self.memory.items()
        }
        return {letter: count for letter, count in counts.items() if count}


@asynccontextmanager
async def started(with_disks: str = "abc") -> AsyncIterator[Nodes]:
    async with Nodes(with_disks) as nodes:
        nodes.ref = await nodes.soon(nodes["c"].get(Name(Heavy, "x"), pin=nodes.full("a")))
        await nodes.call(Heavy.add, 1)
        await nodes.call(Heavy.shrink_and_save)
        await nodes.call(Heavy.add, 10)
        await nodes.call(Heavy.fill)
        try:
            yield nodes
        finally:
            nodes.go.set()


def test_the_source_keeps_its_copy_until_the_running_target_has_one_and_sends_it_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        messages = Messages(monkeypatch)
        async with started() as nodes:
            nodes.slow_disk(monkeypatch, "b")
            await nodes.moved("b")
            assert await nodes.call(Heavy.add, 100) == 111 and await nodes.call(Heavy.is_filled)
            assert len(messages.sent(BulkBegin)) == 1
            await nodes.wait(40)  # the source offers it meanwhile
            assert nodes["a"].parked() == 1 and await nodes.call(Heavy.add, 0) == 111
            nodes.go.set()
            await nodes.until(lambda: nodes.copies() == {"b": 1}, 70, 1.0)
            assert [nodes[letter].parked() for letter in "abc"] == [0, 0, 0]

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("victims", ["a", "b", "ab"])
@pytest.mark.parametrize("step", ["first move", "part", "received", "committed", "running", "on disk"])
def test_a_state_that_has_moved_once_survives_a_loss_of_power_at_each_step_of_the_next_move(
    step: str, victims: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with started() as nodes:

            def lose_power() -> None:
                for letter in victims:
                    nodes.lose_power(letter)

            await nodes.moved("b")
            if step != "first move":
                await nodes.moved("a")
                await nodes.call(Heavy.add, 100)
                messages = Messages(monkeypatch)
                with monkeypatch.context() as patch:
                    if step == "running":
                        nodes.slow_disk(patch, "b")
                    if step in ("running", "on disk"):
                        await nodes.moved("b")
                    elif step == "committed":
                        commit = next_write(nodes.stores["a"], OWNERS, "is unconfirmed", after=lose_power)
                        await nodes.move("b")
                        await nodes.until(lambda: commit.count == 1 and victims[0] not in nodes.singletons)
                    else:
                        held = messages.hold(last := BulkPart if step == "part" else StateReceived)
                        await nodes.move("b")
                        await nodes.until(lambda: bool(held))
                        messages.let_pass(last)
                    if step != "committed":
                        lose_power()
                    nodes.go.set()
            else:
                lose_power()
            await nodes.wait(8)
            for letter in victims:
                await nodes.open(letter)
            await nodes.wait(25)
            lost = step == "first move" or (step in ("part", "received") and "a" in victims)
            assert await nodes.call(Heavy.add, 0) in ((11, 111) if lost else (111,))
            assert await nodes.call(Heavy.is_filled)
            assert nodes.copies() == {nodes.owner("x"): 1}

    run(main())


@pytest.mark.parametrize("with_disks", ["abc", "ac"])
def test_a_singleton_that_crashes_begins_again_with_the_state_that_moved(with_disks: str) -> None:
    async def main() -> None:
        async with started(with_disks) as nodes:
            await nodes.moved("b")
            assert "a" not in nodes.copies()
            for _ in range(2):
                await nodes.call(Heavy.add, 100)
                with pytest.raises(QuorateError):
                    await nodes.call(Heavy.crash)
                await nodes.wait(3)
                assert await nodes.call(Heavy.add, 0) == 11 and await nodes.call(Heavy.is_filled)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("recorded", [True, False])
@pytest.mark.parametrize("fault", ["killed", "cut off"])
def test_the_state_counts_once_if_another_owner_was_used_meanwhile(fault: str, recorded: bool) -> None:
    async def main() -> None:
        async with started() as nodes:
            record = next_write(nodes.stores["b"], HISTORIES, "fails", times=0 if recorded else inf)
            await nodes.moved("b")
            await nodes.call(Heavy.add, 100)
            nodes.lose_power("b") if fault == "killed" else nodes.cut_off("b")
            record.end()
            await nodes.wait(8)
            assert await nodes.call(Heavy.add, 1000) == (1001 if recorded else 1011)
            await nodes["c"].move("x", nodes.full(nodes.owner("x")))
            await nodes.open("b") if fault == "killed" else nodes.heal("b")
            await nodes.wait(25)
            assert await nodes.call(Heavy.add, 0) == (1011 if fault == "killed" else 1111)
            assert "b" not in nodes.copies()

    run(main())


@pytest.mark.parametrize("back_s", [0, 8])
def test_the_state_never_replaces_a_later_checkpoint(back_s: int) -> None:
    async def main() -> None:
        async with started() as nodes:
            await nodes.moved("b")
            await nodes.call(Heavy.add, 100)
            disk = nodes.memory["b"]
            before = dict(disk.durable), dict(disk.synced)
            await nodes.call(Heavy.shrink_and_save)
            disk.durable, disk.synced = before  # the node dies before it has deleted its copy
            nodes.lose_power("b")
            assert nodes.copies() == {"b": 1}
            await nodes.wait(back_s)
            await nodes.open("b")
            await nodes.wait(10)
            assert await nodes.call(Heavy.add, 0) == 111 and nodes.copies() == {}

    run(main())


@pytest.mark.parametrize("then", ["killed", "checkpoint"])
def test_the_state_follows_an_ownership_that_is_renewed(then: str) -> None:
    async def main() -> None:
        async with started() as nodes:
            await nodes.moved("b")
            fence = nodes.fence("x")
            store, away = nodes.stores["b"], to_node(nodes.full("a"))
            next_write(store, OWNERS, "is lost", only=away, before=lambda: nodes.move("b"))
            await nodes.move("a")
            await nodes.until(lambda: nodes.fence("x") > fence)
            await nodes.wait(5)
            assert await nodes.call(Heavy.add, 100) == 111
            if then == "checkpoint":
                await nodes.call(Heavy.shrink_and_save)
            nodes.lose_power("b")
            await nodes.open("b")
            await nodes.wait(15)
            assert await nodes.call(Heavy.add, 0) == (11 if then == "killed" else 111)

    run(main())


@pytest.mark.parametrize("end", ["checkpoint", "removed"])
def test_the_copy_is_deleted_when_it_is_obsolete(end: str) -> None:
    async def main() -> None:
        async with started() as nodes:
            await nodes.moved("b")
            assert nodes.copies() == {"b": 1}
            await (
                nodes.call(Heavy.shrink_and_save)
                if end == "checkpoint"
                else nodes.soon(nodes["c"].remove("x"))
            )
            await nodes.wait(3)
            assert [disk.files for disk in nodes.memory.values()] == [{}, {}, {}]

    run(main())


def test_a_slow_transfer_continues_beyond_the_time_limit_and_lets_other_calls_pass(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bulk, "WINDOW_BYTES", bulk.PART_BYTES)

    async def main() -> None:
        async with started() as nodes:
            other = await nodes.soon(nodes["a"].get(Name(Heavy, "other"), pin=nodes.full("b")))
            messages = Messages(monkeypatch)
            held = messages.hold(BulkReceived)
            await nodes.move("b")
            await nodes.until(lambda: bool(held))
            waiting = asyncio.ensure_future(nodes.ref.within(90).call(Heavy.add, 0))
            for part in range(1, 7):
                await nodes.wait(3)
                assert len(held) == 1 and nodes.owner("x") == "a", "one window is under way"
                assert await nodes.soon(other.call(Heavy.add, 1)) == part
                held.pop().deliver()
            assert not waiting.done()
            assert await nodes.soon(waiting) == 11, "without progress, the move is called off"
            messages.let_pass(BulkReceived)
            held.pop().deliver()
            await nodes.runs_on("x", "b")
            assert await nodes.call(Heavy.is_filled)

    run(main())


async def crash(nodes: Nodes) -> None:
    with pytest.raises(QuorateError):
        await nodes.call(Heavy.crash)
    assert await nodes.call(Heavy.add, 0) == 11


@pytest.mark.long
@pytest.mark.parametrize("then", ["killed", "cut off", "room"])
def test_the_source_keeps_its_copy_if_the_singleton_crashes_on_a_full_disk_and_it_counts_once(
    then: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with started() as nodes:
            limit_disk(monkeypatch, nodes.memory["b"], 500_000)
            await nodes.moved("b")
            for _ in range(MISSING_LIMIT + 1 if then == "killed" else 2):
                await crash(nodes)
            await nodes.wait(3)
            assert nodes.copies() == {"a": 1}
            await nodes.call(Heavy.add, 100)
            if then == "room":
                monkeypatch.undo()
            else:
                nodes.lose_power("b") if then == "killed" else nodes.cut_off("b")
                await nodes.wait(8)
                assert await nodes.call(Heavy.add, 0) == 11
                await nodes["c"].move("x", nodes.full(nodes.owner("x")))
                await nodes.open("b") if then == "killed" else nodes.heal("b")
            await nodes.wait(25)
            assert await nodes.call(Heavy.add, 0) == (11 if then == "killed" else 111)
            assert nodes.copies() == {nodes.owner("x"): 1}

    run(main())


@pytest.mark.long
def test_a_full_disk_is_tried_and_sent_the_state_ever_more_rarely(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        messages = Messages(monkeypatch)
        async with started() as nodes:
            refused = limit_disk(monkeypatch, nodes.memory["b"], 500_000)
            await nodes.moved("b")
            await nodes.wait(200)
            assert len(refused) <= 7 and len(messages.sent(BulkBegin)) <= 4

    run(main())


def test_the_source_has_nothing_to_wait_for_after_the_singleton_is_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with started() as nodes:
            nodes.slow_disk(monkeypatch, "b")
            await nodes.moved("b")
            draining = asyncio.ensure_future(nodes["a"].drain(100.0))
            await nodes.wait(5)
            assert not draining.done(), "it waits until the state is on the disk of b"
            removed = asyncio.ensure_future(nodes["c"].remove("x"))
            await nodes.wait(1)
            nodes.go.set()
            await nodes.soon(removed)
            await nodes.wait(15)
            assert draining.done() and tables_with("x") == 0

    run(main())


def test_a_singleton_leaves_a_node_whose_disk_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with started() as nodes:
            nodes.slow_disk(monkeypatch, "a")
            await nodes.move("b")
            await nodes.wait(35)
            assert nodes.owner("x") == "b" and await nodes.call(Heavy.add, 0) == 11

    run(main())


def test_the_record_of_a_state_does_not_grow_with_each_crash() -> None:
    async def main() -> None:
        async with started() as nodes:
            await nodes.moved("b")
            for _ in range(3):
                await crash(nodes)
            await nodes.wait(3)
            assert [len(state.holds) for state in Parking(nodes.memory["b"]).interim()] == [1]

    run(main())


def test_a_state_that_cannot_be_set_aside_stays_parked(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shrink(monkeypatch, expiry_s=5.0)

    async def main() -> None:
        async with started() as nodes:
            await nodes.moved("b")
            nodes.cut_off("b")
            await nodes.wait(12)
            disk = nodes.memory["b"]
            files = disk.list("parked")
            [state] = Parking(disk).of(encode_name("x"))
            limit_disk(monkeypatch, disk, 1_500_000)
            nodes.heal("b")
            await nodes.until(lambda: "stays parked" in caplog.text)
            assert Parking(disk).of(encode_name("x")) == [state] and disk.list("parked") == files

    run(main())


def test_a_state_that_contains_two_earlier_ones_loses_neither(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The state of b contains two earlier ones, and the present owner has only the first of them."""

    async def main() -> None:
        async with started() as nodes:

            async def cut_off_b() -> None:
                nodes.cut_off("b")
                await nodes.wait(8)

            with monkeypatch.context() as patch:
                limit_disk(patch, nodes.memory["b"], 500_000)
                await nodes.moved("b")
                await nodes.call(Heavy.add, 100)
                nodes["a"].draining = nodes["c"].draining = True
                await nodes.wait(1)
                await cut_off_b()
                nodes.heal("b")
                await nodes.runs_on("x", "b")
                nodes["a"].draining = nodes["c"].draining = False
                await nodes.wait(1)
                await nodes.call(Heavy.add, 1000)
                await cut_off_b()
                await nodes.call(Heavy.add, 10_000)
                await nodes["c"].move("x", nodes.full(nodes.owner("x")))
                nodes.heal("b")
            await nodes.wait(60)
            assert await nodes.call(Heavy.add, 0) == 11_111

    run(main())
