"""When an object of any kind starts again: soon after a message has failed, and ever later while it fails by itself."""

import asyncio
from itertools import pairwise

import pytest

import quorate

from .probes import Probe, Reconciles
from .stage import CLIENT, FIRST, on_stage

pytestmark = pytest.mark.long

FAILURES = 10


class Fails:
    is_unreadable = False

    async def fail_later(self):
        await asyncio.sleep(0.01)
        self.fail()

    @quorate.reentrant
    async def fail_beside(self):
        await self.fail_later()

    def leave(self):
        raise quorate.Exit("gone")

    def spoil(self):
        self.is_unreadable = True

    async def spoil_later(self):
        await asyncio.sleep(0.01)
        self.spoil()

    def hand_over(self):
        if self.is_unreadable:
            raise ValueError("no state")
        return self.words


class Saves(Fails, Probe):
    pass


class Merges(Fails, Reconciles):
    pass


class RingsWrongly(Probe):
    def take_over(self, state):
        super().take_over(state)
        if self.words:
            self.process.send_after(0.01, self.pid, "ring")

    def handle_info(self, message):
        self.fail()


class CastsWrongly(Probe):
    def take_over(self, state):
        super().take_over(state)
        for _ in self.words * 2:
            quorate.Ref.of(self).cast(Probe.fail)


class SendsWrongly(RingsWrongly):
    def take_over(self, state):
        Probe.take_over(self, state)
        if self.words:
            quorate.Ref.of(self).send("ring")


class RunsWrongly(Saves):
    async def run(self):
        await asyncio.sleep(0.05)
        self.is_unreadable = bool(self.words)
        await asyncio.Event().wait()


def gaps(stage, key):
    return [later.at - earlier.at for earlier, later in pairwise(stage.world.tries[key])]


@pytest.mark.parametrize("method", ["fail", "fail_later", "fail_beside", "leave", "spoil", "spoil_later"])
@on_stage(Saves, Merges)
async def test_failing_messages_do_not_make_other_callers_wait_ever_longer(stage, method):
    await stage.tell("note", "a")
    for _ in range(FAILURES):
        await stage.ask(method)
    assert await stage.ask("read") == stage.all_are(["a"])
    assert stage.seen(lambda key: len(gaps(stage, key))) == stage.all_are(FAILURES)
    assert stage.seen(lambda key: max(gaps(stage, key)[1:]) < 0.5) == stage.all_are(True)
    assert {start.node for starts in stage.world.tries.values() for start in starts} == {FIRST}


@on_stage(Saves, Merges)
async def test_a_call_behind_many_failing_casts_is_answered(stage):
    async def cast_and_read(one):
        ref = await stage.ref(one)
        for _ in range(2 * FAILURES):
            ref.cast(one.cls.fail)
        return await ref.within(5).call(one.cls.read)

    replies = await stage.each(lambda one: stage.sim.start(CLIENT, cast_and_read(one)))
    assert replies == [[]] * len(stage.subjects)


@on_stage(RingsWrongly, CastsWrongly, SendsWrongly, RunsWrongly)
async def test_a_singleton_that_fails_by_itself_starts_ever_later_although_it_is_called(stage):
    singletons = [one for one in stage.subjects if one.kind != "entity"]
    await stage.tell("note", "a", subjects=singletons)
    await stage.ask("fail", subjects=singletons)

    async def keep_casting(one):
        ref = await stage.ref(one)
        for _ in range(150):
            ref.cast(Probe.read)
            await asyncio.sleep(0.1)

    await stage.each(lambda one: stage.sim.start(CLIENT, keep_casting(one)), singletons)
    assert {key: len(tries) for key, tries in stage.world.tries.items() if len(tries) > 20} == {}
