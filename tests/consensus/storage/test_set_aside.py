"""Setting a log aside can be interrupted at any point."""

import asyncio
from itertools import count

import pytest

from quorate.consensus import LogCorrupt, open_data_dir
from quorate.consensus.storage.datadir import decode_identity, replace_file
from quorate.consensus.storage.set_aside import cluster_left, decide_to_set_aside, set_aside_if_decided
from quorate.jepsen_like.simulation.disk import SimDisk
from tests.support import SeededEntropy, run, turns

MOVED = ["log/1.log", "session", "snapshots/1.snapshot"]
OLD, NEW = b"o" * 16, b"n" * 16


async def opened(disk, entropy):
    return await set_aside_if_decided(await open_data_dir(disk, "a", token=entropy.token), entropy.token)


async def decided(entropy):
    disk = SimDisk()
    data_dir = await opened(disk, entropy)
    await data_dir.join(OLD)
    disk.make_dir("parked")
    for path in [*MOVED, "parked/states.log"]:
        await replace_file(disk, path, path.encode())
        await disk.sync_dir(path.rpartition("/")[0])
    await decide_to_set_aside(data_dir, NEW, "this is a test")
    return disk.kill(), data_dir.dir_id


@pytest.mark.parametrize("seed", range(5))
def test_after_a_loss_of_power_the_next_start_finishes_the_move(seed):
    async def main():
        entropy = SeededEntropy(seed)
        for steps in count():
            disk, old_id = await decided(entropy)
            start = asyncio.ensure_future(opened(disk, entropy))
            await turns(steps)
            finished = start.done()
            start.cancel()
            disk = disk.crash(entropy, out_of_order=True)
            await asyncio.gather(start, return_exceptions=True)
            data_dir = await opened(disk, entropy)
            assert data_dir.dir_id != old_id
            assert (data_dir.cluster_id, cluster_left(data_dir)) == (NEW, OLD)
            assert not any(map(disk.exists, [*MOVED, "set-aside", "set-aside-2"]))
            assert [disk.content(f"set-aside-1/{path}").decode() for path in MOVED] == MOVED
            assert decode_identity(disk.content("set-aside-1/identity"), "").dir_id == old_id
            assert disk.exists("parked/states.log")
            if finished:
                assert steps > 5
                return

    run(main())


def test_a_damaged_decision_is_refused():
    async def main():
        entropy = SeededEntropy(1)
        disk, _ = await decided(entropy)
        disk.flip("set-aside", 10)
        with pytest.raises(LogCorrupt, match="set-aside is corrupt"):
            await opened(disk, entropy)
        assert all(map(disk.exists, MOVED))

    run(main())
