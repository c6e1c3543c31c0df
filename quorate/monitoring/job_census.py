"""Counts the jobs of the cluster by their state, for metrics, without blocking the event loop."""

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from quorate.consensus import KeyValue, Store
from quorate.core import Backlog, Clock
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import JOBS, SCHEDULED
from quorate.registry.records.statuses import PAUSED
from quorate.registry.records.troubles import REPEATED

if TYPE_CHECKING:
    from quorate.registry import JobStatus

NAMED = 100  # jobs that are late, have failed or are cut short each time, and as many others


@dataclass(slots=True)
class JobCounts:
    """All jobs are counted, and the first ones are listed. One that is paused has not failed."""

    total: int = 0
    late: int = 0
    failed: int = 0
    paused: int = 0
    troubled: "list[JobStatus]" = field(default_factory=list)
    others: "list[JobStatus]" = field(default_factory=list)

    def add(self, status: "JobStatus") -> None:
        paused = status.state == PAUSED
        self.total += 1
        self.late += status.late
        self.failed += status.failed and not paused
        self.paused += paused
        troubled = status.late or status.failed or status.cut_short >= REPEATED
        listed = self.troubled if troubled and not paused else self.others
        if len(listed) < NAMED:
            listed.append(status)


class JobCensus:
    """Reads this node's copy of the store."""

    def __init__(self, store: Store, directory: Directory, clock: Clock) -> None:
        self._store = store
        self._directory = directory
        self._clock = clock
        self._backlog = Backlog(clock)
        self._last: JobCounts | None = None

    def read(self) -> JobCounts | None:
        """Count again. If that takes more than one turn of the loop, return the last complete count, if there is one."""
        if self._backlog.empty:
            counts = JobCounts()

            def count(item: KeyValue) -> None:
                from quorate.registry.records.job_statuses import statuses_in

                for status in statuses_in(self._directory, item, self._clock.wall()):
                    counts.add(status)

            for prefix in (JOBS, SCHEDULED):
                self._backlog.add(count, self._store.peek_range(prefix).value)
            self._backlog.add(self._completed, [counts])
        return self._last

    async def fresh(self) -> JobCounts | None:
        """Like `read`, but wait for the end of the count."""
        self.read()
        self._backlog.add(asyncio.Event.set, [counted := asyncio.Event()])
        await counted.wait()
        return self._last

    def _completed(self, counts: JobCounts) -> None:
        self._last = counts
