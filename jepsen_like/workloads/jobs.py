"""The jobs workload: that of the singletons, with ledgers that have a loop and periodic jobs, and calls that are repeated.

What must hold in addition: a job with `missed="all"` runs to its end at least once for each of its times, unless the run is given
up. One with `repeat=False` begins at most once for each time. A run that makes up for missed times gets the latest one, and a job that
skips runs for no time that has passed during a run or without an owner.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import ClassVar, NamedTuple

from quorate.core import Ref, reentrant
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.losses import LostEnd, excusing, lost_ends
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, every, idempotent
from quorate.registry.objects.job_machine import ATTEMPTS, SET_BACK_S

from .context import RunContext
from .singletons import Ledger, LedgerInHalves, LedgerWithoutHandOver, SingletonsWorkload

PERIOD_S = 1
WORK_S = 0.3  # of each run, so that faults strike in the middle of some
LONG_S, LONG_EVERY = 2.2, 8  # some runs outlast two periods
SLACK_S = 0.01  # for a clock that is adjusted a little
AT_LEAST_ONCE, AT_MOST_ONCE, SKIPS = "at least once", "at most once", "skips"
STALE = "stale run"


class Moment(NamedTuple):
    """A reading of both clocks of a node."""

    wall: float
    monotonic: float


def is_stale(time: float, idle_since: Moment, now: Moment) -> bool:
    """Whether a time of the wall clock had passed when a job became idle. If that clock was set far back, its times come again."""
    by_present_clock = now.wall - (now.monotonic - idle_since.monotonic)
    is_set_back = by_present_clock + SET_BACK_S < idle_since.wall
    return time + SLACK_S < (by_present_clock if is_set_back else min(idle_since.wall, now.wall))


class JobLedger(Ledger):
    """A ledger with three jobs. It does its periodic work in `run`, and adds no id twice."""

    def take_over(self, state: list[int] | None) -> None:
        super().take_over(state)
        self._background.cancel()
        self._idle_since: dict[str, Moment] = dict.fromkeys((AT_MOST_ONCE, SKIPS), self._now())

    async def run(self) -> None:
        await self._work()

    @idempotent
    async def enter(self, id_: int) -> int:
        return len(self._ids) if id_ in self._ids else await super().enter(id_)

    @every(PERIOD_S, missed="all")
    async def at_least_once(self, at: datetime) -> None:
        await self.context.sleep(WORK_S)
        self._fired(AT_LEAST_ONCE, at)

    @every(PERIOD_S, missed="once", repeat=False)
    async def at_most_once(self, at: datetime) -> None:
        self._fired(AT_MOST_ONCE, at)
        await self._take_time(AT_MOST_ONCE, at, PERIOD_S)

    @every(PERIOD_S)
    async def skips(self, at: datetime) -> None:
        await self._take_time(SKIPS, at, 0)

    async def _take_time(self, job: str, at: datetime, oldest_s: float) -> None:
        """`at` may be up to `oldest_s` before the end of the last run, or the start of this owner."""
        time = at.timestamp()
        if is_stale(time + oldest_s, self._idle_since[job], self._now()):
            self.context.note("world", STALE, str(self.name), {"job": job, "at": round(time)})
        await self.context.sleep(LONG_S if round(time) % LONG_EVERY == 0 else WORK_S)
        self._idle_since[job] = self._now()

    def _now(self) -> Moment:
        clock = self.node.lowlevel.runtime.clock
        return Moment(clock.wall(), clock.monotonic())

    def _fired(self, job: str, at: datetime) -> None:
        self._tell(job)
        self.context.note("world", job, str(self.name), round(at.timestamp()))


class JobsWithoutHandOver(LedgerWithoutHandOver, JobLedger):
    """See the base classes."""


class JobsInHalves(LedgerInHalves, JobLedger):
    """See the base classes."""


class ReentrantLedger(JobLedger):
    """Saves in reentrant calls. If one is cut off, the ledger still hands over its memory, which may be older than the store."""

    def __init__(self) -> None:
        super().__init__()
        self._turn = asyncio.Lock()

    @idempotent
    @reentrant
    async def enter(self, id_: int) -> int:
        async with self._turn:
            return await super().enter(id_)


class JobsWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "jobs"
    doc = "as singletons, but with loops, periodic jobs, idempotent calls, and siblings that are kept apart"
    ledger: ClassVar[type[Ledger]] = JobLedger
    keys: ClassVar[tuple[str, ...]] = ("ledger/0",)
    others: ClassVar[Mapping[str, type[Ledger]]] = {
        "ledger/1": ReentrantLedger,
        "ledger/2": JobsWithoutHandOver,
        "ledger/3": JobsInHalves,
    }

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        return await node.singletons.ensure(Name(self._kinds[key], key), apart="ledgers", timeout_s=timeout_s)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        return [*verdicts, check_jobs(context.history)], windows


class _Run(NamedTuple):
    """The note of a run, whose value is its time, and the first effect of its owner. The job's record is written between them."""

    owned: Op
    noted: Op


def check_jobs(history: History) -> Verdict:
    """Check that no time of a job was left out or repeated, unless the database has lost the record that prevents it."""
    losses, jobs = lost_ends(history), _runs_by_job(history)
    problems = [
        f"{op.key}: the job {op.value['job']!r} has run for the old time {op.value['at']}"
        for op in history.notes(STALE)
    ]
    excused: list[str] = []
    for (job, key), runs in jobs.items():
        found = _repeated(runs, losses) if job == AT_MOST_ONCE else _left_out(runs, losses, history)
        for text, lost in found:
            (excused if lost else problems).append(f"{key}: {text}")
    total = sum(map(len, jobs.values()))
    summary = f"{total:,} runs of jobs, none left out or repeated against its settings"
    return judge("jobs", problems, total, summary + excusing(losses, excused))


def _runs_by_job(history: History) -> dict[tuple[str, str | None], list[_Run]]:
    jobs: dict[tuple[str, str | None], list[_Run]] = {}
    first: dict[tuple[str | None, int], Op] = {}  # by ledger and fence
    owned: dict[str | None, Op] = {}
    for op in history:
        if op.f == "effect":
            owned[op.key] = first.setdefault((op.key, op.value["fence"]), op)
        elif op.f.endswith(" once"):
            jobs.setdefault((op.f, op.key), []).append(_Run(owned.get(op.key, op), op))
    return jobs


def _repeated(runs: Sequence[_Run], losses: Sequence[LostEnd]) -> Iterator[tuple[str, bool]]:
    """Yield each repetition, and whether the record of the run before it may be lost."""
    by_time: dict[int, list[_Run]] = {}
    for run in runs:
        at = run.noted.value
        if earlier := by_time.setdefault(at, []):
            lost = any(loss.overlaps(*earlier[-1]) and loss.note.index < run.owned.index for loss in losses)
            yield f"the job that may not be repeated began {len(earlier) + 1} times for the time {at}", lost
        earlier.append(run)


def _left_out(
    runs: Sequence[_Run], losses: Sequence[LostEnd], history: History
) -> Iterator[tuple[str, bool]]:
    """Yield each missing time, and whether the job began anew after it, because even its first record may be lost."""
    first = runs[0]
    for loss in losses:
        if loss.overlaps(*first):
            first = next((run for run in runs if loss.note.index < run.owned.index), first)
    times = {run.noted.value for run in runs}
    for at in sorted(set(range(runs[0].noted.value, max(times), PERIOD_S)) - times):
        if not _may_be_given_up(at, runs, history):
            yield f"the job has left out the time {at}", at < first.noted.value


def _may_be_given_up(at: int, runs: Sequence[_Run], history: History) -> bool:
    """Whether enough owners have ended between the runs before and after this time. An attempt may end before its first line."""
    before = next(run.noted for run in reversed(runs) if run.noted.value < at)
    after = next(run.noted for run in runs if run.noted.value > at)
    fences = {
        op.value["fence"]
        for op in history.notes("effect")
        if op.key == before.key and before.index < op.index < after.index
    }
    return len(fences) >= ATTEMPTS
