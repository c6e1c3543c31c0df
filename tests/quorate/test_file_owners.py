"""A service with a user of its own, whose folder or files root has touched."""

import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

import quorate
from quorate.consensus.storage.datadir import set_seal
from quorate.core.host.real_disk import RealDisk
from tests.core.links.support import free_port
from tests.support import run

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="only root can play both users")]

USER = 65534
SQLITE = {"store": "sqlite://~/q.db"}
SERVICE = """
import os, tempfile, quorate

from dataclasses import dataclass

@dataclass
class Count:
    n: int = 0

class Counter(quorate.Durable[Count], name="counter"):
    def add(self):
        self.state.n += 1
        return self.state.n

async def count(folder):
    os.chdir(folder)
    os.environ["HOME"] = folder
    async with quorate.Node(**{options}, exports=[Counter]) as node:
        await node.ready()
        return await node.entity(Counter, "ada").within(60).call(Counter.add)

folder = os.getcwd()
with tempfile.TemporaryDirectory() as other:
    quorate.run(count(other))  # loads the modules, which the user may be unable to read
os.setgroups([])
os.setgid({user})
os.setuid({user})
try:
    print(quorate.run(count(folder)))
except quorate.QuorateError as error:
    print(error)
"""


@pytest.fixture
def folder():
    with tempfile.TemporaryDirectory() as name:  # other users cannot enter those of pytest
        os.chown(name, USER, USER)
        yield Path(name)


@pytest.fixture
def voter():
    name = f"a@127.0.0.1:{free_port()}"
    return {"name": name, "voters": [name], "data_dir": "data", "cookie": "only-for-an-example"}


def count(folder, options, user=USER):
    command = [sys.executable, "-c", SERVICE.format(options=options, user=user)]
    done = subprocess.run(
        command, cwd=folder, stdout=subprocess.PIPE, text=True, timeout=120, check=True, umask=0o022
    )
    return done.stdout.strip()


def test_a_voter_keeps_its_data_on_an_open_volume_of_root(folder, voter):
    (folder / "data").mkdir()
    (folder / "data").chmod(0o777)
    assert [count(folder, voter), count(folder, voter)] == ["1", "2"]
    (folder / "data/log").rename(folder / "data/hidden")
    (folder / "data/log-end").unlink()
    assert "data/log" in count(folder, voter)


def test_root_creates_all_files_of_sqlite_for_the_owner_of_the_folder(folder):
    with quorate.start(store=f"sqlite://{folder}/q.db") as cluster:
        cluster.ready()
        assert [one.stat().st_uid for one in folder.rglob("*")] == [USER] * 6
    assert count(folder, SQLITE) == "1"


@pytest.mark.nightly
@pytest.mark.parametrize(("owner", "mode"), [(USER, 0o600), (0, 0o660)], ids=["owner", "group"])
def test_root_may_use_a_restored_file_first(folder, owner, mode):
    assert count(folder, SQLITE) == "1"
    shutil.rmtree(folder / "q.db-nodes")
    os.chown(folder / "q.db", owner, USER)
    (folder / "q.db").chmod(mode)
    assert [count(folder, SQLITE, user=0), count(folder, SQLITE)] == ["2", "3"]


def test_root_may_seal_and_release_a_volume(folder, voter):
    async def seal_and_release():
        with closing(RealDisk(volume)) as disk:
            await set_seal(disk, "copied")
            await set_seal(disk, "")

    volume = folder / "data"
    volume.mkdir()
    os.chown(volume, 0, USER)
    volume.chmod(0o2770)
    assert count(folder, voter) == "1"
    (volume / "lock").unlink()
    run(seal_and_release())
    assert count(folder, voter) == "2"


@pytest.mark.parametrize("name", ["data", "q.db-nodes", ".quorate.cookie"])
@pytest.mark.nightly
def test_what_belongs_to_root_is_named_with_the_cure(folder, voter, name, monkeypatch):
    monkeypatch.delenv("QUORATE_COOKIE", raising=False)
    options = SQLITE if name == "q.db-nodes" else voter | {"cookie": None}
    assert count(folder, options) == "1"
    os.chown(folder / name, 0, 0)
    cure = count(folder, options).split("`")[1].split()
    assert cure[:3] == ["chown", "-R", str(USER)]
    assert folder / cure[3] == folder / name
