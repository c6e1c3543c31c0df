"""The engine on a simulated database, on SQLite and on PostgreSQL. The test moves the nodes' clock, also with a real database."""

import asyncio
import inspect
from contextlib import asynccontextmanager
from uuid import uuid4

import pytest

from quorate.consensus import Timing
from quorate.consensus.engines.memory.authority import KeptSession
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.store import SqlStore
from quorate.consensus.session_keeper import Holder
from quorate.jepsen_like.simulation.database import DatabaseServer
from tests import servers
from tests.consensus.conformance.conformance import CUT, RESTART, SUSPEND, Cluster, Engine
from tests.support import ManualClock, SeededEntropy, turns


class Line:
    """A node's way to its database, which can be cut. `under_way` has a future for each statement."""

    def __init__(self, database, under_way):
        self._database = database
        self._under_way = under_way
        self.is_cut = False

    def __getattr__(self, name):
        found = getattr(self._database, name)

        async def statement(*arguments):
            if self.is_cut and name != "close":
                raise DatabaseProblem("the line is cut")
            done = asyncio.get_running_loop().create_future()
            self._under_way.add(done)
            try:
                return await found(*arguments)
            finally:
                self._under_way.remove(done)
                done.set_result(None)

        return statement if inspect.iscoroutinefunction(found) else found


class SqlCluster(Cluster):
    """Without a `url`, its database is `server`. No time passes during a statement of a real one."""

    nodes_vote = False

    def __init__(self, url, timing, snapshot_after_bytes):
        self.clock, self.entropy, self.timing = ManualClock(), SeededEntropy(), timing
        self.server = DatabaseServer(self.clock, self.entropy)
        self.url, self.snapshot_after_bytes = url, snapshot_after_bytes
        self.stores, self.holders, self.under_way = [], {}, set()

    def start(self, name, before=None, **options):
        holder = (
            Holder(name, before.creation + 1, before.record) if before else Holder(name, 1, KeptSession())
        )
        database = database_at(self.url) if self.url else self.server.connect(name)
        store = SqlStore(
            holder=holder,
            database=Line(database, self.under_way),
            clock=self.clock,
            entropy=self.entropy,
            timing=self.timing,
            snapshot_after_bytes=self.snapshot_after_bytes,
            **options,
        )
        self.holders[store] = holder
        self.stores.append(store)
        return store

    async def pass_time(self, seconds):
        while seconds > 0:
            await self.clock.pass_time(min(seconds, self.step_s))
            seconds -= self.step_s
            while self.url and self.under_way:
                await asyncio.wait(self.under_way)
                await turns(5)
                self._notify()

    def _notify(self):
        """The hints of a real database take real time, of which next to none passes here."""
        last = max((store.status().applied_index for store in self.stores), default=0)
        for store in self.stores:
            if store.status().applied_index < last:
                store._hinted()

    async def cut(self, store):
        store.database.is_cut = True

    async def heal(self, store):
        store.database.is_cut = False

    async def suspend(self, store):
        store._disk_hangs = lambda: True

    async def resume(self, store):
        del store._disk_hangs

    async def crash(self, store):
        store.abandon()

    async def restart(self, store):
        self.stores.remove(store)
        return self.start(self.holders[store].name, self.holders[store])


@asynccontextmanager
async def start_sql(nodes, url=None, timing=None, snapshot_after_bytes=10_000):
    cluster = SqlCluster(url, timing or Timing.local(), snapshot_after_bytes)
    try:
        for number in range(nodes):
            cluster.start(f"n{number}")
        yield cluster
    finally:
        for store in cluster.holders:
            store.abandon()
            await store.close()


@asynccontextmanager
async def start_sqlite(nodes):
    with servers.folder() as folder:
        async with start_sql(nodes, f"sqlite://{folder}/quorate.db") as cluster:
            yield cluster


@pytest.fixture(scope="module")
def postgres():
    """The engine on one server, with a schema for each cluster."""
    with servers.folder() as folder, servers.postgres(folder) as url:
        yield Engine(
            "postgresql", lambda nodes: start_sql(nodes, f"{url}&schema=s{uuid4().hex}"), SIMULATED.can
        )


SIMULATED = Engine("sql", start_sql, frozenset({CUT, SUSPEND, RESTART}))
SQLITE = Engine("sqlite", start_sqlite, SIMULATED.can)
