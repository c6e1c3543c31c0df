"""One of a node's connections to PostgreSQL, and the guards of each statement. `postgres_lines.py` has all of them together."""

import asyncio
import secrets
import socket
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Protocol, TypeVar

import asyncpg

from quorate.core import RealClock
from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.hurry import Allowance, busy_hurry, current_hurry, patient_timeout
from quorate.core.host.real import socket_of

from .patience import Contended
from .port import DatabaseProblem
from .postgres_connector import Connector, Dropped, refuses_row

T = TypeVar("T")

NEXT_LOGIN_S = 2.0  # after a login that was refused while others are connected, or that has no reply
SILENT_S = (
    0.35  # without a reply, after which the network may be dead, and a login can still save the session
)
REPLICATION = "syncrep.c"  # the server's source file that warns of a commit which a standby may lack
# A server does not notice that the client of a waiting statement has left. The routines of the log set their own limit.
LOCK_TIMEOUT = "lock_timeout = '100ms'"
# A pooler keeps no settings, and a statement locks its tables before it could change any.
BEGIN_READ = f"""
BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; SET LOCAL {LOCK_TIMEOUT}; SET LOCAL idle_in_transaction_session_timeout = '3s'
"""


class Connection:
    """A connection of asyncpg. Its statements begin with its `tag`, by which `pg_stat_activity` shows them, also behind a pooler."""

    def __init__(self, driver: Any, connector: Connector) -> None:
        self.driver = driver
        self.pooled = connector.pooled
        self._connector = connector
        self.tag = f"/* {secrets.token_hex(8)} */"
        self.warnings: list[str] = []  # that a commit may not be replicated
        self.asked_at = inf  # of the statement in progress
        self._described: dict[str, Any] = {}
        driver.on_message = self._on_message
        driver.add_log_listener(self._on_message)  # in case asyncpg no longer calls that

    async def execute(self, script: str) -> None:
        """Run statements as one message, and one transaction."""
        self.asked_at = monotonic()
        await self.driver.execute(self.tag + script)

    async def fetch(self, statement: str, *arguments: object) -> Any:
        self.asked_at = monotonic()
        if not self.pooled:
            return await self.driver.fetch(self.tag + statement, *arguments)
        return await (await self._describe(statement)).fetch(*arguments)

    async def read(self, statement: str, *arguments: object) -> Any:
        """`fetch` that soon gives up at a locked table, also behind a pooler."""
        if not self.pooled:
            return await self.fetch(statement, *arguments)
        described = await self._describe(statement)
        return await self._briefly(lambda: described.fetch(*arguments))

    def copy_socket(self) -> socket.socket | None:
        """A second handle, which still receives after the driver has closed its own. None if the connection has ended."""
        with suppress(OSError):
            if not self.driver.is_closed() and (own := socket_of(self.driver._transport)):
                copy: socket.socket = own.dup()
                copy.setblocking(False)
                FORK_GUARD.add(copy.fileno())
                return copy
        return None

    async def _describe(self, statement: str) -> Any:
        """Ask for a statement's types only once, because the server then waits for the node with the tables locked.

        The transaction also undoes the setting that asyncpg changes for that.
        """
        if statement not in self._described:
            self._described[statement] = await self._briefly(
                lambda: self.driver.prepare(self.tag + statement, name="")
            )
        return self._described[statement]

    async def _briefly(self, work: Callable[[], Awaitable[T]]) -> T:
        await self.execute(BEGIN_READ)
        try:
            result = await work()
        except asyncpg.PostgresError:
            with suppress(Exception):  # the error may have closed the connection
                await self.execute("ROLLBACK")
            raise
        await self.execute("ROLLBACK")
        return result

    def _on_message(self, driver: object, message: Any) -> None:
        """The text of a warning depends on the server's language, but its source does not."""
        if message.severity_en != "WARNING":
            return
        if message.server_source_filename == REPLICATION:
            self.warnings.append(message.message)
        elif message.server_source_function != "exec_stmt_raise":  # a user's trigger, which may quote a state
            self._connector.log_once(message.server_source_function, message.message)


Action = Callable[[Connection], Awaitable[T]]


class Group(Protocol):
    """What a `Line` needs of `Lines`, which describes it."""

    connector: Connector
    closed: bool

    def start(self, work: Coroutine[Any, Any, T], *, hurried: bool = False) -> asyncio.Task[T]: ...

    async def log_in(self, line: "Line") -> Connection: ...

    def lender(self) -> "Line | None": ...

    def abandoned(self, line: "Line", statement: asyncio.Task[Any]) -> None: ...

    def drop(self, connection: Connection, seat: "Seat") -> None: ...


class Seat:
    """The right to one connection. Lines that share a seat take turns, and each logs the last one out.

    The server also counts a connection during its login, and until its process has ended. So the seat stays taken meanwhile.
    A dead network shows the end of neither: the limit is `SILENT_S`, or `NEXT_LOGIN_S` once the server has replied.
    """

    def __init__(self, line: "Line") -> None:
        self.turn = asyncio.Lock()
        self.line = line  # that has had the last turn
        self.replies = 0  # to logins and statements
        self._changes: dict[asyncio.Task[Any], Allowance] = {}  # logins and logouts

    def keep_for(self, change: asyncio.Task[Any], silent_since: float) -> None:
        self._changes[change] = Allowance(RealClock(), silent_since + SILENT_S - monotonic())
        change.add_done_callback(self._changes.pop)

    def extend(self, change: asyncio.Task[Any] | None = None) -> None:
        """Give the longer limit to a change, by default the current task."""
        if (change := change or asyncio.current_task()) and change in self._changes:
            self._changes[change] = Allowance(RealClock(), NEXT_LOGIN_S)

    async def settled(self) -> None:
        while (left_s := max((one.left_s() for one in self._changes.values()), default=0.0)) > 0:
            await asyncio.wait(self._changes, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)

    async def log_out(self, copy: socket.socket) -> None:
        """Wait until the server has closed its end, which PostgreSQL leaves to the exit of the process."""
        with suppress(OSError):
            copy.shutdown(socket.SHUT_WR)
            async with patient_timeout(RealClock(), SILENT_S + NEXT_LOGIN_S):
                while await asyncio.get_running_loop().sock_recv(copy, 1 << 16):
                    self.extend()
                    await asyncio.sleep(0)  # the rest of a large result must not hold the loop


class Line:
    """At most one connection, with one statement at a time. It connects when needed, and again after a failure.

    A statement outlives a cancelled caller, and keeps the line. Closing the connection would leave its process on the server.
    A cancel request would end a wait for a synchronous standby, and show other nodes a row that the standby lacks.

    A login outlives its caller too, because it may be slower than every statement's limit. It may also never end, so another starts
    after `NEXT_LOGIN_S`, or with the next statement of an `urgent` line if the server is silent. The first to succeed is used. Every second login
    is given up after two more have begun, every fourth after four, and so on. So few are open, and some get as long as they need.
    """

    def __init__(self, group: Group, *, urgent: bool = False) -> None:
        self.connection: Connection | None = None
        self._group, self._urgent = group, urgent
        self.seat = Seat(self)
        self._outdated: Connection | None = None
        self._attempts = 0
        self._refused_at = -inf
        self._logins: dict[asyncio.Task[Exception | None], int] = {}  # with the attempt that ends each
        self._login_ended = asyncio.Event()  # unlike `asyncio.wait`, it costs a busy loop no turns

    @property
    def busy(self) -> bool:
        return self.seat.turn.locked()

    @property
    def connected(self) -> bool:
        return self.connection is not None and not self.connection.driver.is_closed()

    def fetch(self, statement: str, *arguments: object, writes: bool = False) -> Awaitable[Any]:
        return self.run(lambda connection: connection.fetch(statement, *arguments), writes=writes)

    async def run(self, action: Action[T], *, writes: bool = False) -> T:
        """Raises `DatabaseProblem`, also if the action `writes`, and the server warns that the commit is not replicated."""
        await self.seat.turn.acquire()
        try:
            connection = await self._connect()
        except BaseException:
            self.seat.turn.release()
            raise
        ended = asyncio.Event()  # set by the task itself, which saves a turn of the loop
        results: list[T | DatabaseProblem] = []  # in a hurry, the caller goes on before the task is done

        async def perform() -> None:
            results.append(await self._perform(connection, action, ended, writes=writes))

        statement = self._group.start(perform(), hurried=True)
        statement.add_done_callback(lambda _: self._end_turn(ended))  # it may be cancelled before it begins
        try:
            await ended.wait()
        except asyncio.CancelledError:
            self._group.abandoned(self, statement)
            raise
        result = results[0] if results else self._closed(sent=True, writes=writes)
        if isinstance(result, DatabaseProblem):
            raise result
        return result

    def renew(self) -> None:
        """Use a new connection for the next statement, because the URL may lead to another server by now."""
        self._outdated = self.connection

    def drop(self, successor: Connection | None = None) -> None:
        """Close the connection immediately, which fails its statement."""
        connection, self.connection = self.connection, successor
        if connection is not None:
            self._group.drop(connection, self.seat)

    def replace_from(self, other: "Line") -> None:
        """`drop`, and take the connection of `other` unless that is in use. The line that is left without one waits for the logout."""
        if not other.busy and other.connected:
            self.connection, other.connection = other.connection, self.connection
            other.drop()
        else:
            self.drop()

    async def lend(self) -> Connection | None:
        """Remove the connection for another line, when it is no longer in use."""
        async with self.seat.turn:
            if not self.connected:
                return None
            connection, self.connection = self.connection, None
            return connection

    async def _perform(
        self, connection: Connection, action: Action[T], ended: asyncio.Event, *, writes: bool
    ) -> T | DatabaseProblem:
        connector = self._group.connector
        connection.warnings.clear()
        awaited = hurry.awaited if (hurry := current_hurry()) else []
        awaited.append(transport := connection.driver._transport)
        try:
            result = await action(connection)
        except Exception as error:  # noqa: BLE001 - asyncpg's errors have no common base
            problem = connector.problem(error, sent=True, writes=writes)
            usable = (isinstance(problem, Contended | Dropped) or refuses_row(error)) and self.connected
            if not usable and self.connection is connection:
                connection.asked_at = inf
                self.drop()
            return problem
        finally:
            awaited.remove(transport)
            connection.asked_at = inf
            self.seat.replies += self.connection is connection
            self._end_turn(ended)
        if writes and connection.warnings:
            return DatabaseProblem(
                f"the database {connector.url.where} gave a warning, so the write may not be durable "
                f"({connection.warnings[0]})",
                in_doubt=True,
            )
        return result

    def _end_turn(self, ended: asyncio.Event) -> None:
        if not ended.is_set():
            ended.set()
            self.seat.turn.release()

    async def _connect(self) -> Connection:
        seat = self.seat
        if not self.connected or self.connection is self._outdated or seat.line is not self:
            await seat.settled()
            last, seat.line = seat.line, self
            if (old := last.connection) and (last is not self or old is self._outdated or not self.connected):
                last.drop()
                await seat.settled()
        while self.connection is None:
            if self._group.closed:
                raise self._closed()
            if monotonic() < self._refused_at + NEXT_LOGIN_S and (lender := self._group.lender()):
                if lent := await lender.lend():
                    self.drop(lent)
            elif error := await self._try_login():
                problem = self._group.connector.problem(error)
                if not ((problem.crowded or problem.lasting) and self._group.lender()):
                    raise problem
                self._refused_at = monotonic()
        return self.connection

    def _closed(self, *, sent: bool = False, writes: bool = False) -> DatabaseProblem:
        error = ConnectionAbortedError("the node has closed it")
        return self._group.connector.problem(error, sent=sent, writes=writes)

    async def _try_login(self) -> Exception | None:
        self._attempts += 1
        for login, last in self._logins.items():
            if last <= self._attempts:
                login.cancel()
        login = self._group.start(self._log_in(), hurried=busy_hurry() is not None)
        self.seat.keep_for(login, monotonic())
        if not self._urgent:
            self.seat.extend(login)
        lowest_bit = self._attempts & -self._attempts
        self._logins[login] = self._attempts + 2 * lowest_bit
        login.add_done_callback(self._logins.pop)
        login.add_done_callback(lambda _: self._login_ended.set())
        with suppress(TimeoutError):
            async with patient_timeout(RealClock(), NEXT_LOGIN_S):
                while self.connection is None and self._logins:
                    logins = list(self._logins)
                    self._login_ended.clear()
                    await self._login_ended.wait()
                    for login in (one for one in logins if one.done()):
                        if not self.connected and not login.cancelled() and (error := login.result()):
                            return error
        return None

    async def _log_in(self) -> Exception | None:
        try:
            connection = await self._group.log_in(self)
        except Exception as error:  # noqa: BLE001 - a statement raises it, if one still waits
            return error
        connection.asked_at = inf
        if self._group.closed or self.connection is not None or self.seat.line is not self:
            self._group.drop(connection, self.seat)
            return None
        self.connection = connection
        self.seat.replies += 1
        self._login_ended.set()
        for login in self._logins:
            if login is not asyncio.current_task():
                login.cancel()
        return None
