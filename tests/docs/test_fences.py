"""The code of `docs/fences.md` and `docs/rules-fences.md` refuses old owners. The servers are `postgres`, `redis-server` and `minio`, from the path."""

import asyncio
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import asyncpg
import boto3
import pytest
from botocore.config import Config
from redis.asyncio import Redis

from tests import servers
from tests.core.links.support import free_port
from tests.servers import program, serving
from tests.support import run

from .pages import MORE_PROGRAMS, save_program
from .reader import blocks, programs

pytestmark = pytest.mark.long

Use = Callable[[str, int, bool], Awaitable[list[int]]]
"""With a name and a fence, append the fence to the list of that name (True), or only read it. Returns the list."""
# A later owner has ended the transaction, perhaps during its commit.
ENDED = (
    asyncpg.AdminShutdownError,
    asyncpg.ConnectionDoesNotExistError,
    asyncpg.InterfaceError,
    asyncpg.InternalClientError,
    ConnectionError,
)


def module(name: str) -> dict[str, Any]:
    found: dict[str, Any] = {}
    printed = programs("fences.md") | programs("rules-fences.md")
    exec(printed[f"fenced_{name}.py"], found)  # noqa: S102 -- our own text
    return found


@contextmanager
def postgres(folder: str) -> Iterator[Use]:
    page, initdb = module("postgres"), program("initdb")
    user = "nobody" if os.getuid() == 0 else None  # it refuses root
    if user is not None:
        shutil.chown(folder, user)
    arguments = [initdb, "--no-sync", "--auth=trust", "--username=test", folder]
    subprocess.run(arguments, check=True, capture_output=True, user=user, cwd="/")
    address = f"postgresql://test@/postgres?host={folder}"

    async def create() -> None:
        db = await asyncpg.connect(address)
        await db.execute(f"{page['TABLE']}; CREATE TABLE log (id serial, name text, fence bigint)")
        await db.close()

    async def use(name: str, fence: int, write: bool) -> list[int]:
        db = await asyncpg.connect(address)
        try:
            async with page["fenced"](db, name, fence):
                if write:
                    await db.execute("INSERT INTO log (name, fence) VALUES ($1, $2)", name, fence)
                rows = await db.fetch("SELECT fence FROM log WHERE name = $1 ORDER BY id", name)
                return [row[0] for row in rows]
        finally:
            await db.close()

    with serving([program("postgres"), "-D", folder, "-k", folder, "-h", "", "-F"], "ready to accept", user):
        run(create())
        yield use


@contextmanager
def sqlite(folder: str) -> Iterator[Use]:
    page, path = module("sqlite"), f"{folder}/app.db"
    with closing(sqlite3.connect(path)) as db:
        db.executescript(f"{page['TABLE']}; CREATE TABLE log (name, fence)")

    def use(name: str, fence: int, write: bool) -> list[int]:
        with closing(sqlite3.connect(path, timeout=60)) as db, page["fenced"](db, name, fence):
            if write:
                db.execute("INSERT INTO log VALUES (?, ?)", (name, fence))
            return [
                row[0] for row in db.execute("SELECT fence FROM log WHERE name = ? ORDER BY rowid", [name])
            ]

    yield lambda *arguments: asyncio.to_thread(use, *arguments)


@contextmanager
def redis(folder: str) -> Iterator[Use]:
    fenced, port = module("redis")["fenced"], free_port()

    async def use(name: str, fence: int, write: bool) -> list[int]:
        key = f"{{{name}}}:log"
        async with Redis(host="127.0.0.1", port=port) as client:
            if write:
                await fenced(client, name, fence, "APPEND", key, f"{fence} ")
                return [int(one) for one in (await client.get(key) or b"").split()]
            return [int(one) for one in (await fenced(client, name, fence, "GET", key) or b"").split()]

    command = [program("redis-server"), "--bind", "127.0.0.1", "--port", str(port), "--dir", folder]
    with serving(command, "ready to accept", None):
        yield use


@contextmanager
def minio(folder: str) -> Iterator[Any]:
    """A client of a server that has the bucket `bucket`."""
    address = f"127.0.0.1:{free_port()}"
    command = ["env", "MINIO_BROWSER=off", "MINIO_UPDATE=off", program("minio"), "server", f"{folder}/data"]
    with serving([*command, "--address", address, "--certs-dir", f"{folder}/certs"], "api:", None):
        client = boto3.client(
            "s3",
            endpoint_url=f"http://{address}",
            aws_access_key_id="minioadmin",
            aws_secret_access_key="minioadmin",
            region_name="us-east-1",
            config=Config(proxies={}),
        )
        with closing(client):
            client.create_bucket(Bucket="bucket")
            yield client


@contextmanager
def s3(folder: str) -> Iterator[Use]:
    fenced = module("s3")["fenced"]
    with minio(folder) as client:

        def use(name: str, fence: int, write: bool) -> list[int]:
            more = b"%d " % fence if write else b""
            return [
                int(one) for one in fenced(client, "bucket", name, fence, lambda data: data + more).split()
            ]

        yield lambda *arguments: asyncio.to_thread(use, *arguments)


@pytest.fixture(scope="module", params=[postgres, sqlite, redis, s3], ids=lambda store: store.__name__)
def use(request: pytest.FixtureRequest) -> Iterator[Use]:
    with tempfile.TemporaryDirectory() as folder, request.param(folder) as found:
        yield found


@pytest.mark.parametrize(("old", "new"), [(9, 10), (2**62, 2**62 + 1)])
def test_a_late_write_is_refused_as_soon_as_the_next_owner_has_read(use: Use, old: int, new: int) -> None:
    async def main() -> None:
        name = uuid4().hex
        assert await use(name, old, False) == []
        await use(name, old, True)
        await use(name, old, True)
        assert await use(name, new, False) == [old, old]
        with pytest.raises(PermissionError):
            await use(name, old, True)
        assert await use(name, new, True) == [old, old, new]
        assert await use(f"{name}-other", 1, True) == [1]

    run(main())


def test_concurrent_owners_write_in_the_order_of_their_fences_and_lose_nothing(use: Use) -> None:
    async def main() -> None:
        name, accepted, ended = uuid4().hex, [], set()

        async def write(first: int) -> None:
            for fence in range(first, 60, 4):
                try:
                    with suppress(PermissionError):
                        await use(name, fence, True)
                        accepted.append(fence)
                except ENDED:
                    ended.add(fence)

        await asyncio.gather(*map(write, (1, 2, 3, 4)))
        found = await use(name, 60, False)
        assert found == sorted([*accepted, *ended.intersection(found)])
        assert 59 in accepted

    run(main())


@pytest.mark.parametrize("pooled", [False, True])
def test_postgres_ends_the_transaction_of_a_paused_owner_and_no_other(pooled: bool) -> None:
    page = module("postgres")

    async def main(url: str) -> None:
        old, new, other = [await asyncpg.connect(url, statement_cache_size=0) for _ in range(3)]
        await new.execute(f"{page['TABLE']}; CREATE TABLE log (who text)")
        async with page["fenced"](other, "another name", 1):
            paused = page["fenced"](old, "name", 9)
            await paused.__aenter__()
            await old.execute("INSERT INTO log VALUES ('old')")
            await old.prepare("SELECT 1", name="")  # the server now counts as active, so no timeout runs
            async with page["fenced"](new, "name", 10):
                await new.execute("INSERT INTO log VALUES ('new')")
            await other.execute("INSERT INTO log VALUES ('other')")
        with pytest.raises((*ENDED, asyncpg.ProtocolViolationError)):
            await paused.__aexit__(None, None, None)
        assert await new.fetchval("SELECT array_agg(who ORDER BY who) FROM log") == ["new", "other"]
        for db in (old, new, other):
            db.terminate()

    with servers.folder() as folder, servers.postgres(folder) as direct, servers.pgbouncer(direct) as pooler:
        run(main(pooler if pooled else direct))


@pytest.mark.parametrize("exists", [False, True])
def test_s3_refuses_an_owner_that_pauses_between_its_read_and_its_write(tmp_path: Path, exists: bool) -> None:
    fenced = module("s3")["fenced"]
    with minio(str(tmp_path)) as client:

        def paused(data: bytes) -> bytes:
            fenced(client, "bucket", "key", 12, lambda data: data)
            return b"late"

        if exists:
            fenced(client, "bucket", "key", 7, lambda data: b"")
        with pytest.raises(PermissionError):
            fenced(client, "bucket", "key", 7, paused)
        assert fenced(client, "bucket", "key", 12, lambda data: data) == b""


def test_the_late_thread_of_a_former_owner_is_refused(tmp_path: Path) -> None:
    save_program(MORE_PROGRAMS.read_text(), "late.py", tmp_path)
    for name, text in programs("fences.md").items():
        (tmp_path / name).write_text(text)
    ran = subprocess.run(
        [sys.executable, "late.py"], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.stderr, ran.returncode) == (blocks(str(MORE_PROGRAMS))[-1][1], "", 0)
