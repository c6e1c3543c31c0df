"""Of several schedulers, one starts each run. `tests/docs/test_use_cases.py` kills a real process."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MAX_INSTANCES
from apscheduler.schedulers.asyncio import AsyncIOScheduler

from quorate import ConfigError, Node, connect
from quorate.integrations.apscheduler import CATCH_UP_LIMIT, Scheduler, _first_after
from quorate.integrations.tenure import Tenure
from tests.support import run

from .voter import COOKIE, voter

HOUR = timedelta(hours=1)


async def nothing() -> None:
    pass


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 -- there is no event for it
        await asyncio.sleep(0.001)


class Watched:
    """A scheduler, and the times for which it has run each job."""

    def __init__(self, **options: Any) -> None:
        self.scheduler = Scheduler("jobs", timezone=UTC, **options)
        self.runs: dict[str, list[datetime]] = {}
        self.scheduler.add_listener(
            lambda event: self.runs.setdefault(event.job_id, []).append(event.scheduled_run_time),
            EVENT_JOB_EXECUTED,
        )

    async def settled(self, marker: str) -> None:
        """Wait until it owns the name, and has run what was due."""
        self.scheduler.add_job(nothing, id=marker)
        await until(lambda: marker in self.runs)
        del self.runs[marker]


@asynccontextmanager
async def two(**options: Any) -> AsyncIterator[tuple[Watched, Watched]]:
    """An owner, which the test closes, and a standby."""
    first, second = Watched(**options), Watched(**options)
    async with Node("a@127.0.0.1", cookie=COOKIE, tune_gc=False) as node:
        await first.scheduler.open(node)
        await first.settled("opened")
        await second.scheduler.open(node)
        yield first, second
        await second.scheduler.close()


def test_the_next_owner_makes_up_for_what_was_due_and_repeats_nothing() -> None:
    async def main() -> None:
        due = datetime.now(UTC) - timedelta(seconds=5)  # too late for APScheduler's own default
        async with two() as (first, second):
            for one in (first, second):
                one.scheduler.add_job(nothing, "date", run_date=due, id="once")
                one.scheduler.add_job(nothing, "interval", hours=1, next_run_time=due, id="hourly")
            second.scheduler.add_job(nothing, "date", run_date=due, id="missed")
            await first.settled("first")
            assert (first.runs, second.runs) == ({"once": [due], "hourly": [due]}, {})
            await first.scheduler.close()
            await second.settled("second")
            assert second.runs == {"missed": [due]}
            assert {job.id: job.next_run_time for job in second.scheduler.get_jobs()} == {
                "hourly": due + HOUR
            }

    run(main())


@pytest.mark.parametrize(("coalesce", "count"), [(True, 1), (False, CATCH_UP_LIMIT)])
def test_a_new_process_makes_up_for_a_long_outage_within_a_limit(coalesce: bool, count: int) -> None:
    async def main() -> None:
        latest = datetime.now(UTC).replace(microsecond=0) - HOUR / 2
        async with two(job_defaults={"coalesce": coalesce, "misfire_grace_time": None}) as (first, second):
            first.scheduler.add_job(nothing, "date", run_date=latest - 500 * HOUR, id="job")
            second.scheduler.add_job(nothing, "interval", hours=1, id="job")
            await first.settled("first")
            await first.scheduler.close()
            await second.settled("second")
            assert second.runs == {"job": [latest - back * HOUR for back in reversed(range(count))]}

    run(main())


def test_a_job_is_not_submitted_if_the_claim_is_lost_after_it_came_due(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    record = Tenure.record

    async def after_a_pause(tenure: Tenure, job: str, at: datetime) -> bool:
        if job == "job":
            await tenure._node.registry.unregister(tenure.claim)
        return await record(tenure, job, at)

    async def main() -> None:
        monkeypatch.setattr(Tenure, "record", after_a_pause)
        async with two() as (first, second):
            first.scheduler.add_job(nothing, id="job")
            await until(lambda: first.scheduler._tenure and not first.scheduler._tenure.claim.valid())
            await second.settled("second")
            assert first.runs == {}
            await first.scheduler.close()

    run(main())


def test_listeners_learn_of_a_run_that_is_skipped_because_the_job_still_runs() -> None:
    async def main() -> None:
        skipped, release = asyncio.Event(), asyncio.Event()
        async with two() as (first, _):
            first.scheduler.add_listener(lambda event: skipped.set(), EVENT_JOB_MAX_INSTANCES)
            first.scheduler.add_job(release.wait, "interval", seconds=0.01, id="slow")
            await skipped.wait()
            first.scheduler.remove_job("slow")
            release.set()
            await until(lambda: first.runs)
            await first.scheduler.close()

    run(main())


def test_a_job_without_an_id_and_a_start_without_a_node_are_refused() -> None:
    with pytest.raises(ConfigError, match="give it an id"):
        Scheduler("jobs").add_job(nothing, "interval", hours=1)
    with pytest.raises(ConfigError, match="needs a node"):
        Scheduler("jobs").start()


@pytest.mark.long
def test_a_program_without_an_event_loop_runs_plain_functions(tmp_path: Path) -> None:
    scheduler, ran = Scheduler("jobs"), threading.Event()
    with voter(tmp_path) as name, connect([name], cookie=COOKIE, tune_gc=False) as cluster:
        cluster.run(scheduler.open(cluster.node))
        scheduler.add_job(ran.set, id="job")
        assert ran.wait(60)
        cluster.run(scheduler.close())


def test_a_run_that_could_not_be_recorded_starts_when_the_name_is_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    record, outages = Tenure.record, ["one"]

    async def after_an_outage(tenure: Tenure, job: str, at: datetime) -> bool:
        if job == "job" and outages and outages.pop():
            await tenure._node.registry.unregister(tenure.claim)
        return await record(tenure, job, at)

    async def main() -> None:
        monkeypatch.setattr(Tenure, "record", after_an_outage)
        async with two() as (first, second):
            await second.scheduler.close()
            first.scheduler.add_job(nothing, id="job")
            await until(
                lambda: not outages and first.scheduler._tenure and first.scheduler._tenure.claim.valid()
            )
            await first.settled("again")
            assert list(first.runs) == ["job"]
            await first.scheduler.close()

    run(main())


def test_a_job_that_is_added_after_the_takeover_continues_after_its_last_run() -> None:
    async def main() -> None:
        last = datetime.now(UTC).replace(microsecond=0) - HOUR - timedelta(seconds=5)
        async with two(job_defaults={"misfire_grace_time": None}) as (first, second):
            first.scheduler.add_job(nothing, "date", run_date=last, id="job")
            await first.settled("first")
            await first.scheduler.close()
            await second.settled("second")
            second.scheduler.add_job(nothing, "interval", hours=1, id="job")
            await second.settled("added")
            await second.settled("continued")
            assert second.runs == {"job": [last + HOUR]}

    run(main())


def test_shutdown_releases_the_name() -> None:
    async def main() -> None:
        async with two() as (first, second):
            first.scheduler.shutdown()
            await asyncio.wait_for(second.settled("second"), 30)

    run(main())


def test_a_clock_that_is_behind_does_not_repeat_a_run_with_jitter() -> None:
    seven = datetime(2026, 1, 1, 7, tzinfo=UTC)
    job = Scheduler("jobs", timezone=UTC).add_job(nothing, "cron", hour=7, jitter=60, id="job")
    following = run(_first_after(job, seven + timedelta(seconds=1), now=seven - timedelta(seconds=1)))
    assert following is not None and following.day == 2


def test_shutdown_from_another_thread_releases_the_name_also_if_the_loop_is_quick(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shutdown = AsyncIOScheduler.shutdown

    def overtaken(scheduler: Scheduler, wait: bool = True) -> None:
        loop, done = scheduler._eventloop, threading.Event()
        shutdown(scheduler, wait)
        if loop is not None and threading.current_thread() is not threading.main_thread():
            loop.call_soon_threadsafe(done.set)
            done.wait()

    async def main() -> None:
        monkeypatch.setattr(AsyncIOScheduler, "shutdown", overtaken)
        async with two() as (first, second):
            await asyncio.to_thread(first.scheduler.shutdown)
            await second.settled("second")
            second.scheduler.shutdown()  # and `close` follows immediately
        assert "Traceback" not in caplog.text

    run(main())


def test_a_run_that_could_not_be_recorded_does_not_start_after_its_job_was_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    record, lost = Tenure.record, asyncio.Event()

    async def after_an_outage(tenure: Tenure, job: str, at: datetime) -> bool:
        if job == "job" and not lost.is_set():
            await tenure._node.registry.unregister(tenure.claim)
            lost.set()
        return await record(tenure, job, at)

    async def main() -> None:
        monkeypatch.setattr(Tenure, "record", after_an_outage)
        async with two() as (first, second):
            first.scheduler.add_job(nothing, "interval", hours=1, next_run_time=datetime.now(UTC), id="job")
            await lost.wait()
            await second.settled("second")
            first.scheduler.remove_job("job")
            await second.scheduler.close()
            await first.settled("again")
            assert first.runs == {}
            await first.scheduler.close()

    run(main())
