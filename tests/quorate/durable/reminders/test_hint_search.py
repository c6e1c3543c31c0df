"""Reminders and outboxes go on without a call, even if the coordination store does not know of them."""

import asyncio
import time
from copy import deepcopy

import pytest

from quorate import Node, Ref
from quorate.cli.backup import _restore
from quorate.consensus import Delete
from quorate.jepsen_like import simulate
from quorate.registry.records.keys import HAS_HINTS
from tests.core.links.support import free_port
from tests.quorate.durable.stores.support import voter
from tests.quorate.durable.stores.test_databases import COOKIE
from tests.quorate.durable.stores.test_voters import trimmed
from tests.support import run
from tests.troubles.ledger import until

from .support import Bell, deploy, seen
from .test_hints import PARTITION, Audited, alone, bell


@pytest.mark.long
@pytest.mark.parametrize("exported", ["before", "afterwards"])
def test_a_new_cluster_goes_on_when_it_has_accepted_the_database(exported):
    async def first():
        async with alone(database) as sim:
            for key in "xyz":
                await bell(sim, key).call(Bell.set, "ring", key, after_s=2)

    async def second():
        async with alone(database, seed=2, exports=[Bell] if exported == "before" else []) as sim:
            await sim.run_for(5)
            assert seen.rang == []
            await sim.node("n1").singletons.accept_state_store()
            sim.node("n1").exports.export(Bell)
            await sim.run_for(8)

    database = Audited()
    simulate(first)
    simulate(second)
    assert sorted(seen.rang) == ["x", "y", "z"]


def test_a_store_that_has_gone_back_learns_of_the_hints_of_a_running_partition():
    async def main():
        async with alone(Audited()) as sim:
            await bell(sim, "x").call(Bell.set, "ring", "x", after_s=5)
            await sim.node("n1").store.txn([], [Delete(HAS_HINTS + PARTITION)])
            await deploy(sim, Bell)
            await sim.run_for(10)

    simulate(main)
    assert seen.rang == ["x"]


def test_running_owners_read_the_hints_of_a_database_that_was_restored_and_accepted():
    async def main():
        async with alone(database := Audited()) as sim:
            await bell(sim, "x").call(Bell.set, "ring", "x", after_s=5)
            backup = deepcopy((database.parts, database.fences))
            await bell(sim, "x").call(Bell.cancel, "ring")
            await sim.run_for(12)
            database.parts, database.fences = backup
            await sim.node("n1").singletons.accept_state_store()
            await sim.run_for(3)

    simulate(main)
    assert seen.rang == ["x"]


def test_a_class_that_never_had_a_hint_is_not_searched():
    async def main():
        async with alone(database := Audited()) as sim:
            await bell(sim, "x").call(Bell.ring, "x")
            database.loads.clear()
            await deploy(sim, Bell)
            await sim.run_for(5)
            assert database.loads == []

    simulate(main)


@pytest.mark.long
def test_a_node_with_its_store_in_memory_goes_on_after_a_restart(tmp_path, monkeypatch):
    class Heard(Bell, name="bell"):
        def send(self):
            Ref.of(self).after_save(Heard.ring, "message")

        def ring(self, note):
            if not restarted.is_set():
                raise OSError("as asked")
            heard[note].set()

    def new_node():
        settings = {"store": "memory", "states": f"sqlite://{tmp_path}/states.db", "tune_gc": False}
        return Node(f"a@127.0.0.1:{free_port()}", cookie=COOKIE, exports=[Heard], **settings)

    async def main():
        async with new_node() as node:
            await node.entity(Heard, "x").within(60).call(Bell.set, "ring", "reminder", after_s=300)
            await node.entity(Heard, "y").within(60).call(Heard.send)
        restarted.set()
        monkeypatch.setattr(type(node.lowlevel.runtime.clock), "wall", lambda _: time.time() + 300)
        async with new_node() as node:
            for event in heard.values():
                await event.wait()
            assert await node.entity(Heard, "x").within(60).call(Bell.look) == ([], [])

    restarted, heard = asyncio.Event(), {"reminder": asyncio.Event(), "message": asyncio.Event()}
    run(main())


@pytest.mark.long
def test_restored_voters_go_on_with_what_is_newer_than_the_backup_of_the_store(tmp_path, monkeypatch):
    name, old, backup = f"a@127.0.0.1:{free_port()}", tmp_path / "old", tmp_path / "backup"

    async def main():
        async with voter(name, old, exports=[Bell]) as node:
            await node.entity(Bell, "known").within(60).call(Bell.set, "ring", "late", after_s=9000)
            await trimmed(node)
            backup.write_bytes(await node._operations._take_backup())
            for key in ("known", "new"):
                await node.entity(Bell, key).within(60).call(Bell.set, "ring", key, after_s=300, name="ring")
            await trimmed(node)
        await _restore(backup, False, tmp_path / "new", name, old / "states.db")
        monkeypatch.setattr(type(node.lowlevel.runtime.clock), "wall", lambda _: time.time() + 300)
        async with voter(name, tmp_path / "new", exports=[Bell]):
            await until(lambda: {*seen.rang} == {"known", "new"})

    run(main())
