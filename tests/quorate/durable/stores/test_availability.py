"""A node is ready only while it can use its state store."""

import asyncio
import errno
import sqlite3

import pytest

from quorate import CallTimeout, Fence, Node
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.sqlite_connection import SqliteProblem
from quorate.durable.stores.tenancy import TENANT
from quorate.jepsen_like import simulate
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

from .ledger import Ledger
from .support import Database, cluster, find, owner


class Flaky(Database):
    """The next `failures` reads of a fence fail. While it is only `down`, they work, as on a read-only replica."""

    failures = reads = 0
    silent = False
    broken_key = problem = no_room = None

    async def fence(self, owner):
        self.reads += 1
        if self.problem:
            raise self.problem
        if self.silent:
            await asyncio.Event().wait()
        if self.failures:
            self.failures -= 1
            raise ConnectionRefusedError("cannot reach db://ann:secret@db")
        return await super().fence(owner)

    async def save(self, owner, key, fence, changes):
        if changes and self.no_room:
            raise self.no_room
        if changes and key == self.broken_key:
            raise OSError("this row is locked")
        await super().save(owner, key, fence, changes)


async def reasons(sim, short, seconds):
    """All that the node says of its readiness in that time."""
    found = set()
    for _ in range(seconds):
        await sim.run_for(1)
        found.add(sim.node(short).health().why)
    return found


def test_an_idle_node_rarely_asks_ignores_one_failure_and_notices_an_outage_and_its_end(caplog):
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=1) as sim:
            await sim.run_for(5)
            database.reads, database.failures = 0, 1
            assert await reasons(sim, "n1", 60) == {""}
            assert not database.failures and database.reads <= 3
            database.failures = 1000
            await sim.run_for(36)
            health = sim.node("n1").health()
            assert health.live and not health.ready
            assert "(test) cannot be used: ConnectionRefusedError" in health.why
            assert health.why in caplog.text and "secret" not in caplog.text
            database.failures = 0
            await sim.run_for(3)
            assert sim.node("n1").health().ready

    simulate(main)


def test_a_node_is_not_live_while_its_database_calls_for_a_restart():
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=1) as sim:
            for needs_restart in (False, True):
                database.problem = DatabaseProblem("the cause", needs_restart=needs_restart)
                await sim.run_for(40)
                health = sim.node("n1").health()
                assert (health.live, health.ready, "the cause" in health.why) == (
                    not needs_restart,
                    False,
                    True,
                )
            database.problem = None
            await sim.run_for(3)
            assert sim.node("n1").health().ready

    simulate(main)


def test_a_call_waits_for_as_long_as_the_database_has_no_connection_to_spare():
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=2) as sim:
            database.problem = DatabaseProblem("too many connections", crowded=True)
            call = sim.start("n1", sim.node("n1").entity(Ledger, "ada").within(60).call(Ledger.read))
            await sim.run_for(25)
            database.problem = None
            assert await call == {}

    simulate(main)


@pytest.mark.parametrize(("fault", "why"), [("failures", "Refused"), ("silent", "has not replied yet")])
def test_a_node_whose_database_has_never_worked_is_not_ready(fault, why):
    async def main():
        setattr(database := Flaky(), fault, 1000)
        async with cluster(Ledger, states=database, nodes=1) as sim:
            await sim.start("n1", sim.node("n1").ready())
            assert why in sim.node("n1").health().why
            setattr(database, fault, 0)
            await sim.run_for(25)
            assert sim.node("n1").health().ready

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("recorded", [True, False], ids=["later", "from its first use"])
def test_a_database_that_refuses_all_writes_makes_the_node_unready(recorded):
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=2) as sim:
            ledger = await find(sim, Ledger, entity=True)
            if recorded:
                await ledger.call(Ledger.put, a=1)
            database.down = True
            call = asyncio.ensure_future(ledger.call(Ledger.put, a=2))
            await sim.run_for(10)
            assert await reasons(sim, "n2", 5) == {
                "the state store (test) cannot be used: ConnectionRefusedError: the database is down"
            }
            database.down = False
            await sim.run_for(3)
            assert sim.node("n2").health().ready
            await asyncio.gather(call, return_exceptions=True)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(
    "error", [OSError(errno.ENOSPC, "no room"), SqliteProblem("no room", sqlite3.SQLITE_FULL)]
)
def test_a_node_is_not_ready_while_only_fences_fit_and_recovers_without_a_further_call(error):
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=2) as sim:
            ledger = await find(sim, Ledger, entity=True)
            await ledger.call(Ledger.put, a=1)
            database.no_room = error
            with pytest.raises(CallTimeout):
                await ledger.within(5).call(Ledger.put, a=2)
            await sim.run_for(2)
            [why] = await reasons(sim, "n2", 40)
            assert "no room" in why and sim.node("n2").health().live
            database.no_room = None
            await sim.run_for(5)
            assert sim.node("n2").health().ready

    simulate(main)


def test_one_state_that_cannot_be_written_leaves_the_node_ready():
    async def main():
        async with cluster(Ledger, states=(database := Flaky()), nodes=2) as sim:
            ledger = await find(sim, Ledger, entity=False)
            await ledger.call(Ledger.put, a=1)
            database.broken_key = b""
            call = asyncio.ensure_future(ledger.call(Ledger.put, a=2))
            assert await reasons(sim, owner(sim), 12) == {""} and not call.done()
            database.broken_key = None
            await call

    simulate(main)


def test_a_node_is_not_ready_until_it_accepts_the_database_of_another_cluster():
    async def main():
        (database := Flaky()).fences[TENANT] = Fence(0, 7, 0)
        async with cluster(Ledger, states=database, nodes=1) as sim:
            await sim.run_for(3)
            assert "quorate accept-states" in sim.node("n1").health().why
            assert database.fences == {TENANT: Fence(0, 7, 0)}
            await sim.start("n1", sim.node("n1").singletons.accept_state_store())
            await sim.run_for(3)
            assert sim.node("n1").health().ready

    simulate(main)


@pytest.mark.long
def test_a_node_becomes_ready_when_its_redis_starts(tmp_path):
    port = free_port()

    async def until(condition):
        async with asyncio.timeout(30):
            while not condition():  # noqa: ASYNC110 -- health has no event
                await asyncio.sleep(0.02)

    async def main():
        states = f"redis://:secret@127.0.0.1:{port}"
        async with Node("a@127.0.0.1", cookie="a cookie for tests", states=states, tune_gc=False) as node:
            await until(lambda: "(redis) cannot be used" in node.health().why)
            assert "secret" not in node.health().why
            with servers.redis(tmp_path, port, "--requirepass", "secret"):
                await until(lambda: node.health().ready)

    run(main())
