"""The state after some row of the log."""

import asyncio
from collections.abc import Callable, Sequence
from math import inf

from quorate.consensus.endings import Endings
from quorate.consensus.engines.client.applier import Applied, Applier
from quorate.consensus.errors import StoreStopped
from quorate.consensus.raft import EntryBatch, TermRun
from quorate.consensus.seal import Sealed
from quorate.consensus.state.commands import ExpireSessions, encode
from quorate.consensus.state.machine import Status, StoreMachine
from quorate.consensus.store import Event
from quorate.core import Clock

from .port import Row, View
from .rows import KEEP, SEAL, content_of, damaged

COMMAND_BYTES = 500  # a command or a row takes as long to apply as this much of a snapshot takes to load


class LogCopy:
    """`machine` is the state after the row with this `n`, `era` and `mark`. `weight` adds up the work of the rows applied.

    Nobody hears of its changes until `show` is called. Until then, it has `endings` of its own.
    """

    def __init__(
        self, clock: Clock, machine: StoreMachine | None = None, n: int = 0, era: int = 0, mark: int = 0
    ) -> None:
        self.machine = StoreMachine() if machine is None else machine
        self.n, self.era, self.mark = n, era, mark
        self.weight = 0
        self.kept_sessions = False  # at the first row of `era`, as far as this copy has seen
        self.kept_at = -inf  # when it has last applied such a row
        self._clock = clock
        self.longest_ttl_s = max((one.ttl_s for one in self.machine.sessions()), default=0.0)
        self.endings = Endings(clock)
        self._on_applied: Callable[[Sequence[Applied]], None] = self._replayed
        self._on_swept: Callable[[Sequence[Event]], None] = self.endings.seen
        self._error: Exception | None = None
        self.applier = Applier(clock, self.machine, self._applied, self._swept, self._failed)

    def show(
        self, applied: Callable[[Sequence[Applied]], None], swept: Callable[[Sequence[Event]], None]
    ) -> None:
        self._on_applied, self._on_swept = applied, swept

    def is_continued_by(self, view: View) -> bool:
        """Whether the rows of a read after `n` follow this state. An era has one server, so equal rows have one past."""
        return view.anchor == (self.era, self.mark) if self.n else not view.snapshot.n

    def is_contradicted_by(self, view: View) -> bool:
        """Whether the database has certainly lost rows that were applied here."""
        return view.last < self.n or view.anchor not in (None, (self.era, self.mark))

    async def apply(self, rows: Sequence[Row]) -> None:
        """Apply the next rows, in slices. Raises `StoreStopped`; the copy is then useless, as it is after a cancellation.

        After `Sealed`, it has the state before the seal.
        """
        waiting: list[bytes] = []
        for row in rows:
            if row.n != self.n + 1:
                raise damaged(f"row {self.n + 1} of the log is missing")
            floor, commands = content_of(row)
            if commands and commands[0].startswith(SEAL):
                await self._run(waiting)
                raise Sealed(commands[0].removeprefix(SEAL).decode(errors="replace"))
            if floor or row.era != self.era:
                await self._run(waiting)
                self.machine.skip_revisions(max(floor, row.era, self.machine.revision))
                waiting = []
            if row.era != self.era:
                self.kept_sessions = commands == [KEEP]
            if commands == [KEEP]:
                self.kept_at = self._clock.monotonic()
            else:
                if row.era != self.era:
                    waiting.append(encode(ExpireSessions.of(self.machine.sessions())))
                waiting += commands
            self.n, self.era, self.mark = row.n, row.era, row.mark
            self.weight += len(row.batch) + COMMAND_BYTES * (len(commands) or 1)
        await self._run(waiting)

    async def _run(self, commands: list[bytes]) -> None:
        if commands:
            runs = (TermRun(1, len(commands)),)
            self.applier.take(EntryBatch(self.machine.applied_index + 1, runs, commands), immediately=True)
            await self.applier.finish()
            await asyncio.sleep(0)  # callers get their results, so their next requests share a row
        if self._error is not None:
            raise self._error

    def _applied(self, applied: Sequence[Applied]) -> None:
        for entry in applied:
            if entry.outcome.opened is not None:
                self.longest_ttl_s = max(self.longest_ttl_s, entry.outcome.opened.ttl_s)
            if entry.outcome.status is Status.REJECTED:  # other nodes may have applied it
                raise StoreStopped(
                    f"the log has a command that this version of quorate does not know ({entry.outcome.detail}): upgrade it"
                )
        self._on_applied(applied)

    def _replayed(self, applied: Sequence[Applied]) -> None:
        for entry in applied:
            self.endings.applied(entry.outcome)

    def _swept(self, events: Sequence[Event]) -> None:
        self._on_swept(events)

    def _failed(self, error: Exception) -> None:
        self._error = error
