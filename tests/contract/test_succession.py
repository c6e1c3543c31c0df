"""How one run of an object follows another: with a higher fence, and in a planned move after the other's `terminate`."""

import asyncio
from itertools import pairwise

import pytest

import quorate
from quorate.jepsen_like import simulate

from .probes import Probe
from .stage import CLIENT, FIRST, KINDS, SECOND, on_stage, staged, subject_of


class Hook(quorate.Singleton):
    """Opens something elsewhere when it starts, and closes it in `terminate`."""

    idle_after_s = 2.0
    n = 0

    def __init__(self, world):
        self.world = world

    def take_over(self, state):
        self.n = state or 0
        self.world.acts[self.name].append(("open", self.fence))

    def hand_over(self):
        return self.n

    async def terminate(self, reason):
        await asyncio.sleep(self.world.midway_s)
        self.world.acts[self.name].append(("close", self.fence))

    def add(self):
        self.n += 1
        return self.n

    def fail(self):
        raise OSError("the tool has failed")

    async def close(self):
        await self.retire()


def play(story):
    async def main():
        async with staged([subject_of(kind, Hook) for kind in KINDS]) as stage:
            await add(stage)
            await story(stage)

    simulate(main)


async def add(stage):
    return await stage.each(lambda one: stage.call(one, "add"))


def starts(stage, one):
    return [fence for act, fence in stage.world.acts[one.key] if act == "open"]


async def crash(stage):
    await asyncio.gather(*(stage.call(one, "fail") for one in stage.subjects), return_exceptions=True)


async def rest_or_pause(stage):
    await stage.steer("pause")
    await stage.sim.run_for(5)
    await stage.steer("resume")


async def retire(stage):
    await stage.each(lambda one: stage.call(one, "close"))
    await stage.sim.run_for(2)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("end", [crash, rest_or_pause, retire])
def test_each_start_has_a_higher_fence(end):
    async def story(stage):
        for _ in range(3):
            before = [len(starts(stage, one)) for one in stage.subjects]
            await end(stage)
            await add(stage)
            assert all(len(starts(stage, one)) > n for one, n in zip(stage.subjects, before, strict=True))
        for one in stage.subjects:
            assert all(a < b for a, b in pairwise(starts(stage, one))), one.key

    play(story)


def test_a_name_that_returns_as_another_kind_has_a_higher_fence():
    async def main():
        plain, partitioned = subject_of("singleton", Hook), subject_of("partitioned", Hook)
        async with staged([plain, partitioned]) as stage:
            key = plain.key = partitioned.key
            for one in (partitioned, plain, partitioned, plain):
                await stage.call(one, "add")
                await stage.sim.start(CLIENT, stage.singletons.remove(key))
                await stage.sim.run_for(2)
            assert len(fences := starts(stage, plain)) >= 4
            assert fences == sorted(set(fences))

    simulate(main)


def test_entities_that_start_for_the_first_time_need_no_write():
    async def main():
        async with staged([one := subject_of("entity", Hook)]) as stage:
            part, first = stage.owned_as(one), one.key
            keys = [key for key in range(5000) if stage.singletons.partition_of(one.cls, key) == part]
            for one.key in (first, *keys):
                await stage.call(one, "add")
            assert len(keys) > 1
            assert {fence for key in keys for _, fence in stage.world.acts[key]} == {
                stage.world.acts[first][-1][1]
            }

    simulate(main)


async def move(stage):
    await stage.pin(SECOND)


async def sigterm(stage):
    await stage.sim.stop(FIRST)


async def stop_without_a_move(stage):
    await stage.sim.stop(FIRST, drain_s=None)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("event", [move, sigterm, stop_without_a_move])
@pytest.mark.parametrize("terminate_s", [1.0, 1000.0])
def test_the_next_owner_starts_after_terminate_has_ended_or_its_time_is_over(event, terminate_s):
    async def story(stage):
        stage.world.midway_s = terminate_s
        stage.world.acts.clear()
        await event(stage)
        while not all(starts(stage, one) for one in stage.subjects):
            await add(stage)
            await stage.sim.run_for(0.1)
        expected = ["close", "open"] if terminate_s == 1 else ["open"]
        for one in stage.subjects:
            assert [act for act, _ in stage.world.acts[one.key]] == expected, one.key
        assert len(totals := set(await add(stage))) == 1
        assert min(totals) > 1

    play(story)


class SavesInTerminate(Probe):
    async def terminate(self, reason):
        if self.words == ["a"]:
            await self.save("last")


class SavesOnlyInTerminate(SavesInTerminate):
    hand_over = quorate.Singleton.hand_over


@pytest.mark.parametrize("event", [move, sigterm, stop_without_a_move])
@on_stage(SavesInTerminate, SavesOnlyInTerminate)
async def test_the_next_owner_starts_from_a_checkpoint_in_terminate(stage, event):
    await stage.tell("note", "a")
    await event(stage)
    await stage.until_on(SECOND)
    assert await stage.ask("read") == stage.all_are(["a", "last"])


def test_what_was_handed_over_survives_a_death_in_terminate():
    async def story(stage):
        stage.world.midway_s = 4.0
        await move(stage)
        await stage.sim.run_for(2)
        stage.sim.kill(FIRST)
        await stage.until_on(SECOND)
        assert await add(stage) == [2, 2, 2]

    play(story)


class RetiresIfEmpty(Probe):
    async def terminate(self, reason):
        if not hasattr(self, "words"):
            await self.retire()


@on_stage(RetiresIfEmpty)
async def test_terminate_cannot_delete_a_state_that_was_never_taken_over(stage):
    await stage.tell("save", "a")
    stage.world.broken = FIRST
    await stage.ask("fail")
    await stage.ask("read")
    stage.world.broken = None
    await stage.sim.run_for(5)
    assert await stage.ask("read") == stage.all_are(["a"])


def test_a_move_that_fails_after_terminate_starts_the_singleton_again_with_its_state():
    async def main():
        async with staged([one := subject_of("singleton", Hook)]) as stage:
            await add(stage)
            stage.world.midway_s = 4.5
            await move(stage)
            await stage.sim.run_for(0.5)
            stage.sim.kill(SECOND)
            assert await add(stage) == [2]
            assert [act for act, _ in stage.world.acts[one.key][-2:]] == ["close", "open"]
            assert stage.owner(one) == FIRST

    simulate(main)
