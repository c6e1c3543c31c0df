"""Nodes that keep their store in a database whose server changes: one of them holds a name, and its fences rise.

Real: each node's `Follower`, with `Eras`, `Beats`, `LogCopy` and `StoreMachine`, and its `HolderSession`. The database is
the simulation's `Tables`. The world stands in for `SqlStore`. Node a begins with a session and the name; the others have not read that yet.

Assumptions:
- The old server stops confirming before the new one begins. The new one may lack any number of the last rows.
- The clock of a new server is ahead of all revisions so far, unless `clock_stands`.
- A node may do nothing for any time, so it may be paused, cut off or dead.
- A confirmed sign is one step. If it took time, its holder would rely on the session for less time after it.
- With `resumptions`, the sessions have a grace and the promise that nothing is lost, which the new server may break.
- The log is not compacted. Clocks are as in `clocks.py`.

Faults: the server changes; a read is slow; a write is in doubt, and happens at any later time or never. With `restores`,
rows vanish from the same server. A node that is cut off cannot know that, so only revisions and recovery are checked then.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any, NamedTuple, TypeVar, cast

from quorate.consensus import Put, SessionInfo, absent
from quorate.consensus.engines.sql.follower import Follower
from quorate.consensus.engines.sql.log_copy import LogCopy
from quorate.consensus.engines.sql.port import DatabaseProblem, Identity, View
from quorate.consensus.sessions import HolderSession
from quorate.consensus.state.commands import (
    Command,
    ExpireSessions,
    OpenSession,
    Request,
    ResumeSession,
    encode,
    pack_txn,
)
from quorate.consensus.state.terms import pack_terms
from quorate.consensus.store import Terms
from quorate.jepsen_like.simulation.tables import Tables

from .clocks import FAST, GRACE_S, MUCH_LATER, SLOW, TIMING, TickClock
from .world import State, Step, World

T = TypeVar("T")
CLUSTER, NAME = b"cluster", b"name"


class Statement(NamedTuple):
    """A call of a method of `Tables`."""

    method: str
    args: tuple[Any, ...]

    def run(self, tables: Tables) -> Any:
        return getattr(tables, self.method)(*self.args)


class Reading(NamedTuple):
    """A slow read: when it began, and what it found, once the database has run it."""

    began: int
    view: View | None = None


class NextRead(BaseException):
    """Ends `Follower.read` where its loop begins again. The next step continues there."""


class Database:
    """The tables, and the server's clock."""

    def __init__(self) -> None:
        self.wall_s = 1000.0
        self.changes = 0
        self.has_lost = False
        self.tables = Tables(cast(Any, self))
        self.tables.open(Identity(CLUSTER, "cookie"))

    def monotonic(self) -> float:
        return 0.0

    def wall(self) -> float:
        return self.wall_s

    def has_changed(self) -> bool:
        return self.changes > 0

    def is_whole(self) -> bool:
        return not self.has_lost


class UntimedFollower(Follower):
    def _ask(self, statement: Awaitable[T]) -> Awaitable[T]:
        return statement


class Node:
    """A `Follower`, its `LogDatabase`, and what `SqlStore` does with the session."""

    where = "the database"

    def __init__(self, name: str, rate: float, grace_s: float = 0.0) -> None:
        self.name = name
        self.clock = TickClock(rate)
        self.follower = _finish(self._new_follower())
        self.session = HolderSession(drift=TIMING.drift, keepalive_s=TIMING.keepalive_s, grace_s=grace_s)
        self.opens = self.signs = self.resumptions = 0
        self.beat = 0  # the last one that was confirmed
        self.resuming: int | None = None  # the token of the resumption that it waits for
        self.has_to_append = False  # that one
        self.opening: float | None = None  # when it sent the open that it waits for
        self.fence = 0  # with which it has begun to act
        self.in_step = False
        self.late: tuple[SessionInfo, ...] = ()  # sessions whose expiry it has to append
        self.reading: Reading | None = None
        # Only within a step:
        self.tables: Tables | None = None  # None: writes are sent, and have no reply
        self.found: tuple[View, int] | None = None  # the reply to the next read, and when it arrives
        self.sent: list[Statement] = []

    async def _new_follower(self) -> Follower:
        return UntimedFollower(cast(Any, self), cast(Any, self.clock), TIMING, self._replaced, self._doubted)

    async def _replaced(self, copy: LogCopy) -> None:
        pass

    def _doubted(self) -> None:
        if not self.session.valid(self.clock.monotonic()):
            self.session.gone(self.session.id)

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        if self.found is None:
            raise NextRead
        (view, self.clock.tick), self.found = self.found, None
        return view

    async def append(self, era: int, mark: int, batch: bytes) -> int | None:
        return cast("int | None", self._write(Statement("append", (era, mark, batch))))

    async def begin_era(self, before: int, era: int) -> None:
        self._write(Statement("begin_era", (before, era)))

    def _write(self, statement: Statement) -> object:
        if self.tables is not None:
            return statement.run(self.tables)
        self.sent.append(statement)
        raise DatabaseProblem("no reply", in_doubt=True)

    def question(self) -> tuple[int, tuple[int, ...]]:
        """The arguments of its next read."""
        copy = self.follower._aside or self.follower.copy
        return copy.n, tuple(one.id for one in copy.machine.sessions())

    def acting_fence(self, tick: int) -> int:
        return self.fence if self.session.valid(tick * self.clock.rate) else 0


class _Loop:
    """The event loop of a step. `LogCopy.apply` does all the work itself, so nothing is ever scheduled."""


def _finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that waits for nothing but its next turn."""
    asyncio._set_running_loop(cast(Any, _Loop))
    try:
        while True:
            assert coroutine.send(None) is None
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        asyncio._set_running_loop(None)


@dataclass
class Eras(World):
    """Within `ticks`, the server may change `changes` times. Each node may have `opens` sessions and sign `signs` times."""

    ticks: int
    faults: int
    changes: int = 0
    slow_reads: bool = False
    doubts: bool = False
    deaf: str = ""  # nodes that only sign, and never read
    opens: tuple[int, ...] = (1, 1)
    signs: tuple[int, ...] = (1, 0)
    rates: tuple[float, ...] = (SLOW, FAST)
    clock_stands: bool = False
    restores: bool = False
    resumptions: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        self.names = "abc"[: len(self.rates)]
        self.goals = (
            "another node takes the name",
            "a session expires",
            *("a sign extends a session",) * any(self.signs),
            *("a node acts in a new era", "a row with an owner is lost") * (self.changes > 0),
            *("a session resumes", "an expiry comes after rows that its node has not read")
            * any(self.resumptions),
            # The sessions are kept only after more than a lifetime, which is two ticks.
            *("a session resumes in a new era",)
            * (self.changes > 0 and any(self.resumptions) and self.ticks > 2),
        )

    def parts(self) -> dict[str, object]:
        grace_s = GRACE_S if self.resumptions else 0.0
        nodes = {name: Node(name, rate, grace_s) for name, rate in zip(self.names, self.rates, strict=True)}
        parts = _Sequence(time=0, fence=0, database=Database(), **nodes)
        state = cast(State, parts)
        for name in self.names:
            self._catch_up(state, name)
        self._open(state, "a", True)
        self._take(state, "a", True, floor=nodes["a"].session.id + 100)  # as if after many other writes
        return dict(parts)

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "time" and state["time"] < self.ticks:
            yield Step(f"the time is {state['time'] + 1}", self._pass_time)
        elif part == "database" and state["database"].changes < self.changes:
            what = "a backup is restored in place" if self.restores else "another server takes over"
            for rows in range(self.restores, state["database"].tables.head.last):
                yield Step(f"{what}, without the last {rows} rows", self._change, rows, fault=True)
        elif part in self.names:
            yield from self._node_steps(state, part)

    def arrivals(self, state: State, message: Statement) -> Iterator[Step]:
        yield Step(f"the database runs a late {message.method}", self._run_late, message, optional=True)

    def check(self, state: State) -> None:
        acting = [name for name in self.names if state.ask(name, Node.acting_fence, state["time"])]
        assert len(acting) < 2 or self.restores, f"{' and '.join(acting)} act at the same time"
        if acting and self.resumptions and state.ask("database", Database.is_whole):
            fence = state.ask(acting[0], Node.acting_fence, state["time"])
            assert fence == state["fence"], f"the fence {fence} follows the fence {state['fence']}"

    def check_quiet(self, state: State) -> None:
        """If all others stay silent, the last node gets the name. That reaches no goal."""
        parts = {part: state[part] for part in ("time", "fence", "database", self.names[-1])}
        state = cast(State, _Sequence(parts))
        name = self.names[-1]
        node: Node = state[name]
        node.session.grace_s = 0.0
        for turn in range(1, 4):  # for the wait of an era, and for an expiry
            state["time"] = turn * MUCH_LATER
            self._catch_up(state, name)
            if node.late:
                self._expire(state, name, True)
        self._open(state, name, True)
        self._catch_up(state, name)
        self._take(state, name, True)
        assert node.acting_fence(state["time"]), f"{name} never gets the name"

    def _pass_time(self, state: State) -> None:
        state["time"] += 1

    # The database

    def _change(self, state: State, rows: int) -> None:
        database: Database = state["database"]
        _, lost = database.tables.go_back(inf, rows)
        database.has_lost |= bool(lost and self.resumptions)
        if any(NAME in row.batch for row in lost):
            state.reach("a row with an owner is lost")
        if not self.restores:
            database.tables.change_server()
        database.changes += 1
        database.wall_s += 0 if self.clock_stands else 10
        self._forget(database)

    def _forget(self, database: Database) -> None:
        """After the last change, nothing is undone. States that differ only in the order of statements are then merged."""
        if database.changes >= self.changes:
            database.tables._commits.clear()

    def _run_late(self, state: State, statement: Statement) -> None:
        statement.run(state["database"].tables)
        self._forget(state["database"])

    # A node

    def _node_steps(self, state: State, name: str) -> Iterator[Step]:
        node: Node = state[name]
        at, valid = self.names.index(name), node.session.valid(state["time"] * node.clock.rate)
        if valid and node.signs < self.signs[at]:
            yield Step(f"{name} signs for its session", self._sign, name)
        in_jeopardy = (
            not valid and state["time"] * node.clock.rate < node.session.valid_until + node.session.grace_s
        )
        if in_jeopardy and node.resumptions < self.resumptions[at] and node.reading is None:
            yield Step(f"{name} wants to resume", self._want_to_resume, name)
        if name in self.deaf and not node.resumptions:
            return
        if node.reading is not None:
            if node.reading.view is None:
                yield Step(f"the database runs the read of {name}", self._run_read, name)
            else:
                yield Step(f"{name} gets the result of its read", self._read, name, True)
            return
        if self.slow_reads and not node.follower._in_doubt:  # otherwise a write precedes the read
            yield Step(f"{name} begins a slow read", self._begin_read, name, fault=True)
        work: list[tuple[str, Callable[..., None]]] = [(f"{name} reads", self._read)]
        if node.in_step and node.late:
            work.append((f"{name} appends the expiry of a session", self._expire))
        elif node.in_step and node.has_to_append:
            work.append((f"{name} appends its resumption", self._resume))
        elif node.in_step and not (valid or in_jeopardy) and node.opens < self.opens[at]:
            work.append((f"{name} opens a session", self._open))
        elif node.in_step and valid and node.follower.copy.machine.get(NAME) is None:
            work.append((f"{name} asks for the name", self._take))
        for says, action in work:
            yield Step(says, action, name, True)
            writes = action != self._read or state.ask("database", Database.has_changed)
            if self.doubts and writes:
                yield Step(f"{says}, and a write has no reply", action, name, False, fault=True)

    def _sign(self, state: State, name: str) -> None:
        node: Node = state[name]
        now, before = state["time"] * node.clock.rate, node.session.valid_until
        node.signs += 1
        token = node.session.sending(now)
        if state["database"].tables.sign(node.follower.copy.era, node.session.id, node.signs):
            node.session.confirmed(token, now)
            node.beat = node.signs if self.resumptions else 0
        if node.session.valid_until > before:
            state.reach("a sign extends a session")
            state.tell(f"it relies on it until the time {node.session.valid_until / node.clock.rate:.2f}")
        self._forget(state["database"])

    def _want_to_resume(self, state: State, name: str) -> None:
        """As in `SqlStore`, it has to read first."""
        node: Node = state[name]
        node.resumptions += 1
        node.resuming = node.session.sending(state["time"] * node.clock.rate)
        node.in_step, node.has_to_append = False, True

    def _resume(self, state: State, name: str, replies: bool) -> None:
        node: Node = state[name]
        node.has_to_append = False
        self._append(state, name, ResumeSession(node.session.id, node.resumptions), replies)

    def _begin_read(self, state: State, name: str) -> None:
        state[name].reading = Reading(state["time"])

    def _run_read(self, state: State, name: str) -> None:
        node = state[name]
        node.reading = node.reading._replace(view=state["database"].tables.read(*node.question()))

    def _read(self, state: State, name: str, replies: bool) -> None:
        """One turn of the loop in `Follower.read`."""
        node: Node = state[name]
        now = state["time"]
        own = (node.session.id, node.beat) if now * node.clock.rate >= node.session.valid_until else ()
        if node.follower._in_doubt:
            self._exchange(state, name, node.follower.read(CLUSTER, *own), now, replies)
            return
        began, view = node.reading or Reading(now)
        node.reading, node.found = None, (view or state["database"].tables.read(*node.question()), now)
        late = self._exchange(state, name, node.follower.read(CLUSTER, *own), began, replies)
        node.in_step, node.late = late is not None, tuple(late or ())

    def _catch_up(self, state: State, name: str) -> None:
        for _ in range(6):
            self._read(state, name, True)
            if state[name].in_step and not state[name].follower._in_doubt:
                break

    def _append(self, state: State, name: str, command: Command, replies: bool, floor: int = 0) -> None:
        node: Node = state[name]
        work = node.follower.append([encode(command)], floor)
        node.in_step = bool(self._exchange(state, name, work, state["time"], replies))

    def _expire(self, state: State, name: str, replies: bool) -> None:
        late, state[name].late = state[name].late, ()
        state.reach("a session expires")
        self._append(state, name, ExpireSessions.of(late), replies)
        if replies and not state[name].in_step and self.resumptions:
            state.reach("an expiry comes after rows that its node has not read")

    def _open(self, state: State, name: str, replies: bool) -> None:
        node: Node = state[name]
        node.opens += 1
        nonce = b"%16d" % node.opens
        node.opening = state["time"] * node.clock.rate
        node.beat = 0
        terms = pack_terms(Terms(GRACE_S, lossless=True), nonce) if self.resumptions else b""
        self._append(state, name, OpenSession(nonce, name, node.opens, terms, TIMING.session_ttl_s), replies)

    def _take(self, state: State, name: str, replies: bool, floor: int = 0) -> None:
        session = state[name].session.id
        txn = pack_txn([absent(NAME)], [Put(NAME, b"", session)])
        self._append(state, name, Request(session, 1, 1, txn), replies, floor)

    def _exchange(
        self, state: State, name: str, work: Coroutine[Any, Any, T], began: int, replies: bool
    ) -> T | None:
        """Run a call of the follower, and draw the conclusions for the session and the name."""
        node: Node = state[name]
        database: Database = state["database"]
        shown, head, result = node.follower.copy.machine.revision, database.tables.head, None
        node.tables = database.tables if replies else None
        with node.clock.at(began), suppress(DatabaseProblem, NextRead):
            result = _finish(work)
        for statement in node.sent:
            state.send(statement)
        node.tables, node.found, node.sent = None, None, []
        self._forget(database)
        assert head is not None and database.tables.head is not None
        if database.tables.head.era != head.era:
            state.tell("it begins an era")
        elif database.tables.log[database.tables.head.last].era != database.tables.log[head.last].era:
            state.tell("it adds the first row of the era")
        assert node.follower.copy.machine.revision >= shown, f"the revision that {name} shows has fallen"
        self._conclude(state, node)
        return result

    def _conclude(self, state: State, node: Node) -> None:
        machine, now = node.follower.copy.machine, state["time"] * node.clock.rate
        node.session.valid(now)
        if (own := machine.session(node.session.id)) is None:
            node.session.gone(node.session.id)
            node.fence, node.resuming, node.has_to_append = 0, None, False
        elif node.resuming is not None and own.resumption == node.resumptions:
            token, node.resuming = node.resuming, None
            if node.session.confirmed(token, now, resumes=True):
                state.tell("it resumes")
                state.reach("a session resumes")
                if node.follower.copy.era > own.id:
                    state.reach("a session resumes in a new era")
        for info in machine.sessions():
            if node.opening is not None and (info.holder, info.creation) == (node.name, node.opens):
                node.session.opened(info, node.opening, now)
                node.opening = None
        item = machine.get(NAME)
        if item is not None and item.session == node.session.id and not node.fence:
            node.fence = item.create_revision
            state.tell(f"it acts with fence {node.fence}")
            rises = node.fence > state["fence"] or self.restores
            assert rises, f"the fence {node.fence} follows the fence {state['fence']}"
            state["fence"] = node.fence
            if node.name != "a":
                state.reach("another node takes the name")
            if node.follower.copy.era != state["database"].tables.log[1].era:
                state.reach("a node acts in a new era")


class _Sequence(dict[str, Any]):
    """Parts for steps that run one after another, before or after the search."""

    def reach(self, goal: str) -> None:
        pass

    tell = reach


SMALL = [
    Eras(ticks=2, faults=1, changes=1, signs=(0, 0), deaf="a"),
    Eras(ticks=2, faults=0, deaf="a", resumptions=(1, 0)),
]
LARGE = [
    Eras(ticks=2, faults=1, changes=1, deaf="a", resumptions=(1, 0)),
    Eras(ticks=3, faults=1, changes=1, signs=(0, 0), deaf="a", resumptions=(1, 0)),
    Eras(ticks=4, faults=1, changes=1, signs=(0, 0), deaf="a", resumptions=(1, 1)),
    Eras(ticks=2, faults=1, doubts=True, deaf="a", resumptions=(2, 0)),
    Eras(ticks=2, faults=1, slow_reads=True, deaf="a", resumptions=(1, 0)),
    Eras(ticks=2, faults=1, changes=1),
    Eras(ticks=2, faults=1, slow_reads=True),
    Eras(ticks=2, faults=1, doubts=True),
    Eras(ticks=2, faults=2, changes=1, doubts=True, signs=(0, 0), deaf="a"),
    Eras(ticks=2, faults=1, changes=1, restores=True, signs=(0, 0), deaf="a"),
    Eras(ticks=2, faults=1, changes=1, clock_stands=True, signs=(0, 0), deaf="a"),
]
