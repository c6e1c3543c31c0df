"""A hurry does in one turn what would take many, and its tasks behave as all others."""

import asyncio
import socket
from asyncio.proactor_events import BaseProactorEventLoop
from concurrent.futures import Future
from functools import partial
from unittest.mock import Mock

import pytest

from quorate.core import RealClock
from quorate.core.host.early_reads import check_loop
from quorate.core.host.hurry import EXTRA_S, Allowance, Hurry, patience, result_of, subtask


class JumpingClock(RealClock):
    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    def call_later(self, delay_s, callback, *args):
        return asyncio.get_running_loop().call_soon(callback, *args)


async def begun_late(work, clock=None):
    """Starts `work(hurry)` from a late timer. Returns its task in the same turn, before the loop has run that."""
    clock, tasks = clock or JumpingClock(), []
    hurry = Hurry(clock, tick=lambda: None, urgent=lambda: True)
    hurry.call_later(0, lambda: tasks.append(hurry.start(work(hurry))))
    clock.now += 1
    await asyncio.sleep(0)
    return tasks[0]


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_tasks_threads_and_sockets_reply_within_one_turn(loop):
    async def main():
        near, far = socket.socketpair()
        (reader, writer), seen = await asyncio.open_connection(sock=near), []

        async def answer(done):
            done.set_result("thread")

        async def work(hurry):
            subtask(answer(done := Future()))
            seen.append(await result_of(done))
            hurry.awaited.append(writer.transport)
            far.send(b"socket")
            seen.append(await reader.read(6))
            return asyncio.current_task()

        with far:
            task = await begun_late(work)
            writer.close()
            assert seen == ["thread", b"socket"] and await task is task

    pytest.importorskip(loop).run(main())


@pytest.mark.parametrize("turns", [0, 1])
@pytest.mark.parametrize("end", ["result", "error", "cancel", "result cancel"])
def test_a_task_that_is_ahead_ends_as_any_other(end, turns):
    async def main():
        reply, seen = asyncio.Future(), []

        async def work(hurry):
            try:
                return await reply
            finally:
                seen.append("cleaned")

        task = await begun_late(work)
        for _ in range(turns):
            await asyncio.sleep(0)
        if "result" in end:
            reply.set_result(7)
        if "error" in end:
            reply.set_exception(KeyError())
        if "cancel" in end:
            task.cancel()
        [outcome] = await asyncio.gather(task, return_exceptions=True)
        assert type(outcome) is {"result": int, "error": KeyError}.get(end, asyncio.CancelledError)
        assert seen == ["cleaned"] and reply.done()

    asyncio.run(main())


def test_long_turns_stretch_a_time_limit_but_do_not_lift_it():
    clock = JumpingClock()

    async def work(hurry):
        lasts, began = patience(clock, 2), clock.now
        while lasts():  # noqa: ASYNC110 -- it counts turns
            await asyncio.sleep(0)
        return clock.now - began

    async def main():
        task = await begun_late(work, clock)
        while not task.done():
            clock.now += 1
            await asyncio.sleep(0)
        assert 2 < task.result() <= 8

    asyncio.run(main())


def test_the_stores_of_a_loop_share_one_budget_which_is_no_long_turn():
    clock, pushed = JumpingClock(), set()

    def push(number):
        pushed.add(number)
        clock.now += 0.001
        return ()

    async def main():
        for number in range(8):
            hurry = Hurry(clock, tick=lambda: None, urgent=lambda: True, push=partial(push, number))
            hurry.expect(print)  # a reply that never comes
            hurry.call_later(0, lambda: None)
        clock.now += 1
        for _ in range(4):
            await asyncio.sleep(0)
        assert len(pushed) == 8 and clock.now < 1.3 and not hurry.turns

    asyncio.run(main())


@pytest.mark.parametrize(
    ("turns_s", "lasts", "overloaded"),
    [
        ([8], False, False),
        ([0.5] * 20, True, True),
        ([0.5] * 9 + [8], True, False),
        ([1] * int(EXTRA_S + 6), False, True),
    ],
)
def test_only_many_long_turns_extend_a_handshake_and_are_called_an_overload(turns_s, lasts, overloaded):
    async def main():
        clock = JumpingClock()
        hurry, allowance = Hurry(clock, tick=lambda: None, urgent=lambda: False), Allowance(clock, 5)
        hurry.call_later(0, lambda: None)
        for turn_s in turns_s:
            clock.now += turn_s
            await asyncio.sleep(0)
        assert (allowance.extended(), bool(hurry.pace.overload())) == (lasts, overloaded)

    asyncio.run(main())


def test_the_default_loop_of_windows_is_reported_with_its_cure(caplog):
    check_loop(Mock(BaseProactorEventLoop))
    assert "SelectorEventLoop" in caplog.text and "Upgrade" not in caplog.text


def test_only_a_loop_that_cannot_be_read_early_is_reported(caplog):
    for module in (asyncio, pytest.importorskip("uvloop")):
        check_loop(loop := module.new_event_loop())
        loop.close()
    assert not caplog.text
    check_loop(asyncio.AbstractEventLoop())
    assert "lacks AbstractEventLoop._selector, so a node may lose its session" in caplog.text
