"""Real databases that are idle for long, or have no room left."""

import asyncio
import os
import socket
from contextlib import suppress
from pathlib import Path

import asyncpg
import pytest
from redis.asyncio import Redis

from quorate import ConfigError, Node
from quorate.consensus.engines.sql.postgres_url import read_url
from quorate.durable.stores import availability
from quorate.durable.stores.address import state_store
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

from .ledger import Ledger

# On a full disk, only a table that has to grow fails.
NO_ROOM = """
CREATE FUNCTION no_room() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$;
CREATE TRIGGER no_room BEFORE INSERT OR UPDATE ON quorate_parts FOR EACH ROW EXECUTE FUNCTION no_room()
"""


@pytest.fixture(scope="module")
def postgres():
    port = free_port()
    with servers.folder() as folder, servers.postgres(folder, None, "-h", "127.0.0.1", "-p", str(port)):
        yield f"postgresql://test@127.0.0.1:{port}"


@pytest.fixture
def redis(tmp_path):
    with servers.redis(tmp_path, free_port()) as url:
        yield url


def keepalives_towards(port):
    """What the kernel says of this process's connections."""
    found = set()
    for number in map(int, os.listdir("/proc/self/fd")):
        if not Path(f"/proc/self/fd/{number}").is_socket():
            continue
        with suppress(OSError), socket.fromfd(number, socket.AF_INET, socket.SOCK_STREAM) as one:
            if one.getpeername() == ("127.0.0.1", port):
                options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
                values = tuple(one.getsockopt(socket.IPPROTO_TCP, option) for option in options)
                found.add(values if one.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) else None)
    return found


@pytest.mark.long
@pytest.mark.parametrize(
    ("server", "rest", "expected"),
    [
        ("postgres", "/postgres?max_protocol_version=3.2&min_protocol_version=3.0", (15, 5, 3)),
        ("postgres", "/postgres?keepalives_idle=7&keepalives_interval=2&keepalives_count=9", (7, 2, 9)),
        ("postgres", "/postgres?keepalives=0&keepalives_idle=7", None),
        ("redis", "", (15, 5, 3)),
        ("redis", "?socket_keepalive=false", None),
    ],
)
def test_connections_have_the_keepalives_of_their_url(request, server, rest, expected):
    url = request.getfixturevalue(server)

    async def main():
        states = state_store(url + rest)
        try:
            await states.fence(b"owner")
            assert keepalives_towards(int(url.rpartition(":")[2])) == {expected}
        finally:
            await states.close()

    run(main())


@pytest.mark.parametrize("value", ["soon", "-1", "128"])
def test_an_invalid_keepalive_is_refused(value):
    with pytest.raises(ConfigError, match="keepalives_count in the PostgreSQL URL must be"):
        read_url(f"postgresql:///app?keepalives_count={value}")


@pytest.mark.long
@pytest.mark.parametrize(("server", "why"), [("postgres", "is full"), ("redis", "maxmemory")])
def test_a_node_is_not_ready_while_its_database_is_full(request, monkeypatch, server, why):
    monkeypatch.setattr(availability, "RETRY_S", 0.05)
    url = request.getfixturevalue(server) + "/postgres" * (server == "postgres")

    async def set_full(full):
        if server == "redis":
            async with Redis.from_url(url) as client:
                await client.config_set("maxmemory", int(full))
        else:
            connection = await asyncpg.connect(url)
            await connection.execute(NO_ROOM if full else "DROP FUNCTION no_room CASCADE")
            await connection.close()

    async def until(condition):
        async with asyncio.timeout(30):
            while not condition():  # noqa: ASYNC110 -- health has no event
                await asyncio.sleep(0.02)

    async def main():
        async with Node(
            "a@127.0.0.1", cookie="a cookie for tests", store="memory", states=url, exports=[Ledger]
        ) as node:
            ledger = node.entity(Ledger, "ada").within(60)
            await ledger.call(Ledger.put, a=1)
            await set_full(True)
            call = asyncio.ensure_future(ledger.call(Ledger.put, a=2))
            await until(lambda: why in node.health().why)
            await set_full(False)
            await until(lambda: node.health().ready)
            await call

    run(main())
