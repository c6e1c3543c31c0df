"""`quorate store copy` and `quorate backup` with a store in a database."""

import asyncio
import shutil

import pytest

import quorate
from quorate.cli import main
from quorate.cli.failures import DONE, FAILED, INTERRUPTED, USAGE
from quorate.consensus import Put
from quorate.consensus.engines.sql.bulk_sqlite import SqliteBulk
from quorate.consensus.engines.sql.sqlite import SqliteLog
from tests import servers
from tests.consensus.engines.etcd.members import Members
from tests.support import run

from .test_database_commands import TIMING, running, until
from .test_node import names
from .test_store_copy import incremented


async def copy(*arguments):
    return await asyncio.to_thread(main, ["store", "copy", *map(str, arguments)])


async def travel(*places):
    """A counter is incremented in each place, and keeps its state. Its fence grows."""
    (name,) = await names("a")
    seen = []
    for before, place in zip([None, *places], places, strict=False):
        is_url = isinstance(place, str)
        if before is not None:
            assert await copy(before, place, *([] if is_url else ["--name", name])) == DONE
        seen.append(await incremented(name, timing=TIMING, **{"store" if is_url else "data_dir": place}))
    values, fences = map(list, zip(*seen, strict=True))
    assert values == list(range(1, len(places) + 1))
    assert fences == sorted(set(fences))


def test_singletons_move_from_sqlite_to_a_directory_and_back(tmp_path):
    run(travel(f"sqlite://{tmp_path}/1.db", tmp_path / "directory", f"sqlite://{tmp_path}/2.db"))


@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
@pytest.mark.long
def test_singletons_move_between_all_engines(tmp_path):
    async def main(postgres):
        async with Members(tmp_path / "etcd", 1) as members:
            pg, lite, etcd = f"{postgres}&schema=s", f"sqlite://{tmp_path}/db", f"{members.address}/"
            await travel(
                f"{pg}1",
                f"{lite}1",
                f"{etcd}1",
                f"{pg}2",
                f"{etcd}2",
                f"{lite}2",
                f"{pg}3",
                tmp_path / "directory",
                f"{pg}4",
            )

    with servers.folder() as folder, servers.postgres(folder) as postgres:
        run(main(postgres))


def test_a_source_or_a_target_in_use_is_refused(tmp_path, capsys):
    async def main():
        old, new = f"sqlite://{tmp_path}/old.db", f"sqlite://{tmp_path}/new.db"
        assert await copy(old, new) == USAGE
        async with running(old) as node:
            assert await copy(old, new, "--force") == USAGE
            assert f"stop the nodes first: {node.name}" in capsys.readouterr().err
        assert not (tmp_path / "new.db").exists()
        assert await copy(old, new) == DONE
        for target in (old, new):
            assert await copy(old, target, "--force") == USAGE
            assert "already" in capsys.readouterr().err

    run(main())


@pytest.mark.parametrize(
    "step", [pytest.param((SqliteLog, "put_part"), marks=pytest.mark.long), (SqliteBulk, "commit")]
)
def test_an_interrupted_copy_is_not_used_and_can_be_repeated(step, tmp_path, monkeypatch, capsys):
    async def interrupt(*_):
        raise KeyboardInterrupt

    async def refuses():
        async with quorate.Node(store=new) as node:
            await until(lambda: "store copy" in node.health().why)
            assert not node.store.session.id

    old, new = f"sqlite://{tmp_path}/old.db", f"sqlite://{tmp_path}/new.db"
    run(incremented(None, store=old, timing=TIMING))
    with monkeypatch.context() as broken:
        broken.setattr(*step, interrupt)
        assert run(copy(old, new)) == INTERRUPTED
    run(refuses())
    for command in (
        ["status", "--store", new],
        ["backup", "--store", new],
        ["store", "copy", new, f"{new}2"],
    ):
        assert main(command) == USAGE
        assert "store copy" in capsys.readouterr().err
    assert run(copy(old, new)) == DONE
    assert run(incremented(None, store=new, timing=TIMING))[0] == 2


@pytest.mark.long
def test_a_backup_of_a_running_cluster_founds_another(tmp_path, capsysbinary):
    old, new, file = f"sqlite://{tmp_path}/old.db", f"sqlite://{tmp_path}/new.db", tmp_path / "backup"
    values = [bytes([number]) * 600_000 for number in range(5)]  # several reads, and several parts

    async def back_up():
        async with running(old, snapshot_after_bytes=1_000_000) as node:
            for value in values:
                await node.store.txn([], [Put(b"test/" + value[:1], value)])
            assert await asyncio.to_thread(main, ["backup", "--store", old]) == DONE

    async def read(name, **store):
        async with quorate.Node(name, cookie="a cookie for tests", timing=TIMING, **store) as node:
            await node.ready()
            return [item.value for item in await node.store.range(b"test/")]

    run(back_up())
    file.write_bytes(capsysbinary.readouterr().out)
    assert run(copy(file, new)) == FAILED  # the counter was running
    assert run(copy(file, new, "--force")) == DONE
    assert run(read(None, store=new)) == values
    (name,) = run(names("a"))
    assert main(["restore", str(file), "--data-dir", str(tmp_path / "a"), "--name", name]) == DONE
    assert run(read(name, data_dir=tmp_path / "a")) == values
