"""A call of each form is in progress during each event. If it is acknowledged, its change is in the store, once."""

import asyncio
from itertools import product

import pytest

import quorate
from quorate.jepsen_like import NodeDied
from tests.models import changing

from .probes import DurableProbe, Probe
from .stage import CALL_S, CLIENT, FIRST, SECOND, THIRD, on_stage
from .test_state import EVENTS, case, kill, named


class Slow(Probe):
    """`add` waits, and then makes its change."""

    idle_after_s = 0.5
    keyed = streams = False

    async def add(self, word, takes_s):
        self.world.midway.add(self.name)
        await asyncio.sleep(takes_s)
        await self.save(word)

    async def close_if_empty(self, after_s=0):
        await asyncio.sleep(after_s)
        async with changing(self):
            if not self._words():
                await self.retire()

    def close_by_task(self, after_s):
        self.closing = asyncio.create_task(self.close_if_empty(after_s))

    async def close_by_reminder(self, after_s):
        await self.set_reminder(self.close_if_empty, after_s=after_s)


class Reentrant(Slow):
    @quorate.reentrant
    async def add(self, word, takes_s):
        await super().add(word, takes_s)


class DurableSlow(Slow, DurableProbe):
    pass


class DurableReentrant(Reentrant, DurableProbe):
    async def save(self, word):
        async with changing(self):
            await super().save(word)

    @quorate.reentrant
    async def watch(self, takes_s):
        await asyncio.sleep(takes_s)
        return self.read()

    async def close_slowly(self):
        await self.retire()
        self._put("last")
        await asyncio.sleep(2)
        return "closed"


class Keyed(DurableSlow):
    keyed = True

    def reply_early(self, reply):
        self._put("word")
        caller = self.caller()
        caller.fail(KeyError("gone")) if reply is None else caller.reply(reply)
        caller.reply("second")
        return caller.later()


class KeyedReentrant(DurableReentrant):
    keyed = True


class Streams(DurableSlow):
    streams = True

    async def add(self, word, takes_s):
        await super().add(word, takes_s)
        yield word


FORMS = (Slow, Reentrant, DurableSlow, DurableReentrant, Keyed, KeyedReentrant, Streams)


async def add(stage, one, takes_s):
    """Returns the outcome, as the caller knows it."""

    async def call():
        ref = (await stage.ref(one)).within(CALL_S)
        if one.cls.streams:
            async for _ in ref.stream(one.cls.add, "tea", takes_s):
                return
        await (ref.once("order") if one.cls.keyed else ref).call(one.cls.add, "tea", takes_s)

    try:
        await stage.sim.start(CLIENT, call())
    except quorate.QuorateError as error:
        return error.outcome
    except NodeDied:
        return "unknown"
    return "acknowledged"


async def check(stage, outcomes):
    """Compare the outcomes with what the store alone has."""
    await stage.sim.run_for(5)
    for worker in filter(stage.sim.running, (FIRST, SECOND)):
        stage.sim.kill(worker)
    stage.sim.heal()
    await stage.start(THIRD)
    await stage.sim.run_for(5)
    found, allowed = await stage.ask("read"), {"acknowledged": [["tea"]], "no": [[]]}
    assert not {
        one.key: (outcome, found[one.key])
        for one, outcome in zip(stage.subjects, outcomes, strict=True)
        if found[one.key] not in allowed.get(outcome, [[], ["tea"]])
    }


@pytest.mark.parametrize("event", [case(event, quick=event is kill) for event in EVENTS], ids=named)
@on_stage(*FORMS)
async def test_a_call_is_saved_or_fails(stage, event):
    calls = asyncio.ensure_future(stage.each(lambda one: add(stage, one, 1)))
    await stage.until(lambda: len(stage.world.midway) == len(stage.subjects))
    await event(stage)
    await check(stage, await calls)


@pytest.mark.parametrize(
    ("close", "takes_s"),
    [
        case(close, takes_s, quick=close == "close_by_task" and takes_s > 1)
        for close, takes_s in product(("close_by_task", "close_by_reminder"), (0.9, 1.05, 1.3, 3))
    ],
)
@on_stage(*FORMS)
async def test_a_call_is_saved_or_fails_while_its_object_retires(stage, close, takes_s):
    """The change comes before `retire`, while the store records that, or afterwards."""
    await stage.tell("read")
    await stage.tell(close, 1)
    with stage.slow_writes(0.2):
        outcomes = await stage.each(lambda one: add(stage, one, takes_s))
    for one, outcome in zip(stage.subjects, outcomes, strict=True):
        assert outcome == "acknowledged" or not (one.kind == "entity" and one.cls.keyed)
    await check(stage, outcomes)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Reentrant, DurableReentrant, KeyedReentrant)
async def test_a_call_is_saved_or_fails_after_its_object_is_deleted(stage):
    node = stage.sim.node(CLIENT)

    def delete(one):
        act = node.entities(one.cls).delete if one.kind == "entity" else node.singletons.remove
        return stage.sim.start(CLIENT, act(one.key))

    stage.subjects = [one for one in stage.subjects if one.kind != "partitioned"]  # their removal waits
    calls = asyncio.ensure_future(stage.each(lambda one: add(stage, one, 3)))
    await stage.sim.run_for(1)
    await stage.each(delete)
    await check(stage, await calls)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(("call", "reply"), [(("watch", 1), []), (("add", "tea", 1), quorate.CalleeExited)])
@on_stage(DurableReentrant)
async def test_the_call_that_retires_is_answered_and_so_is_one_that_only_reads(stage, call, reply):
    calls = asyncio.ensure_future(stage.ask(*call))
    await stage.sim.run_for(0.5)
    assert await stage.ask("close_slowly") == stage.all_are("closed")
    assert await calls == stage.all_are(reply)


@on_stage(Keyed)
async def test_a_reply_through_the_caller_is_kept_like_any_other(stage):
    async def story(one):
        ref = await stage.ref(one)
        for _ in range(2):
            assert await ref.once(1).call(one.cls.reply_early, (7, b"x")) == (7, b"x")
            with pytest.raises(KeyError, match="gone"):
                await ref.once(2).call(one.cls.reply_early, None)

    await stage.each(lambda one: stage.sim.start(CLIENT, story(one)))
    assert await stage.ask("read") == stage.all_are(["word"])
