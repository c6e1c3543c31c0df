"""A new cluster begins with a backup, or with the data directory of a survivor."""

import asyncio
import errno
import os
from pathlib import Path

import crc32c
import pytest

from quorate.consensus import DataDirInUse, WrongDataDir
from quorate.consensus.engines.raft.backup import (
    REVISION_GAP,
    encode_backup,
    found_with,
    read_backup,
    read_directory,
)
from quorate.consensus.raft import Configuration, Snapshot, SnapshotMeta
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.storage import open_data_dir
from quorate.core import DataDirError, QuorateError
from quorate.core.host.real_disk import RealDisk
from quorate.jepsen_like.simulation.disk import SimDisk
from tests.support import SeededEntropy

from .test_membership import until_voters, world_of
from .virtual import run_virtual
from .world import World, put


@pytest.mark.parametrize("snapshot_after_bytes", [500, 1 << 24])
def test_a_cluster_that_has_lost_its_majority_begins_anew_with_a_survivor(snapshot_after_bytes: int) -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=snapshot_after_bytes) as old:
            await old.ready()
            last = [await put(old["c"], b"k%02d" % number) for number in range(40)][-1]
            await old.until(lambda: len({store.status().applied_index for store in old.stores}) == 1)
            old.kill("c")
            survivor = old.members["c"].disk
        assert isinstance(survivor, SimDisk)
        before = {path: survivor.content(path) for path in survivor.files()}
        survivor.set_capacity(0)
        contents = await read_directory(survivor)
        assert before == {path: survivor.content(path) for path in survivor.files()}, "it may be the last one"
        assert contents.node == "c" and contents.machine.get(b"k39") == last
        world = world_of("abc")
        await found_with(contents, world.disk("a"), "a", token=SeededEntropy(4).token, now_ms=0)
        with pytest.raises(WrongDataDir, match="name a directory that does not exist yet"):
            await found_with(contents, world.disk("a"), "a", token=SeededEntropy(4).token, now_ms=0)
        await world.start()
        await until_voters(world, "abc")
        assert len(await world["b"].range(b"k")) == 40
        assert (await put(world["b"], b"new")).mod_revision > last.mod_revision + REVISION_GAP
        await world.stop()

    run_virtual(main())


def test_a_backup_reads_back_and_a_damaged_one_does_not() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.ready()
            await put(leader, b"k")
            data = encode_backup(await leader.backup())
            contents = await read_backup(data, "x")
            assert contents.machine.get(b"k") is not None
            for damaged in (b"", data[:-1], data[:60] + b"!" + data[61:], data + b"!"):
                with pytest.raises((ValueError, QuorateError)):
                    await read_backup(damaged, "x")

    run_virtual(main())


@pytest.mark.parametrize(
    ("revision", "index", "term"),
    [(2**63 - 1, 9, 3), (9, 2**62 - 1, 3), (9, 9, 2**62 - 1), (9, 9, 2**64 - 1), (9, 9, 0)],
)
def test_a_backup_with_impossible_numbers_is_refused(revision: int, index: int, term: int) -> None:
    machine = StoreMachine()
    machine.apply(index, b"")
    machine.skip_revisions(revision)
    data = machine.snapshot()
    meta = SnapshotMeta(index, term, Configuration(frozenset("a")), crc32c.crc32c(data), len(data))
    with pytest.raises(ValueError, match="no cluster can have reached"):
        asyncio.run(read_backup(encode_backup(Snapshot(meta, data)), "x"))


def test_fences_also_grow_when_the_same_backup_is_restored_again() -> None:
    async def main() -> None:
        async with World() as old:
            leader = await old.ready()
            await put(leader, b"k")
            data = encode_backup(await leader.backup())
        last = 0
        for number in range(4):  # a minute apart
            now_ms = 1_800_000_000_000 + 60_000 * number
            async with World("a", seed=number) as world:
                await world.stop()
                world.lose_directory("a")
                contents = await read_backup(data, "x")
                await found_with(
                    contents, world.disk("a"), "a", token=SeededEntropy(number).token, now_ms=now_ms
                )
                await world.start()
                store = await world.ready()
                first = (await put(store, b"new")).mod_revision
                assert last < first < 2**53  # JSON has no larger integers
                last = [await put(store, b"new") for _ in range(100)][-1].mod_revision
                if number == 1:  # from now on, restore this one, which begins with the clock itself
                    data = encode_backup(await store.backup())

    run_virtual(main())


def test_a_directory_on_a_read_only_disk_can_be_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real_open = os.open

    def read_only(path: str, flags: int, *more: int) -> int:
        if flags & (os.O_RDWR | os.O_WRONLY | os.O_CREAT):
            raise OSError(errno.EROFS, "Read-only file system", path)
        return real_open(path, flags, *more)

    async def main() -> None:
        async with World() as world:
            leader = await world.ready()
            await put(leader, b"k")
            contents = await read_backup(encode_backup(await leader.backup()), "x")
        disk = RealDisk(tmp_path / "a")
        await found_with(contents, disk, "a", token=SeededEntropy(4).token, now_ms=0)
        lock = disk.lock()
        with pytest.raises(DataDirInUse, match="Stop that process first"):
            await read_directory(disk)
        lock.release()
        monkeypatch.setattr(os, "open", read_only)
        assert (await read_directory(disk)).machine.get(b"k") is not None
        disk.close()

    asyncio.run(main())


def test_no_node_starts_on_a_directory_that_was_not_filled_completely() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.ready()
            await put(leader, b"k", bytes(5000))
            backup = encode_backup(await leader.backup())
        disk = SimDisk("x", capacity_bytes=4000)
        token = SeededEntropy(4).token
        with pytest.raises(
            DataDirError, match=r"No space left.* which no node has used, and run this command again"
        ):
            await found_with(await read_backup(backup, "x"), disk, "a", token=token, now_ms=0)
        disk.set_capacity(None)
        for use in (
            open_data_dir(disk, "a", token=token),
            read_directory(disk),
            found_with(await read_backup(backup, "x"), disk, "a", token=token, now_ms=0),
        ):
            with pytest.raises(WrongDataDir, match="Empty it, and run that command again"):
                await use

    run_virtual(main())


def test_another_directory_is_no_survivor() -> None:
    async def main() -> None:
        with pytest.raises(WrongDataDir, match="is not the data directory of a node"):
            await read_directory(SimDisk("x"))

    run_virtual(main())
