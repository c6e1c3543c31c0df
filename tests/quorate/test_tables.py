"""A new cluster that has only a database as its `store` keeps its states in tables there."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing
from itertools import count

import asyncpg
import pytest

import quorate
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.store import new_identity
from quorate.core import RealEntropy
from quorate.durable.stores.port import Fence, StateWrite
from quorate.durable.stores.tables import tables_of
from tests import servers
from tests.support import run

from .test_admission import Account, post
from .test_database_commands import TIMING, until

NUMBERS = count()


@pytest.fixture(scope="module")
def postgres():
    with servers.folder() as folder, servers.postgres(folder) as address:
        yield address


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.long)])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite://{tmp_path}/q.db"
    return f"{request.getfixturevalue('postgres')}&schema=s{next(NUMBERS)}"


async def sql(url, statement):
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite://"), isolation_level=None)) as database:
            return database.execute(statement).fetchall()
    connection = await asyncpg.connect(url.replace("&schema=", "&search_path="))
    try:
        return list(map(tuple, await connection.fetch(statement)))
    finally:
        await connection.close()


@asynccontextmanager
async def worker(name=None, exports=(Account,), **settings):
    async with quorate.Node(name, exports=exports, timing=TIMING, **settings) as node:
        await node.ready()
        yield node
        await node.drain(30)


async def posted(url, amount, *, in_tables=True, **settings):
    async with worker(store=url, **settings) as node:
        balances = await post(node, amount)
        assert bool(await node.store.range(b"sp/")) != in_tables
        if settings.get("states"):  # `ready` waits only a second for its first probe
            await until(lambda: "has not replied yet" not in node.health().why)
        assert node.health().ready
        return balances


def test_states_are_in_tables_and_outlast_their_worker(url):
    assert [run(posted(url, 5)) for _ in range(2)] == [{5}, {10}]
    assert run(sql(url, "SELECT count(DISTINCT key) FROM quorate_parts")) == [(4,)]


def test_a_cluster_that_was_founded_without_tables_gets_none(url):
    async def main():
        log = database_at(url)
        await log.open(new_identity(RealEntropy()))
        await log.close()
        assert await posted(url, 5, in_tables=False) == {5}
        with pytest.raises((sqlite3.OperationalError, asyncpg.UndefinedTableError)):
            await sql(url, "SELECT * FROM quorate_parts")

    run(main())


def test_the_tables_of_another_cluster_are_left_alone(url, tmp_path, caplog):
    other = f"sqlite://{tmp_path}/other.db"
    assert run(posted(other, 100, states=url)) == {100}
    assert run(posted(url, 5, in_tables=False)) == {5}
    assert "are older than this new cluster" in caplog.text
    assert run(posted(other, 1, states=url)) == {101}


def test_naming_the_same_database_as_states_changes_nothing(url):
    assert [run(posted(url, 5, states=states)) for states in (None, url, None)] == [{5}, {10}, {15}]


def test_the_states_follow_a_moved_file(tmp_path):
    (tmp_path / "old").mkdir()
    assert run(posted(f"sqlite://{tmp_path}/old/q.db", 5)) == {5}
    (tmp_path / "old").rename(tmp_path / "new")
    assert run(posted(f"sqlite://{tmp_path}/new/q.db", 5)) == {10}


@pytest.mark.long
def test_a_role_that_may_create_nothing_works_through_a_pooler(postgres):
    async def main(pooler):
        async with worker(store=f"{postgres}&schema=granted", exports=()):
            pass
        await sql(postgres, "CREATE ROLE app LOGIN")
        await sql(postgres, "GRANT USAGE ON SCHEMA granted TO app")
        await sql(postgres, "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA granted TO app")
        url = f"{pooler}&schema=granted".replace("test@", "app@")
        assert await posted(url, 5, database_password=lambda: "unused") == {5}
        assert await posted(f"{postgres}&schema=granted", 5) == {10}

    with servers.pgbouncer(postgres) as pooler:
        run(main(pooler))


@pytest.mark.long
def test_the_tables_are_those_in_the_schema_of_the_log(postgres):
    async def main():
        assert await posted(f"{postgres}&schema=second", 5) == {5}
        assert await posted(f"{postgres}&schema=third", 100, states=f"{postgres}&schema=first") == {100}
        assert await posted(f"{postgres}&search_path=first,second", 5) == {10}

    run(main())


@pytest.mark.long
def test_restored_tables_take_changes_only_from_owners_of_the_next_era(postgres):
    async def main():
        url = f"{postgres}&schema=restored"
        log, claim = database_at(url), Fence(0, 1, 1)
        tables = tables_of(log)
        await log.open(new_identity(RealEntropy()))
        await tables.save(b"owner", b"", claim, {})
        numbers, era = count(2), (await log.read(0, ())).era

        async def stores(owned=era):
            one, two = ({b"key": dict.fromkeys(parts, b"value")} for parts in ([b"a"], [b"a", b"b"]))
            writes = [StateWrite(b"owner", Fence(0, owned, next(numbers)), claim, own) for own in (one, two)]
            return {(await tables.save_all([write]))[0] for write in writes}

        assert await stores() == {True}
        with servers.folder() as folder:
            for command in (["pg_dump", "-n", "restored", "-Fc", "-f"], ["pg_restore", "--clean", "-1"]):
                await asyncio.to_thread(
                    servers.run_postgres_program, *command, folder / "dump", "-d", postgres
                )
        assert await stores() == {False}
        await log.begin_era(era, era + 1)
        assert await stores() == await stores(era + 2) == {False}
        await log.append(era + 1, 0, b"")
        assert await stores() == {False}
        assert await stores(era + 2) == {True}
        await tables.close()
        await log.close()

    run(main())
