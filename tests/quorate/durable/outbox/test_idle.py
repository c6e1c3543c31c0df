"""An outbox neither keeps an idle entity running, nor starts it without need."""

import asyncio
from itertools import count, islice

import pytest

from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.outbox import receiver
from quorate.durable.outbox.rows import MARKS
from quorate.operations.outbox import failing_here
from quorate.registry.records.keys import encode_name
from tests.contract.stage import CLIENT, FIRST

from .support import Methods, Plain, with_pair

pytestmark = pytest.mark.long


def runs(pair, key):
    return pair.seen.starts.count(key) > pair.seen.stops.count(key)


def listed(pair):
    node = pair.sim.node(pair.stage.owner(pair.a))
    failing = failing_here(node, node_storage(node.singletons).post, None, True)
    return [(one["state"], one["args"]) for one in failing["messages"]]


async def stored(pair, one):
    states = node_storage(pair.sim.node(FIRST).singletons).stores.states
    return await states.load(encode_name(pair.stage.owned_as(one)), encode_name(one.key))


async def send_from(pair, keys):
    for key in keys:
        await pair.sim.node(CLIENT).entity(pair.a.cls, key).call(Methods.send, pair.to, key)


def send_and_note(self, to, item):
    self.state.items.append(item)
    Methods.send(self, to, item)


@with_pair(idle_after_s=1, send=send_and_note)
async def test_a_receiver_forgets_stopped_senders_without_starting_them(pair, monkeypatch):
    monkeypatch.setattr(receiver, "MARKS_LIMIT", 2)
    await pair.sim.start(CLIENT, send_from(pair, [1, 2]))
    await pair.sim.run_for(12)
    pair.seen.starts.clear()
    await pair.sim.start(CLIENT, send_from(pair, [3, 4, 5, 6]))
    assert sorted(await pair.items(pair.b)) == [1, 2, 3, 4, 5, 6]
    assert not {1, 2} & set(pair.seen.starts)
    parts = await pair.sim.start(FIRST, stored(pair, pair.b))
    assert sum(part.startswith(MARKS) for part in parts) == 2


@with_pair(idle_after_s=8)
async def test_the_sender_of_a_refused_message_stops_and_stays_listed(pair):
    pair.seen.unwanted.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.sim.run_for(70)
    assert pair.seen.starts.count(pair.a.key) == 1 and not runs(pair, pair.a.key)
    assert listed(pair) == [("refused", [1])]
    pair.sim.kill(FIRST)
    await pair.sim.run_for(30)
    assert listed(pair) == [("refused", [1])] and not runs(pair, pair.a.key)
    pair.seen.unwanted.clear()
    assert await pair.operator("retry") == 1
    assert await pair.items(pair.b) == [1] and listed(pair) == []


@with_pair(idle_after_s=1)
async def test_a_sender_stops_between_attempts_and_keeps_its_back_off(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1, 2)
    await pair.sim.run_for(40)
    await pair.stage.until(lambda: not runs(pair, pair.a.key), limit_s=5)
    assert listed(pair) == [("failing", [1])] and len(pair.seen.tried) < 13
    pair.seen.broken.clear()
    assert await pair.items(pair.b, 32) == [1, 2] and listed(pair) == []


async def ring_later(self):
    await self.set_reminder(self.ring, after_s=20)


def ring(self):
    self.world.attempts.append(("ring", None))


@with_pair(idle_after_s=1, ring_later=ring_later, ring=ring)
async def test_a_refused_message_delays_no_reminder(pair):
    pair.seen.unwanted.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.call(pair.a, "ring_later")
    await pair.sim.run_for(19)
    assert not runs(pair, pair.a.key)
    await pair.sim.run_for(2)
    assert pair.seen.tried == [1, "ring"]


@with_pair(receiver=Plain, idle_after_s=1)
async def test_a_long_attempt_goes_on_while_its_sender_is_stopped(pair):
    pair.seen.broken.add(25)
    await pair.call(pair.a, "send_by", pair.to, "receive_slowly", 25)
    await pair.sim.run_for(20)
    assert not runs(pair, pair.a.key) and listed(pair) == [("failing", [25])]
    await pair.sim.run_for(8)
    assert listed(pair) == [] and pair.seen.tried == [25, 25]


@with_pair(running_limit=1)
async def test_an_outage_does_not_lift_the_running_limit(pair):
    partition_of = pair.stage.singletons.partition_of
    home = pair.stage.owned_as(pair.a)
    keys = list(islice((key for key in count() if partition_of(pair.a.cls, key) == home), 8))
    pair.seen.broken.update(keys)

    async def send():
        for key in keys:
            await send_from(pair, [key])
            await asyncio.sleep(1)

    await pair.sim.start(CLIENT, send())
    await pair.sim.run_for(20)
    assert sum(runs(pair, key) for key in keys) <= 2 and len(listed(pair)) == 8
    pair.seen.broken.clear()
    assert sorted(await pair.items(pair.b, 32)) == keys
