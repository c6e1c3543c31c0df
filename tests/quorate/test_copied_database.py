"""A copy of a cluster's database is another cluster. The database itself stays the same one through a restart."""

import asyncio
from copy import deepcopy

import pytest

from quorate import DoesNotStart, Node, Pool, QuorateError
from quorate.consensus.engines.sql.port import Identity
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.database import WHERE, DatabaseServer
from quorate.pools import Subprocess
from tests import servers
from tests.quorate.test_admission import Account, database, post, start

STAGING = "postgresql://database/staging"
POOL = Pool("video", Subprocess("app:node"))


async def render():
    await asyncio.sleep(45)
    return "done"


def copy_of(sim, where):
    """Returns a function that connects a node to a clone of the database."""
    server = DatabaseServer(sim.database.clock, sim.database.entropy, latency_s=0.001)
    for table in ("head", "log", "signs", "parts", "server"):
        setattr(server.tables, table, deepcopy(getattr(sim.database.tables, table)))
    server.restart()

    def connect(name):
        log = server.connect(name)
        log.where = where
        return log

    return connect


def play(scene, exports=(Account,)):
    async def main():
        async with Simulation(store="sql", exports=exports, start=False) as sim:
            states = database("db://states")
            for name in sim.names:
                sim.configure(name, states=states)
            await post(await start(sim, "n1"), 100)
            await scene(sim, states)

    simulate(main)


async def is_refused(node):
    with pytest.raises(DoesNotStart, match="another copy of this cluster's database"):
        await post(node, -70)
    return not node.health().ready


@pytest.mark.long
@pytest.mark.parametrize(("where", "runs"), [(STAGING, True), (STAGING, False), (WHERE, True)])
def test_a_copy_never_writes_the_states_of_the_original(where, runs):
    async def scene(sim, states):
        connect = copy_of(sim, where)
        if not runs:
            await sim.stop("n1")
        assert await is_refused(await start(sim, "n2", store=connect("n2")))
        if runs:
            assert await post(sim.node("n1"), 0) == {100}
            await sim.stop("n1")
        await sim.stop("n2")
        await sim.run_for(10)
        assert await is_refused(await start(sim, "n2", store=connect("n2")))
        sim.database.restart()
        assert await post(await start(sim, "n1"), 1) == {101}

    play(scene)


def test_a_copy_that_accepts_the_states_locks_the_original_out():
    async def scene(sim, states):
        await sim.stop("n1")
        moved = await start(sim, "n2", store=copy_of(sim, STAGING)("n2"))
        await moved.singletons.accept_state_store()
        assert await post(moved, 1) == {101}
        await sim.stop("n2")
        assert await is_refused(await start(sim, "n1"))

    play(scene)


@pytest.mark.parametrize("where", [STAGING, "db://copied-states"])
def test_a_copy_with_copied_states_works_and_does_not_link_with_the_original(where):
    async def scene(sim, states):
        own = database(where, deepcopy(states))
        staging = await start(sim, "n2", store=copy_of(sim, STAGING)("n2"), states=own)
        assert await post(staging, -70) == {30}
        assert await post(sim.node("n1"), 1) == {101}
        for here, there in (("n1", "n2"), ("n2", "n1")):
            with pytest.raises(QuorateError, match="another cluster"):
                await sim.start(here, sim.node(here).connect(sim.full(there), 2))

    play(scene)


@pytest.mark.parametrize("survives", [True, False])
@pytest.mark.parametrize("lost_s", [0, 2])
def test_a_restart_or_failover_needs_no_operator(survives, lost_s):
    async def scene(sim, states):
        await sim.run_for(3)
        if not survives:
            sim.kill("n1")
        sim.database.fail_over(lost_s=lost_s)
        node = await start(sim, "n2")
        assert node.health().ready
        assert await post(node, 1) == {101}

    play(scene)


@pytest.mark.long
@pytest.mark.parametrize("where", [STAGING, WHERE])
def test_a_copy_leaves_the_runners_of_the_original_alone(where):
    async def scene(sim, states):
        work = sim.start("n1", sim.node("n1").pool(POOL).run(render))
        await sim.run_for(5)
        staging = await start(sim, "n2", store=copy_of(sim, where)("n2"))
        assert await work == "done"
        assert [one.manager for one in await staging.pools()] == [staging.name]
        assert staging.nodes() == []

    play(scene, [Account, POOL, render])


def test_a_runner_that_hangs_in_its_boot_is_stopped_after_a_restart_of_the_database_and_all_nodes():
    async def scene(sim, states):
        sim.runners.troubles["stuck"] = 1.0
        work = sim.start("n1", sim.node("n1").pool(POOL).run(render))
        await sim.run_for(1)
        work.cancel()
        assert len(sim.runners.existing()) == 1
        sim.kill("n1")
        sim.database.restart()
        await start(sim, "n2")
        await sim.run_for(POOL.boot_s + 10)
        assert sim.runners.existing() == []

    play(scene, [Account, POOL, render])


@pytest.mark.long
def test_dumps_of_postgresql():
    async def balances(store, states):
        async with Node(store=store, states=states, exports=[Account]) as node:
            await node.ready()
            return await post(node, 1)

    with servers.folder() as sockets, servers.postgres(sockets) as url:
        run, dump, copy = (
            servers.run_postgres_program,
            sockets / "dump",
            url.replace("/postgres?", "/staging?"),
        )
        assert copy != url
        assert asyncio.run(balances(url, url)) == {1}
        run("psql", "-d", url, "-c", "CREATE DATABASE staging")
        run("pg_dump", "-d", url, "-Fc", "-f", dump)
        run("pg_restore", "-d", copy, dump)
        with pytest.raises(DoesNotStart, match="another copy"):
            asyncio.run(balances(copy, url))
        assert asyncio.run(balances(copy, copy)) == {2}
        run("pg_restore", "-d", url, "--clean", "--single-transaction", dump)
        assert asyncio.run(balances(url, url)) == {2}


@pytest.mark.long
@pytest.mark.parametrize("host_in", ["url", "variable", "service"])
def test_postgresql_is_recognized_after_a_restart_but_not_in_a_clone(host_in, monkeypatch, tmp_path):
    async def ask(url):
        log = PostgresLog(url)
        try:
            await log.open(Identity(bytes(16), "cookie"))
            return set(await log.exact_names())
        finally:
            await log.close()

    def names(url):
        bare, host = url.split("?host=")
        (tmp_path / "services").write_text(f"[db]\nhost={host}\n")
        monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
        if host_in == "variable":
            monkeypatch.setenv("PGHOST", host)
        return asyncio.run(ask({"url": url, "variable": bare, "service": f"{bare}?service=db"}[host_in]))

    with servers.folder() as sockets:
        with servers.postgres(sockets) as url:
            original = names(url)
            with servers.standby(url) as clone:
                servers.run_postgres_program("psql", "-d", clone, "-c", "SELECT pg_promote()")
                assert not original & names(clone)
        with servers.postgres(sockets, sockets / "data"):
            assert bool(original & names(url)) == (host_in != "service")
            monkeypatch.setattr("socket.gethostname", lambda: "staging")  # behind its own local proxy
            assert not original & names(url)
