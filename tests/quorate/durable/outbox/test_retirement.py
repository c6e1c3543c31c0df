"""Neither the end of a sender nor that of a receiver loses or doubles a message."""

import asyncio

import pytest

import quorate
from tests.contract.stage import CLIENT, FIRST, KINDS, SECOND

from .support import Typed, refund, with_pair

pytestmark = pytest.mark.long
kinds = pytest.mark.parametrize("kind", KINDS)
singletons = pytest.mark.parametrize("kind", ["singleton", "partitioned"])


async def items_by(ref):
    return await ref.call(Typed.items)


async def delete(pair, one):
    return await pair.sim.start(CLIENT, pair.sim.node(CLIENT).entities(one.cls).delete(one.key))


@kinds
@with_pair()
async def test_a_sender_that_has_retired_delivers_without_its_hooks_and_leaves_nothing(pair, kind):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.call(pair.a, "send_and_retire", pair.to, 2)
    await pair.sim.run_for(2)
    if kind != "entity":
        with pytest.raises(quorate.NoProcess, match="retired"):
            await pair.sim.start(CLIENT, items_by(pair.back))
    assert len(await pair.operator("unsent")) == 2
    pair.sim.kill(FIRST)
    pair.seen.broken.clear()
    assert await pair.items(pair.b, 20) == [1, 2]
    assert not await pair.exists(pair.a)
    assert pair.seen.starts.count(pair.a.key) == pair.seen.stops.count(pair.a.key) == 1


@pytest.mark.parametrize("pause_s", [0, 2])
@with_pair(state_version=2, upgrade=lambda self, old: 1 / 0)
async def test_a_deleted_sender_starts_anew_and_keeps_the_order(pair, pause_s):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.back, "old")
    await pair.call(pair.a, "send", pair.to, 1)
    assert await pair.items(pair.a) == ["old"]
    assert await delete(pair, pair.a)
    await pair.sim.run_for(pause_s)
    assert not await delete(pair, pair.a)
    await pair.call(pair.a, "send", pair.to, 2)
    pair.seen.broken.clear()
    assert (await pair.items(pair.b, 10), await pair.items(pair.a)) == ([1, 2], [])


@kinds
@with_pair()
async def test_a_message_that_retires_its_receiver_is_not_repeated(pair, kind):
    stage = pair.stage
    await pair.sim.start(CLIENT, stage.singletons.move(stage.owned_as(pair.b), pair.sim.full(SECOND)))
    await stage.until(lambda: stage.owner(pair.b) == SECOND)
    await pair.call(pair.a, "send_by", pair.to, "receive_and_retire", 1)
    await stage.until(lambda: pair.seen.tried, step_s=0.001)
    pair.sim.kill(FIRST)
    await pair.sim.run_for(25)
    assert pair.seen.tried == [1] and await pair.operator("unsent") == []
    assert not await pair.exists(pair.b) and pair.seen.starts.count(pair.b.key) == pair.seen.stops.count(
        pair.b.key
    )


@with_pair(idle_after_s=0.2)
async def test_an_idle_receiver_that_is_deleted_leaves_nothing(pair):
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.stage.until(lambda: pair.b.key in pair.seen.stops)
    assert await delete(pair, pair.b)
    await pair.sim.run_for(10)
    assert not await pair.exists(pair.b) and pair.seen.starts.count(pair.b.key) == 1


@with_pair()
async def test_a_new_message_begins_a_new_life_on_the_remains(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send_and_retire", pair.to, 1)
    await pair.sim.run_for(2)
    await pair.call(pair.b, "send", pair.back, 2)
    await pair.stage.until(lambda: 2 in pair.seen.tried, limit_s=1)
    pair.seen.broken.clear()
    assert (await pair.items(pair.a, 5), await pair.items(pair.b)) == ([2], [1])


@with_pair(refund=refund)
async def test_a_refusal_starts_an_entity_that_has_retired(pair):
    pair.seen.unwanted.add(1)
    await pair.call(pair.a, "send_and_retire", pair.to, 1)
    await pair.stage.until(lambda: pair.seen.starts.count(pair.a.key) == 2)
    assert await pair.items(pair.a) == ["back 1"]


@singletons
@with_pair()
async def test_a_singleton_whose_messages_are_settled_frees_its_name_immediately(pair, kind, caplog):
    await pair.call(pair.a, "send", pair.to, 1)
    assert await pair.items(pair.b) == [1]
    await pair.call(pair.b, "send_and_retire", pair.back)
    assert await pair.items(pair.b, 0) == []
    await pair.call(pair.a, "send", pair.to, 2)
    await pair.call(pair.a, "send_and_retire", pair.to)
    assert await pair.items(pair.b, 7) == [2] and "unsent" not in caplog.text


@singletons
@with_pair()
async def test_a_singleton_retires_only_after_its_own_messages(pair, kind):
    with pytest.raises(quorate.RemoteError, match="yet to handle its own message"):
        await pair.call(pair.a, "send_and_retire", pair.back, 1)
    await pair.call(pair.a, "send_by", pair.back, "receive_and_retire", 2)
    await pair.sim.run_for(10)
    assert pair.seen.tried == [2] and not await pair.exists(pair.a)


@singletons
@pytest.mark.parametrize("paused", [False, True])
@with_pair()
async def test_the_removal_of_a_singleton_names_what_it_drops(pair, kind, paused, caplog):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1)
    if paused:
        await pair.sim.start(CLIENT, pair.stage.singletons.pause(pair.a.key))
        await pair.sim.run_for(2)
    await pair.sim.start(CLIENT, pair.stage.singletons.remove(pair.a.key))
    await pair.stage.until(lambda: "removed with 1 unsent messages" in caplog.text)


@singletons
@pytest.mark.parametrize("pause_s", [0, 8])
@with_pair()
async def test_a_paused_sender_does_not_block_the_name_of_its_retired_receiver(pair, kind, pause_s):
    await pair.call(pair.a, "send", pair.to, 1)
    assert await pair.items(pair.b) == [1]
    await pair.sim.start(CLIENT, pair.stage.singletons.pause(pair.a.key))
    await pair.sim.run_for(2)
    await pair.call(pair.b, "send_and_retire", pair.back)
    await pair.sim.run_for(pause_s)
    assert await pair.call(pair.b, "items") == []
    await pair.sim.start(CLIENT, pair.stage.singletons.resume(pair.a.key))
    await pair.sim.run_for(10)
    assert await pair.sim.start(CLIENT, items_by(pair.to)) == [] and pair.seen.tried == [1]


async def keep(self):
    await self.checkpoint("of the first life")


def take_over(self, state):
    self.world.starts.append((self.name, state))


@singletons
@with_pair(keep=keep, take_over=take_over)
async def test_a_singleton_that_is_created_again_starts_empty_and_takes_the_outbox_over(pair, kind):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "keep")
    await pair.call(pair.a, "send_and_retire", pair.to, 1)
    await pair.sim.run_for(2)
    pair.seen.starts.clear()
    await pair.sim.start(CLIENT, pair.stage.ref(pair.a))
    await pair.sim.run_for(2)
    assert pair.seen.starts == [(pair.a.key, None)]
    await pair.call(pair.a, "send", pair.to, 2)
    pair.seen.broken.clear()
    assert await pair.items(pair.b, 15) == [1, 2] and await pair.exists(pair.a)


@pytest.mark.parametrize(("pause_s", "anew"), [(0, False), (9, True)])
@with_pair(refund=refund, idle_after_s=0.5, take_over=quorate.Singleton.take_over)
async def test_a_deleted_entity_keeps_its_own_messages_and_its_refusals(pair, pause_s, anew):
    pair.seen.broken |= {"own", 1}
    await pair.call(pair.a, "send", pair.to, 1, 2)
    await pair.call(pair.a, "send", pair.back, "done", "own")
    await pair.sim.run_for(0.3 + pause_s)
    assert await delete(pair, pair.a)
    if anew:
        await pair.call(pair.a, "send", pair.back, "new")
        pair.sim.kill(FIRST)
    pair.seen.broken.clear()
    pair.seen.unwanted.add(1)
    assert await pair.items(pair.b, 20) == [2]
    assert anew or not await pair.exists(pair.a)
    refused, own = await pair.operator("unsent")
    assert refused.refused and own.refused and "deleted" in own.error
    assert await pair.operator("drop", refused.key) == await pair.operator("retry", own.key) == 1
    await pair.stage.until(lambda: pair.seen.attempts[-1][0] == "own")
    assert await pair.items(pair.a) == ["new"] * anew + ["own"]


async def send_and_linger(self, to, *items):
    self.send(to, *items)
    await asyncio.sleep(1)  # the deletion arrives
    await quorate.commit()
    await asyncio.sleep(1)  # the message or its refusal queues behind it


@pytest.mark.parametrize("own", [True, False])
@with_pair(refund=refund, send_and_linger=send_and_linger, take_over=quorate.Singleton.take_over)
async def test_what_waits_behind_a_deletion_does_not_start_the_entity(pair, own):
    to = pair.back if own else pair.to
    await pair.call(pair.a, "send", to, "first")  # so that the next one needs no ticket
    await pair.sim.run_for(1)
    pair.seen.unwanted.add(1)
    sending = asyncio.ensure_future(pair.call(pair.a, "send_and_linger", to, 1))
    await pair.sim.run_for(0.5)
    assert await delete(pair, pair.a)
    await sending
    await pair.sim.run_for(5)
    assert not await pair.exists(pair.a)
    assert [one.refused for one in await pair.operator("unsent")] == [True]


@with_pair()
async def test_an_entity_that_has_retired_starts_anew_for_its_own_message(pair):
    await pair.call(pair.a, "send_and_retire", pair.back, 1)
    await pair.stage.until(lambda: pair.seen.tried)
    assert await pair.items(pair.a) == [1]


@singletons
@with_pair()
async def test_the_next_life_of_a_removed_singleton_gets_none_of_its_messages(pair, kind):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.back, 1)
    await pair.sim.start(CLIENT, pair.stage.singletons.remove(pair.a.key))
    await pair.items(pair.a)
    pair.seen.broken.clear()
    assert await pair.items(pair.a, 5) == []
