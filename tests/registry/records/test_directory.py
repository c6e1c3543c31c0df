"""A node's cache of the store, where it reads ahead: for a new singleton, and while the end of a session has queued thousands of changes."""

from itertools import permutations
from types import SimpleNamespace

import pytest

from quorate.consensus import Delete, Put
from quorate.consensus.engines.memory.store import MemoryBackend
from quorate.consensus.store import Timing
from quorate.core import Pid
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.directory import FAR_BEHIND, Directory
from quorate.registry.records.keys import OWNERS, WANTS, PartitionName, encode_name
from quorate.registry.records.singleton_records import (
    OwnerRecord,
    SingletonSpec,
    assignment,
    encode_owner,
    encode_spec,
)
from tests.support import turns

NAMES = [encode_name(PartitionName(kind, number)) for kind in "ab" for number in range(2 * FAR_BEHIND)]


class Listener:
    def __init__(self):
        self.owners = []

    def owner_changed(self, name, own, revision):
        self.owners.append((name, own and own.node))

    def __getattr__(self, name):
        return lambda *args: None


def owned(codec, name, store):
    own = OwnerRecord(store.holder, 1, Pid(store.holder, 1, 1))
    return [
        Put(WANTS + name, encode_spec(codec, SingletonSpec("a", 0))),
        *assignment(codec, name, store.holder, 0)[1],
        Put(OWNERS + name, encode_owner(codec, own), store.session.id),
    ]


async def turns_until(condition):
    while not condition():
        await turns(1)


@pytest.mark.long
def test_a_new_owner_does_not_wait_for_the_end_of_thousands_of_others():
    name = NAMES[-1]

    async def steps(node):
        codec, runtime = node.lowlevel.kernel.codec, node.lowlevel.runtime
        backend = MemoryBackend(Timing.lan(), runtime.entropy)
        old, new = (backend.connect(one, 1, runtime.clock) for one in ("old", "new"))
        await turns_until(lambda: old.session.id and new.session.id)
        for one in NAMES:
            await old.txn([], owned(codec, one, old))
        directory, listener = Directory(new, node.exports, codec, runtime.clock), Listener()
        directory.open()
        directory.listen(listener)
        await turns_until(lambda: directory.up_to_date)
        listener.owners.clear()

        await old.close()
        await turns_until(lambda: listener.owners)
        assert name in directory.owners and directory.is_orphan(name)
        await new.txn([], owned(codec, name, new))
        await turns_until(lambda: directory.up_to_date)
        directory.close()
        await new.close()

        assert listener.owners.index((name, "new")) < len(NAMES) / 2
        assert [one for one in listener.owners if one[0] == name] == [(name, "new")]
        assert [own.node for own in directory.owners.values()] == [directory.places[name][0]] == ["new"]

    async def main():
        async with Simulation(seed=1, nodes=1) as sim:
            await sim.start("n1", steps(sim.node("n1")))

    simulate(main)


@pytest.mark.parametrize("order", list(permutations(range(3))))
@pytest.mark.parametrize("was_removed", [False, True])
def test_the_listener_hears_of_a_new_owner_only_with_the_class_and_the_assignment(order, was_removed):
    name, heard = encode_name("x"), []

    async def steps(node):
        codec, runtime = node.lowlevel.kernel.codec, node.lowlevel.runtime
        store = MemoryBackend(Timing.lan(), runtime.entropy).connect("host", 1, runtime.clock)
        await turns_until(lambda: store.session.id)
        records = owned(codec, name, store)
        if was_removed:
            await store.txn([], [Put(WANTS + name, encode_spec(codec, SingletonSpec("old", 0)))])
        watches = {}
        copy = SimpleNamespace(
            peek=store.peek,
            peek_range=store.peek_range,
            watch=lambda key, tell: watches.setdefault(key, tell),
        )
        directory, listener = Directory(copy, node.exports, codec, runtime.clock), Listener()
        directory.open()
        directory.listen(listener)
        await turns_until(lambda: directory.up_to_date)
        listener.added = listener.owner_changed = lambda name, *_: heard.append(
            (directory.wants[name].kind, directory.places[name][0])
        )

        events = []
        store.watch(b"s", events.extend)
        await store.txn([], [Delete(WANTS + name)])
        await store.txn([], records)
        await turns_until(lambda: len(events) == 3 + was_removed)
        for key in (records[number].key for number in order):
            watches[key[:3]]([event for event in events if event.key == key])
        await turns_until(lambda: directory.up_to_date)
        await store.close()
        assert directory.wants[name].kind == "a"

    async def main():
        async with Simulation(nodes=1) as sim:
            await sim.start("n1", steps(await sim.up("n1")))

    simulate(main)
    assert heard == [("a", "host")]
