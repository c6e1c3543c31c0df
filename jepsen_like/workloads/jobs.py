"""The jobs workload: that of the singletons, with ledgers that have a loop and periodic jobs, and calls that are repeated.

What must hold in addition: a job with `missed="all"` runs to its end at least once for each of its times, and one with
`repeat=False` begins at most once for each.
"""

import asyncio
from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from typing import ClassVar

from quorate.core import Ref, reentrant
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
        fired = Counter((op.f, op.key, op.value) for op in context.history if op.f.endswith(" once"))
        problems = [
            f"{key}: the job that may not be repeated began {count} times for the time {at}"
            for (job, key, at), count in fired.items()
            if job == "at most once" and count > 1
        ]
        for key in self._kinds:
            times = [at for job, name, at in fired if (job, name) == ("at least once", key)]
            missed = set(range(times[0], max(times), PERIOD_S)) - set(times) if times else ()
            problems += [f"{key}: the job has left out the time {at}" for at in sorted(missed)]
        summary = f"{fired.total():,} runs of jobs, none left out or repeated against its settings"
        return [*verdicts, judge("jobs", problems, fired.total(), summary)], windows
