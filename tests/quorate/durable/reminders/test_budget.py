"""All that is due on a node, and all that it loads for that, shares one limit."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from quorate import Singleton
from quorate.core import Backlog
from quorate.durable.reminders import stock
from quorate.durable.stores.owned import Owned
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.timetable import GROWTH, HELD_S, LATE_S, LEAST, MOST, Budget, Timetable

from .support import deploy, seen


class BusyClock:
    """Its timers are late by `late_s`."""

    late_s = 0.0

    def monotonic(self):
        return asyncio.get_running_loop().time()

    wall = monotonic

    def call_later(self, delay_s, act):
        return asyncio.get_running_loop().call_later(delay_s + self.late_s, act)


@dataclass(eq=False)
class Item:
    timetable: Timetable
    is_for_a_time = False

    def left_s(self, now):
        return 0.0


class Crowd:
    def __init__(self, *sizes):
        self.clock, self.begun = BusyClock(), []
        self.budget = Budget(self.clock, Backlog(self.clock))
        for size in sizes:
            self.add(size)

    def add(self, size):
        timetable = Timetable(self.clock, self.budget, size, self.begun.append)
        for _ in range(size):
            timetable.add(Item(timetable))
        return timetable

    async def next_round(self):
        """End all that are under way. Returns how many have begun in their place."""
        while self.begun:
            (item := self.begun.pop()).timetable.done(item)
        await asyncio.sleep(4 * LATE_S)
        return len(self.begun)


def test_on_a_loop_that_is_always_busy_slow_items_still_begin_at_a_steady_rate():
    async def main():
        crowd = Crowd(*[400] * 10)
        crowd.clock.late_s = 2 * LATE_S
        await asyncio.sleep(3)
        before = len(crowd.begun)
        await asyncio.sleep(1)
        assert 50 < len(crowd.begun) - before < 100

    simulate(main)


@pytest.mark.long
def test_timetables_share_a_limit_that_shrinks_while_the_loop_is_busy(monkeypatch):
    monkeypatch.setattr("quorate.registry.timetable.HELD_S", 1.0)

    async def main():
        crowd = Crowd(*[400] * 100)
        assert await crowd.next_round() == MOST
        crowd.clock.late_s = 2 * LATE_S
        assert [await crowd.next_round() for _ in range(6)] == [32, 16, 8, 4, LEAST, LEAST]
        crowd.clock.late_s = 0.0
        assert [await crowd.next_round() for _ in range(int(MOST / GROWTH))][-1] == MOST

    simulate(main)


def test_neither_a_crowd_nor_items_that_hang_hold_up_another_timetable():
    async def main():
        crowd = Crowd(1000)
        await asyncio.sleep(HELD_S / 2)
        other = crowd.add(1)
        await asyncio.sleep(HELD_S)
        assert other in [item.timetable for item in crowd.begun]

    simulate(main)


class Alarm(Singleton[None], name="alarm"):
    async def set(self, at):
        await self.set_reminder(self.ring, at=at)

    async def cancel(self):
        await self.cancel_reminder(self.ring)

    async def ring(self):
        seen.rang.append(self.name)
        await asyncio.sleep(60)


@pytest.mark.long
@pytest.mark.parametrize("step", ["load_reminders", "save_reminders"])
def test_the_partitions_of_a_node_take_turns_and_no_call_or_slow_method_waits_for_that(step, monkeypatch):
    async def slowly(*args):
        under_way.append(None)
        concurrent.append(len(under_way))
        await asyncio.sleep(1 if step == "load_reminders" else 0.02)
        under_way.pop()
        return await real(*args)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Alarm]) as sim:
            at = datetime.fromtimestamp(sim.clock.wall() + 15, UTC)
            await asyncio.gather(
                *(sim.node("n1").entity(Alarm, key).call(Alarm.set, at) for key in range(20))
            )
            monkeypatch.setattr(Owned, step, slowly)
            await deploy(sim, Alarm)
            await sim.node("n1").entity(Alarm, 0).within(2).call(Alarm.cancel)
            await sim.run_for(at.timestamp() + 1 - sim.clock.wall())
            assert sorted(seen.rang) == list(range(1, 20)) and max(concurrent) in (2, 3)
            sim.kill("n1")

    real, under_way, concurrent = getattr(Owned, step), [], []
    monkeypatch.setattr(stock, "UNASKED", 2)
    monkeypatch.setattr("quorate.registry.timetable.MOST", 2)
    simulate(main)
