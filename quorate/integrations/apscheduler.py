"""An APScheduler 3 scheduler that runs its jobs in only one of the processes that have it. Needs `quorate[apscheduler]`.

    scheduler = Scheduler("reports")
    scheduler.add_job(send_report, "cron", hour=7, id="daily-report")

    async with quorate.Node(store=DATABASE_URL, topology="none") as node:
        await scheduler.open(node)
        ...
        await scheduler.close()

`docs/integrations.md` says which runs may be lost.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Coroutine
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any

from apscheduler.events import (
    EVENT_JOB_ADDED,
    EVENT_JOB_MAX_INSTANCES,
    EVENT_JOB_REMOVED,
    JobEvent,
    JobSubmissionEvent,
)
from apscheduler.executors.base import MaxInstancesReachedError
from apscheduler.job import Job
from apscheduler.jobstores.base import JobLookupError
from apscheduler.schedulers.asyncio import AsyncIOScheduler

from quorate.core import ConfigError
from quorate.node import Node

from .tenure import Tenure, compete

log = logging.getLogger("quorate.integrations")

MISFIRE_GRACE_S = 60  # APScheduler's own default, 1 s, would drop the runs that come due during a takeover
CATCH_UP_LIMIT = 100  # runs of one job that a new owner makes up for


class Scheduler(AsyncIOScheduler):  # type: ignore[misc]  # APScheduler ships no types
    """An `AsyncIOScheduler` that starts jobs only while it owns `name` in the cluster. `options` are those of its base class.

    Every process adds the same jobs, each with an `id`, to a job store of its own. Use `open` and `close` in place of `start` and
    `shutdown`. `misfire_grace_time` is 60 s by default.
    """

    def __init__(self, name: str, **options: Any) -> None:
        self._name = name
        self._open = False
        self._tenure: Tenure | None = None
        self._last_runs: dict[str, datetime] = {}  # at the takeover, of jobs that have not been added yet
        self._unrecorded: dict[
            str, tuple[Any, Job, list[datetime]]
        ] = {}  # runs that were due when the name was lost
        self._tasks: set[asyncio.Task[None]] = set()
        super().__init__(**options)

    async def open(self, node: Node) -> None:
        """Start as a standby, on the event loop of an open node. Returns without waiting for the name."""
        super().start()
        self._on_loop = (
            asyncio.get_running_loop().call_soon_threadsafe
        )  # a scheduler may be used from any thread
        self._open = True
        self.add_listener(self._added, EVENT_JOB_ADDED)
        self.add_listener(lambda event: self._unrecorded.pop(event.job_id, None), EVENT_JOB_REMOVED)
        self._spawn(compete(node, self._name, self._take_over))

    async def close(self) -> None:
        """Release the name and shut down. As with `shutdown`, running `async def` jobs are cancelled."""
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
        self._last_runs = await tenure.last_runs()
        unrecorded = [run for run in list(self._unrecorded.values()) if self._is_passed_over(*run[1:])]
        self._unrecorded.clear()
        for job in self.get_jobs():
            await self._continue(job.id)
        self._tenure = tenure
        for run in unrecorded:
            self._spawn(self._submit(tenure, *run))
        self.wakeup()

    def _is_passed_over(self, job: Job, times: list[datetime]) -> bool:
        """Whether the schedule has moved past a run that was not recorded, and no record leads back to it."""
        last, scheduled = self._last_runs.get(job.id), self.get_job(job.id)
        if scheduled is None:  # that was its last run
            return last is None or last < times[-1]
        return last is None and scheduled.next_run_time is not None  # unless it is paused

    def _added(self, event: JobEvent) -> None:
        if event.job_id in self._last_runs:
            self._on_loop(lambda: self._spawn(self._continue(event.job_id)))

    async def _continue(self, id: str) -> None:
        job, last = self.get_job(id), self._last_runs.pop(id, None)
        if job is None or job.next_run_time is None or last is None:
            return
        following = await _first_after(job, last, datetime.now(self.timezone))
        with suppress(JobLookupError):  # the application has removed it meanwhile
            if following is not None:
                job.modify(next_run_time=following)
            elif job.next_run_time <= last:
                job.remove()

    async def _submit(self, tenure: Tenure, executor: Any, job: Job, times: list[datetime]) -> None:
        if not await tenure.record(job.id, times[-1]):
            if not tenure.claim.valid():
                self._unrecorded[job.id] = executor, job, times
            return
        try:
            executor.submit_job(job, times)
        except MaxInstancesReachedError:
            log.warning("the job %s is not run for %s: it is still running", job.id, times[-1])
            self._dispatch_event(
                JobSubmissionEvent(EVENT_JOB_MAX_INSTANCES, job.id, job._jobstore_alias, times)
            )

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._ended)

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


async def _first_after(job: Job, last: datetime, now: datetime) -> datetime | None:
    """The first time of a job after `last`, or the first of the latest `CATCH_UP_LIMIT` that are due."""
    due: deque[datetime] = deque(maxlen=CATCH_UP_LIMIT)
    at: datetime | None = last
    later = max(
        now, last + timedelta(microseconds=1)
    )  # from an earlier time, a trigger would find the last run again
    while (at := job.trigger.get_next_fire_time(at, later)) is not None and at <= now:
        due.append(at)
        await asyncio.sleep(0)  # there may be millions, and the node needs the loop to keep its session
    return due[0] if due else at
