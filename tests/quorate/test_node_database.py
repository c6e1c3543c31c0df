"""The arguments of a node whose store is in a database, and such nodes on a real one."""

import asyncio
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from quorate import ConfigError, GenServer, LinkConfig, Node, StoreError, Timing
from quorate.jepsen_like.real.hosts.processes import delete_lock_files
from tests.servers import folder, postgres

PATIENT: dict[str, Any] = {
    "timing": replace(Timing.lan(), session_ttl_s=60.0, request_s=60.0),
    "links": LinkConfig.wan(),
}
COOKIE = "the cookie of these tests"


class Echo(GenServer):
    def echo(self, value: int) -> int:
        return value


@pytest.fixture(autouse=True)
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("QUORATE_COOKIE", raising=False)
    monkeypatch.delenv("QUORATE_STORE", raising=False)
    return f"sqlite://{tmp_path}/quorate.db"


def test_nodes_need_only_the_address_of_the_store(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with Node(store=url, watchdog=True, **PATIENT) as a, Node(**PATIENT) as b:
            await asyncio.gather(a.ready(), b.ready())
            await a.connect(b.name, 60)
            assert await a.ref((await b.start(Echo)).pid, Echo).within(60).call(Echo.echo, 1) == 1
            assert not b.alone

    monkeypatch.setenv("QUORATE_STORE", url)
    monkeypatch.delattr("hashlib.scrypt")
    asyncio.run(main())
    assert not (tmp_path / ".quorate.cookie").exists()


def test_ready_does_not_wait_for_a_problem_that_lasts(url: str) -> None:
    async def main() -> None:
        async with Node(store=url, join_only=True, **PATIENT) as node:
            with pytest.raises(StoreError) as raised:
                await node.ready()
            assert str(raised.value) in node.health().why

    asyncio.run(main())


WATCHED = """
import asyncio, pathlib, os, sys, quorate

async def main():
    timing = quorate.Timing(session_ttl_s=600, request_s=60)
    async with quorate.Node(store=sys.argv[1], topology="none", watchdog=True, timing=timing) as node:
        await node.ready()
        [watchdog] = pathlib.Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
        while "asyncpg" not in pathlib.Path(f"/proc/{watchdog}/maps").read_text():
            await asyncio.sleep(0.05)
        print("watched", flush=True)
        await asyncio.sleep(600)

asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="reads /proc")
def test_the_watchdog_closes_the_session_in_postgresql(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(url: str) -> None:
        child = await asyncio.create_subprocess_exec(
            sys.executable, "-c", WATCHED, url, stdout=asyncio.subprocess.PIPE
        )
        try:
            assert child.stdout is not None and await child.stdout.readline() == b"watched\n"
            delete_lock_files([child.pid])
        finally:
            child.kill()
            await child.wait()
        async with Node(store=url, **PATIENT) as node:
            await node.ready()
            while len(await node.store.sessions()) > 1:  # noqa: ASYNC110 -- sessions have no watch
                await asyncio.sleep(0.05)

    with folder() as sockets, postgres(sockets) as url:
        monkeypatch.setenv("PGUSER", "test")
        asyncio.run(asyncio.wait_for(main(url.replace("test@", "")), 180))


def test_an_empty_variable_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_STORE", "")
    with pytest.raises(ConfigError, match="QUORATE_STORE is empty"):
        Node()


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({}, "needs a store"),
        ({"store": " "}, "store is empty"),
        ({"store": 5}, "must be a str"),
        ({"store": "raft"}, "needs a name"),
        ({"store": "mysql://me:secret@127.0.0.1/app"}, "unknown store .* postgresql://"),
        ({"store": "sqlite:///srv/q.db", "data_dir": "data"}, "needs a name"),
        ({"store": "sqlite:///srv/q.db", "states": "voters"}, "needs the store raft"),
        ({"store": "sqlite:///srv/q.db", "topology": "none", "seeds": ["127.0.0.1:1"]}, "has no links"),
        (
            {"name": "a@127.0.0.1", "store": "postgresql://me:secret@127.0.0.1/app", "voters": 3},
            "built-in store",
        ),
        ({"name": "a@127.0.0.1", "cluster": ["127.0.0.1:1"], "topology": "none"}, "needs links"),
    ],
)
def test_arguments_that_do_not_fit_are_refused(arguments: dict[str, Any], error: str) -> None:
    with pytest.raises(ConfigError, match=error) as raised:
        Node(**arguments)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    "store",
    [
        "host=127.0.0.1 user=me password=secret",
        "host=127.0.0.1 password = 'a \\' secret'",
        "host=127.0.0.1 password=secret:a@secret&secret",
        "Host=127.0.0.1;Password=a secret;Port=1",
        "Server=127.0.0.1;PWD={a;secret}",
        "mysql://127.0.0.1/app?password=secret",
        "mysql://me:secret @secret@127.0.0.1/app",
        "mysql://me:secret-pwd=secret@127.0.0.1/app",
        "me:secret@127.0.0.1/app",
    ],
)
def test_no_form_of_address_is_quoted_with_its_password(store: str) -> None:
    with pytest.raises(ConfigError) as raised:
        Node(store=store)
    assert "secret" not in str(raised.value)
