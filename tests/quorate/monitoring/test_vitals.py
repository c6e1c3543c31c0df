"""`Node.vitals` reports what the loop, the log and the disk really do."""

import shutil
import sys
from pathlib import Path

import pytest

import quorate
from quorate.consensus import Put
from quorate.jepsen_like.simulation import Simulation, simulate
from tests.quorate.test_node import names
from tests.support import run

COOKIE = "the cookie of these tests"


def size_of(sim: Simulation, directory: str) -> int:
    disk = sim.disk("n1")
    return sum(
        len(disk.content(path))
        for path in disk.files()
        if path.startswith(directory) and path.endswith(".log")
    )


def test_a_stall_of_the_loop_is_reported_for_ten_seconds() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            node = await sim.up("n1")
            await node.ready()
            sim.pause("n1", 2.0)
            await sim.run_for(10.0)
            assert 1.5 <= (node.vitals().loop_delay_s or 0.0) <= 2.01
            await sim.run_for(3.0)
            assert node.vitals().loop_delay_s == pytest.approx(0.0, abs=0.01)

    simulate(main)


def test_slow_syncs_are_reported_while_they_run_and_for_a_minute() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            node = await sim.up("n1")
            await node.ready()
            sim.disk("n1").latency_s = 0.4
            writing = sim.start("n1", node.store.txn([], [Put(b"key", b"value")]))
            await sim.run_for(0.3)
            assert node.vitals().fsync_p99_s == pytest.approx(0.3, abs=0.05)
            await writing
            await sim.run_for(50.0)
            assert node.vitals().fsync_p99_s == pytest.approx(0.4, abs=0.05)
            await sim.run_for(15.0)
            assert node.vitals().fsync_p99_s is None

    simulate(main)


def test_the_sizes_are_those_of_the_files_also_after_a_restart() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, start=False) as sim:
            sim.configure("n1", snapshot_after_bytes=20_000)
            sim.restart("n1")
            node = await sim.up("n1")
            await node.ready()
            assert (node.vitals().snapshot_bytes, node.vitals().snapshot_index) == (0, 0)
            await sim.start("n1", node.store.txn([], [Put(b"key", bytes(30_000))]))
            for _ in range(2):
                await sim.run_for(5.0)
                vitals = sim.node("n1").vitals()
                assert vitals.log_bytes == size_of(sim, "log/")
                (newest,) = (path for path in sim.disk("n1").files() if path.endswith(".snapshot"))
                assert vitals.snapshot_bytes == pytest.approx(len(sim.disk("n1").content(newest)), abs=200)
                assert (vitals.snapshot_bytes or 0) > 30_000, "it covers the entry that has made it due"
                assert 0 < (vitals.snapshot_index or 0) <= (vitals.applied_index or 0) == vitals.commit_index
                assert vitals.memory_bytes is None
                sim.kill("n1")
                sim.restart("n1")

    simulate(main)


def test_a_node_without_a_log_has_no_figures_about_one() -> None:
    async def main() -> None:
        node = quorate.Node("a@127.0.0.1", cookie=COOKIE)
        assert node.vitals() == quorate.Vitals()
        async with node:
            await node.ready()
            vitals = node.vitals()
            assert (vitals.fsync_p99_s, vitals.log_bytes, vitals.free_disk_bytes) == (None, None, None)
            assert vitals.session_left_s
            assert sys.platform != "linux" or 10**7 < (vitals.memory_bytes or 0) < 10**11

    run(main())


def test_the_free_space_is_that_of_the_data_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", {tmp_path: usage._replace(free=1234)}.get)

    async def main() -> None:
        (name,) = await names("a")
        async with quorate.Node(name, cookie=COOKIE, data_dir=tmp_path) as node:
            assert node.vitals().free_disk_bytes == 1234

    run(main())
