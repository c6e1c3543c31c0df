"""Runs one job of a singleton at its times. The shell of `job_machine.py`.

Each job has a process beside the handlers of its singleton, and never two runs at a time. The store gets the result of a run only
when the state that the run has changed is saved.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, suppress
from datetime import datetime
from math import inf
from typing import NamedTuple, Protocol

from quorate.core import CallerError, Exit, Kernel, Pid, QuorateError, current_log, timeout
from quorate.core.goals import reachable
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.runtime.signatures import signature
from quorate.core.runtime.timers import call_routinely
from quorate.core.servers.offshoots import PART, Offshoots, end_part
from quorate.core.values.pid import NORMAL
from quorate.registry.logs import LOGGER
from quorate.registry.records.job_records import (
    FAILED,
    GIVEN_UP,
    INTERRUPTED,
    OK,
    TIMED_OUT,
    JobRecord,
    Outcome,
    Run,
)
from quorate.registry.records.troubles import stored_text

from .children import ChildFailed
from .crontab import local_time
from .job_machine import ATTEMPTS, JobMachine
from .schedule import Interrupted, LeaseLapsed, Predecessor, Schedule, Work, awaited_task

WAIT_S = 60.0  # at most, before the wall clock is read again, because it may have been set
PUT_BACK_S = 1.0  # by which a stop is delayed at most, to record that it has cancelled a run
CANCEL_S = 5.0  # before a run that has timed out is cancelled again
WARN_S = 600.0  # between two warnings that a job is slow
# A job that skips, and has a shorter period, is only reported so often. There may be thousands of partitioned singletons.
REPORT_S, PARTITIONED_REPORT_S = 10.0, 300.0


class Records(Protocol):
    """The records of a singleton's jobs, which outlast its node."""

    def get(self, job: str) -> JobRecord | None: ...

    async def change(self, job: str, change: Callable[[JobRecord | None], JobRecord]) -> JobRecord | None:
        """Store `change(record)`, which may be called several times, and return what the store has. Raises `ClaimLost`."""
        ...

    def watched(self, changed: Callable[[], None]) -> AbstractContextManager[None]: ...

    def begins(self) -> None:
        """For the harness: a run begins."""

    def count(self, result: str) -> None:
        """For the metrics: a run has ended."""


class Job(NamedTuple):
    """What a runner needs of its singleton."""

    name: str  # in the records
    label: str  # in the log
    command: str  # the arguments by which `quorate jobs` names it
    partitioned: bool
    method: Callable[..., Awaitable[object]]
    save: Callable[[], Awaitable[None]]  # makes the changes of a run durable
    stop_children: Callable[[], Awaitable[None]]
    predecessor: Predecessor
    is_debugged: Callable[[], bool] | None = None  # while it is true, a run has no time limit
    has_ended: Callable[[], bool] = lambda: False  # its singleton's process
    verify: Callable[[], None] = lambda: None  # raises if the run must not count as done
    verify_changes: Callable[[], None] = lambda: None  # likewise, but the error fails only this run


class JobRunner:
    """`pid` is the process in which `run` is called."""

    def __init__(
        self, job: Job, schedule: Schedule, records: Records, work: Work, kernel: Kernel, pid: Pid
    ) -> None:
        self._job = job
        self._schedule = schedule
        self._records = records
        self._work = work
        self._kernel = kernel
        self._clock = clock = kernel.clock
        self._log = current_log(LOGGER, job.label)
        report_s = PARTITIONED_REPORT_S if job.partitioned else REPORT_S
        self._machine = JobMachine(schedule, str(pid), pid.node, clock.wall(), report_s)
        self._takes_time = bool(signature(job.method).parameters)
        self._changed = asyncio.Event()
        self._report: asyncio.Task[object] | None = None
        # The first run of a sampled job is counted too, so that one that always ends its node is noticed.
        self._trusted = job.partitioned
        self._told_ahead = False
        self._told_slow_at = -inf

    async def run(self) -> None:
        """Run the job at its times, for ever."""
        machine, work = self._machine, self._work
        if doubt := self._schedule.doubt(self._clock.wall()):
            self._log.warning("the job %s: %s", self._job.label, doubt)
        with self._records.watched(self._changed.set):
            while True:
                await work.released()
                self._changed.clear()
                now, stored = self._clock.wall(), self._records.get(self._job.name)
                record = machine.settled(stored, now)
                if record != stored:
                    await self._change(lambda settled, now: settled)
                    self._tell_of_interruption(stored, record, now)
                    continue
                self._tell_if_ahead(record, now)
                if (run := machine.next(record, now)) is None:
                    await self._wait(machine.next_time(record) - now)
                    continue
                if machine.may_be_in_flight(record) and (delay_s := self._job.predecessor.delay_s()):
                    await self._wait(delay_s)
                    continue
                counts = machine.counts(record, run) or not self._trusted
                try:
                    await work.do(self._counted(run) if counts else self._sampled(record, run))
                except LeaseLapsed:
                    machine.forget_run()

    async def _wait(self, seconds: float) -> None:
        timer = call_routinely(self._clock, WAIT_S, self._changed.set, seconds)
        try:
            await self._changed.wait()
        finally:
            timer.cancel()

    async def _change(self, change: Callable[[JobRecord, float], JobRecord]) -> JobRecord | None:
        """A command may have changed the record, so each try begins with what the store has."""
        machine, now = self._machine, self._clock.wall()
        return await self._records.change(
            self._job.name, lambda stored: change(machine.settled(stored, now), now)
        )

    async def _counted(self, run: Run) -> None:
        machine = self._machine

        def begun(record: JobRecord, now: float) -> JobRecord:
            return machine.begun(record, run, now) if machine.next(record, run.began) == run else record

        try:
            record = await self._change(begun)
            if record is None or record.run != run:
                return
            result, error = await self._call(run)
            await self._job.save()
        except asyncio.CancelledError, Interrupted:
            if self._work.held and not self._job.has_ended():  # by an orderly move or stop
                reachable("jobs: a stop has cancelled a run")
                with suppress(TimeoutError, QuorateError):
                    async with timeout(self._clock, PUT_BACK_S):
                        await self._change(lambda record, now: machine.put_back(record, run, now))
            raise
        self._records.count(result)
        await self._change(lambda record, now: machine.ended(record, run, result, _in_words(error), now))
        self._trusted = True
        _pass_on(error)

    async def _sampled(self, record: JobRecord, run: Run) -> None:
        """Make a run without waiting for the store."""
        machine = self._machine
        result, error = await self._call(run)
        self._records.count(result)
        now = self._clock.wall()
        outcome = machine.outcome(run, result, _in_words(error), now)
        if (self._report is None or self._report.done()) and machine.worth_reporting(record, outcome, now):
            self._report = asyncio.ensure_future(self._reporting(outcome))
        _pass_on(error)

    async def _reporting(self, outcome: Outcome) -> None:
        # A report only informs, and a state that cannot be saved ends its singleton.
        with suppress(QuorateError, RuntimeError):
            await self._job.save()
            await self._change(lambda record, now: self._machine.reported(record, outcome, now))

    async def _call(self, run: Run) -> tuple[str, BaseException | None]:
        """Call the job, and return its result. Raises `Interrupted`."""
        try:
            return await self._result_of(run)
        except BaseException:  # the job's own errors are results
            self._job.predecessor.interrupted()
            raise

    async def _result_of(self, run: Run) -> tuple[str, BaseException | None]:
        at = local_time(run.at, self._schedule.zone)
        limit_s = self._schedule.timeout_s
        patience_s = limit_s or self._schedule.period_at(run.at)
        part, who = Offshoots(), f"the run of the job {self._job.label}"
        with awaited_task(self._invoked(at, part)) as task:
            if not await self._ends(task, patience_s, self._job.is_debugged):
                if limit_s is not None:
                    reachable("jobs: a run has timed out")
                    await self._cancel(task)
                    await end_part(part, who)
                    return self._failed(TIMED_OUT, TimeoutError(f"it has not ended within {limit_s:g} s"))
                self._tell_if_slow(at, patience_s)
                await asyncio.wait([task])
        cancelled = RuntimeError("it was cancelled, or something that it has awaited")
        error = cancelled if task.cancelled() else task.exception()
        if isinstance(error, Interrupted):
            raise error
        if error is None or (isinstance(error, Exit) and error.reason == NORMAL):
            return OK, None
        await end_part(part, who)
        return self._failed(FAILED, error.error if isinstance(error, CallerError) else error)

    async def _invoked(self, at: datetime, part: Offshoots) -> None:
        PART.set(part)
        self._records.begins()
        await (self._job.method(at) if self._takes_time else self._job.method())
        try:
            self._job.verify()
        except RuntimeError as error:
            raise Exit(error) from error  # otherwise all later runs would fail for this one
        self._job.verify_changes()

    async def _ends(
        self, task: "asyncio.Task[None]", within_s: float, is_debugged: Callable[[], bool] | None = None
    ) -> bool:
        limit = TimeLimit(self._kernel, within_s)

        def has_time() -> bool:
            return limit.is_extended() or (is_debugged is not None and is_debugged())

        with suppress(TimeoutError):
            async with timeout(self._clock, limit.left_s(), has_time):
                await asyncio.wait([task])
        return task.done()

    async def _cancel(self, task: "asyncio.Task[None]") -> None:
        """Wait until nothing is left of a run, because the next one must not overlap it."""
        task.cancel()
        if not await self._ends(task, CANCEL_S):
            self._log.error(
                "the job %s has timed out, but goes on although it was cancelled. No other run begins until it ends",
                self._job.label,
            )
        while task.cancel():
            await self._ends(task, CANCEL_S)
        if not task.cancelled():
            task.exception()
        await self._job.stop_children()

    # The log

    def _failed(self, result: str, error: BaseException) -> tuple[str, BaseException]:
        text = "the job %s has failed, and runs again at its next time"
        if result == TIMED_OUT or (isinstance(error, ChildFailed) and error.__cause__ is None):
            self._log.error(f"{text}: %s", self._job.label, error)
        else:
            self._log.error(text, self._job.label, exc_info=error)
        return result, error

    def _tell_if_slow(self, at: datetime, period_s: float) -> None:
        if (now := self._clock.monotonic()) >= self._told_slow_at + WARN_S:
            self._told_slow_at = now
            self._log.warning(
                "the run of the job %s for %s takes longer than its period of %g s. No other run begins until it ends. "
                "If it may hang, give the job a timeout_s",
                self._job.label,
                at,
                period_s,
            )

    def _tell_of_interruption(self, before: JobRecord | None, after: JobRecord, now: float) -> None:
        run = None if before is None else before.run
        if before is None or run is None or run.runner is None or after.run == run or before.reset:
            return
        text = "the run of the job %s for %s was interrupted: its singleton or its node %s has ended. %s"
        facts = self._job.label, local_time(run.at, self._schedule.zone), before.node
        given_up = after.last is not None and after.last.result == GIVEN_UP and after.run is None
        self._records.count(GIVEN_UP if given_up else INTERRUPTED)
        if given_up:
            reachable("jobs: a run is given up")
            self._log.error(text, *facts, f"It is given up after {run.attempt} attempts")
        elif after.run is None:
            reachable("jobs: an interrupted run is not repeated")
            self._log.warning(text, *facts, "It is not repeated")
        else:
            reachable("jobs: an interrupted run is repeated")
            delay_s = max(after.not_before - now, self._job.predecessor.delay_s())
            then = f"Attempt {run.attempt + 1} of {ATTEMPTS} follows in {delay_s:.0f} s"
            self._log.warning(text, *facts, then)

    def _tell_if_ahead(self, record: JobRecord, now: float) -> None:
        ahead_s, told = record.ahead_s(now), self._told_ahead
        self._told_ahead = bool(ahead_s)
        if ahead_s and not told:
            self._log.warning(
                "the job %s has run for times that are %.0f s ahead of this node's clock. %s. Check the clocks of all nodes. "
                "If they are right, use `quorate jobs reset %s`",
                self._job.label,
                ahead_s,
                "It goes by this clock until then"
                if record.behind
                else "It waits until then, so that it does not run twice",
                self._job.command,
            )


def _in_words(error: BaseException | None) -> str | None:
    if error is None:
        return None
    return str(error) if isinstance(error, ChildFailed) else stored_text(error)


def _pass_on(error: BaseException | None) -> None:
    """`raise Exit(reason)` ends the singleton on purpose, once the run is recorded."""
    if isinstance(error, Exit):
        raise error
