"""Starts the partitions that have work at their recorded times, although no message asks for them.

The leader does that. It reads all it needs from the store, so a new leader carries on.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from quorate.consensus import Event, KeyValue, Store, Watch
from quorate.core import Backlog, Clock, sleep
from quorate.registry.records.hint import IMMEDIATELY, Hint
from quorate.registry.records.keys import (
    PARTITION,
    WANTS,
)
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.timetable import UNDER_WAY_S, Budget, Timetable

from .partition_machine import PartitionMachine

UNDER_WAY = 64  # starts at recorded times
START_AGAIN_S = 1.0
LOOK_S = 0.05


@dataclass(eq=False, slots=True)
class _Start:
    name: bytes
    hint: Hint
    is_for_a_time: bool

    def left_s(self, now: float) -> float:
        return self.hint.left_s(now)


class Released:
    """`start(name)` has a partition run."""

    def __init__(
        self,
        machine: PartitionMachine,
        store: Store,
        clock: Clock,
        transport: SingletonTransport,
        budget: Budget,
        start: Callable[[bytes], Awaitable[object]],
    ) -> None:
        self._machine, self._directory = machine, machine.directory
        self._store, self._clock = store, clock
        self._start = start
        self._timetable = Timetable[_Start](
            clock, budget, UNDER_WAY, lambda one: transport.task(self._begin(one))
        )
        self._starts: dict[bytes, list[_Start]] = {}
        self._backlog = Backlog(clock)
        self._watch: Watch | None = None  # while this node leads

    def look(self) -> None:
        """Call this periodically."""
        store, directory = self._store, self._directory
        if not (store.leads() and directory.current and directory.released_kinds):
            self.close()
        elif self._watch is None:
            self._watch = store.watch(WANTS + PARTITION, self._changed)
            self._backlog.add(self._consider, store.peek_range(WANTS + PARTITION).value)

    def close(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch, self._starts = None, {}
            self._timetable.clear()

    def _changed(self, events: Sequence[Event]) -> None:
        self._backlog.add(self._consider, events)

    def _consider(self, record: KeyValue | Event) -> None:
        """The hint stands for durations and for times of day, so it is due by either clock."""
        name = record.key.removeprefix(WANTS)
        for one in self._starts.pop(name, ()):
            self._timetable.remove(one)
        if (hint := self._machine.next_start(name)) is None or self._watch is None:
            return
        self._starts[name] = [_Start(name, hint, is_for_a_time) for is_for_a_time in (False, True)]
        for one in self._starts[name]:
            self._timetable.add(one)

    async def _begin(self, one: _Start) -> None:
        name = one.name
        if one in self._starts.get(name, ()):
            for other in self._starts.pop(name):
                self._timetable.remove(other)
            await self._start(name)
            waits = self._directory.is_released_in_store(name)
            if waits and self._watch is not None and name not in self._starts:  # the directory was behind
                again = _Start(name, Hint(IMMEDIATELY), False)
                self._starts[name] = [again]
                self._timetable.add(again, START_AGAIN_S)
            until = self._clock.monotonic() + UNDER_WAY_S  # most of the work is its host's
            while name not in self._directory.owners and self._clock.monotonic() < until:
                await sleep(self._clock, LOOK_S)
        self._timetable.done(one)
