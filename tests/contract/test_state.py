"""What is promised of a state, for each kind of object, each way to keep state, each event and each moment.

* What was acknowledged, or has been read, is never lost. Only `retire` deletes it, and then for good.
* Half a message never becomes the state.
* A write that was refused is not acknowledged, and the object that made it does not go on.
* No time of a job is left out, and no reminder is lost.
* An owner never acts after a later one has.

All kinds and classes meet an event in the same cluster. A failure names those that have broken a rule.
"""

import asyncio
from contextlib import suppress
from itertools import pairwise, product

import pytest

import quorate
from quorate.jepsen_like import simulate

from .ledgers import STYLES, DurableByReminder
from .stage import CLIENT, FIRST, KINDS, SECOND, THIRD, WORKERS, staged, subject_of

IDLE_S = 0.5
DISK_S = 0.1


def all_subjects(**attributes):
    return [
        subject_of(kind, style, **attributes)
        for kind, style in product(KINDS, STYLES)
        if not (kind == "entity" and style.has_jobs)
    ]


# -- what clients do and see -------------------------------------------------------------------------------------


async def add(stage, one, via=CLIENT):
    """Returns the id, and whether the call succeeded."""
    id_ = next(stage.ids)
    try:
        await stage.call(one, "add", id_, via=via)
    except quorate.CallError:
        return id_, False
    if one.cls.keeps:
        one.acknowledged.add(id_)
    return id_, True


async def add_to_all(stage, via=CLIENT):
    done = await stage.each(lambda one: add(stage, one, via))
    assert [one.key for one, (_, succeeded) in zip(stage.subjects, done, strict=True) if not succeeded] == []
    await stage.sim.run_for(0.3)  # for `run` and reminders


async def read(stage, one):
    """Calls that were on their way to a lost owner fail, so this tries again."""
    for _ in range(3):
        with suppress(quorate.NodeDown, quorate.CalleeExited):
            return await stage.call(one, "read")
    raise AssertionError(f"{one.key} does not answer")


async def problems_of(stage, one, *, settled):
    """Read a subject. Before it has `settled`, its reminders may still have to run."""
    debits, credits = await read(stage, one)
    promised = one.acknowledged | stage.world.told[one.key]
    waits = issubclass(one.cls, DurableByReminder) and not settled
    acts = stage.world.acts[one.key]
    found = {
        "half a message": set(debits) ^ set(credits),
        "twice": len(debits) - len(set(debits)),
        "lost": set() if waits else promised - one.deleted - set(credits),
        "deleted, and back": one.deleted & set(debits),
        "refused, and there": one.refused & set(debits),
        "times left out": one.cls.has_jobs and [a + 1 for a, b in pairwise(debits) if b != a + 1],
        "two owners": [(a, b) for a, b in pairwise(acts) if b[1] < a[1] or (b[1] == a[1] and a != b)],
    }
    if not one.cls.has_jobs:  # a job's change can be read before its run has ended
        one.acknowledged |= set(credits)
    return {rule: what for rule, what in found.items() if what}


async def check(stage, *, settled=True):
    found = await stage.each(lambda one: problems_of(stage, one, settled=settled))
    assert {one.key: what for one, what in zip(stage.subjects, found, strict=True) if what} == {}


async def finish(stage):
    """End all faults, and check the states: as they are, after a further change, and as the store alone has them."""
    sim = stage.sim
    sim.heal()
    for worker in WORKERS:
        sim.resume(worker)
    await stage.start(*[worker for worker in (FIRST, SECOND) if not sim.running(worker)])
    await sim.run_for(8)  # former owners offer what they have
    await check(stage)
    await add_to_all(stage)
    for worker in filter(sim.running, WORKERS):
        sim.kill(worker)
    await stage.start(THIRD)
    await sim.run_for(4)
    await check(stage)


# -- moments: each returns when all subjects are there, with the calls that are under way --------------------------


async def at_rest(stage):
    return asyncio.gather()


async def in_a_message(stage, midway_s=1.0):
    world, keys = stage.world, {one.key for one in stage.subjects}
    world.midway_s, world.midway = midway_s, set()
    await stage.until(lambda: any(key.endswith("ByJob") for key in world.midway))
    calls = asyncio.ensure_future(stage.each(lambda one: add(stage, one)))
    await stage.until(lambda: world.midway == keys, step_s=0.01)
    world.midway_s = 0.0
    return calls


async def in_a_message_that_outlasts_all_patience(stage):
    return await in_a_message(stage, 45.0)


async def in_a_save(stage):
    """The writes have left the owner, and are not on the voter's disk yet."""
    world = stage.world
    world.saving = set()
    calls = await in_a_message(stage, 0.5)
    with stage.slow_writes(DISK_S):
        world.saving = set()
        await stage.until(
            lambda: world.saving >= {one.key for one in stage.subjects if one.cls.keeps}, step_s=0.002
        )
        await stage.sim.run_for(0.002)
    return calls


MOMENTS = (at_rest, in_a_message, in_a_message_that_outlasts_all_patience, in_a_save)


# -- events: each strikes synchronously, and returns when clients may call again -----------------------------------


async def move(stage):
    stage.sim.node(FIRST).singletons.draining = True


async def sigterm(stage):
    await stage.sim.stop(FIRST)


async def kill(stage):
    stage.sim.kill(FIRST)


async def pause(stage):
    stage.sim.pause(FIRST)


async def cut(stage):
    stage.sim.isolate(FIRST)


async def short_pause(stage):
    """Beyond the lease, so the former owner is back while the next one starts."""
    stage.sim.pause(FIRST, 3.2)


async def full_restart(stage):
    sim = stage.sim
    await asyncio.gather(*map(sim.stop, (FIRST, SECOND)))
    await sim.stop(CLIENT)
    await stage.start(CLIENT, FIRST, SECOND)


async def idle(stage):
    """Entities stop by themselves, as their class says."""


async def crash(stage):
    await asyncio.gather(*(stage.call(one, "fail") for one in stage.subjects), return_exceptions=True)


async def pause_and_resume(stage):
    await stage.steer("pause")
    await stage.sim.run_for(2)
    await stage.steer("resume")


async def renamed_class(stage):
    """A rolling deploy, in which the client has the new names first."""
    formerly = {one.key: [f"shop.{one.cls.__qualname__}"] for one in stage.subjects}
    client = stage.sim.node(CLIENT)
    for one in stage.subjects:
        one.cls = type("New", (one.cls,), {"__module__": "shop", "__qualname__": f"new/{one.key}"})
        client.export(quorate.factory(one.cls, stage.world), formerly=formerly[one.key])
    stage.sim.configure(CLIENT, exports=[])
    stage.export(formerly)
    for worker in (FIRST, SECOND):
        await stage.sim.stop(worker)
        await stage.start(worker)


NEW_OWNER = (move, sigterm, kill, pause, cut)
EVENTS = (*NEW_OWNER, short_pause, full_restart, idle, crash, pause_and_resume, renamed_class)


def named(function):
    return function.__name__


def play(story, **attributes):
    async def main():
        async with staged(all_subjects(**attributes)) as stage:
            await add_to_all(stage)
            await story(stage)
            await finish(stage)

    simulate(main)


async def strike(stage, event, moment):
    calls = await moment(stage)
    await event(stage)
    with suppress(quorate.jepsen_like.NodeDied):  # the client, in a full restart
        await calls


def case(*values, quick):
    return pytest.param(*values, marks=[] if quick else [pytest.mark.long])


QUICK = {  # by moment: the events that `make test` runs. `make long` runs the others
    at_rest: (move, full_restart),
    in_a_message: (sigterm, crash),
    in_a_message_that_outlasts_all_patience: (move,),
    in_a_save: (kill, cut),
}


@pytest.mark.parametrize(
    ("event", "moment"),
    [case(event, moment, quick=event in QUICK[moment]) for event, moment in product(EVENTS, MOMENTS)],
    ids=named,
)
def test_the_state_survives(event, moment):
    async def story(stage):
        await strike(stage, event, moment)
        await stage.sim.run_for(4)
        await check(stage, settled=False)

    play(story, idle_after_s=IDLE_S if event is idle else None)


# -- a second event, while the first owner is still away -----------------------------------------------------------


async def next_owner_is_killed_while_it_starts(stage, first):
    starts = stage.world.starts.total()
    stage.world.start_s = 1.0
    await stage.until(lambda: stage.world.starts.total() > starts, step_s=0.2)
    stage.sim.kill(SECOND)
    stage.world.start_s = 0.0
    await stage.start(THIRD)
    await first


async def next_owner_is_stopped_while_it_starts(stage, first):
    starts = stage.world.starts.total()
    stage.world.start_s = 1.0
    await stage.until(lambda: stage.world.starts.total() > starts, step_s=0.2)
    await asyncio.gather(stage.sim.stop(SECOND), stage.start(THIRD))
    stage.world.start_s = 0.0
    await first


async def next_owner_is_killed_after_a_read(stage, first):
    await first
    await check(stage, settled=False)
    stage.sim.kill(SECOND)
    await stage.sim.run_for(1)
    stage.sim.heal()
    stage.sim.resume(FIRST)
    await stage.start(THIRD)
    await stage.sim.run_for(3)  # a reminder that was interrupted twice waits up to 10 s


async def next_owner_crashes_after_a_read(stage, first):
    await first
    await check(stage, settled=False)
    await crash(stage)


SECOND_EVENTS = (
    next_owner_is_killed_while_it_starts,
    next_owner_is_stopped_while_it_starts,
    next_owner_is_killed_after_a_read,
    next_owner_crashes_after_a_read,
)


@pytest.mark.parametrize(
    ("event", "moment", "then"),
    [case(*one, quick=one[:2] == (pause, in_a_save)) for one in product(NEW_OWNER, MOMENTS, SECOND_EVENTS)],
    ids=named,
)
def test_the_state_survives_a_second_event(event, moment, then):
    async def story(stage):
        calls = await moment(stage)

        async def first():
            await event(stage)
            await calls

        await then(stage, asyncio.ensure_future(first()))

    play(story)


# -- retire ----------------------------------------------------------------------------------------------------------


def forget(stage, one):
    one.deleted |= one.acknowledged | stage.world.told[one.key]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("moment", MOMENTS, ids=named)
def test_retire_deletes_the_state_for_good(moment):
    async def retire(stage):
        await stage.each(lambda one: stage.call(one, "close"))

    async def story(stage):
        known = {one.key: one.acknowledged | stage.world.told[one.key] for one in stage.subjects}
        await strike(stage, retire, moment)
        await stage.sim.run_for(2)
        for one in stage.subjects:
            forget(stage, one)
            assert one.deleted >= known[one.key]

    play(story)


@pytest.mark.parametrize(
    ("after_s", "then"),
    [
        case(after_s, then, quick=row == column)
        for row, after_s in enumerate([0.01, 0.15, 0.25, 0.35])
        for column, then in enumerate([idle, move, sigterm, crash])
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
def test_a_retire_that_has_begun_is_completed_although_it_is_cancelled(after_s, then):
    async def story(stage):
        with stage.slow_writes(DISK_S):
            await stage.each(lambda one: stage.call(one, "close_but_not_after_all", after_s))
            await then(stage)
            await stage.sim.run_for(3)
        for one in stage.subjects:
            forget(stage, one)
        await add_to_all(stage)

    play(story)


# -- a refused write -------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("moment", [at_rest, in_a_message], ids=named)
def test_an_object_that_cannot_save_stops(moment):
    async def refused_write(stage):
        world, starts, began = stage.world, stage.world.starts.copy(), stage.sim.now
        world.padding, world.saving = "x" * 1_100_000, set()
        done = await stage.each(lambda one: add(stage, one))
        await stage.until(lambda: len(world.saving) == len(stage.subjects))
        await stage.sim.run_for(1.5)
        world.padding = ""
        for one, (id_, succeeded) in zip(stage.subjects, done, strict=True):
            if not succeeded:
                one.refused.add(id_)
        await stage.sim.run_for(stage.sim.now - began)  # the back-off grows with the time of the failures
        await stage.each(lambda one: read(stage, one))
        went_on = [one.key for one in stage.subjects if world.starts[one.key] == starts[one.key]]
        assert went_on == [f"{kind}/Stateless" for kind in KINDS]

    play(lambda stage: strike(stage, refused_write, moment))
