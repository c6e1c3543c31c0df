"""Overload in a simulated cluster, through each kind of reference."""

import asyncio
import itertools

import pytest

import quorate
from quorate.core.errors import CallRefused
from quorate.core.servers.repeats import IDEMPOTENT, KEYED
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing

CAPACITY = 10


class Desk(quorate.GenServer):
    seen, lock = (), None

    async def work(self, number):
        self.seen = (*self.seen, number)
        await asyncio.sleep(1 / CAPACITY)

    @quorate.idempotent
    async def rework(self, number):
        await self.work(number)

    async def hurry(self, number):
        self.seen = (*self.seen, number)
        await asyncio.sleep(0.005)

    @quorate.reentrant
    async def acquire(self):
        self.lock = self.lock or asyncio.Lock()
        await self.lock.acquire()

    def release(self):
        self.lock.release()

    def read(self):
        return self.seen


class Room(Desk, quorate.Durable[Nothing], name="room"):
    pass


class Strict(Room, name="strict"):
    drop_late_calls = True


def in_cluster(scenario):
    async def main():
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Desk, Room, Strict]) as sim:
            await scenario(sim)

    simulate(main)


async def placed(sim, kind, where):
    async def start():
        there = sim.node(where)
        if kind in ("pid", "name"):
            await there.registry.register("desk", ref := await there.start(Desk))
            return here.ref(ref.pid, Desk) if kind == "pid" else here.named(quorate.Name(Desk, "desk"))
        room = Strict if kind == "strict" else Room
        await there.entity(room, 1).call(room.read)
        await there.singletons.move(there.singletons.partition_of(room, 1), there.name)
        await asyncio.sleep(1)
        return here.entity(room, 1)

    here = sim.node("n1")
    return await sim.start(where, start())


async def offer(call, *phases):
    """Each phase is a multiple of the capacity, and its seconds. Returns the errors of the calls, or None."""
    numbers, calls = itertools.count(), []
    for times, seconds in phases:
        for _ in range(round(times * CAPACITY * seconds)):
            calls.append(asyncio.create_task(call(next(numbers))))
            await asyncio.sleep(1 / (times * CAPACITY))
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.parametrize("where", [pytest.param("n1", marks=pytest.mark.long), "n2"])
@pytest.mark.parametrize("kind", ["pid", "name", "entity", "keyed", "idempotent", "strict"])
def test_the_excess_is_refused_without_an_effect_and_the_rest_is_served(kind, where, caplog):
    async def scenario(sim):
        ref = await placed(sim, kind, where)
        method = {"idempotent": Desk.rework, "strict": Strict.work}.get(kind, Desk.work)

        def call(number):
            return (ref.once(number) if kind == "keyed" else ref).call(method, number)

        ends = await sim.start("n1", offer(call, (3, 15), (0.5, 4)))

        refused = {number for number, end in enumerate(ends) if isinstance(end, CallRefused)}
        assert len(refused) == sim.node("n1").lowlevel.kernel.overload.refused > 200
        assert not refused & set(await sim.start("n1", ref.call(Desk.read)))
        assert ends[:-20].count(None) >= 0.6 * 15 * CAPACITY
        assert ends[-10:] == [None] * 10
        assert "is overloaded" in caplog.text

    in_cluster(scenario)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["pid", "entity"])
def test_late_replies_show_an_overload_and_then_nothing_is_kept(kind):
    async def scenario(sim):
        ref, kernel = await placed(sim, kind, "n2"), sim.node("n1").lowlevel.kernel

        ends = await sim.start("n1", offer(lambda n: ref.within(1).call(Desk.work, n), (3, 20)))
        await sim.run_for(3)

        assert ends[-150:].count(None) >= 4 * CAPACITY
        assert not kernel.overload.watching
        assert not kernel.remote.calls

    in_cluster(scenario)


@pytest.mark.long
def test_a_cast_keeps_its_place_behind_a_backlog_of_calls():
    async def scenario(sim):
        ref = await placed(sim, "entity", "n2")

        async def send(number):
            return ref.cast(Desk.hurry, number) if number % 100 == 0 else await ref.call(Desk.hurry, number)

        ends = await sim.start("n1", offer(send, (60, 1.7)))

        assert set(ends) == {None}
        assert list(await sim.start("n1", ref.call(Desk.read))) == list(range(len(ends)))

    in_cluster(scenario)


@pytest.mark.long
def test_impatient_calls_take_no_time_from_a_patient_batch():
    async def scenario(sim):
        ref = await placed(sim, "entity", "n1")

        polls = sim.start("n1", offer(lambda n: ref.within(0.5).call(Desk.hurry, n), (2, 8)))
        ends = await sim.start("n1", offer(lambda n: ref.within(15).call(Desk.hurry, n), (60, 3)))

        assert set(ends) == {None}
        assert CallRefused in map(type, await polls)

    in_cluster(scenario)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["pid", "name", "entity"])
def test_the_method_that_ends_the_backlog_of_another_is_not_refused(kind):
    async def scenario(sim):
        ref = await placed(sim, kind, "n2")

        async def use(_):
            await ref.within(60).call(Desk.acquire)
            await asyncio.sleep(1 / CAPACITY)
            await ref.call(Desk.release)

        assert set(await sim.start("n1", offer(use, (3, 6)))) == {None}

    in_cluster(scenario)


@pytest.mark.long
def test_the_backlog_of_a_steep_burst_is_bounded_and_worked_off():
    async def scenario(sim):
        ref = await placed(sim, "entity", "n2")

        ends = await sim.start("n1", offer(lambda n: ref.call(Desk.hurry, n), (120, 4), (1, 4)))
        await sim.run_for(5)

        sent = [number for number, end in enumerate(ends) if not isinstance(end, CallRefused)]
        assert list(await sim.start("n1", ref.call(Desk.read))) == sent
        assert len(sent) < 2 * 120 * CAPACITY
        assert ends.count(None) > 800
        assert ends[-20:] == [None] * 20
        assert not sim.node("n1").lowlevel.kernel.overload.watching

    in_cluster(scenario)


def test_a_gather_and_calls_through_a_failover_are_not_refused():
    async def scenario(sim):
        ref = await placed(sim, "entity", "n2")

        async def gather():
            await asyncio.gather(*(ref.call(Desk.work, number) for number in range(48)))

        await sim.start("n1", gather())
        calls = sim.start("n1", offer(lambda n: ref.call(Desk.rework, n), (0.8, 15)))
        await sim.run_for(2)
        sim.kill("n2")

        assert set(await calls) == {None}

    in_cluster(scenario)


def test_a_refusal_is_a_timeout_with_a_known_outcome_and_is_repeated_only_to_end_a_doubt():
    error = CallRefused("overloaded")

    assert isinstance(error, quorate.CallTimeout)
    assert not isinstance(error, quorate.OutcomeUnknown)
    assert error.outcome == "no"
    assert [IDEMPOTENT.allows(error, 1), KEYED.allows(error, 1), KEYED.allows(error, 2)] == [
        False,
        False,
        True,
    ]
