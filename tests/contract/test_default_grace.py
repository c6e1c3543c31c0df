"""By default, objects wait through a short outage of the store. Those with `run` or `terminate` stop with the lease instead."""

import asyncio
import logging

import pytest

import quorate

from .stage import CLIENT, FIRST, SECOND, on_stage
from .test_copy import Merges, Saves, losses

LEASE_S = 3.0
STALL_S = 7.0


class Counts(Merges):
    def take_over(self, state):
        super().take_over(state)
        self.notes.append("start")


class Closes(Counts):
    def terminate(self, reason):
        self.notes.append("stop")


class Loops(Counts):
    async def run(self):
        try:
            await asyncio.Event().wait()
        finally:
            self.notes.append("stop")


class Waits(Closes):
    waits_for_store = True


class Stops(Counts):
    waits_for_store = False


class SavesAndCloses(Saves):
    def terminate(self, reason):
        self.notes.append("stop")


def notes(stage):
    return stage.seen(lambda key: stage.world.notes[key])


async def stall(stage, seconds=STALL_S):
    """Returns the notes at the end of the leases."""
    sim = stage.sim
    await stage.tell("add")
    if sim.has_database:
        with sim.database.trouble("silent"):
            await sim.run_for(LEASE_S)
            early = {key: [*some] for key, some in notes(stage).items()}
            await sim.run_for(seconds - LEASE_S)
    else:
        sim.pause(CLIENT, seconds)
        await sim.run_for(LEASE_S)
        early = {key: [*some] for key, some in notes(stage).items()}
        await sim.run_for(seconds - LEASE_S)
    await sim.run_for(10)
    return early


@on_stage(Counts, Waits)
async def test_an_object_waits_through_a_stall(stage):
    await stall(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert notes(stage) == stage.all_are(["start"])


@on_stage(Closes, Loops)
async def test_an_object_with_a_cleanup_stops_with_the_lease_and_loses_nothing(stage, caplog):
    session = stage.sim.node(FIRST).store.session.id
    assert await stall(stage) == stage.all_are(["start", "stop"])
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert stage.sim.node(FIRST).store.session.id == session
    assert losses(caplog) == [] and not [one for one in caplog.records if one.levelno >= logging.ERROR]


@on_stage(Stops)
async def test_a_class_may_refuse_to_wait(stage):
    await stall(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert all(some.count("start") > 1 for some in notes(stage).values())


@on_stage(Closes, SavesAndCloses)
async def test_a_cut_off_owner_cleans_up_before_its_successor_starts(stage):
    await stage.tell("add")
    stage.sim.isolate(FIRST)
    await stage.sim.run_for(LEASE_S)
    assert all(some[-1] == "stop" for some in notes(stage).values())
    await stage.sim.run_for(3)
    await stage.each(lambda one: stage.call(one, "add", via=SECOND))
    stage.sim.heal()
    await stage.sim.run_for(20)
    assert await stage.ask("read") == stage.all_are({"n": 2})


class Pays(Saves):
    def pay_soon(self):
        async def work():
            await asyncio.sleep(0.5)
            await self.checkpoint({"paid": 1})
            self.add("paid")
            self.notes.append("returned")

        self.task = asyncio.create_task(work())


@on_stage(Pays)
async def test_a_checkpoint_that_ends_in_a_stall_stays_until_its_caller_goes_on(stage):
    sim = stage.sim
    await stage.tell("pay_soon")
    if sim.has_database:
        with sim.database.trouble("slow", delay_s=4):
            await sim.run_for(4)
    else:
        sim.pause(CLIENT, 4)
    await stage.until(lambda: all(notes(stage).values()), 20, step_s=0.01)
    await sim.run_for(0.05)
    sim.kill(FIRST)
    await sim.run_for(20)
    assert await stage.ask("read") == stage.all_are({"paid": 1})


def test_a_wrong_value_is_refused():
    with pytest.raises(TypeError, match="waits_for_store must be True, False or None, not 'yes'"):
        type("Wrong", (quorate.Singleton,), {"waits_for_store": "yes"})
