"""A `take_over` that sets a reminder makes sure of it, and does not take back one that is due."""

import pytest

from .probes import DurableProbe, Probe
from .stage import FIRST, SECOND, on_stage

AFTER_S = 6


class Arms(Probe):
    async def take_over(self, state):
        super().take_over(state)
        await self.set_reminder(self.ring, after_s=AFTER_S)


class Repeats(Probe):
    async def take_over(self, state):
        super().take_over(state)
        await self.set_reminder(self.ring, every_s=AFTER_S)


class DurableArms(Arms, DurableProbe):
    pass


def have_rung(stage):
    return stage.seen(lambda key: len(stage.world.rings[key]))


@on_stage(Arms, Repeats, DurableArms, idle_after_s=0.5)
async def test_a_reminder_is_delivered_to_the_idle_entity_that_it_starts(stage):
    await stage.tell("read")
    await stage.sim.run_for(AFTER_S + 0.5)
    assert have_rung(stage) == stage.all_are(1)
    assert [len(stage.world.tries[one.key]) for one in stage.subjects if one.kind == "entity"] == [2, 2, 2]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("event", ["kill", "stop"])
@on_stage(Arms, Repeats, DurableArms)
async def test_a_reminder_that_came_due_without_an_owner_is_delivered_by_the_next_one(stage, event):
    await stage.tell("read")
    await stage.sim.stop(SECOND)
    if event == "kill":
        stage.sim.kill(FIRST)
    else:
        await stage.sim.stop(FIRST)
    await stage.sim.run_for(AFTER_S + 1)
    assert have_rung(stage) == stage.all_are(0)
    await stage.start(SECOND)
    await stage.until_on(SECOND)
    await stage.sim.run_for(0.5)
    assert have_rung(stage) == stage.all_are(1)
