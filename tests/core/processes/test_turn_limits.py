"""A backlog of messages or of timeouts is spread over turns of the loop."""

import asyncio
from unittest.mock import Mock

from quorate.core.processes.calls import EXPIRED_LIMIT, Deadlines
from quorate.core.runtime.slices import TURN_S
from quorate.core.scheduling.scheduler import UNTIMED, Scheduler


def test_a_turn_of_the_run_queue_ends_in_time_without_a_tick_of_the_monitor():
    loop, ran = Mock(), []
    clock = Mock(monotonic=lambda: 0.6 * TURN_S * len(ran))
    overtime = Mock(allows=lambda began, now: now - began < TURN_S)
    scheduler = Scheduler(loop, clock, overtime, slice_messages=128, turn_messages=1024, slow_s=1)
    scheduler.monitor = Mock(tick=0)
    for _ in range(5):
        scheduler.wake(Mock(scheduled=False, run=lambda budget: ran.append(budget) or UNTIMED))

    for expected in (2, 4, 5):
        loop.call_soon.call_args.args[0]()
        assert len(ran) == expected
    assert loop.call_soon.call_count == 3


def test_calls_that_are_due_together_expire_in_order_over_several_turns():
    timers, expired, count = [], [], 2 * EXPIRED_LIMIT + 1
    clock = Mock(monotonic=lambda: 0, call_later=lambda _, *due: timers.append(due))

    class Call:
        def __init__(self):
            self.future = asyncio.Future()

        def expire(self, timeout_s):
            expired.append(self)
            self.future.set_result(None)

    async def main():
        deadlines, calls = Deadlines(clock), [Call() for _ in range(count)]
        ended = asyncio.gather(*(deadlines.wait_for(call, 5) for call in calls))
        await asyncio.sleep(0)
        clock.monotonic = lambda: 6
        for expected in (EXPIRED_LIMIT, 2 * EXPIRED_LIMIT, count):
            due, timeout_s = timers.pop()
            due(timeout_s)
            assert expired == calls[:expected]
        await ended
        assert not timers

    asyncio.run(main())
