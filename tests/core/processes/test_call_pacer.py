"""A loop whose tasks begin more calls than its processor can handle. The clock advances by the cost of each step."""

import asyncio
from functools import wraps
from unittest.mock import Mock

import pytest

from quorate.core.errors import CallRefused
from quorate.core.processes.overload import Overload

CALL_S = 0.001


def on_a_loop(test):
    return wraps(test)(lambda **arguments: asyncio.run(test(**arguments)))


class Machine:
    def __init__(self, call_s=CALL_S):
        self.now, self.call_s = 0.0, call_s
        self.overload = Overload(self, Mock())
        self.served, self.refused, self.turns_s, self.tasks, self.timers = [], [], [], [], []

    def monotonic(self):
        return self.now

    def call_later(self, delay_s, act, *args):
        self.timers.append((delay_s, lambda: act(*args)))
        return Mock()

    async def call(self, number, timeout_s):
        try:
            await self.overload.hold(None, timeout_s, None)
        except CallRefused:
            self.refused.append(number)
            self.now += self.call_s / 20
        else:
            self.served.append(number)
            self.now += self.call_s

    async def turn(self, calls=0, timeout_s=5.0, other_s=0.001):
        began = self.now
        self.overload.watch(began)
        self.now += other_s
        for _ in range(calls):
            self.tasks.append(asyncio.create_task(self.call(len(self.tasks), timeout_s)))
        await asyncio.sleep(0)
        self.turns_s.append(self.now - began)

    async def begin_to_pace(self):
        while not self.overload.pacer.active:
            await self.turn(other_s=0.05)

    async def finish(self, other_s=0.001):
        while not all(task.done() for task in reversed(self.tasks)):
            await self.turn(other_s=other_s)


@on_a_loop
async def test_turns_stay_short_and_most_of_the_capacity_is_served_in_order():
    machine = Machine()
    await machine.begin_to_pace()

    while machine.now < 6:
        await machine.turn(int(3 * machine.now / CALL_S) - len(machine.tasks))
    await machine.finish()

    assert max(machine.turns_s) < 0.1
    assert machine.now < 7
    assert len(machine.served) > 0.6 * 6 / CALL_S
    assert machine.served == sorted(machine.served)


@pytest.mark.parametrize(
    ("call_s", "other_s", "timeout_s"), [(0.0015, 0.001, 5), (0.00002, 0.1, 5), (0.01, 0.001, None)]
)
@on_a_loop
async def test_a_batch_that_has_time_is_served_also_if_other_work_makes_the_turns_long(
    call_s, other_s, timeout_s
):
    machine = Machine(call_s)
    await machine.begin_to_pace()

    await machine.turn(3000, timeout_s)
    await machine.finish(other_s)

    assert machine.served == list(range(3000))


@on_a_loop
async def test_a_held_call_can_be_cancelled_and_keeps_its_own_deadline():
    machine = Machine()
    await machine.begin_to_pace()
    await machine.turn(300)
    await machine.turn(1, timeout_s=0.01)

    machine.tasks[299].cancel()
    dict(machine.timers)[0.01]()
    await machine.finish()

    assert (machine.served, machine.refused) == (list(range(299)), [300])
