"""The watches of groups. The key of a change is the name of a tied member, and the pid of any other."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import TypeVar

from quorate.core import BackgroundTasks, Kernel

from .changes import Change, Changes, Snapshot, Watchers
from .group_machine import Row, Rows
from .listing import Named, latest, named_in
from .pace import Paced
from .replicator import Replicator

T = TypeVar("T")

CHECK_S = 0.1  # between two checks of completeness, while there are watches. Time alone can end it


class GroupWatches:
    """The watches of one node. `complete` is the result of the last check."""

    def __init__(self, kernel: Kernel, replicator: Replicator, tasks: BackgroundTasks) -> None:
        self.watchers = Watchers()
        self.complete = False
        self._has_ended = kernel.has_ended
        self._replicator = replicator
        self._revision = 0
        self._checks = Paced(kernel.clock, tasks, CHECK_S, self._check)
        replicator.group_listeners.append(self)

    async def snapshot(self, key: bytes) -> Snapshot:
        await self._replicator.refresh()
        self._check()
        visible = self._replicator.visible
        rows = [row for rows in visible for row in rows.groups.get(key, {}).values()]
        return self._states(rows, [dict(part) for part in named_in(visible, key)]), self._revision

    def _states(self, rows: list[Row], parts: list[Named]) -> Iterator[tuple[Hashable, Row | None]]:
        for row in rows:
            yield (row.name, latest(parts, row.name, self._has_ended)) if row.name else (row.pid, row)

    def _check(self) -> None:
        if not self.watchers.count:
            return
        self._checks.soon()
        if self.complete != self._replicator.is_complete():
            self.complete = not self.complete
            for key in self.watchers.prefixes():
                for stream in self.watchers.streams(key):
                    stream.wake()

    # See `Listener`

    def rows_changed(self, origin: Rows, rows: Sequence[Row]) -> None:
        for row in rows if self.watchers.count else ():
            if streams := self.watchers.streams(row.key):
                self._revision += 1
                key, now = self._state_after(origin, row)
                for stream in streams:
                    stream.push(key, now, self._revision)

    def _state_after(self, origin: Rows, row: Row) -> tuple[Hashable, Row | None]:
        if row.name:
            return row.name, latest(named_in(self._replicator.visible, row.key), row.name, self._has_ended)
        now = origin.groups.get(row.key, {}).get(row.pid.serial)
        return row.pid, None if now is None or now.name else now

    def visibility_changed(self, origin: Rows) -> None:
        self._check()
        for key in self.watchers.prefixes():
            for stream in self.watchers.streams(key) if key in origin.groups else ():
                stream.outdate()


class GroupChanges(Changes[T]):
    """The `Changes` of a group."""

    def __init__(self, watches: GroupWatches, key: bytes, decode: Callable[[Row], T], reports: bool) -> None:
        super().__init__(watches.watchers, key, partial(watches.snapshot, key), decode)
        self.complete: bool = False
        """Whether the changes that were read so far add up to a complete list. See `GroupMembers.complete`.

        It turns False before the members of a lost node leave, and True after all that were missing have joined.
        """
        self._watches = watches
        self._reports = reports

    def _notice(self, caught_up: bool) -> Change[T] | None:
        complete = self._watches.complete and (self.complete or caught_up)
        if complete == self.complete:
            return None
        self.complete = complete
        return Change(None, None) if self._reports else None
