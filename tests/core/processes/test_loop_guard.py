"""A loop whose tasks begin more calls than its processor can handle. The clock advances by the cost of each call."""

import asyncio
from unittest.mock import Mock

import pytest

from quorate.core.errors import CallRefused
from quorate.core.processes.loop_guard import TURNS
from quorate.core.processes.overload import Overload

CALL_S = 0.001


class Machine:
    def __init__(self):
        self.now, self.waiting, self.refused = 0.0, 0, set()
        self.overload = Overload(self, Mock(), lambda: self.waiting)

    def monotonic(self):
        return self.now

    async def call(self, callee, method, timeout_s):
        try:
            await self.overload.admit(callee, ("there", "", method), timeout_s, callee)
        except CallRefused:
            self.refused.add((method, timeout_s))
        else:
            self.now += CALL_S
            self.waiting += 1

    async def turn(self, count, callee=1):
        began, calls = self.now, [("work", 5)] * count + [("work", 60), ("status", 5)]
        await asyncio.gather(*(self.call(callee, *call) for call in calls))
        for _ in range(TURNS):
            await asyncio.sleep(0)
        return self.now - began


@pytest.mark.parametrize("callee", [1, None])
def test_turns_stop_growing_and_patient_calls_and_other_methods_pass(callee):
    async def main():
        machine, turn_s = Machine(), 0.01
        for _ in range(30):
            turn_s = await machine.turn(int(1.5 * turn_s / CALL_S), callee)
            assert turn_s < (0.3 if machine.refused else 0.9)
        assert machine.refused == {("work", 5)}

    asyncio.run(main())


@pytest.mark.parametrize("others", [0, 2000])
def test_batches_that_wait_for_each_other_are_not_refused(others):
    async def main():
        machine = Machine()
        for count in range(600, 1200, 100):
            machine.waiting = others
            await machine.turn(count)
        assert not machine.refused

    asyncio.run(main())
