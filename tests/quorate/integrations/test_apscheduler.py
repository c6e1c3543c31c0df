"""Of several schedulers, one starts each run. `tests/docs/test_integrations.py` kills a real process."""

import asyncio
import struct
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED, EVENT_JOB_MAX_INSTANCES
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.triggers.combining import OrTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.interval import IntervalTrigger

from quorate import ConfigError, JobStatus, Node, connect
from quorate.consensus import Put
from quorate.integrations.apscheduler import CATCH_UP_LIMIT, Scheduler, _declaration, _first_after
from quorate.integrations.tenure import Tenure
from quorate.registry.records.keys import RUNS, encode_name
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

    @property
    def node(self) -> Node:
        assert self.scheduler._tenure is not None
        return self.scheduler._tenure._node

    async def ran_in_an_earlier_release(self, job: str, at: datetime) -> None:
        await self.node.store.txn([], [Put(earlier_key(job), struct.pack(">d", at.timestamp()))])

    async def shows(self, job: str, **facts: object) -> JobStatus:
        """Wait until the status of a job has these attributes."""
        while True:
            for one in await self.node.jobs.list():
                if one.job == job and all(getattr(one, name) == value for name, value in facts.items()):
                    return one
            await asyncio.sleep(0.002)


def earlier_key(job: str) -> bytes:
    return RUNS + encode_name("jobs") + b"\0" + job.encode()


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
            await first.ran_in_an_earlier_release("job", latest - 500 * HOUR)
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

    async def after_a_pause(tenure: Tenure, job: str, *args: Any, **kwargs: Any) -> bool:
        if job == "job":
            await tenure._node.registry.unregister(tenure.claim)
        return await record(tenure, job, *args, **kwargs)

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

    async def after_an_outage(tenure: Tenure, job: str, *args: Any, **kwargs: Any) -> bool:
        if job == "job" and outages and outages.pop():
            await tenure._node.registry.unregister(tenure.claim)
        return await record(tenure, job, *args, **kwargs)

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
            await first.ran_in_an_earlier_release("job", last)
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

    async def after_an_outage(tenure: Tenure, job: str, *args: Any, **kwargs: Any) -> bool:
        if job == "job" and not lost.is_set():
            await tenure._node.registry.unregister(tenure.claim)
            lost.set()
        return await record(tenure, job, *args, **kwargs)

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


async def deploy(node: Node, **jobs: dict[str, Any]) -> Watched:
    """A new process with these jobs, once it has run what was due."""
    new = Watched(job_defaults={"misfire_grace_time": None})
    for id, options in jobs.items():
        new.scheduler.add_job(**{"func": nothing, **options}, id=id)
    await new.scheduler.open(node)
    await new.settled("deployed")
    return new


def alone() -> Node:
    return Node("a@127.0.0.1", cookie=COOKIE, tune_gc=False)


def next_times(watched: Watched) -> dict[str, datetime]:
    return {job.id: job.next_run_time for job in watched.scheduler.get_jobs()}


def test_a_job_with_other_times_begins_with_its_next_one() -> None:
    async def main() -> None:
        now = datetime.now(UTC).replace(microsecond=0)
        last, passed = now - 2 * HOUR, now - HOUR
        daily = {"trigger": "interval", "days": 1, "start_date": last}
        fixed = {"trigger": "cron", "hour": last.hour, "minute": last.minute, "second": last.second}
        old = {"same": daily, "later": daily, "next_month": daily, "earlier": fixed}
        async with alone() as node:
            first = await deploy(node, **{id: {**one, "next_run_time": last} for id, one in old.items()})
            await first.scheduler.close()
            second = await deploy(
                node,
                same=daily,
                later={**daily, "start_date": now + 3 * HOUR},
                next_month={**daily, "start_date": now + 720 * HOUR},
                earlier={**fixed, "hour": passed.hour},
            )
            assert (len(first.runs), second.runs) == (4, {})
            hours = {id: (at - now) / HOUR for id, at in next_times(second).items()}
            assert hours == {"same": 22, "later": 3, "next_month": 720, "earlier": 23}
            await second.scheduler.close()

    run(main())


def test_a_declaration_has_nothing_that_differs_between_processes() -> None:
    def declared(trigger: object) -> str:
        options = {"coalesce": True, "misfire_grace_time": 1}
        return _declaration(Scheduler("jobs").add_job(nothing, trigger, id="job", **options)).text

    def either(hours: float) -> OrTrigger:
        start = datetime.now(UTC).replace(microsecond=1) + hours * HOUR
        return OrTrigger([IntervalTrigger(hours=1, start_date=start), CronTrigger(hour=7)])

    assert declared(either(1)) == declared(either(2))
    assert declared(CronTrigger(hour=7, timezone="Asia/Tokyo")) != declared(CronTrigger(hour=7, timezone=UTC))


def test_restarts_do_not_postpone_the_first_run_unless_its_time_is_from_a_wrong_clock() -> None:
    async def main() -> None:
        hourly, now = {"trigger": "interval", "hours": 1}, datetime.now(UTC)
        async with alone() as node:
            first = await deploy(
                node,
                soon={**hourly, "next_run_time": now + HOUR / 2},
                wrong={**hourly, "next_run_time": now + 9000 * HOUR},
            )
            await first.scheduler.close()
            second = await deploy(node, soon=hourly, wrong=hourly)
            assert (
                next_times(second)["soon"] == now + HOUR / 2 and next_times(second)["wrong"] < now + 2 * HOUR
            )
            await second.scheduler.close()

    run(main())


def test_a_job_that_is_back_after_a_deploy_without_it_makes_up_for_nothing() -> None:
    async def main() -> None:
        async with alone() as node:
            first = await deploy(node)
            await first.ran_in_an_earlier_release("job", datetime.now(UTC) - 5 * HOUR)
            await first.scheduler.close()
            await (await deploy(node)).scheduler.close()
            assert await node.jobs.list() == []
            back = await deploy(node, job={"trigger": "interval", "hours": 1})
            assert back.runs == {} and [one.job for one in await node.jobs.list()][-1] == "job"
            await back.scheduler.close()

    run(main())


def test_a_record_from_the_future_warns_and_a_reset_lets_the_job_run(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with alone() as node:
            first = await deploy(node)
            await first.ran_in_an_earlier_release("job", datetime.now(UTC) + 9000 * HOUR)
            await first.scheduler.close()
            second = await deploy(node, job={"trigger": "interval", "seconds": 0.05})
            assert "ahead of the clock" in str((await second.shows("job")).problem) and second.runs == {}
            assert "run `quorate jobs reset jobs job`" in caplog.text
            await node.jobs.reset("jobs", "job")
            await second.shows("job", last_result="ok", problem=None)
            earlier = await node.store.get(earlier_key("job"))
            assert earlier and struct.unpack(">d", earlier.value)[0] < (datetime.now(UTC) + HOUR).timestamp()
            await second.scheduler.close()

    run(main())


def test_operators_see_results_and_run_pause_and_resume_a_job() -> None:
    async def main() -> None:
        def fail() -> None:
            raise OSError("no route")

        async with alone() as node:
            yearly = {"trigger": "cron", "month": 2, "day": 29}
            one = await deploy(
                node, rare={"func": fail, **yearly}, often={"trigger": "interval", "seconds": 0.02}
            )
            rare = await one.shows("rare", state="scheduled", node=node.name, next_at=next_times(one)["rare"])
            assert rare.schedule == "cron[month='2', day='29'] UTC"
            await node.jobs.pause("jobs")
            paused = datetime.now(UTC)
            await node.jobs.run_now("jobs", "rare")
            failed = await one.shows("rare", last_result="failed", last_error="OSError('no route')")
            assert failed.last_duration_s is not None
            await until(lambda: next_times(one)["often"] > paused + timedelta(seconds=0.2))
            resumed = datetime.now(UTC)
            await node.jobs.resume("jobs")
            await until(lambda: one.runs.get("often", [paused])[-1] > resumed)
            assert not [at for at in one.runs["often"] if paused < at < paused + timedelta(seconds=0.1)]
            await one.shows("rare", state="failed", next_at=rare.next_at)
            await one.scheduler.close()

    run(main())


def test_a_run_that_ends_with_its_owner_is_shown_and_not_repeated(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        starts = []

        async def hang() -> None:
            starts.append(1)
            await asyncio.Event().wait()

        job = {"func": hang, "trigger": "interval", "hours": 1, "next_run_time": datetime.now(UTC)}
        async with alone() as node:
            first = await deploy(node, job=job)
            await first.shows("job", state="running")
            await first.scheduler.close()
            second = await deploy(node, job=job)
            await second.shows("job", state="failed", last_result="interrupted")
            assert starts == [1] and "was interrupted, and is not repeated" in caplog.text
            await second.scheduler.close()

    run(main())


def test_the_next_owner_keeps_the_last_run_before_an_end_date() -> None:
    async def main() -> None:
        due = datetime.now(UTC) + HOUR
        async with two() as (first, second):
            for id, own, end in [("kept", due, HOUR), ("shortened", due, -HOUR / 2), ("paused", None, HOUR)]:
                first.scheduler.add_job(
                    nothing, "interval", days=1, end_date=due + HOUR, next_run_time=own, id=id
                )
                second.scheduler.add_job(nothing, "interval", days=1, end_date=due + end, id=id)
            await first.settled("first")
            await first.scheduler.close()
            await second.settled("second")
            times = {job.id: job.next_run_time for job in second.scheduler.get_jobs()}
            assert times == {"kept": due, "shortened": None, "paused": None}

    run(main())
