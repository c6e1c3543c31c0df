"""The log in PostgreSQL. Needs `quorate[postgres]`.

Each call is one statement that commits by itself, so a paused node holds no lock. `postgres_schema.py` has the SQL.
One connection signs and sends hints. The other does the rest, and listens for hints.
"""

import asyncio
import logging
import secrets
import struct
import zlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import asyncpg

from quorate.consensus.store import SessionInfo

from .port import FORMAT, DatabaseProblem, Identity, Row, SnapshotId, View
from .postgres_connector import Connector
from .postgres_schema import creation, find, find_log, quoted
from .postgres_url import read_url

log = logging.getLogger("quorate.consensus")

T = TypeVar("T")

HINT_GAP_S = 0.02  # between two hints of one node
HINT_TIMEOUT_S = 1.0  # signs wait behind a hint
LAST_HINT_S = 0.1  # `close` waits this long for a hint to leave
# A commit that notifies holds a lock of the whole server. So it must neither wait for the disk, nor long for that lock.
HINT = """
SELECT set_config('synchronous_commit', 'off', true), set_config('lock_timeout', '50ms', true), pg_notify($1, $2)
"""
_PAIR = struct.Struct("!qq")
_ROW = struct.Struct("!qqqi")


class PostgresLog:
    """A `LogDatabase`. The constructor raises `ConfigError` for an invalid URL, and does no I/O."""

    engine = "postgresql"
    proves_deaths = False
    detects_restores = True

    def __init__(self, url: str) -> None:
        self.url = url  # with the password
        self._connector = Connector(read_url(url))
        self._main = _Line(self._connector)
        self._signs = _Line(self._connector)
        self._hints = _Hints(self._main, self._signs)
        self._schema: str | None = None  # once the tables are found, it does not change

    @property
    def where(self) -> str:
        return self._connector.url.where

    @property
    def notifies(self) -> bool:
        return self._hints.arrive

    async def own_host(self) -> str:
        return await self._connector.own_host()

    async def open(self, proposed: Identity | None) -> Identity:
        self._main.open()
        self._signs.open()
        schema = await self._find(self._main, proposed)
        heads = await self._main.fetch(f"SELECT * FROM {quoted(schema)}.quorate_head")
        head = self._checked(heads)
        return Identity(head["cluster"], head["cookie"].decode())

    async def attend(self, holder: str, creation: int, changed: Callable[[], None]) -> None:
        self._hints.report_to(changed)
        await self._signs.fetch("SELECT")  # a slow login must not use up the first lease

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        schema = self._schema or await self._find(self._main)
        await self._hints.listen(schema)
        statement = f"SELECT * FROM {quoted(schema)}.quorate_read($1, $2, $3)"
        head = self._checked(await self._main.fetch(statement, schema, after, _array(s.id for s in sessions)))
        if head["standby"]:
            self._main.drop()  # the next connection may reach the primary
            raise DatabaseProblem(
                f"the database {self.where} is a read-only standby. Use the primary, or wait for the failover"
            )
        if not head["complete"] or head["last"] is None:
            raise self._incomplete()
        return View(
            cluster=head["cluster"],
            era=head["era"],
            current=head["current"],
            clock_us=head["clock_us"],
            last=head["last"],
            snapshot=SnapshotId(head["snapshot_n"], head["snapshot_token"], head["snapshot_bytes"]),
            anchor=head["anchor"] and _PAIR.unpack(head["anchor"]),
            rows=_rows(head["rows"] or b""),
            beats=dict(_PAIR.iter_unpack(head["beats"] or b"")),
        )

    async def append(self, era: int, mark: int, batch: bytes) -> int | None:
        n = await self._call(self._main, "append", era, mark, batch)
        if n is not None and self._schema is not None:
            self._hints.send(self._schema)
        return n

    async def sign(self, era: int, session: int, beat: int) -> bool:
        signed = await self._call(self._signs, "sign", era, session, beat) is not None
        if not signed:
            self._signs.drop()  # it may lead to another server than the one whose era was read
        return signed

    async def begin_era(self, before: int, era: int) -> None:
        await self._call(self._main, "begin_era", before, era)

    async def put_part(self, snapshot: SnapshotId, part: int, data: bytes) -> None:
        await self._call(self._main, "put_part", snapshot.n, snapshot.token, part, data)

    async def get_part(self, snapshot: SnapshotId, part: int) -> bytes | None:
        schema = self._schema or await self._find(self._main)
        statement = (
            f"SELECT data FROM {quoted(schema)}.quorate_snapshots WHERE (n, token, part) = ($1, $2, $3)"
        )
        found = await self._main.fetch(statement, snapshot.n, snapshot.token, part)
        return found[0]["data"] if found else None

    async def set_snapshot(self, era: int, snapshot: SnapshotId) -> bool:
        return await self._call(self._main, "set_snapshot", era, *snapshot) is not None

    async def trim(self, era: int, below: int, revision: int, living: Collection[int]) -> bool:
        return await self._call(self._main, "trim", era, below, revision, _array(living)) is not None

    async def close(self) -> None:
        self._main.close()
        try:
            await self._hints.close()
        finally:
            self._signs.close()
        await self._main.wait_closed()
        await self._signs.wait_closed()

    async def _find(self, line: "_Line", proposed: Identity | None = None) -> str:
        """Returns the schema that has the tables. With `proposed`, it makes them if needed."""
        path = (self._schema,) if self._schema else self._connector.url.schemas
        schema, exists = await line.run(lambda connection: find_log(connection, path))
        if not path and line.pooled:
            await self._warn_if_set_otherwise(line, schema)
        if not exists:
            if proposed is None:
                raise DatabaseProblem(
                    f"the database {self.where} has no store in the schema {schema}. Check the URL, or start a node first",
                    lasting=True,
                )
            script = creation(schema, proposed)
            await line.run(lambda connection: connection.execute(script), writes=True)
        self._schema = schema
        return schema

    async def _warn_if_set_otherwise(self, line: "_Line", schema: str) -> None:
        """Applications that only a pooler's `connect_query` keeps apart would share one store."""
        other, _ = await line.run(lambda connection: find(connection, (), "quorate_head"))
        if other != schema:
            log.warning(
                "the store in %s uses the schema %s, although a SET on the pooler's connection leads to %s. To choose, add "
                "schema=%s or schema=%s to the URL on all nodes. Each schema is a cluster of its own",
                *(self.where, schema, other, schema, other),
            )

    async def _call(self, line: "_Line", procedure: str, *arguments: object) -> int | None:
        schema = self._schema or await self._find(line)
        places = ", ".join(f"${place}" for place in range(1, len(arguments) + 2))
        statement = f"CALL {quoted(schema)}.quorate_{procedure}({places}, NULL)"
        result: int | None = (await line.fetch(statement, schema, *arguments, writes=True))[0][0]
        return result

    def _checked(self, heads: Sequence[Any]) -> Any:
        if not heads:
            raise self._incomplete()
        if (found := heads[0].get("format")) != FORMAT:
            raise DatabaseProblem(
                f"the store in {self.where} has format {found}, but this version knows only format {FORMAT}. Upgrade Quorate",
                lasting=True,
            )
        return heads[0]

    def _incomplete(self) -> DatabaseProblem:
        return DatabaseProblem(
            f"the store in {self.where} lacks rows or primary keys. If no restore is under way, restore the whole schema"
        )


class _Line:
    """At most one connection, with one statement at a time. Any failure closes it, and the next statement connects again.

    A login outlives a cancelled statement, because it may be slower than every statement's limit. It may also never end, so
    the next statement starts another, and the first to succeed is used. Every second login is given up after two more have
    begun, every fourth after four, and so on. So few are open, and some get as long as they need.
    """

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._turn = asyncio.Lock()
        self._warnings: list[str] = []
        self._closed = False
        self._attempts = 0
        self._logins: dict[asyncio.Task[Exception | None], int] = {}  # with the attempt that ends each
        self.connection: Any = None

    @property
    def pooled(self) -> bool:
        return self._connector.pooled

    def fetch(self, statement: str, *arguments: object, writes: bool = False) -> Awaitable[Any]:
        return self.run(lambda connection: connection.fetch(statement, *arguments), writes=writes)

    async def run(self, action: Callable[[Any], Awaitable[T]], *, writes: bool = False) -> T:
        async with self._turn:
            sent = False
            try:
                if self.connection is None or self.connection.is_closed():
                    await self._connect()
                sent = True
                self._warnings.clear()
                result = await action(self.connection)
            except BaseException as error:
                # This also withdraws the cancel request that asyncpg is about to send. That would end a wait for a
                # synchronous standby, and show other nodes a row that the standby lacks.
                if sent:
                    self.drop()
                if not isinstance(error, Exception):
                    raise
                raise self._connector.problem(error, sent=sent, writes=writes) from None
            if writes and self._warnings:
                raise DatabaseProblem(
                    f"the database {self._connector.url.where} gave a warning, so the write may not be durable "
                    f"({self._warnings[0]})",
                    in_doubt=True,
                )
            return result

    def drop(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            connection.terminate()

    def open(self) -> None:
        self._closed = False

    def close(self) -> None:
        self._closed = True
        self.drop()
        for login in self._logins:
            login.cancel()

    async def wait_closed(self) -> None:
        if self._logins:
            await asyncio.wait(self._logins)

    async def _connect(self) -> None:
        self.drop()
        if not self._closed:
            self._start_login()
        while self.connection is None:
            if self._closed or not self._logins:
                raise ConnectionAbortedError("the node has closed it")
            ended, _ = await asyncio.wait(self._logins, return_when=asyncio.FIRST_COMPLETED)
            for login in ended:
                if self.connection is None and not login.cancelled() and (error := login.result()):
                    raise error

    def _start_login(self) -> None:
        self._attempts += 1
        for login, last in self._logins.items():
            if last <= self._attempts:
                login.cancel()
        login = asyncio.create_task(self._log_in(), name="quorate login")
        lowest_bit = self._attempts & -self._attempts
        self._logins[login] = self._attempts + 2 * lowest_bit
        login.add_done_callback(self._logins.pop)

    async def _log_in(self) -> Exception | None:
        try:
            connection = await self._connector.connect()
            connection.add_log_listener(self._on_message)
        except Exception as error:  # noqa: BLE001 - a statement raises it, if one still waits
            return error
        if self._closed or self.connection is not None:
            connection.terminate()
            return None
        self.connection = connection
        for login in self._logins:
            if login is not asyncio.current_task():
                login.cancel()
        return None

    def _on_message(self, connection: object, message: Any) -> None:
        if message.severity_en == "WARNING":
            self._warnings.append(message.message)


class _Hints:
    """Tells the other nodes that the log has grown, with NOTIFY. A lost hint only delays them until their next read."""

    def __init__(self, listener: _Line, sender: _Line) -> None:
        self._listener = listener
        self._sender = sender
        self._own = secrets.token_hex(8)
        self._changed: Callable[[], None] | None = None
        self._listening: Any = None  # the connection that has run LISTEN
        self._proven: Any = None  # the connection that has received a hint
        self._due = False
        self._task: asyncio.Task[None] | None = None

    @property
    def arrive(self) -> bool:
        return self._proven is not None and not self._proven.is_closed()

    def report_to(self, changed: Callable[[], None]) -> None:
        self._changed = changed

    async def listen(self, schema: str) -> None:
        """Listens if that is wanted and not yet done, and tests it with a hint from the other connection."""
        if self._changed is None or self._listener.pooled:
            return
        if self._listening is None or self._listening.is_closed():
            await self._listener.run(lambda connection: self._listen_on(connection, schema))

    def send(self, schema: str) -> None:
        self._due = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._send(_channel(schema)), name="quorate hints")

    async def close(self) -> None:
        """The last append is often the one that a successor waits for, so its hint gets a moment."""
        task, self._task, self._changed = self._task, None, None
        if task is not None:
            try:
                await asyncio.wait([task], timeout=LAST_HINT_S)
            finally:
                task.cancel()
            await asyncio.wait([task])

    async def _listen_on(self, connection: Any, schema: str) -> None:
        if not self._listener.pooled:  # a pooler would pass the hints to its other clients
            self._listening = connection
            with suppress(asyncpg.PostgresError):  # reads work without it
                await connection.add_listener(_channel(schema), self._on_hint)
                self.send(schema)

    async def _send(self, channel: str) -> None:
        while self._due:
            self._due = False
            try:
                async with asyncio.timeout(HINT_TIMEOUT_S):
                    await self._sender.run(lambda connection: self._notify(connection, channel))
            except (DatabaseProblem, TimeoutError):
                self._test_again()
            await asyncio.sleep(HINT_GAP_S)

    async def _notify(self, connection: Any, channel: str) -> None:
        """A refused hint must not cost the connection that signs."""
        with suppress(asyncpg.PostgresError):
            try:
                await connection.fetch(HINT, channel, self._own)
            except asyncpg.LockNotAvailableError:
                self._test_again()

    def _test_again(self) -> None:
        if not self.arrive:
            self._listening = None

    def _on_hint(self, connection: object, pid: int, channel: str, sender: str) -> None:
        self._proven = connection
        if sender != self._own and self._changed is not None:
            self._changed()


def _channel(schema: str) -> str:
    return f"quorate_{zlib.crc32(schema.encode()):08x}"


def _array(numbers: Iterable[int]) -> str:
    """As text, because asyncpg would first look up the type of an array, with a slow statement."""
    return "{" + ",".join(map(str, numbers)) + "}"


def _rows(packed: bytes) -> list[Row]:
    rows: list[Row] = []
    end = 0
    while end < len(packed):
        n, era, mark, size = _ROW.unpack_from(packed, end)
        end += _ROW.size + size
        rows.append(Row(n, era, mark, packed[end - size : end]))
    return sorted(rows)
