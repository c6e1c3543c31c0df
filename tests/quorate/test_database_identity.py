"""Neither the text of an address nor the contents say which database a node has."""

import asyncio
from copy import deepcopy

import pytest

from quorate import DoesNotStart, Node
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.durable.stores.postgres import PostgresStates
from quorate.durable.stores.redis import RedisStates
from quorate.durable.stores.tenancy import LASTING, TENANT, Fence
from quorate.jepsen_like.simulation.database import WHERE
from tests import servers
from tests.core.links.support import free_port
from tests.quorate.test_admission import Account, database, play, post, refusal, start, stores
from tests.quorate.test_copied_database import STAGING, copy_of, is_refused
from tests.quorate.test_node_database import PATIENT


def identified(one, *names):
    async def identities():
        return names

    one.identities = identities
    return one


@pytest.mark.long
@stores
def test_a_worker_on_a_copy_of_the_states_is_refused_and_leaves_no_trace(store):
    async def scene(sim, client):
        await start(sim, "n2", states=(states := database("db://right")))
        await post(client, 100)
        copy = database("db://copy", deepcopy(states))
        before = dict(copy.fences)
        assert "in db://right, but this node in db://copy" in await refusal(sim, "n3", states=copy)
        assert copy.fences == before
        assert (await start(sim, "n4", states=database("db://pooler", states))).health().ready
        await sim.stop("n2")
        assert await post(client, 1) == {101}

    play(store, scene)


@pytest.mark.long
@stores
def test_after_a_move_the_old_states_are_refused_also_on_the_first_node(store):
    async def scene(sim, client):
        await start(sim, "n2", states=(old := database("db://old")))
        await post(client, 100)
        await sim.stop("n2")
        await start(sim, "n3", states=database("db://new", deepcopy(old)))
        assert await post(client, 10) == {110}
        await sim.stop("n3")
        assert not (await start(sim, "n2")).health().ready
        with pytest.raises(DoesNotStart, match="accept-states"):
            await post(client, 1)

    play(store, scene)


def test_states_that_were_copied_a_while_before_the_log_work():
    async def scene(sim, client):
        await start(sim, "n2", states=(states := database("db://states")))
        await post(client, 100)
        copy = database("db://copy", deepcopy(states))
        await post(client, 10)
        await sim.run_for(11)
        staging = await start(sim, "n3", store=copy_of(sim, STAGING)("n3"), states=copy)
        assert await post(staging, 1) == {101}

    play("sql", scene)


@pytest.mark.long
@pytest.mark.parametrize(("runs", "names"), [(True, ()), (False, ("server",))])
def test_staging_does_not_get_the_states_under_another_address(runs, names):
    async def scene(sim, client):
        await start(sim, "n2", states=(states := identified(database(WHERE), *names)))
        await post(client, 100)
        log, alias = copy_of(sim, STAGING)("n3"), identified(database("db://alias", states), *names)
        if not runs:
            await sim.stop("n2")
        assert await is_refused(await start(sim, "n3", store=log, states=alias))
        if not runs:
            await start(sim, "n2")
        assert await post(client, 1) == {101}

    play("sql", scene)


def test_a_restarted_log_behind_a_new_pooler_keeps_its_states():
    async def scene(sim, client):
        direct, pooled = (identified(sim.database.connect(name), "server") for name in ("n2", "n3"))
        pooled.where, states = "postgresql://pooler/sim", database("db://states")
        await post(await start(sim, "n2", store=direct, states=states), 100)
        await sim.stop("n2")
        sim.database.restart()
        assert await post(await start(sim, "n3", store=pooled, states=states), 1) == {101}

    play("sql", scene)


@stores
def test_a_node_on_the_states_of_another_cluster_is_never_ready(store):
    async def scene(sim, client):
        states = database("db://states")
        await states.save(TENANT, b"", Fence(0, 1, LASTING), {})
        assert "another cluster" in (await start(sim, "n2", states=states)).health().why

    play(store, scene)


@stores
def test_a_node_on_an_emptied_database_is_never_ready_and_writes_nothing(store):
    async def scene(sim, client):
        await start(sim, "n2", states=database("db://states"))
        await post(client, 100)
        await sim.stop("n2")
        node = await start(sim, "n3", states=(empty := database("db://states")))
        assert "accept-states" in node.health().why
        with pytest.raises(DoesNotStart, match="does not have it"):
            await post(client, 1, ["new"])
        assert not empty.fences
        await node.singletons.accept_state_store()
        assert await post(client, 1) == {1}

    play(store, scene)


async def balances(store, states):
    async with Node(store=store, states=states, exports=[Account], **PATIENT) as node:
        await node.ready()
        return await post(node, 1)


@pytest.mark.long
def test_a_node_that_starts_during_a_restore_makes_no_tables(tmp_path):
    store, run = f"sqlite://{tmp_path}/quorate.db", servers.run_postgres_program
    with servers.folder() as sockets, servers.postgres(sockets) as url:
        assert asyncio.run(balances(store, url)) == {1}
        run("pg_dump", "-d", url, "-Fc", "-f", sockets / "dump")
        run("psql", "-d", url, "-c", "DROP TABLE quorate_fences, quorate_parts")
        with pytest.raises(DoesNotStart, match="accept-states"):
            asyncio.run(balances(store, url))
        run("pg_restore", "-d", url, "--exit-on-error", sockets / "dump")
        assert asyncio.run(balances(store, url)) == {2}


@pytest.mark.long
@pytest.mark.parametrize("revoked", [False, True])
def test_postgresql_tells_a_plain_role_who_it_is(revoked):
    async def identities(url):
        states, log = PostgresStates(url), PostgresLog(url)
        async with Node(store=log, **PATIENT) as node:
            await node.ready()
            found = await states.identities()
            await states.close()
            assert await log.identities() == found
            return set(found)

    with servers.folder() as sockets, servers.postgres(sockets) as url:
        script = "CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE postgres TO plain;"
        script += "REVOKE ALL ON FUNCTION pg_control_system FROM public" * revoked
        servers.run_postgres_program("psql", "-d", url, "-c", script)
        plain = url.replace("//test@", "//plain@") + "&schema="
        first, again, other = (asyncio.run(identities(plain + schema)) for schema in "aab")
        assert first and first == again and not first & other


@pytest.mark.long
def test_redis_tells_who_it_is(tmp_path):
    async def identities(url):
        states = RedisStates(url)
        found = await states.identities()
        await states.close()
        return found

    with servers.redis(tmp_path, port := free_port()):
        addresses = f"127.0.0.1:{port}", f"localhost:{port}/0", f"localhost:{port}/1"
        first, again, other = (asyncio.run(identities(f"redis://{one}")) for one in addresses)
        assert first == again != other
