"""Damage to one file of a directory."""

import asyncio
import math
import os
import shutil
from collections import Counter
from pathlib import Path

import pytest

from quorate import LogCorrupt, Node
from quorate.consensus import Put
from quorate.core import RealEntropy, RealNetwork
from quorate.jepsen_like.real.hosts.damage import Harm, damage
from tests.ports import free_ports

HARMS: list[Harm] = ["flip", "cut", "lose", "tail"]
FILES = {"log/1.log": bytes(5000), "log/2.log": bytes(1000), "end": bytes(10), "vote": bytes(8), "empty": b""}


def filled(directory: Path) -> Path:
    """The files `log/2.log` and `end` were written last."""
    (directory / "log").mkdir(parents=True)
    for name, data in FILES.items():
        (directory / name).write_bytes(data)
        written_at = {"log/2.log": 100.0, "end": 100.1}.get(name, 50.0)
        os.utime(directory / name, (written_at, written_at))
    return directory


def contents(directory: Path) -> dict[str, bytes]:
    paths = [path for path in directory.rglob("*") if path.is_file()]
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in paths}


def test_a_flip_changes_one_bit(tmp_path: Path) -> None:
    assert damage(filled(tmp_path), "flip", 0.2501) == "bit 4 of byte 500 of log/2.log flipped"
    assert contents(tmp_path) == FILES | {"log/2.log": bytes(500) + b"\x10" + bytes(499)}


def test_a_cut_shortens_one_file(tmp_path: Path) -> None:
    assert damage(filled(tmp_path), "cut", 0.25) == "log/2.log cut from 1000 to 500 bytes"
    assert contents(tmp_path) == FILES | {"log/2.log": bytes(500)}


def test_a_tail_goes_to_the_largest_of_the_files_that_were_written_last(tmp_path: Path) -> None:
    assert damage(filled(tmp_path), "tail", 0.75) == "385 bytes of garbage appended to log/2.log"
    found = contents(tmp_path)
    assert found["log/2.log"][:1000] == bytes(1000) and any(found["log/2.log"][1000:])
    assert found | {"log/2.log": bytes(1000)} == FILES


def test_half_of_the_positions_hit_the_active_file_and_the_others_share_the_rest(tmp_path: Path) -> None:
    lost: Counter[str] = Counter()
    for number in range(12):
        directory = filled(tmp_path / str(number))
        said = damage(directory, "lose", (number + 0.5) / 12)
        (name,) = FILES.keys() - contents(directory).keys()
        assert said == f"{name} deleted"
        lost[name] += 1
    assert lost == {"log/2.log": 6, "log/1.log": 2, "end": 2, "vote": 2}


@pytest.mark.parametrize("how", HARMS)
@pytest.mark.parametrize("position", [0.0, 0.5, math.nextafter(1, 0)])
def test_the_same_position_does_the_same_damage(tmp_path: Path, how: Harm, position: float) -> None:
    one, other = filled(tmp_path / "one"), filled(tmp_path / "other")
    assert damage(one, how, position) == damage(other, how, position)
    assert contents(one) == contents(other) != FILES


@pytest.mark.parametrize("how", HARMS)
def test_empty_files_and_what_links_point_to_are_left_alone(tmp_path: Path, how: Harm) -> None:
    outside, directory = filled(tmp_path / "outside"), tmp_path / "directory"
    assert damage(directory, how, 0.5) is None
    directory.mkdir()
    (directory / "empty").touch()
    (directory / "file").symlink_to(outside / "vote")
    (directory / "folder").symlink_to(outside)
    assert damage(directory, how, 0.5) is None
    assert contents(outside) == FILES


@pytest.mark.parametrize("position", [-0.1, 1.0, math.nan])
def test_a_position_out_of_range_is_refused(tmp_path: Path, position: float) -> None:
    with pytest.raises(ValueError, match="position"):
        damage(filled(tmp_path), "cut", position)


@pytest.mark.long
def test_a_real_node_refuses_its_damaged_directory_or_has_every_write(tmp_path: Path) -> None:
    async def main() -> Counter[tuple[Harm, bool]]:
        (port,) = await free_ports(RealNetwork(), RealEntropy(), 1)
        name = f"a@127.0.0.1:{port}"

        def node_on(directory: Path) -> Node:
            return Node(name, cookie="only-for-this-test", voters=[name], data_dir=directory)

        async with node_on(tmp_path / "running") as node:
            await node.ready(timeout_s=60)
            for number in range(20):
                await node.store.txn([], [Put(b"test/%d" % number, bytes(100))], timeout_s=60)
            shutil.copytree(tmp_path / "running", tmp_path / "killed")  # what a kill would leave now
        started: Counter[tuple[Harm, bool]] = Counter()
        for how in HARMS:
            for number in range(8):
                directory = shutil.copytree(tmp_path / "killed", tmp_path / f"{how}-{number}")
                said = damage(directory, how, (number + 0.5) / 8)
                try:
                    async with node_on(directory) as node:
                        await node.ready(timeout_s=60)
                        assert await node.store.get(b"test/19", timeout_s=60) is not None, said
                    started[how, True] += 1
                except LogCorrupt:
                    started[how, False] += 1
        return started

    started = asyncio.run(main())
    assert started["tail", True] == 8
    assert all(started[how, True] and started[how, False] for how in HARMS[:3]), started


def test_a_lock_file_is_never_the_damaged_one(tmp_path: Path) -> None:
    (tmp_path / "lock").write_text("4711")
    assert damage(tmp_path, "cut", 0.9) is None
