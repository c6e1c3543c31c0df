"""Thousands of small actions: in order, and never all in one turn of the loop."""

import asyncio

import pytest

from quorate.core import SLICE_S
from quorate.core.runtime.slices import AT_ONCE, OVERTIME_S, TURN_S, Backlog, Overtime, slices
from tests.support import ManualClock, run, turns


def test_acts_are_done_in_order_with_some_in_each_turn_of_the_loop() -> None:
    async def main() -> None:
        backlog, done, in_turn = Backlog(ManualClock()), list[int](), list[int]()
        backlog.add(done.append, range(AT_ONCE * 3))
        backlog.add(done.append, range(AT_ONCE * 3, AT_ONCE * 4))
        while not backlog.empty:
            in_turn.append(len(done))
            await asyncio.sleep(0)
        assert done == list(range(AT_ONCE * 4))
        assert in_turn == [AT_ONCE, AT_ONCE * 2, AT_ONCE * 3]

    run(main())


def test_a_few_acts_are_done_immediately_and_what_they_add_comes_after_them() -> None:
    async def main() -> None:
        backlog, done = Backlog(ManualClock()), list[str]()

        def act(item: str) -> None:
            if item == "first":
                backlog.add(act, ["added"])
            done.append(item)

        backlog.add(act, ["first", "second"])
        assert done == ["first", "second", "added"] and backlog.empty

    run(main())


def test_acts_that_are_added_for_the_next_turn_keep_their_order():
    async def main():
        backlog, done = Backlog(ManualClock()), []
        backlog.add_soon(done.append, range(AT_ONCE + 1))
        assert not done and backlog.size == AT_ONCE + 1
        await asyncio.sleep(0)
        assert len(done) == AT_ONCE
        backlog.add(done.append, [AT_ONCE + 1])
        await asyncio.sleep(0)
        assert done == list(range(AT_ONCE + 2))

    run(main())


def test_on_a_busy_node_each_turn_does_more_so_that_the_backlog_keeps_its_share_of_the_time() -> None:
    async def main() -> None:
        clock = ManualClock()
        backlog, done, in_turn = Backlog(clock, at_once=10), list[int](), list[int]()
        backlog.add(done.append, range(200))
        while not backlog.empty:
            in_turn.append(len(done))
            clock.skip(0.25)  # other work in this turn
            await asyncio.sleep(0)
        assert in_turn == [10, 60, 110, 160]
        await asyncio.sleep(0)
        backlog.add(done.append, range(200, 250))
        assert len(done) == 210, "the next burst begins with a small slice"

    run(main())


def test_one_turn_does_a_limited_number_of_acts_however_many_backlogs_are_begun_in_it() -> None:
    async def main() -> None:
        backlog, done = Backlog(ManualClock(), at_once=10), list[int]()
        for number in range(30):
            backlog.add(done.append, [number])
        assert done == list(range(10))
        await asyncio.sleep(0)
        assert done == list(range(20))
        await asyncio.sleep(0)
        assert done == list(range(30)) and backlog.empty

    run(main())


def test_a_turn_ends_after_some_milliseconds_even_if_few_acts_are_done() -> None:
    async def main() -> None:
        clock = ManualClock()
        backlog, done = Backlog(clock, at_once=10), list[int]()

        def act(item: int) -> None:
            clock.skip(SLICE_S * 0.4)
            done.append(item)

        backlog.add(act, range(20))
        backlog.add(act, [20])
        assert done == [0, 1, 2]
        await asyncio.sleep(0)
        assert done == [0, 1, 2, 3, 4, 5]

    run(main())


def times_of_jobs(jobs: int, others_s: list[float]) -> list[list[float]]:
    """For each turn, the time that each of some endless jobs gets. The turns begin with other work, which takes `others_s`."""
    clock, times = ManualClock(), list[list[float]]()
    overtime = Overtime(clock)

    def job() -> float:
        began = clock.monotonic()
        clock.skip(SLICE_S)
        while overtime.allows(began, clock.monotonic()):
            clock.skip(0.0001)
        return clock.monotonic() - began

    async def main() -> None:
        for other_s in others_s:
            clock.skip(other_s)
            times.append([job() for _ in range(jobs)])
            await asyncio.sleep(0)

    run(main())
    return times


def test_a_backlog_uses_its_overtime() -> None:
    async def main() -> None:
        clock = ManualClock()
        backlog = Backlog(clock, overtime=Overtime(clock))
        backlog.add(clock.skip, [TURN_S / 9.5] * 20)
        assert backlog.size == 10

    run(main())


def test_a_job_that_is_alone_gets_all_the_overtime() -> None:
    assert times_of_jobs(1, [0] * 5) == [[pytest.approx(TURN_S, abs=0.0003)]] * 5


def test_jobs_that_compete_divide_the_overtime() -> None:
    first, *later = times_of_jobs(3, [0] * 5)
    assert sum(first) == pytest.approx(3 * SLICE_S + OVERTIME_S, abs=0.0006)
    assert later == [[pytest.approx(SLICE_S + OVERTIME_S / 3, abs=0.0003)] * 3] * 4


def test_an_unusually_long_turn_has_no_overtime_but_a_node_whose_turns_are_all_long_has_more() -> None:
    times = [own_s for [own_s] in times_of_jobs(1, [0, 0, 0, 0.03, 0] + [0.1] * 60)]
    assert times[3] == pytest.approx(SLICE_S, abs=0.0003)
    assert times[-1] > 1.5 * TURN_S


def test_a_single_stall_does_not_lengthen_later_slices() -> None:
    assert times_of_jobs(1, [0, 30, 0, 0])[-1] == [pytest.approx(TURN_S, abs=0.0003)]


@pytest.mark.parametrize(("count", "sizes"), [(0, []), (2, [2]), (3, [3]), (7, [3, 3, 1])])
def test_each_slice_has_its_own_turn_of_the_loop(count, sizes) -> None:
    async def main() -> None:
        turns, seen = [], []
        async for some in slices(range(count), 3):
            assert len(turns) == len(seen)
            seen.append(some)
            asyncio.get_running_loop().call_soon(turns.append, None)
        assert [len(some) for some in seen] == sizes
        assert [item for some in seen for item in some] == list(range(count))
        assert len(turns) == count // 3

    run(main())


def test_an_action_that_raises_does_not_stop_the_backlog():
    async def main():
        backlog, done = Backlog(ManualClock()), []
        with pytest.raises(ZeroDivisionError):
            backlog.add(lambda number: done.append(1 // number), [0, 1])
        backlog.add(done.append, [2])
        await turns()
        assert done == [1, 2] and backlog.empty

    run(main())
