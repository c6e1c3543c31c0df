"""Starts released partitions that no message asks for, at the time of their hints.

Only the leader does that. It reads all it needs from the store, so a new leader carries on where a dead one has stopped.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from quorate.consensus import Event, KeyValue, Watch
from quorate.core import Backlog, sleep
from quorate.registry.due.timetable import UNDER_WAY_S, Timetable
from quorate.registry.records.keys import PARTITION, WANTS
from quorate.registry.shards.site import Site
from quorate.registry.states.hints import IMMEDIATELY, Hint

UNDER_WAY = 64
AGAIN_S = 1.0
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

    def __init__(self, site: Site, start: Callable[[bytes], Awaitable[object]]) -> None:
        self._site = site
        self._start = start
        self._timetable = Timetable[_Start](
            site.clock, site.due, UNDER_WAY, lambda one: site.task(self._begin(one))
        )
        self._starts: dict[bytes, list[_Start]] = {}
        self._backlog = Backlog(site.clock)
        self._watch: Watch | None = None  # while this node leads

    def look(self) -> None:
        """Call this periodically."""
        store, directory = self._site.store, self._site.directory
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
        site, name = self._site, record.key.removeprefix(WANTS)
        for one in self._starts.pop(name, ()):
            self._timetable.remove(one)
        data = site.directory.released_hint(name)
        if not data or self._watch is None:
            return
        hint = Hint.decode(data)
        self._starts[name] = [_Start(name, hint, is_for_a_time) for is_for_a_time in (False, True)]
        for one in self._starts[name]:
            self._timetable.add(one)

    async def _begin(self, one: _Start) -> None:
        name, site = one.name, self._site
        if one in self._starts.get(name, ()):
            for other in self._starts.pop(name):
                self._timetable.remove(other)
            await self._start(name)
            waits = site.directory.is_released_in_store(name)
            if waits and self._watch is not None and name not in self._starts:  # the directory was behind
                again = _Start(name, Hint(IMMEDIATELY), False)
                self._starts[name] = [again]
                self._timetable.add(again, AGAIN_S)
            until = site.now() + UNDER_WAY_S
            while name not in site.directory.owners and site.now() < until:  # most of the work is its host's
                await sleep(site.clock, LOOK_S)
        self._timetable.done(one)
