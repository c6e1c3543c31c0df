"""A large change of a state in the coordination store is prepared in slices, and stored as a whole."""

import asyncio
from unittest.mock import patch

import pytest

from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.stores import buckets
from quorate.durable.stores.port import Fence
from quorate.hashing import hash64
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.errors import StaleFence

pytestmark = pytest.mark.long

PARTS = {b"t\0%d" % n: b"x" * 20 for n in range(6000)}


def while_deleting(story):
    """Await `story(states, deleting, hashed)`. `hashed` grows with the parts that were placed."""

    async def on_node(node):
        states, hashed = node_storage(node.singletons).stores.states, []
        await states.save(b"owner", b"key", Fence(0, 1, 1), {})
        await states.save(b"owner", b"key", Fence(0, 1, 2), PARTS)
        with patch.object(buckets, "hash64", lambda part: hashed.append(part) or hash64(part)):
            deleting = states.save(b"owner", b"key", Fence(0, 1, 3), dict.fromkeys(PARTS))
            await story(states, asyncio.create_task(deleting), hashed)

    async def main():
        async with Simulation(seed=1, nodes=1) as sim:
            await sim.start("n1", on_node(sim.node("n1")))

    simulate(main)


def test_a_deletion_takes_several_turns_and_no_reader_sees_half_of_it():
    async def story(states, deleting, hashed):
        await asyncio.sleep(0)
        assert 0 < len(hashed) < len(PARTS) / 2
        while not deleting.done():
            assert await states.load(b"owner", b"key") in (PARTS, {})
            await asyncio.sleep(0.0005)
        await deleting
        assert await states.load(b"owner", b"key") == {}

    while_deleting(story)


def test_a_deletion_changes_nothing_if_another_owner_begins_between_its_slices():
    async def story(states, deleting, hashed):
        while len(hashed) < len(PARTS):  # noqa: ASYNC110 -- it looks after each turn
            await asyncio.sleep(0)
        await states.save(b"owner", b"key", Fence(0, 2, 1), {})
        with pytest.raises(StaleFence):
            await deleting
        assert await states.load(b"owner", b"key") == PARTS

    while_deleting(story)
