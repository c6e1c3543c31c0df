"""Reads and writes the whole store in a database, without a session: for `quorate backup` and `quorate store`.

A copy is founded with `COPY_MARK` in its id, and is complete when its first snapshot is recorded. Until then, nodes refuse
it, and another copy may take it over. The caller closes the database.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from quorate.consensus.seal import Sealed
from quorate.consensus.session_keeper import lives_in
from quorate.consensus.state.keyspace import KeySpace
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.state.snapshot import StateSnapshot
from quorate.consensus.store import BUSY_TTL_S, NO_SESSION, KeyValue, SessionInfo
from quorate.core import Clock, ConfigError, Entropy, sleep

from . import snapshots
from .bulk import HasBulk, Pages
from .eras import next_era
from .limits import BULK_S, within
from .log_copy import LogCopy
from .port import COPY_MARK, NO_SNAPSHOT, DatabaseProblem, Identity, LogDatabase, View, locks_of
from .rows import SEAL, batch_of, damaged
from .store import new_identity

T = TypeVar("T")

LOOK_S = 0.1  # between two looks for renewed sessions
ATTEMPTS = 3  # to begin a backup, while the log is compacted or restored


class Renewals:
    """Tells running nodes from killed ones, which have left a session but do not renew it."""

    def __init__(self) -> None:
        self._first: dict[int, int] = {}

    def seen(self, sessions: Sequence[SessionInfo], view: View) -> list[str]:
        """The holders that have signed since the first view of their session. `view` was read for these `sessions`."""
        beats = {one: view.beats.get(one.id, 0) for one in sessions}
        return [one.holder for one, beat in beats.items() if beat > self._first.setdefault(one.id, beat)]


async def identity_of(database: LogDatabase, clock: Clock) -> Identity:
    """Raises `DatabaseProblem`, also if there is no cluster."""
    return await _done(database, clock, database.open(None))


@asynccontextmanager
async def reading(
    database: LogDatabase, clock: Clock, has_states: Callable[[StoreMachine], bool]
) -> AsyncGenerator[tuple[StoreMachine, Pages | None]]:
    """The state at one moment after this call began. Nodes may be running. Raises `StoreError`s.

    If the cluster `has_states` in its tables, the pages are their rows at that very moment.
    """
    await identity_of(database, clock)
    copy = LogCopy(clock)
    for _ in range(ATTEMPTS):
        copy = (await _caught_up(database, clock, copy))[0]
        if not (isinstance(database, HasBulk) and has_states(copy.machine)):
            yield copy.machine, None
            return
        async with database.bulk(writes=False) as bulk:
            rows = await bulk.rows_from(copy.n)
            if rows and rows[0][:3] == (copy.n, copy.era, copy.mark):
                with suppress(Sealed):
                    await copy.apply(rows[1:])
                yield copy.machine, bulk.pages() if has_states(copy.machine) else None
                return
    raise DatabaseProblem(f"the log in {database.where} keeps being replaced. Repeat this command")


async def read_stopped(database: LogDatabase, clock: Clock) -> tuple[StoreMachine, str]:
    """The last state, and its seal or "". Raises `ConfigError` if nodes are running, and `StoreError`s."""
    await identity_of(database, clock)
    copy, view, _ = await _caught_up(database, clock, LogCopy(clock))
    first, renewals = copy.machine.sessions(), Renewals()
    # Running nodes cannot sign until they have opened the next era, and the new server may lack their sessions.
    between_eras = not view.current or view.era != copy.era
    wait_s = max((one.ttl_s for one in first), default=0.0)
    if between_eras:
        wait_s = 2 * max(wait_s, BUSY_TTL_S)
    until = clock.monotonic() + wait_s
    while True:
        late = clock.monotonic() >= until
        copy, view, sealed = await _caught_up(database, clock, copy, first)
        if sealed:
            return copy.machine, sealed
        sessions = [one for one in copy.machine.sessions() if one.id not in view.dead]
        if (locks := locks_of(database)) is not None:
            lives = lives_in(copy.machine)
            sessions = [one for one in sessions if not locks.has_ended(lives[one.id])]
        if running := [*renewals.seen(first, view), *(one.holder for one in sessions if one not in first)]:
            raise ConfigError(f"stop the nodes first: {', '.join(sorted(running))}")
        if late or not (sessions or between_eras):
            return copy.machine, ""
        await sleep(clock, LOOK_S)


async def seal(database: LogDatabase, clock: Clock, text: str) -> None:
    """Seal a store that `read_stopped` has read, which has waited as a new era demands. Raises `DatabaseProblem`."""
    await identity_of(database, clock)
    copy, view, _ = await _caught_up(database, clock, LogCopy(clock))
    era = await _current_era(database, clock, view, copy.machine.revision)
    if await _done(database, clock, database.append(era, *batch_of([SEAL + text.encode()]))) is None:
        raise DatabaseProblem(f"{database.where} has restarted meanwhile, so it was not sealed")


async def release(database: LogDatabase, clock: Clock, entropy: Entropy) -> bool:
    """Remove the seal, and raise the revisions to the clock. Returns whether there was one. Raises `DatabaseProblem`."""
    await identity_of(database, clock)
    copy, view, sealed = await _caught_up(database, clock, LogCopy(clock))
    if not sealed:
        return False
    era = await _current_era(database, clock, view, copy.machine.revision)
    copy.machine.skip_revisions(max(copy.machine.revision, view.clock_us, view.era))
    if anchor := (await _done(database, clock, database.read(view.last, ()))).anchor:
        captured = snapshots.Captured(copy.machine.capture(), view.last, *anchor, copy.machine.revision)
        snapshot = await snapshots.save(database, clock, entropy, captured)
        if await _done(database, clock, database.set_snapshot(era, snapshot)):
            return True
    raise DatabaseProblem(f"{database.where} has restarted or changed meanwhile. Repeat this command")


async def write_keys(
    database: LogDatabase,
    clock: Clock,
    entropy: Entropy,
    items: Sequence[KeyValue],
    revision: int,
    states: Callable[[bytes], Pages] | None = None,
) -> int:
    """Found a cluster with the keys that belong to no session. Returns how many. All later revisions are above `revision`.

    `states(cluster_id)` are the rows for its tables of states, which are stored in the transaction that completes the copy.
    Raises `ConfigError` if there is a cluster already, and `DatabaseProblem`.
    """
    cluster, cookie = new_identity(entropy)
    await _done(database, clock, database.open(Identity(COPY_MARK + cluster[len(COPY_MARK) :], cookie)))
    view = await _done(database, clock, database.read(1, ()))
    if not _is_incomplete(view) or view.anchor is None:
        raise ConfigError(
            f"{database.where} has the store of a cluster already, so nothing was copied. Name another file or schema"
        )
    if (states is not None) != (isinstance(database, HasBulk) and database.state_tables.founded):
        raise ConfigError(
            f"{database.where} has tables of another cluster, or of its interrupted copy, so nothing was copied. Name another "
            "file or schema"
        )
    era = await _current_era(database, clock, view, revision)
    copied, revision = (
        [item for item in items if item.session == NO_SESSION],
        max(revision, view.clock_us, era),
    )
    captured = snapshots.Captured(
        StateSnapshot.of(1, revision, (), KeySpace(copied).frozen()), 1, *view.anchor, revision
    )
    snapshot = await snapshots.save(database, clock, entropy, captured)
    if states is not None and isinstance(database, HasBulk):
        async with database.bulk(writes=True) as bulk:
            async for page in states(view.cluster):
                await bulk.insert(page)
            is_complete = await bulk.commit(era, snapshot)
    else:
        is_complete = await _done(database, clock, database.set_snapshot(era, snapshot))
    if not is_complete:
        raise DatabaseProblem(
            f"nothing was copied, because {database.where} has restarted or got another copy meanwhile. Repeat this command"
        )
    return len(copied)


async def _current_era(database: LogDatabase, clock: Clock, view: View, revision: int) -> int:
    """The era in which to write. It is a new one if the server has changed."""
    if view.current:
        return view.era
    era = next_era(view, revision)
    await _done(database, clock, database.begin_era(view.era, era))
    return era


async def _caught_up(
    database: LogDatabase, clock: Clock, copy: LogCopy, sessions: Sequence[SessionInfo] = ()
) -> tuple[LogCopy, View, str]:
    """Apply at least the rows that are there now. Returns that state, the last view, and the seal or ""."""
    end, loaded = None, None
    while True:
        view = await _done(database, clock, database.read(copy.n, sessions))
        if _is_incomplete(view):
            raise DatabaseProblem(
                f"`quorate store copy` has not completed {database.where}: repeat that command", lasting=True
            )
        end = view.last if end is None else min(end, view.last)
        if copy.is_continued_by(view):
            try:
                await copy.apply(view.rows)
            except Sealed as found:
                return copy, view, found.seal
            if copy.n >= end:
                return copy, view, ""
        elif loaded == (view.snapshot, copy.n):
            raise damaged(f"the log does not continue the snapshot at row {copy.n}")
        else:
            copy = await snapshots.load(database, clock, view.snapshot)
            loaded = view.snapshot, copy.n


def _is_incomplete(view: View) -> bool:
    return view.cluster.startswith(COPY_MARK) and view.snapshot == NO_SNAPSHOT


async def _done(database: LogDatabase, clock: Clock, call: Awaitable[T]) -> T:
    """Wait for a call with a time limit. Its problem names the database, because a copy has two."""
    try:
        return await within(clock, BULK_S, call)
    except DatabaseProblem as problem:
        if database.where in str(problem):
            raise
        raise DatabaseProblem(
            f"{database.where} cannot be used: {problem}", in_doubt=problem.in_doubt, lasting=problem.lasting
        ) from problem
