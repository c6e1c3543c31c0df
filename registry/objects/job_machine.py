"""Decides when a job runs, and what its record says afterwards. Pure; `job_runner.py` is its shell. Times are in seconds since 1970.

The shell stores each record that the machine returns, and starts a run only when the store has it as `begun`. Invariants:

* Each scheduled run is for a later time than the one before, and a run by hand is for no scheduled time. So only attempts of the
  same run have an equal `at`. The exceptions are `reset`, a job that may repeat under a clock that is far behind, and sampled jobs.
* A run has at most `ATTEMPTS` attempts that are interrupted. If the job does not repeat, it has one attempt.
* With `missed="all"`, each time of one declaration gets its run, in order.
* A paused job begins only runs that a command has asked for.

A job with `missed="skip"` and a short period is *sampled*: a write for each run would cost more than the run, so only some are reported.
"""

from dataclasses import replace
from math import inf

from quorate.core.goals import reachable
from quorate.registry.records.job_records import GIVEN_UP, INTERRUPTED, JobRecord, Outcome, Run

from .schedule import Schedule

ATTEMPTS = 5
RETRY_S = (0.0, 10.0, 60.0, 300.0)  # the first interruption is rarely the job's fault
CLOCKS_S = 3600.0  # by which the clocks of two nodes may differ
SET_BACK_S = 60.0  # by which a clock may be set back before a job that skips goes by the new time
APART_S = 1e-5  # between a run by hand and any other, so that their `datetime`s differ
BEGUN_S = 1.0  # a node that stops may begin an attempt again, and cancel it immediately. That is no second cancellation
ERROR_CHARACTERS = 500
CUT_SHORT = "its singleton or its node has ended during the run"


def retry_s(interruptions: int) -> float:
    """How long to wait after so many interruptions in a row, from 1 on."""
    return RETRY_S[min(interruptions, len(RETRY_S)) - 1]


class JobMachine:
    """One job, for one owner. `runner` tells its runs from those of all other owners.

    If the job skips missed times, and its period is below `report_s`, it is sampled, and reported about every `report_s` seconds.
    """

    def __init__(
        self, schedule: Schedule, runner: int | str, node: str, now: float, report_s: float = 0.0
    ) -> None:
        self._schedule = schedule
        self._runner = runner
        self._node = node
        self._report_s = report_s
        self._skips = schedule.missed == "skip"
        self._free_since = now  # a job that skips runs only for later times
        self._busy_until = now  # the same, but it does not follow a clock that is set back
        self._reported_at = -inf

    def settled(self, stored: JobRecord | None, now: float) -> JobRecord:
        """The record after all that needs no run: a new declaration, commands, an interrupted run, and a clock that was set."""
        if now >= self._busy_until:
            self._free_since = self._busy_until
        elif self._free_since > now + SET_BACK_S:
            self._free_since = now
        record = self._declared(stored or JobRecord(), now)
        record = self._by_this_clock(self._recovered(self._commanded(record, now), now), now)
        if record == stored and record.sampled and self.next_time(record) <= now + self._report_s:
            return record  # its `due` is that of its last report
        planned = self._planned(record, now)
        return record if record == stored == replace(planned, node=record.node) else planned

    def next(self, record: JobRecord, now: float) -> Run | None:
        """The run that should begin now. The record must be settled."""
        if record.run is not None and record.run.runner is not None:
            return None
        at = self.next_time(record)
        if not record.asked and at > now:
            return None
        if record.run is not None:
            return record.run._replace(attempt=record.run.attempt + 1, began=now, runner=self._runner)
        if record.asked:
            return Run(self._time_by_hand(record, now), 1, now, self._runner, by_hand=True)
        return Run(self._scheduled_time(record, now), 1, now, self._runner)

    def next_time(self, record: JobRecord) -> float:
        """When the next run is due, unless a command asks for one. It may be in the past, or infinite."""
        if record.paused:
            return inf
        if record.run is not None and record.run.runner is None:
            return record.not_before
        return max(self._following(record), record.not_before)

    def may_be_in_flight(self, record: JobRecord) -> bool:
        """False if the record shows that the last run has ended by itself, or that there was none."""
        was_cut_short = record.last is not None and record.last.result in (INTERRUPTED, GIVEN_UP)
        return was_cut_short or record.run is not None or record.sampled is not None

    def begun(self, record: JobRecord, run: Run, now: float) -> JobRecord:
        """The record that counts an attempt."""
        if run.by_hand:
            record = replace(record, by_hand=max(record.by_hand, run.at))
        elif record.run is None:
            record = self._advanced(record, run.at)
        return self._planned(replace(record, run=run, asked=False, not_before=0.0), now)

    def ended(self, record: JobRecord, run: Run, result: str, error: str | None, now: float) -> JobRecord:
        """The record after an attempt has returned, raised or timed out. The job waits for its next time in any case."""
        outcome = self.outcome(run, result, error, now)
        if record.run != run:
            return record
        self._reported_at = now
        return self._planned(replace(record, run=None, last=outcome, interruptions=0, cancellations=0), now)

    def put_back(self, record: JobRecord, run: Run, now: float) -> JobRecord:
        """The record after an orderly move or stop has cancelled an attempt. That one counts only for operators."""
        if record.run != run:
            return record
        record = replace(record, cancellations=record.cancellations + (now - run.began >= BEGUN_S))
        if self._schedule.repeats:
            record = replace(record, run=run._replace(attempt=run.attempt - 1, runner=None))
        else:
            last = Outcome(run.at, INTERRUPTED, "its singleton was moved or stopped", now - run.began)
            record = replace(record, run=None, last=last)
        return self._planned(record, now)

    def forget_run(self) -> None:
        """From now on, a run that this runner has begun counts as that of an earlier owner, and so as interrupted."""
        self._runner = f"{self._runner}'"

    # Runs that are not counted

    def counts(self, record: JobRecord, run: Run) -> bool:
        """Whether the store must have a run before it begins."""
        return record.sampled is None or record.asked or record.interruptions > 0

    def outcome(self, run: Run, result: str, error: str | None, now: float) -> Outcome:
        """A run has ended."""
        self._free_since = self._busy_until = now if run.by_hand else max(now, run.at)
        return Outcome(run.at, result, error and error[:ERROR_CHARACTERS], max(0.0, now - run.began))

    def worth_reporting(self, record: JobRecord, outcome: Outcome, now: float) -> bool:
        """Whether the record is out of date, or has another result."""
        if record.last is None or record.due is None or now >= record.due + self._report_s:
            return True
        return outcome.result != record.last.result and abs(now - self._reported_at) >= self._report_s / 10

    def reported(self, record: JobRecord, outcome: Outcome, now: float) -> JobRecord:
        """The record with a run that was not counted."""
        self._reported_at = now
        if record.last == outcome or record.run is not None or outcome.at <= self._position(record):
            return record
        return self._planned(replace(self._advanced(record, outcome.at), last=outcome, cancellations=0), now)

    # The steps of `settled`

    def _declared(self, record: JobRecord, now: float) -> JobRecord:
        """A job that is new, is back, or has other times or another policy begins with its next time."""
        schedule = self._schedule
        if record.declared == schedule.declared:
            return record
        return JobRecord(
            schedule.declared,
            done=record.done if now < record.done <= now + CLOCKS_S else now,
            last=record.last if record.run is None else Outcome(record.run.at, INTERRUPTED, CUT_SHORT),
            by_hand=record.by_hand,
            paused=record.paused,
            asked=record.asked,
        )

    def _commanded(self, record: JobRecord, now: float) -> JobRecord:
        if record.reset:
            own = record.run if record.run is not None and record.run.runner == self._runner else None
            ahead = record.done > now + SET_BACK_S
            record = replace(record, run=own, interruptions=0, not_before=0.0, gap=None, behind=False)
            record = replace(record, done=now if ahead else max(record.done, now), cancellations=0)
        elif record.restart and self._schedule.missed != "all":
            record = self._advanced(record, max(now, self._position(record)))
        return replace(record, reset=False, restart=False) if record.reset or record.restart else record

    def _recovered(self, record: JobRecord, now: float) -> JobRecord:
        """Deal with a run that an earlier owner has begun, and not ended."""
        run = record.run
        if run is None or run.runner in (None, self._runner):
            return record
        interruptions = record.interruptions + 1
        record = replace(record, interruptions=interruptions, not_before=now + retry_s(interruptions))
        if not self._schedule.repeats:
            return replace(record, run=None, last=Outcome(run.at, INTERRUPTED, CUT_SHORT))
        if run.attempt < ATTEMPTS:
            return replace(record, run=run._replace(runner=None))
        last = Outcome(run.at, GIVEN_UP, f"{CUT_SHORT}, {run.attempt} times")
        return replace(record, run=None, last=last, interruptions=0, not_before=0.0)

    def _by_this_clock(self, record: JobRecord, now: float) -> JobRecord:
        """If the record is far ahead, either clock may be the wrong one. So the job goes by this one, but `done` stays.

        A job that must not repeat does so only for times that were certainly left out, as by a clock that has leapt forward.
        """
        longest_s = retry_s(max(1, record.interruptions))
        if record.not_before > now + longest_s:
            record = replace(record, not_before=now + longest_s)
        if record.behind and record.gap is not None and now >= record.gap[1]:
            record = replace(record, behind=False, gap=None)
        limit_s = SET_BACK_S if self._skips else CLOCKS_S
        if self._position(record) <= now + limit_s:
            return record
        if record.gap is not None and record.gap[0] <= now + limit_s and now < record.gap[1]:
            return replace(record, behind=True, gap=(max(record.gap[0], now), record.gap[1]))
        if self._skips or self._schedule.repeat:
            reachable("jobs: the record is far ahead of the clock")
            return replace(record, behind=True, gap=(now, record.done))
        return record

    # Times

    def _planned(self, record: JobRecord, now: float) -> JobRecord:
        """The record with what it tells operators."""
        due, sampled = self.next_time(record), None
        if self._skips and self._report_s and (period_s := self._schedule.steady_s) < self._report_s:
            sampled = (period_s, self._report_s)
        if record.run is not None and record.run.runner is None and not record.not_before:
            due = record.run.began
        return replace(
            record,
            due=None if due == inf else due,
            schedule=self._schedule.words,
            sampled=sampled,
            node=self._node,
        )

    def _position(self, record: JobRecord) -> float:
        """The time after which the next scheduled run is."""
        return record.gap[0] if record.behind and record.gap is not None else record.done

    def _following(self, record: JobRecord) -> float:
        """The first time that has had no run, and is not skipped."""
        since = max(self._free_since, record.not_before) if self._skips else -inf
        following = self._schedule.after(max(self._position(record), since))
        if record.behind and record.gap is not None and following >= record.gap[1]:
            return self._schedule.after(max(record.done, since))
        return following

    def _scheduled_time(self, record: JobRecord, now: float) -> float:
        first = self._following(record)
        return first if self._schedule.missed == "all" else self._schedule.latest(first, now)

    def _advanced(self, record: JobRecord, at: float) -> JobRecord:
        """The record in which all times up to `at` are dealt with."""
        if record.behind and record.gap is not None and at < record.gap[1]:
            return replace(record, gap=(at, record.gap[1]))
        leaps = at > record.done + CLOCKS_S and self._schedule.after(record.done) < at
        gap = (record.done, at) if leaps else None if record.behind else record.gap
        return replace(record, done=max(record.done, at), gap=gap, behind=False)

    def _time_by_hand(self, record: JobRecord, now: float) -> float:
        at = now if record.by_hand > now + CLOCKS_S else max(now, record.by_hand + APART_S)
        following = self._schedule.after(at - APART_S)
        return following + APART_S if following < at + APART_S else at
