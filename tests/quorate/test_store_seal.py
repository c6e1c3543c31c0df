"""The source of `quorate store copy` refuses nodes until it is released."""

import asyncio
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest

import quorate
from quorate.cli import main
from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.consensus.engines.sql.bulk_sqlite import SqliteBulk
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.sqlite import SqliteLog
from tests import servers
from tests.consensus.engines.etcd.members import Members
from tests.released.code import LAST, environment, source_of
from tests.released.conftest import unpacked
from tests.support import run

from .test_database_commands import TIMING, running
from .test_node import names
from .test_store_copy import incremented

LONG = pytest.mark.long
KINDS = ["sqlite", "directory", pytest.param("postgresql", marks=LONG), pytest.param("etcd", marks=LONG)]
START = """
import asyncio, sys, quorate
from quorate.consensus import Put
async def main(name, setting, value):
    async with quorate.Node(name, cookie="a cookie for tests", **{setting: value}) as node:
        await node.ready(timeout_s=10)
        await node.store.txn([], [Put(b"app/key", b"value")])
asyncio.run(main(*sys.argv[1:]))
"""


async def store(*arguments):
    return await asyncio.to_thread(main, ["store", *map(str, arguments)])


@asynccontextmanager
async def place(kind, folder):
    """Yields an argument of `Node`, and its value."""
    if kind == "etcd":
        servers.program("etcd")
        async with Members(folder / "etcd", 1) as members:
            yield "store", members.address
    elif kind == "postgresql":
        with servers.folder() as sockets, servers.postgres(sockets) as address:
            yield "store", address
    else:
        yield (
            ("store", f"sqlite://{folder}/old.db") if kind == "sqlite" else ("data_dir", str(folder / "old"))
        )


@pytest.mark.parametrize("kind", KINDS)
def test_a_source_refuses_nodes_until_it_is_released(kind, tmp_path, capsys):
    async def main():
        (name,), new = await names("a"), f"sqlite://{tmp_path}/new.db"
        async with place(kind, tmp_path) as (setting, old):
            await incremented(name, **{setting: old})
            assert await store("copy", old, new) == DONE
            assert "If the copy is a clone, run `quorate store release`" in capsys.readouterr().err
            _, fence = await incremented(name, timing=TIMING, store=new)
            with pytest.raises(quorate.QuorateError, match=r"copied to .*new\.db.*quorate store release"):
                async with quorate.Node(name, cookie="a cookie for tests", **{setting: old}) as node:
                    await node.ready()
            capsys.readouterr()
            assert await store("copy", old, f"{new}2") == DONE
            assert "lacks what was written" in capsys.readouterr().err
            for said in ("accepts nodes again", "was not sealed"):
                assert await store("release", old) == DONE
                assert said in capsys.readouterr().out
            value, later = await incremented(name, **{setting: old})
            assert value == 2
            assert later > fence or kind == "directory"

    run(main())


@pytest.mark.nightly
@LONG
@pytest.mark.parametrize("kind", KINDS)
def test_a_seal_also_stops_a_rollback_to_the_last_release(kind, tmp_path, tmp_path_factory):
    released = environment(source_of(LAST, tmp_path_factory))

    async def main():
        (name,) = await names("a")
        async with place(kind, tmp_path) as (setting, old):

            async def starts():
                command = [sys.executable, "-c", START, name, setting, old]
                return not await asyncio.to_thread(subprocess.call, command, env=released, cwd=tmp_path)

            assert await starts()
            assert await store("seal", old) == DONE
            assert not await starts()
            assert await store("release", old) == DONE
            assert await starts()

    run(main())


def test_a_copy_of_one_directory_names_the_voters_that_are_left_to_seal(tmp_path, capsys):
    cluster = unpacked("fd751cf4", tmp_path / "old") / "cluster"
    assert run(store("copy", cluster / "n1", f"sqlite://{tmp_path}/new.db", "--force")) == DONE
    assert "`quorate store seal DIR` for sim@n2:9000, sim@n3:9000" in capsys.readouterr().err


def test_neither_a_running_store_nor_the_source_of_a_refused_copy_is_sealed(tmp_path):
    async def main():
        old = f"sqlite://{tmp_path}/old.db"
        async with running(old):
            assert await store("seal", old) == USAGE
        assert await store("copy", old, old) == USAGE
        assert (await incremented(None, store=old, timing=TIMING))[0] == 1

    run(main())


def test_a_source_that_cannot_be_written_is_copied_with_a_warning(tmp_path, monkeypatch, capsys):
    async def full(*_):
        raise DatabaseProblem("the disk is full")

    old = f"sqlite://{tmp_path}/old.db"
    run(incremented(None, store=old, timing=TIMING))
    monkeypatch.setattr(SqliteLog, "append", full)
    assert run(store("copy", old, f"sqlite://{tmp_path}/new.db")) == DONE
    warning = capsys.readouterr().err
    assert "the disk is full" in warning and "quorate store seal" in warning


def test_a_copy_fails_if_a_node_has_used_the_source_meanwhile(tmp_path, monkeypatch, capsys):
    old, commit = f"sqlite://{tmp_path}/old.db", SqliteBulk.commit

    async def late(*arguments):
        await incremented(None, store=old, timing=TIMING)
        return await commit(*arguments)

    run(incremented(None, store=old, timing=TIMING))
    monkeypatch.setattr(SqliteBulk, "commit", late)
    assert run(store("copy", old, f"sqlite://{tmp_path}/new.db")) == FAILED
    assert "during the copy" in capsys.readouterr().err
