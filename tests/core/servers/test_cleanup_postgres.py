"""An owner that loses its lease leaves no transaction open and no connection taken, at whichever step that happens."""

import asyncio
import contextlib
import contextvars
import itertools
import math

import asyncpg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

from quorate.core import GenServer, start_held
from tests import servers
from tests.core.nodes import World, run_on
from tests.docs.reader import programs

pytestmark = pytest.mark.long

RECIPE = {}
exec(programs("fences.md")["fenced_postgres.py"], RECIPE)  # noqa: S102 -- our own text
LOCK = "INSERT INTO fences VALUES ('job', 1) ON CONFLICT (name) DO UPDATE SET fence = 1"
BUSY = """
    SELECT state, query FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND state <> 'idle' AND pid <> pg_backend_pid()
"""


@pytest.fixture(scope="module")
def address():
    with servers.folder() as folder, servers.postgres(folder) as address:
        yield address


async def by_the_recipe(pool, statement, then):
    async with pool.acquire() as db, RECIPE["fenced"](db, "job", 1):
        await db.execute(statement)
        await then()


async def by_finally(pool, statement, then):
    db = await pool.acquire()
    try:
        async with db.transaction():
            await db.execute(LOCK)
            await db.execute(statement)
            await then()
    finally:
        await pool.release(db)


async def by_session(engine, statement, then):
    async with AsyncSession(engine) as session:
        await session.execute(text(LOCK))
        await session.execute(text(statement))
        await then()
        await session.commit()


async def by_sessionmaker(engine, statement, then):
    async with async_sessionmaker(engine).begin() as session:
        await session.execute(text(LOCK))
        await session.execute(text(statement))
        await then()


async def by_engine(engine, statement, then):
    async with engine.begin() as db:
        await db.execute(text(LOCK))
        await db.execute(text(statement))
        await then()


WAYS = [by_the_recipe, by_finally, by_session, by_sessionmaker, by_engine]


class Lease:
    """Expires after `steps` checks. Another owner may act `margin` checks later."""

    def __init__(self, steps, margin):
        self.steps, self.margin = steps, margin
        self.expired = asyncio.Event()

    def is_valid(self):
        self.steps -= 1
        if self.steps < 0:
            self.expired.set()
        return self.steps >= 0

    def lasts_s(self):
        return 1.0 if self.steps + self.margin >= 0 else 0.0


class Owner(GenServer):
    async def in_a_handler(self, work):
        await work()

    def in_a_task(self, work):
        self.task = asyncio.create_task(work())


class Bench:
    """A pool that belongs to the program, and a connection that watches the server."""

    def __init__(self, address, way):
        self.address, self.way = address, way
        self.plain = way in (by_the_recipe, by_finally)

    async def __aenter__(self):
        self.world = World(None)
        self.node = await self.world.node()
        self.watcher = await asyncpg.connect(self.address)
        await self.watcher.execute(RECIPE["TABLE"])
        if self.plain:
            self.pool = await asyncpg.create_pool(self.address, min_size=1, max_size=1)
        else:
            url = self.address.replace("postgresql", "postgresql+asyncpg", 1)
            self.pool = create_async_engine(url, pool_size=1, max_overflow=0)
        await self.require_released("at the start")
        return self

    async def __aexit__(self, *_):
        await self.world.close()
        await self.watcher.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
            "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
        await self.watcher.close()
        self.pool.terminate() if self.plain else await self.pool.dispose()

    def start(self, place, lease, work):
        _, control = contextvars.Context().run(
            start_held, self.node.lowlevel.kernel, Owner, lease.is_valid, lease.lasts_s
        )
        control.release()
        self.node.ref(control.pid, Owner).cast(place, work)
        return control

    def stop(self, control):
        """As a node does when its session has ended."""
        control.interrupt()
        control.dependents.end()
        self.node.exit(control.pid, "shutdown")

    async def require_released(self, when):
        """The next owner gets the only connection of the pool, and the lock."""
        try:
            async with asyncio.timeout(20):
                await self.way(self.pool, "SELECT 1", nothing)
                while await self.watcher.fetch(BUSY):
                    pass
        except TimeoutError:
            pytest.fail(f"not released {when}: {await self.watcher.fetch(BUSY)}")


async def nothing():
    pass


@pytest.mark.parametrize("place", [Owner.in_a_handler, Owner.in_a_task])
@pytest.mark.parametrize("way", WAYS)
def test_the_next_owner_gets_the_lock_whenever_the_lease_expires(address, way, place):
    async def expire_after(bench, steps, margin):
        lease, rounds, late = Lease(steps, margin), [], []

        async def then():
            late.append(lease.steps < 0)
            await asyncio.sleep(0)
            late.append(lease.steps < 0)

        async def work():
            while True:
                await way(bench.pool, "SELECT 1", then)
                rounds.append(1)
                late.append(lease.lasts_s() <= 0)

        control = bench.start(place, lease, work)
        await lease.expired.wait()
        bench.stop(control)
        await bench.require_released(f"after {steps} steps, with a margin of {margin}")
        assert not any(late)
        return rounds

    async def main():
        async with Bench(address, way) as bench:
            for steps in itertools.count(1):
                if all([await expire_after(bench, steps, margin) for margin in (0, 1, 2, 3, 5, math.inf)]):
                    break

    run_on("asyncio", main)


@pytest.mark.parametrize("margin", [0, 1, math.inf])
@pytest.mark.parametrize("way", WAYS)
def test_a_long_statement_is_cancelled_and_code_that_catches_everything_commits_nothing(address, way, margin):
    async def main():
        async with Bench(address, way) as bench:
            await bench.watcher.execute("DROP TABLE IF EXISTS notes; CREATE TABLE notes (note int)")
            lease = Lease(math.inf, margin)

            async def work():
                for statement in (
                    "INSERT INTO notes SELECT 1 FROM pg_sleep(600)",
                    "INSERT INTO notes VALUES (2)",
                ):
                    with contextlib.suppress(BaseException):
                        await way(bench.pool, statement, nothing)

            control = bench.start(Owner.in_a_task, lease, work)
            while not await bench.watcher.fetch(
                "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            ):
                pass
            lease.steps = 0
            bench.stop(control)
            await bench.require_released("in a long statement")
            await control.dependents.ended()
            assert await bench.watcher.fetch("SELECT * FROM notes") == []

    run_on("uvloop", main)
