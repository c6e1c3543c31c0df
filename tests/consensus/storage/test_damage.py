"""One damaged file in the directory of a stopped node. The node forgets no promise, or it refuses to start."""

from collections.abc import Awaitable, Callable, Iterator

import pytest

from quorate.consensus.errors import DiskFailed, LogCorrupt
from quorate.consensus.storage.log_end import read_log_end
from quorate.consensus.storage.segments import segment_path
from quorate.consensus.storage.session_file import SessionFile
from quorate.consensus.store import NO_SESSION
from quorate.jepsen_like.simulation.disk import SimDisk
from tests.support import SeededEntropy, run, turns

from .model import Replica, entries, open_storage, state_of

SESSION = 77
Damages = Callable[[bytes], Iterator[tuple[str, bytes | None]]]


async def append(replica: Replica, *, replace: int = 0) -> None:
    await replica.write(bump=not replica.now.log or replace > 0, vote=False, replace=replace, terms=[0, 0])
    replica.start_sync()
    await replica.settle()


async def one_segment(replica: Replica) -> None:
    await append(replica)
    await append(replica, replace=1)


async def a_vote_at_the_end(replica: Replica) -> None:
    await append(replica)
    await replica.write(bump=True, vote=True, replace=0, terms=[])
    replica.start_sync()
    await replica.settle()


async def several_segments(replica: Replica) -> None:
    await append(replica)
    await replica.killed()
    await replica.open()
    await append(replica, replace=1)
    await replica.close()
    await replica.open()
    await append(replica)


async def own_snapshots(replica: Replica) -> None:
    for _ in range(3):
        await append(replica)
        replica.committed = len(replica.now.log)
        replica.start_own_snapshot()
        await replica.close()
        await replica.open()
    replica.compact(0)
    assert not replica.disk.exists(segment_path(1))
    await append(replica)


async def a_received_snapshot_at_the_end(replica: Replica) -> None:
    await append(replica)
    replica.start_received_snapshot(ahead=5, matching=False)
    await replica.settle()


def flips(data: bytes) -> Iterator[tuple[str, bytes | None]]:
    for offset, byte in enumerate(data):
        yield f"flipped at {offset}", data[:offset] + bytes([byte ^ 1 << offset % 8]) + data[offset + 1 :]


def cuts(data: bytes) -> Iterator[tuple[str, bytes | None]]:
    for offset in range(len(data)):
        yield f"cut at {offset}", data[:offset]


def whole_file(data: bytes) -> Iterator[tuple[str, bytes | None]]:
    yield "lost", None
    yield "cut in half", data[: len(data) // 2]
    yield "half zeros", data[: len(data) // 2].ljust(len(data), b"\0")
    yield "followed by zeros", data + bytes(100)
    yield "followed by garbage", data + SeededEntropy().token(100)
    yield "followed by itself", data + data


def copy_of(disk: SimDisk, path: str, data: bytes | None) -> SimDisk:
    """A copy in which one file has other bytes, or is missing."""
    copy = SimDisk("a")
    for name in disk.files():
        content = data if name == path else disk.content(name)
        copy.make_dir(name.rpartition("/")[0])
        if content is not None:
            copy.open(name, create=True).append(content)
    return copy


async def broken_promises(replica: Replica, damages: Damages) -> list[str]:
    """Open a copy with each damage of each file. Returns those after which the node has forgotten something."""
    broken: list[str] = []
    for path in replica.disk.files():
        for what, data in damages(replica.disk.content(path)):
            try:
                opened = await open_storage(copy_of(replica.disk, path, data))
            except LogCorrupt as error:
                if "Move the directory away" not in str(error):
                    broken.append(f"{path} {what}: no advice")
                continue
            session = SessionFile(opened.data_dir).read()  # without one, the node waits until it has expired
            legal = state_of(opened.recovered) in replica.history[replica.safe :]
            if not legal or session not in (SESSION, NO_SESSION) or opened.data_dir.open_count < 2:
                broken.append(f"{path} {what}")
            opened.storage.abandon()
    return broken


@pytest.mark.parametrize(
    "damages", [whole_file, *(pytest.param(each, marks=pytest.mark.long) for each in (cuts, flips))]
)
@pytest.mark.parametrize("end", [Replica.killed, Replica.close])
@pytest.mark.parametrize(
    "life", [one_segment, a_vote_at_the_end, several_segments, own_snapshots, a_received_snapshot_at_the_end]
)
def test_no_damage_of_one_file_makes_a_node_forget_a_promise(
    life: Callable[[Replica], Awaitable[None]], end: Callable[[Replica], Awaitable[None]], damages: Damages
) -> None:
    async def main() -> list[str]:
        replica = Replica(SimDisk("a"), segment_bytes=1 << 20)
        await replica.open()
        assert replica.data_dir is not None
        await SessionFile(replica.data_dir).write(SESSION)
        await life(replica)
        assert replica.safe == len(replica.history) - 1
        await end(replica)
        return await broken_promises(replica, damages)

    assert run(main()) == []


@pytest.mark.long
def test_a_node_that_is_killed_while_it_begins_a_segment_forgets_no_promise() -> None:
    """The second write is confirmed by the sync that seals the first segment."""

    async def main(count: int) -> int:
        replica = Replica(SimDisk("a"), segment_bytes=1)
        await replica.open()
        assert replica.data_dir is not None
        dir_id = replica.data_dir.dir_id
        replica.disk.freeze()
        for _ in range(2):
            await replica.write(bump=True, vote=True, replace=0, terms=[0])
            replica.start_sync()
            await turns(5)
        replica.disk.thaw()
        await turns(count)
        await replica.killed()
        assert await broken_promises(replica, cuts) == [], count
        assert await broken_promises(replica, whole_file) == [], count
        return read_log_end(replica.disk, dir_id).number

    assert {run(main(count)) for count in range(16)} == {1, 2}


def test_a_loss_of_power_right_after_a_sync_does_not_stop_the_node() -> None:
    """The mark of that sync must not cover what was written while it was running."""

    async def main(seed: int) -> None:
        replica = Replica(SimDisk("a"), segment_bytes=1 << 20, seed=seed)
        await replica.open()
        await replica.write(bump=True, vote=True, replace=0, terms=[0])
        replica.disk.freeze()
        replica.start_sync()
        await turns(5)
        await replica.write(bump=True, vote=True, replace=0, terms=[0])
        replica.disk.thaw()
        await replica.settle()
        await replica.lose_power(out_of_order=seed % 2 == 1)
        await replica.open()  # checks that the recovered state is legal

    for seed in range(20):
        run(main(seed))


@pytest.mark.parametrize("tail", [bytes(100), b"garbage" * 20])
def test_a_corrupt_tail_of_the_last_segment_does_not_stop_the_node(tail: bytes) -> None:
    async def main() -> None:
        replica = Replica(SimDisk("a"), segment_bytes=1 << 20)
        await replica.open()
        await one_segment(replica)
        await replica.killed()
        for path in (segment_path(1), "log-end"):
            replica.disk.open(path).append(tail)
        await replica.open()  # checks that the recovered state is legal

    run(main())


def test_a_sync_whose_end_cannot_be_recorded_confirms_nothing() -> None:
    async def main() -> None:
        disk = SimDisk("a")
        storage = (await open_storage(disk)).storage
        disk.fail("append", lambda path: path == "log-end")
        storage.write(entries=entries(1, 1))
        with pytest.raises(DiskFailed):
            await storage.sync()

    run(main())
