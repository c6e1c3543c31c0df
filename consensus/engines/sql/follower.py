"""Keeps a node's copy in step with the log, through compactions and changes of the server.

If the log does not continue the copy, another one is built aside. It replaces the first when it has reached the end of the
log in an open era, so the revision that a node shows never falls.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from quorate.consensus.errors import StoreStopped
from quorate.consensus.store import SessionInfo, Timing
from quorate.core import Clock
from quorate.core.goals import reachable

from . import snapshots
from .beats import Beats
from .eras import KEEPER_WAITS, Eras, Step, is_promised, next_era
from .limits import within
from .log_copy import LogCopy
from .port import COPY_MARK, NO_SNAPSHOT, DatabaseProblem, LogDatabase, Row, View
from .rows import KEEP, batch_of, damaged

log = logging.getLogger("quorate.consensus")

T = TypeVar("T")

NEW_ERA = "it was restarted or replaced, so all nodes wait until the earlier sessions have run out"


class Follower:
    """Its methods raise `DatabaseProblem` and `StoreStopped`, and must not run concurrently.

    `replaced(copy)` is awaited when `copy` has become another object. `doubt()` is called when the database may lack something that
    this node knows. Its session must not resume then.
    """

    def __init__(
        self,
        database: LogDatabase,
        clock: Clock,
        timing: Timing,
        replaced: Callable[[LogCopy], Awaitable[None]],
        doubt: Callable[[], None] = lambda: None,
    ) -> None:
        self._doubt = doubt
        self._database = database
        self._clock = clock
        self._timing = timing
        self._replaced = replaced
        self._eras = Eras()
        self._aside: LogCopy | None = LogCopy(clock)
        self._in_doubt = False  # an append may be visible, and not durable
        self._lost = False  # the database lacks rows of `copy`
        self._lacks_beat = False  # likewise for a beat of this node, until an era is open
        self.copy = LogCopy(clock)
        self.beats = Beats()
        self.snapshot = NO_SNAPSHOT
        self.clock_us = 0  # of the server, at the last read

    async def append(self, commands: Sequence[bytes], floor: int = 0) -> bool:
        """Add a row. Returns whether it is applied; if others came first, that needs a `read`."""
        copy = self.copy
        mark, batch = batch_of(commands, floor)
        n = await self._add(mark, batch)
        if n is None:
            raise DatabaseProblem(NEW_ERA)
        if n != copy.n + 1:
            return False
        await copy.apply([Row(n, copy.era, mark, batch)])
        return True

    async def read(self, cluster: bytes, own: int = 0, beat: int = 0) -> list[SessionInfo]:
        """Apply the log to its end. Returns sessions that have expired, or whose holders are dead. `own` is that of this node.

        In jeopardy, pass the last `beat` of that session which the database has confirmed.
        """
        if self._in_doubt:  # reading its row would acknowledge it; a later commit makes it durable
            reachable("sql: a write in doubt is made durable before it is read")
            await self._add(*batch_of(()))
        loaded = None
        while True:
            copy = self._aside or self.copy
            began_at = self._clock.monotonic()
            asked = self.beats.to_read(copy.machine.sessions(), own, began_at)
            if beat and (waiting := copy.machine.session(own)) is not None and waiting not in asked:
                asked = [*asked, waiting]
            view = await self._ask(self._database.read(copy.n, asked))
            ended_at = self._clock.monotonic()
            self._require_cluster(cluster, view)
            if not copy.is_continued_by(view):
                if loaded == (view.era, view.current, view.snapshot):
                    raise damaged(f"the log does not continue after row {copy.n}")
                self._note_loss(copy, view)
                if copy is self.copy and view.snapshot.n:
                    reachable("sql: a running node continues from a snapshot")
                self._aside = await snapshots.load(self._database, self._clock, view.snapshot)
                loaded = view.era, view.current, view.snapshot
                continue
            if not view.rows and (view.last > copy.n or not copy.n):
                raise damaged(f"row {copy.n + 1} of the log is missing")
            await copy.apply(view.rows)
            if copy.n < view.last:
                continue
            if beat and copy.machine.session(own) and any(one.id == own for one in asked):
                self._lacks_beat |= view.beats.get(own, 0) < beat
            if not await self._is_open(copy, view):
                continue
            if copy is self.copy:
                self.snapshot, self.clock_us, self._lacks_beat = view.snapshot, view.clock_us, False
                living = [found for one in asked if (found := copy.machine.session(one.id)) is not None]
                late = self.beats.expired(living, view.beats, began_at, ended_at)
                return [one for one in living if one.id in late or one.id in view.dead]
            self.copy, self._aside, self._lost = copy, None, False
            await self._replaced(copy)

    async def _add(self, mark: int, batch: bytes) -> int | None:
        try:
            n = await self._ask(self._database.append(self.copy.era, mark, batch))
        except DatabaseProblem as problem:
            self._in_doubt |= problem.in_doubt
            raise
        self._in_doubt = False
        if n is None:
            reachable("sql: a write of an earlier era is refused")
        return n

    def _require_cluster(self, cluster: bytes, view: View) -> None:
        if view.cluster != cluster:
            raise StoreStopped(
                f"the store in {self._database.where} was replaced by that of another cluster. Restart this node"
            )
        if cluster.startswith(COPY_MARK) and view.snapshot == NO_SNAPSHOT:
            raise DatabaseProblem(
                "`quorate store copy` has not completed it: repeat that command", lasting=True
            )

    def _note_loss(self, copy: LogCopy, view: View) -> None:
        if copy is self.copy and not self._lost and copy.is_contradicted_by(view):
            self._lost = True
            reachable("sql: a node finds that confirmed writes are lost")
            log.error(
                "%s has lost writes that it had confirmed, up to row %d of the log: a standby was promoted without them, or "
                "a backup was restored. Singletons start again, with higher fences, from the states that it has now",
                self._database.where,
                copy.n,
            )

    async def _is_open(self, copy: LogCopy, view: View) -> bool:
        """Whether the era can be used. If not, take the next step towards that."""
        shown, found = self.copy.machine.revision, copy.machine.revision
        doubted = self._lost or copy.era != self.copy.era or found < shown
        if doubted or self._lacks_beat:
            self._doubt()
        knows_loss = self._lost or self._lacks_beat or found < shown
        lost_revision = copy.era if knows_loss and copy.kept_sessions else 0
        lost_revision = max(lost_revision, shown * doubted)
        lifetime_s = max(self._timing.busy_ttl_s, copy.longest_ttl_s, self.copy.longest_ttl_s)
        keeps = is_promised(copy.machine.sessions()) and not knows_loss
        if keeps:
            lifetime_s *= KEEPER_WAITS
        match self._eras.step(view, copy.era, lost_revision, lifetime_s, self._clock.monotonic()):
            case Step.USE:
                return True
            case Step.WAIT:
                raise DatabaseProblem(NEW_ERA)
            case Step.BEGIN:
                reachable("sql: a node begins an era after a change of the server")
                await self._ask(self._database.begin_era(view.era, next_era(view, max(shown, found))))
            case Step.OPEN:
                if keeps:
                    reachable("sql: a node opens an era that keeps the sessions")
                    await self._ask(self._database.append(view.era, *batch_of([KEEP])))
                else:
                    reachable("sql: a node opens an era after the wait")
                    await self._ask(self._database.append(view.era, *batch_of(())))
        return False

    def _ask(self, statement: Awaitable[T]) -> Awaitable[T]:
        return within(self._clock, self._timing.request_s, statement)
