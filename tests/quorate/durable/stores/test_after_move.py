"""What may follow a move of the states: a clone, a restore, the loss of the target, a worker of an earlier release."""

import pytest

from quorate import ConfigError, DoesNotStart, Node, StateUnavailable
from quorate.consensus import Delete, Put
from quorate.durable.stores.records import LAYOUT, SETTING
from quorate.registry.records.keys import PARTS, STORED
from tests.quorate.test_tables_simulated import clone

from . import test_move
from .test_move import NEW, OLD, run

cluster = test_move.cluster


def test_a_clone_does_not_connect_to_the_state_store_of_its_original(cluster):
    @run(cluster(None, nodes=1, store="sql"))
    async def _(c):
        await c.add()
        await c.move(NEW)
        await c.sim.stop("n1")
        calls = []

        async def note(call):
            calls.append(call)

        c.new.after = note
        c.sim.configure("n1", store=clone(c.sim, "n1"))
        c.sim.restart("n1")
        await c.sim.up("n1")
        with pytest.raises(DoesNotStart, match="may be a copy"):
            await c.add(1, [0])
        with pytest.raises(StateUnavailable, match="nothing was accepted"):
            await c.node.singletons.accept_state_store()
        assert not calls


def test_a_client_with_another_address_of_the_store_needs_no_states(cluster):
    @run(cluster(None, nodes=2, store="sql"))
    async def _(c):
        await c.add()
        await c.move(NEW)
        await c.sim.stop("n1")
        log = c.sim.database.connect("n1")
        log.where = "postgresql://pooler/app"
        c.sim.configure("n1", store=log, weight=0)
        c.sim.restart("n1")
        await c.sim.up("n1")
        await c.sim.run_for(5)
        assert c.node.health().why == ""
        assert await c.add() == {2}
        assert await c.node.entities(test_move.Counter).count() == 6


@pytest.mark.parametrize("states", [None, OLD])
def test_only_a_node_that_names_a_database_takes_it_from_another_cluster(cluster, states):
    @run(cluster(states, nodes=1))
    async def _(c):
        await c.add()
        await c.move(NEW)
        await c.node.singletons.accept_state_store()
        fences = c.new.tables.fences
        fences[b"cluster"] = other = fences[b"cluster"]._replace(era=9, ownership=1)
        with pytest.raises(StateUnavailable, match=r"postgresql://new/app.*another cluster"):
            await c.node.singletons.accept_state_store()
        assert fences[b"cluster"] == other
        await c.restart(states=NEW)
        await c.node.singletons.accept_state_store()
        assert await c.add() == {2}


def test_the_tables_can_be_accepted_in_place_of_a_lost_target(cluster):
    @run(cluster("tables", nodes=1, store="sql"))
    async def _(c):
        async def refuse(_):
            raise ConnectionRefusedError

        await c.add()
        await c.move(NEW)
        assert await c.add() == {2}
        assert await c.node.singletons.hidden_states() == (0, 0)
        c.new.after = refuse
        await c.restart(states=None)
        with pytest.raises(StateUnavailable, match="`tables`"):
            await c.node.singletons.accept_state_store()
        await c.restart(states="tables")
        assert await c.node.singletons.hidden_states() == (0, 6)
        await c.node.singletons.accept_state_store()
        assert await c.add() == {1}
        await c.restart(states=None)
        assert await c.add() == {2}


def test_tables_need_a_database():
    with pytest.raises(ConfigError, match="PostgreSQL or SQLite"):
        Node("a@127.0.0.1:9000", states="tables")


@pytest.mark.long
@pytest.mark.parametrize("target", [NEW, "coordination"])
def test_a_move_finds_what_an_earlier_release_has_stored_since_the_last(cluster, target):
    @run(cluster(None, nodes=1))
    async def _(c):
        await c.add()
        await c.move(NEW)
        # Such a worker heeds none of these records.
        unknown = [item for key in (LAYOUT, SETTING, STORED) for item in await c.node.store.range(key)]
        await c.restart(exports=[])
        await c.node.store.txn([], [Delete(item.key) for item in unknown])
        await c.restart(exports=[test_move.Counter])
        await c.add(1, [6, 7])
        await c.node.store.txn([], [Put(item.key, item.value) for item in unknown])
        await c.restart()
        with pytest.raises(DoesNotStart, match="quorate states move"):
            await c.add(1, [6])
        with pytest.raises(StateUnavailable, match="Move to postgresql://new/app first"):
            await c.begin(OLD)
        await c.move(target)
        await c.sim.run_for(5)
        assert await c.add(1, range(8)) == {2}
        assert bool(await c.node.store.range(PARTS)) != bool(c.new.owners())


def test_rows_that_have_outlasted_a_restore_are_named(cluster):
    @run(cluster(nodes=1, store="sql"))
    async def _(c):
        await c.add()
        tables = c.sim.database.tables
        for owner in c.old.owners():
            tables.fences[owner] = c.old.tables.fences[owner]._replace(era=7)
            tables.states[owner] = dict(c.old.tables.states[owner])
        with pytest.raises(StateUnavailable, match="DELETE FROM quorate_parts"):
            await c.begin("tables")
        tables.states.clear()
        await c.move("tables")
        assert await c.add() == {2}


def test_a_store_is_left_as_soon_as_the_log_says_so(cluster, caplog):
    @run(cluster(None, nodes=1))
    async def _(c):
        await c.add()
        await c.move(NEW)
        earlier = await c.node.store.get(LAYOUT)
        await c.move("coordination")
        await c.sim.run_for(2)
        latest = await c.node.store.get(LAYOUT)

        async def catch_up(_):
            c.new.after = None
            await c.node.store.txn([], [Put(LAYOUT, latest.value)])

        c.new.after = catch_up
        await c.node.store.txn([], [Put(LAYOUT, earlier.value)])  # as a node sees it that replays its log
        await c.sim.run_for(3)
        assert c.new.after is None

    assert "correct `states`" not in caplog.text
