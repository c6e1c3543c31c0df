"""An APScheduler 3 scheduler that runs its jobs in only one of the processes that have it. Needs `quorate[apscheduler]`.

    scheduler = Scheduler("reports")
    scheduler.add_job(send_report, "cron", hour=7, id="daily-report")

    async with quorate.Node(store=DATABASE_URL, topology="none") as node:
        await scheduler.open(node)
        ...
        await scheduler.close()

`docs/rules-integrations.md` says which runs may be lost.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from typing import Any

from apscheduler.events import (
    EVENT_ALL_JOBS_REMOVED,
    EVENT_JOB_ADDED,
    EVENT_JOB_ERROR,
    EVENT_JOB_EXECUTED,
    EVENT_JOB_MAX_INSTANCES,
    EVENT_JOB_MISSED,
    EVENT_JOB_MODIFIED,
    EVENT_JOB_REMOVED,
    JobEvent,
    JobExecutionEvent,
    JobSubmissionEvent,
)
from apscheduler.executors.base import MaxInstancesReachedError
from apscheduler.job import Job
from apscheduler.jobstores.base import JobLookupError
from apscheduler.schedulers.asyncio import AsyncIOScheduler
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

from quorate.core import ConfigError, safe_repr, sleep, slices
from quorate.node import Node
from quorate.registry.records.job_records import AHEAD_S, FAILED, OK, JobRecord

from .tenure import UNKNOWN, Declaration, Tenure, compete, in_words, time_of

log = logging.getLogger("quorate.integrations")

MISFIRE_GRACE_S = 60  # APScheduler's own default, 1 s, would drop the runs that come due during a takeover
CATCH_UP_LIMIT = 100  # runs of one job that a new owner makes up for
ADDED_S = 60.0  # after a takeover, a job that has not been added counts as removed
RESULTS_S = 1.0  # for which `close` waits until results are recorded
TICK = timedelta(microseconds=1)
AT_ONCE = 32  # jobs whose records are written concurrently


class Scheduler(AsyncIOScheduler):  # type: ignore[misc]  # APScheduler ships no types
    """An `AsyncIOScheduler` that starts jobs only while it owns `name` in the cluster. `options` are those of its base class.

    Every process adds the same jobs, each with an `id`, to a job store of its own. Use `open` and `close` in place of `start` and
    `shutdown`. `misfire_grace_time` is 60 s by default.

    A job begins with its next time if its trigger, start date, time zone, `coalesce` or `misfire_grace_time` has changed. A
    `start_date` with a fraction of a second is not compared, and a trigger of your own is compared by its `str`. A job
    counts as removed if it is not added within 60 s of a takeover. Its record stays in the store, so do not generate ids
    without limit.

    Times that pass during a pause are skipped, even the only time of a `date` job. If the owner's clock is behind the last
    recorded run, the job waits; `quorate jobs reset` ends the wait. If the owner freezes just before a run, that run may
    start after later runs.
    """

    def __init__(self, name: str, **options: Any) -> None:
        self._name = name
        self._open = False
        self._tenure: Tenure | None = None
        self._continued: set[str] = set()  # the jobs that go by their records in this tenure
        self._moving: str | None = None  # the job that this class changes, rather than the application
        # Runs that were due when the name was lost.
        self._unrecorded: dict[str, tuple[Any, Job, list[datetime]]] = {}
        self._results: set[asyncio.Task[None]] = set()  # that are being recorded
        self._tasks: set[asyncio.Task[None]] = set()
        super().__init__(**options)

    async def open(self, node: Node) -> None:
        """Start as a standby, on the event loop of an open node. Returns without waiting for the name."""
        super().start()
        self._on_loop = (
            asyncio.get_running_loop().call_soon_threadsafe
        )  # a scheduler may be used from any thread
        self._open = True
        self._clock = node.lowlevel.runtime.clock
        self.add_listener(self._job_changed, EVENT_JOB_ADDED | EVENT_JOB_MODIFIED | EVENT_JOB_REMOVED)
        self.add_listener(self._all_removed, EVENT_ALL_JOBS_REMOVED)
        self.add_listener(self._run_ended, EVENT_JOB_EXECUTED | EVENT_JOB_ERROR | EVENT_JOB_MISSED)
        self._spawn(compete(node, self._name, self._take_over))

    async def close(self) -> None:
        """Release the name and shut down. As with `shutdown`, running `async def` jobs are cancelled."""
        if self._open:
            tenure, self._tenure = self._tenure, None
            try:
                if tenure is not None:
                    await asyncio.wait([self._spawn(self._sweep(tenure)), *self._results], timeout=RESULTS_S)
            finally:
                if self._open:
                    self.shutdown()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def shutdown(self, wait: bool = True) -> None:
        """Like `close`, but it returns before the name is released."""
        super().shutdown(wait)
        self._tenure, self._open = None, False
        self._on_loop(lambda: [task.cancel() for task in self._tasks])

    def start(self, paused: bool = False) -> None:
        """Raises `ConfigError`, because this scheduler needs a node."""
        raise ConfigError("this scheduler needs a node: use `await scheduler.open(node)` instead of start()")

    def add_job(
        self,
        func: Any,
        trigger: Any = None,
        args: Any = None,
        kwargs: Any = None,
        id: str | None = None,
        *more: Any,
        **options: Any,
    ) -> Job:
        """See `BaseScheduler.add_job`. Raises `ConfigError` without an `id`."""
        if not id:
            raise ConfigError(f"the job {func!r:.100} was not added: give it an id, the same in each process")
        return super().add_job(func, trigger, args, kwargs, id, *more, **options)

    async def _take_over(self, tenure: Tenure) -> None:
        """Continue each job after its last run in any process."""
        self._tenure, self._continued = None, set()
        unrecorded = [
            run for run in list(self._unrecorded.values()) if self._is_passed_over(tenure, *run[1:])
        ]
        self._unrecorded.clear()
        async for some in slices(self.get_jobs(), AT_ONCE):
            await asyncio.gather(*(self._follow(tenure, job.id) for job in some))
        self._tenure, tenure.commanded = tenure, lambda id: self._spawn(self._obey(tenure, id))
        for run in unrecorded:
            self._spawn(self._submit(tenure, *run))
        for job in self.get_jobs():  # jobs may have been added meanwhile, and commands given
            record = tenure.stored(job.id)
            if job.id not in self._continued or record.asked or record.restart or record.reset:
                tenure.commanded(job.id)
        self._spawn(self._sweep(tenure, ADDED_S))
        self.wakeup()

    def _is_passed_over(self, tenure: Tenure, job: Job, times: list[datetime]) -> bool:
        """Whether the schedule has moved past a run that was not recorded, and no record leads back to it."""
        record, scheduled = tenure.stored(job.id), self.get_job(job.id)
        if scheduled is None:  # that was its last run
            return time_of(record.done) < times[-1]
        return (
            not (record.done or record.declared) and scheduled.next_run_time is not None
        )  # unless it is paused

    async def _follow(self, tenure: Tenure, id: str) -> None:
        """Make a job go on from its record, if it does not yet. Then make the record follow the job."""
        if not tenure.claim.valid():
            return
        job, record = self.get_job(id), tenure.stored(id)
        if job is not None and (id not in self._continued or record.restart or record.reset):
            self._continued.add(id)
            now = datetime.now(self.timezone)
            if job.next_run_time is None:
                if left := await _run_before_end(job, record, now):
                    self._move(job, left)
            elif record.done or record.declared:
                self._move(job, await _next_run(job, record, now))
            job = self.get_job(id)
        if job is None:
            self._continued.discard(id)
            await tenure.undeclare(id)
        else:
            await tenure.declare(id, record, _declaration(job), job.next_run_time)

    def _move(self, job: Job, following: datetime | None) -> None:
        self._moving = job.id
        with suppress(JobLookupError):  # the application has removed it meanwhile
            if following is None:
                job.remove()
            elif following != job.next_run_time:
                job.modify(next_run_time=following)
        self._moving = None

    async def _obey(self, tenure: Tenure, id: str) -> None:
        """Carry out the commands in the record of a job."""
        if (job := self.get_job(id)) is not None:
            await self._follow(tenure, id)
            if at := await tenure.begin_by_hand(id, ends=True):
                await self._start(tenure, super()._lookup_executor(job.executor), job, [at])

    async def _sweep(self, tenure: Tenure, after_s: float = 0.0) -> None:
        """Record which jobs this process does not have."""
        await sleep(self._clock, after_s)
        async for some in slices(tenure.declared(), AT_ONCE):
            await asyncio.gather(*(tenure.undeclare(id) for id in some if self.get_job(id) is None))

    async def _submit(self, tenure: Tenure, executor: Any, job: Job, times: list[datetime]) -> None:
        due = job.next_run_time if job.next_run_time is not None and job.next_run_time > times[-1] else None
        if await tenure.record(job.id, times[-1], due, ends=True):
            await self._start(tenure, executor, job, times)
        elif not tenure.claim.valid():
            self._unrecorded[job.id] = executor, job, times

    async def _start(self, tenure: Tenure, executor: Any, job: Job, times: list[datetime]) -> None:
        try:
            executor.submit_job(job, times)
        except MaxInstancesReachedError:
            log.warning("the job %s is not run for %s: it is still running", job.id, times[-1])
            self._dispatch_event(
                JobSubmissionEvent(EVENT_JOB_MAX_INSTANCES, job.id, job._jobstore_alias, times)
            )
            await tenure.ended(job.id, times[-1], None)
        except Exception as error:
            await tenure.ended(job.id, times[-1], FAILED, safe_repr(error, 200))
            raise

    # -- listeners, which may be called in any thread ------------------------------------------------------

    def _job_changed(self, event: JobEvent) -> None:
        if event.code == EVENT_JOB_REMOVED:
            self._unrecorded.pop(event.job_id, None)
        if (tenure := self._tenure) is not None and event.job_id != self._moving:
            self._on_loop(lambda: self._spawn(self._follow(tenure, event.job_id)))

    def _all_removed(self, event: object) -> None:
        if (tenure := self._tenure) is not None:
            self._on_loop(lambda: self._spawn(self._sweep(tenure)))

    def _run_ended(self, event: JobExecutionEvent) -> None:
        error = None if event.exception is None else safe_repr(event.exception, 200)
        if event.code == EVENT_JOB_MISSED:
            error = "it was not run, because it was later than its misfire_grace_time"

        def record(tenure: Tenure) -> None:
            task = self._spawn(
                tenure.ended(event.job_id, event.scheduled_run_time, FAILED if error else OK, error)
            )
            self._results.add(task)
            task.add_done_callback(self._results.discard)

        if (tenure := self._tenure) is not None:
            self._on_loop(record, tenure)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()):
            log.error(
                "the scheduler %r has failed to take over or to start a job", self._name, exc_info=error
            )

    # -- the hooks of `BaseScheduler` ----------------------------------------------------------------------

    def _configure(self, config: dict[str, Any]) -> None:
        defaults = {"misfire_grace_time": MISFIRE_GRACE_S, **config.get("job_defaults", {})}
        super()._configure({**config, "job_defaults": defaults})

    def _process_jobs(self) -> float | None:
        if self._tenure is None or not self._tenure.claim.valid():
            return None  # sleep until `_take_over`
        wait_s: float | None = super()._process_jobs()
        return wait_s

    def _lookup_executor(self, alias: str) -> "_RecordingExecutor":
        return _RecordingExecutor(self, super()._lookup_executor(alias))


class _RecordingExecutor:
    """Passes a job on to an executor when its run has been recorded."""

    def __init__(self, scheduler: Scheduler, executor: Any) -> None:
        self._scheduler = scheduler
        self._executor = executor
        self.shutdown = executor.shutdown

    def submit_job(self, job: Job, run_times: list[datetime]) -> None:
        scheduler = self._scheduler
        assert scheduler._tenure is not None
        scheduler._spawn(scheduler._submit(scheduler._tenure, self._executor, job, run_times))


def _declaration(job: Job) -> Declaration:
    words = _times(job.trigger)
    return Declaration(f"{words}, {job.coalesce}, {job.misfire_grace_time}", words)


def _times(trigger: Any) -> str:
    """The times of a trigger, without what differs between the processes of one program."""
    if parts := getattr(trigger, "triggers", None):
        return f"{type(trigger).__name__}[{', '.join(map(_times, parts))}]"
    words, start = in_words(trigger), getattr(trigger, "start_date", None)
    if not isinstance(trigger, IntervalTrigger) and hasattr(trigger, "timezone"):
        words += f" {trigger.timezone}"
    if isinstance(start, datetime):
        # One with a fraction of a second was read from the clock, as the default is.
        return (
            words if start.microsecond else f"{words} from {time_of(start.timestamp()):%Y-%m-%d %H:%M:%S} UTC"
        )
    # A calendar interval starts today by default.
    return (
        f"{words} from {start}"
        if isinstance(start, date) and start > datetime.now(trigger.timezone).date()
        else words
    )


async def _next_run(job: Job, record: JobRecord, now: datetime) -> datetime | None:
    """The time with which a job that has a record goes on; None if it has no more."""
    own, last, trigger = job.next_run_time, time_of(record.done), job.trigger
    if isinstance(trigger, DateTrigger):
        return own if own > last else None
    soonest = trigger.get_next_fire_time(now, now + TICK)
    if not _declaration(job).continues(record):
        if own < now or record.reset:
            own = trigger.get_next_fire_time(None, now)
            if (
                isinstance(trigger, IntervalTrigger)
                and job.trigger.start_date.microsecond
                and own
                and soonest
            ):
                own = min(own, soonest)  # its start may be from the clock that was ahead
        return own if own is None or own > last else await _first_after(job, last, now)
    # A first time that is later than this process would have it is from a clock that was ahead.
    if record.due is not None and record.done < record.due <= max(own, soonest or own).timestamp() + AHEAD_S:
        due = time_of(record.due).astimezone(now.tzinfo)
        return due if due > now else await _first_after(job, due, now, [due])
    following = await _first_after(job, last, now) if record.done else None
    return following or (own if own > last else None)


async def _run_before_end(job: Job, record: JobRecord, now: datetime) -> datetime | None:
    """The time with which a job goes on that has none in this process; None if it is paused or over.

    An interval begins anew in each process, so its first time may be after its `end_date` while the recorded one is not.
    """
    end, times = getattr(job.trigger, "end_date", None), _declaration(job)
    if not isinstance(end, datetime) or job.trigger.get_next_fire_time(None, now) is not None:
        return None
    if record.declared == UNKNOWN and times.continues(record):
        return await _first_after(job, time_of(record.done), now)
    if record.declared != times.text or record.due is None or not record.done < record.due <= end.timestamp():
        return None
    due = time_of(record.due).astimezone(now.tzinfo)
    if due > now:
        return due
    return await _first_after(job, due, now, [due]) if times.continues(record) else None


async def _first_after(
    job: Job, last: datetime, now: datetime, missed: Sequence[datetime] = ()
) -> datetime | None:
    """The first time of a job after `last`, or the first of the latest `CATCH_UP_LIMIT` that are due, with those `missed` before."""
    due: deque[datetime] = deque(missed, maxlen=CATCH_UP_LIMIT)
    at: datetime | None = last
    later = max(now, last + TICK)  # from an earlier time, a trigger would find the last run again
    while (at := job.trigger.get_next_fire_time(at, later)) is not None and at <= now:
        due.append(at)
        await asyncio.sleep(0)  # there may be millions, and the node needs the loop to keep its session
    return due[0] if due else at
