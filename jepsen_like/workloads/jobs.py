"""The jobs workload: that of the singletons, with ledgers that have a loop and periodic jobs, and calls that are repeated.

What must hold in addition: a job with `missed="all"` runs to its end at least once for each of its times, and one with
`repeat=False` begins at most once for each.
"""

import asyncio
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import ClassVar

from quorate.core import Ref, reentrant
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.losses import LostEnd, excusing, lost_ends
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, every, idempotent

from .context import RunContext
from .singletons import Ledger, LedgerInHalves, LedgerWithoutHandOver, SingletonsWorkload

PERIOD_S = 1
WORK_S = 0.3  # of each run, so that faults strike in the middle of some


class JobLedger(Ledger):
    """A ledger with two jobs. It does its periodic work in `run`, and adds no id twice."""

    def take_over(self, state: list[int] | None) -> None:
        super().take_over(state)
        self._background.cancel()

    async def run(self) -> None:
        await self._work()

    @idempotent
    async def enter(self, id_: int) -> int:
        return len(self._ids) if id_ in self._ids else await super().enter(id_)

    @every(PERIOD_S, missed="all")
    async def at_least_once(self, at: datetime) -> None:
        await self.context.sleep(WORK_S)
        self._fired("at least once", at)

    @every(PERIOD_S, missed="once", repeat=False)
    async def at_most_once(self, at: datetime) -> None:
        self._fired("at most once", at)
        await self.context.sleep(WORK_S)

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


def check_jobs(history: History) -> Verdict:
    """Check that no time of a job was left out or repeated, unless the database has lost the record that prevents it."""
    losses = lost_ends(history)
    problems: list[str] = []
    excused: list[str] = []
    owned: dict[tuple[str | None, int], Op] = {}  # the first effect under each fence
    began: dict[str | None, Op] = {}  # the same, of each ledger's present owner
    last: dict[tuple[str | None, int], tuple[Op, Op]] = {}  # by ledger and time: `began`, and the run
    for op in history:
        if op.f == "effect":
            began[op.key] = owned.setdefault((op.key, op.value["fence"]), op)
        elif op.f == "at most once":
            if (earlier := last.get((op.key, op.value))) is not None:
                if any(loss.overlaps(*earlier) and loss.note.index < op.index for loss in losses):
                    excused.append(f"a second run for {op.value} in {op.key}")
                else:
                    problems.append(
                        f"{op.key}: the job that may not be repeated began again for the time {op.value}"
                    )
            last[op.key, op.value] = began.get(op.key, op), op
    ended = history.notes("at least once")
    for key in dict.fromkeys(op.key for op in ended):
        runs = [op for op in ended if op.key == key]
        first = _first_kept(runs, losses)
        times = {op.value for op in runs}
        for at in sorted(set(range(runs[0].value, max(times), PERIOD_S)) - times):
            if at < first.value:
                excused.append(f"no run for {at} in {key}")
            else:
                problems.append(f"{key}: the job has left out the time {at}")
    total = len(ended) + len(history.notes("at most once"))
    summary = f"{total:,} runs of jobs, none left out or repeated against its settings"
    return judge("jobs", problems, total, summary + excusing(losses, excused))


def _first_kept(runs: Sequence[Op], losses: Sequence[LostEnd]) -> Op:
    """Return the run with which a job began for good. If the database loses all its records, it begins anew."""
    first = runs[0]
    for loss in losses:
        until_s = loss.note.time_s + 2 * WORK_S  # a run that has begun can end after the failover
        if loss.since_s <= first.time_s <= until_s:
            first = next((op for op in runs if op.time_s > until_s), first)
    return first
