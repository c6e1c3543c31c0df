"""All connections of a node to PostgreSQL. The log and the states use no others.

    signs   one line renews the session, so that waits behind nothing else
    main    one line appends to the log, and reads it
    writes  of states: one line, or more with `connection_limit`
    reads   of states: likewise

If the server refuses a line its login, that line borrows the connection of another one, but never that of `signs`.

A statement without a reply may be stalled on the server, or its connection may be dead. Only the second calls for a new connection.
The *lookout*, which is the first line of `reads`, asks the server which it is. It can, because a read waits neither for a
commit, nor long for a lock. So a stall does not raise the number of connections, as the server counts them.
If the log and the states have different logins, each has its own `Lines`, and their lookouts take turns.
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from time import monotonic
from typing import Any, TypeVar

import asyncpg

from quorate.core import RealClock
from quorate.core.host.hurry import patient_timeout, subtask
from quorate.core.host.untraced import untraced_context
from quorate.core.runtime.background import own_task

from .patience import repeat
from .port import DatabaseProblem, Password
from .postgres_connector import Connector, login_loop
from .postgres_line import LOCK_TIMEOUT, SILENT_S, Action, Connection, Line, Seat
from .postgres_url import PostgresUrl

log = logging.getLogger("quorate.consensus")

T = TypeVar("T")

CONNECTIONS = 4  # of one node, unless its URL has a higher `connection_limit`
LATE_S = 0.02  # before the first look for a statement, because a paused node may just not have read the reply
LOOK_S, BETWEEN_LOOKS_S = 2.0, 0.25
RENEW_S = 3.0  # between the lookout's logins in a stall, which may be that of a deposed primary
UNSEEN_S = 30.0  # for which a statement keeps its connection, while the server cannot be asked
DROPPED = 32  # connections that are remembered until their processes are ended

# A connection keeps its plans, and one that was made for a small table must remain good when that has grown. The penalty of a scan that
# cannot be avoided would start the compiler.
SETTINGS = f"""
SET {LOCK_TIMEOUT}; SET default_transaction_isolation = 'read committed'; SET enable_seqscan = off; SET jit = off
"""
_TAGGED = "FROM pg_stat_activity JOIN unnest($1::text[]) AS tag ON starts_with(query, tag) WHERE pid <> pg_backend_pid()"
AT_WORK = f"""
SELECT tag, format('process %s, wait_event %s', pid, coalesce(wait_event, 'none')) {_TAGGED}
AND state = 'active' AND wait_event_type IS DISTINCT FROM 'Client'
"""
# Not one that may be committing.
END = f"SELECT pg_terminate_backend(pid) {_TAGGED} AND (backend_xid IS NULL OR wait_event_type = 'Client')"


def patiently(attempt: Callable[[], Awaitable[T]]) -> Awaitable[T]:
    """See `repeat`. Others use the line in between."""
    return repeat(RealClock(), random.SystemRandom().random, attempt)


class Lane:
    """Lines for one kind of work. A further one connects only while the others are busy."""

    def __init__(self, lines: Sequence[Line]) -> None:
        self.lines = lines
        self._free = list(lines)
        self._room = asyncio.Semaphore(len(lines))

    async def run(self, action: Action[T], *, writes: bool = False) -> T:
        async with self._room:
            line = min(self._free, key=lambda one: (one.busy, not one.connected))
            self._free.remove(line)
            try:
                return await line.run(action, writes=writes)
            finally:
                self._free.append(line)


@dataclass(slots=True)
class _Abandoned:
    """A statement whose caller has left."""

    line: Line
    connection: Connection
    statement: asyncio.Task[Any]
    seen_at: float
    stalled: bool = False  # the server has shown it at work

    @property
    def lasts(self) -> bool:
        return not self.statement.done() and self.line.connection is self.connection


class Lines:
    """The lines to one database, with one login. The constructor does no I/O."""

    def __init__(self, url: PostgresUrl, password: Password | None = None) -> None:
        self.connector = Connector(url, password)
        self.closed = False
        self.signs, self.main, self._lookout = Line(self, urgent=True), Line(self, urgent=True), Line(self)
        self._for_states: list[Line] = []
        self._used: set[Line] = set()  # those that have logged in
        self._tasks: set[asyncio.Task[Any]] = set()
        self._abandoned: list[_Abandoned] = []
        self._watching: asyncio.Task[None] | None = None
        self._dropped: deque[str] = deque(maxlen=DROPPED)  # tags

    def lanes(self, connection_limit: int | None) -> tuple[Lane, Lane]:
        """Make the lanes for the reads and the writes of states. Two connections are left for the log, wherever that is."""
        limit = max(CONNECTIONS, connection_limit or 0, self.connector.url.connection_limit or 0)
        if not self._for_states:  # several state stores share them
            self._for_states = [self._lookout, *(Line(self) for _ in range(limit - 3))]
        lines = self._for_states
        return Lane(lines[: len(lines) // 2]), Lane(lines[len(lines) // 2 :])

    def take_turns_with(self, states: "Lines") -> None:
        """Let the lookouts of both have one connection at a time. Call it before these lines are used."""
        self._lookout.seat = states._lookout.seat

    def open(self) -> None:
        """Allow connections again after `close`."""
        self.closed = False

    async def close(self) -> None:
        """Close all connections, without waiting for the server."""
        self.closed = True
        for line in (self.signs, self.main, self._lookout, *self._for_states):
            line.drop()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def start(self, work: Coroutine[Any, Any, T], *, hurried: bool = False) -> asyncio.Task[T]:
        """Run a coroutine until `close`. For `hurried`, see `Hurry.start`."""
        task = (subtask if hurried else own_task)(work, name="quorate postgres", context=untraced_context())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # For each line

    async def log_in(self, line: Line) -> Connection:
        """Raises the errors of asyncpg."""
        with login_loop() as loop:
            driver = await self.connector.connect(line.seat.extend, loop)
            connection = Connection(driver, self.connector)
            try:
                if not connection.pooled:
                    await connection.execute(SETTINGS)
                await self._end_dropped(connection)
            except BaseException:
                self.drop(connection, line.seat)
                raise
        readers = self._for_states[: len(self._for_states) // 2]
        if line in self._used and line not in readers:
            for reader in readers:  # a deposed primary would go on replying to them
                reader.renew()
        self._used.add(line)
        return connection

    def lender(self) -> Line | None:
        """A line whose connection another one may borrow."""
        connected = (line for line in (self._lookout, *self._for_states, self.main) if line.connected)
        return min(connected, key=lambda line: (line is self.main, line.busy), default=None)

    def drop(self, connection: Connection, seat: Seat) -> None:
        """Close a connection. The server may not notice that, so its process is ended later."""
        copy = None if self.closed else connection.copy_socket()
        connection.driver.terminate()
        if copy is not None:
            logout = self.start(seat.log_out(copy))
            logout.add_done_callback(lambda _: copy.close())  # it may be cancelled before it begins
            seat.keep_for(logout, min(connection.asked_at, monotonic()))
        self._dropped.append(connection.tag)

    def abandoned(self, line: Line, statement: asyncio.Task[Any]) -> None:
        """Free the line if its statement will never end."""
        if line.connection is not None:
            self._abandoned.append(_Abandoned(line, line.connection, statement, monotonic()))
            if self._watching is None or self._watching.done():
                self._watching = self.start(self._watch())

    # The lookout

    async def _watch(self) -> None:
        await asyncio.sleep(LATE_S)
        renewed_at = monotonic()
        while asked := [one for one in self._abandoned if one.lasts]:
            self._abandoned = list(asked)
            if monotonic() > renewed_at + RENEW_S:
                renewed_at = monotonic()
                self._lookout.renew()
            at_work = await self._look(asked)
            for one in sorted(asked, key=lambda one: one.line is not self.signs):
                if one.lasts:
                    self._judge(one, at_work)
            await asyncio.sleep(BETWEEN_LOOKS_S)
        self._abandoned.clear()
        if (
            self._used.isdisjoint(self._for_states[1:]) and self.main.connected
        ):  # or else that may have to borrow it
            self._lookout.drop()

    def _judge(self, one: _Abandoned, at_work: dict[str, str] | None) -> None:
        if at_work is None:
            if monotonic() > one.seen_at + UNSEEN_S:
                one.line.drop()
        elif (process := at_work.get(one.connection.tag)) is None:
            one.line.replace_from(self._lookout)  # a login may take longer than the session has left
        else:
            if not any(other.stalled for other in self._abandoned):
                log.warning(
                    "a statement is stalled in the database %s (%s), and the node waits for it. Look in pg_stat_activity for a "
                    "lock, a missing synchronous standby or a slow disk",
                    *(self.connector.url.where, process),
                )
            one.seen_at, one.stalled = monotonic(), True

    async def _look(self, asked: Sequence[_Abandoned]) -> dict[str, str] | None:
        """Describe the processes that work on these statements, by tag. None if the server cannot be asked."""

        async def look(connection: Connection) -> dict[str, str]:
            with self.connector.expecting_prompt_reply():
                at_work = dict(await connection.fetch(AT_WORK, [one.connection.tag for one in asked]))
            self._dropped += (
                one.connection.tag for one in asked if one.lasts and one.connection.tag not in at_work
            )
            await self._end_dropped(connection)
            return at_work

        seat = self._lookout.seat
        doubted = (self._lookout.connected or (self._lookout.busy and seat.line.connected)) and not any(
            one.stalled for one in asked
        )
        for limit_s in (SILENT_S, LOOK_S) if doubted else (LOOK_S,):
            replies = seat.replies
            try:
                with suppress(DatabaseProblem):
                    async with patient_timeout(RealClock(), limit_s):
                        return await self._lookout.run(look)
            except TimeoutError:
                if seat.replies == replies:  # otherwise it lives, and others have used up the time
                    seat.line.drop()
        return None

    async def _end_dropped(self, connection: Connection) -> None:
        """A pooler's processes are its own."""
        tags = list(self._dropped)
        self._dropped.clear()
        if tags and not connection.pooled:
            with suppress(asyncpg.InsufficientPrivilegeError):
                await connection.fetch(END, tags)
