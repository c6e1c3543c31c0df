"""Background tasks end with their owner, and none fails unnoticed."""

import asyncio

from quorate.core import BackgroundTasks, Backoff, backoff_s
from tests.support import eager_tasks, run


def test_close_ends_running_tasks_and_later_ones_never_begin() -> None:
    async def main() -> None:
        tasks, begun = BackgroundTasks(asyncio.get_running_loop()), []

        async def work(name):
            begun.append(name)
            await asyncio.Event().wait()

        early = tasks.start(work("early"))
        await asyncio.sleep(0)
        await tasks.close()
        late = tasks.start(work("late"))
        await tasks.wait()
        assert (early.cancelled(), late.cancelled(), begun) == (True, True, ["early"])

    run(main())


def test_a_task_that_raises_is_logged(caplog) -> None:
    async def main() -> None:
        async def work():
            raise KeyError("lost")

        tasks = BackgroundTasks(asyncio.get_running_loop())
        tasks.start(work())
        await tasks.wait()

    run(main())
    assert "KeyError: 'lost'" in caplog.text
    caplog.clear()


def test_delays_double_up_to_their_limit_however_often_it_fails() -> None:
    backoff = Backoff(1.0, 5.0)
    assert [backoff.next_s() for _ in range(5)] == [1.0, 2.0, 4.0, 5.0, 5.0]
    assert backoff_s(10**6, 1.0, 5.0) == 5.0


def test_a_task_begins_after_its_start_has_returned_although_the_programs_tasks_are_eager():
    async def main():
        async def work():
            return task

        with eager_tasks():
            task = BackgroundTasks(asyncio.get_running_loop()).start(work())
        assert await task is task

    asyncio.run(main())
