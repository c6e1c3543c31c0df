"""Jobs and calls that are in progress, or come due, while a singleton is to move, to pause or to be removed."""

import asyncio
from collections.abc import Callable, Coroutine
from datetime import datetime
from typing import Any, ClassVar

import pytest

from quorate.core import Ref
from quorate.registry import Name, Singletons, every
from tests.registry.support import Ledger, Singles
from tests.support import run, turns


class Jobs(Ledger):
    """`ran` has the times of the short job. The long one, which is due every 20 s, waits for `finish`."""

    ran: ClassVar[list[int]]
    ended: ClassVar[list[str]]
    finish: ClassVar[asyncio.Event]

    @every(1, missed="all", repeat=False)
    async def short(self, at: datetime) -> None:
        self.ran.append(int(at.timestamp()))

    @every(20)
    async def long(self) -> None:
        self.ended.append("cancelled")
        await self.finish.wait()
        self.ended[-1] = "finished"


async def started(singles: Singles) -> tuple[Ref[Any], str, str]:
    """Start the jobs. Returns a reference for their node, that node, and the other one."""
    Jobs.ran, Jobs.ended, Jobs.finish = [], [], asyncio.Event()
    singles.nodes["a"].exports.export(Jobs)
    await singles["a"].get(Name(Jobs, "x"))
    await singles.until(lambda: len(Jobs.ran) == 1)
    here = singles.owner("x")
    return await singles[here].get(Name(Jobs, "x")), here, "b" if here == "a" else "a"


def stop(host: Singletons, how: str, to: str) -> asyncio.Future[Any]:
    """Begin to move, to pause or to remove the singleton, or to drain its node."""
    ways: dict[str, Callable[[], Coroutine[Any, Any, Any]]] = {
        "move": lambda: host.move("x", to),
        "pause": lambda: host.pause("x"),
        "remove": lambda: host.remove("x"),
        "drain": lambda: host.drain(30.0),
    }
    return asyncio.ensure_future(ways[how]())


@pytest.mark.parametrize("how", ["move", "pause", "drain"])
def test_a_job_that_comes_due_while_its_singleton_waits_to_stop_runs_afterwards(how: str) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            (ref, here, there), event = await started(singles), asyncio.Event()
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
            await turns()
            stopping = stop(singles[here], how, singles.full(there))
            await singles.clock.pass_time(3.0)
            assert singles.owner("x") == here
            event.set()
            assert await singles.soon(waiting) == "done"
            await singles.until(lambda: singles.owner_or_none("x") != here)
            await singles.soon(stopping)
            if how == "pause":
                await singles[here].resume("x")
            await singles.until(lambda: len(Jobs.ran) >= 8)

    run(main())
    assert Jobs.ran == list(range(Jobs.ran[0], Jobs.ran[0] + len(Jobs.ran)))


@pytest.mark.long
@pytest.mark.parametrize(("how", "after_s"), [("move", 50.0), ("remove", 20.0)])
def test_a_call_that_waits_for_news_does_not_have_other_calls_and_jobs_cancelled(
    how: str, after_s: float
) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            (ref, here, there), event = await started(singles), asyncio.Event()
            news = asyncio.ensure_future(ref.within(None).call(Ledger.news))
            await singles.until(lambda: len(Jobs.ended) == 1)  # the long job has begun
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
            await turns()
            stopping = stop(singles[here], how, singles.full(there))
            await singles.clock.pass_time(after_s)
            Jobs.finish.set()
            event.set()
            assert await singles.soon(waiting) == "done" and Jobs.ended[0] == "finished"
            await singles.until(lambda: singles.owner_or_none("x") != here, 60.0)
            await singles.soon(stopping)
            news.cancel()

    run(main())


def test_other_jobs_go_on_while_a_move_waits_for_a_long_one() -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            _, here, there = await started(singles)
            await singles.until(lambda: len(Jobs.ended) == 1)
            await singles[here].move("x", singles.full(there))
            before = len(Jobs.ran)
            await singles.clock.pass_time(50.0)
            assert len(Jobs.ran) == before + 50 and singles.owner("x") == here
            Jobs.finish.set()
            await singles.runs_on("x", there)
            assert set(Jobs.ended) == {"finished"}

    run(main())


@pytest.mark.long
@pytest.mark.parametrize(("how", "limit_s"), [("pause", 30.0), ("remove", 30.0), ("drain", 15.0)])
def test_a_call_that_began_beside_a_job_that_is_cut_off_can_finish(
    how: str, limit_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            (ref, here, there), event = await started(singles), asyncio.Event()
            await singles.until(lambda: len(Jobs.ended) == 1)
            stopping = stop(singles[here], how, singles.full(there))
            await singles.clock.pass_time(limit_s - 1.0)
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
            await singles.clock.pass_time(3.0)
            event.set()
            assert await singles.soon(waiting) == "done"
            await singles.soon(stopping)
            assert Jobs.ended[0] == "cancelled" and "has calls" not in caplog.text

    run(main())


def test_no_job_begins_while_a_paused_singleton_waits_for_its_last_call() -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            (ref, here, _), event = await started(singles), asyncio.Event()
            ref.cast(Ledger.wait, event)
            await singles[here].pause("x")
            await singles.clock.pass_time(5.0)
            assert len(Jobs.ran) == 1 and singles.owner("x") == here
            event.set()

    run(main())


class Feed(Ledger):
    """Its `run` always raises on the first node that starts it."""

    nodes: ClassVar[list[str]]

    async def run(self) -> None:
        self.nodes.append(self.pid.node)
        if self.pid.node == self.nodes[0]:
            raise ValueError("as asked")
        await asyncio.Event().wait()


def test_a_run_that_always_raises_on_one_node_is_tried_on_another_and_the_status_says_why() -> None:
    async def main() -> None:
        Feed.nodes = []
        async with Singles("abc", Feed) as singles:
            await singles["a"].get(Name(Feed, "x"))
            await singles.until(lambda: "as asked" in (singles["a"].status()[0].error or ""))
            await singles.until(lambda: len(set(Feed.nodes)) == 2)
            await singles.until(lambda: singles["a"].status()[0].error is None)

    run(main())
