"""Thousands of small actions: in order, and never all in one turn of the loop."""

import asyncio

import pytest

from quorate.core import SLICE_S
from quorate.core.runtime.slices import AT_ONCE, Backlog, slices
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
