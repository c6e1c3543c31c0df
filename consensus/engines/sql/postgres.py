"""The log in PostgreSQL. Needs `quorate[postgres]`.

Each call is one statement that commits by itself, so a paused node holds no lock. `postgres_schema.py` has the SQL.
One line (`postgres_lines.py`) signs and sends hints. The other does the rest, and listens for hints.
"""

import asyncio
import logging
import re
import secrets
import struct
import zlib
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from math import inf
from time import monotonic
from typing import Any
from urllib.parse import quote

import asyncpg

from quorate.consensus.store import SessionInfo
from quorate.core.host.hurry import subtask

from .bulk import Bulk
from .bulk_postgres import bulk_in
from .port import FORMAT, DatabaseProblem, Identity, Password, Row, SnapshotId, View
from .postgres_connector import INCOMPLETE
from .postgres_line import Connection, Line
from .postgres_lines import Lines, patiently
from .postgres_schema import OUTDATED, WITNESS, creation, find, find_log, identify, quoted, upgrade
from .postgres_url import read_url
from .state_tables import COLUMN, POSTGRES_CREATION, StateTables

log = logging.getLogger("quorate.consensus")

PASSWORD_S = 120.0  # for which a watchdog keeps a password from a function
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

    def __init__(self, url: str, password: Password | None = None) -> None:
        self.lines = Lines(read_url(url), password)  # the node's states may use them too
        self.state_tables = StateTables()
        self.given_url = self._url = url
        self._url_due = inf
        self._connector = self.lines.connector
        self._main, self._signs = self.lines.main, self.lines.signs
        self._hints = _Hints(self.lines)
        self._schema: str | None = None  # once the tables are found, it does not change

    @property
    def url(self) -> str:
        """With the password, for a watchdog. That cannot call a function, so reading this keeps a recent result in it."""
        if self._connector.password is not None and not self.lines.closed and monotonic() > self._url_due:
            self._url_due = monotonic() + PASSWORD_S
            self.lines.start(self._renew_url())
        return self._url

    async def _renew_url(self) -> None:
        with suppress(Exception):  # a login reports it
            password = quote(await self._connector.ask_password() or "", safe="")
            url = re.sub(r"[?&]password=[^&]*$", "", self._url.partition("#")[0])
            self._url = f"{url}{'&' if '?' in url else '?'}password={password}"

    @property
    def where(self) -> str:
        return self._connector.url.where

    @property
    def notifies(self) -> bool:
        return self._hints.arrive

    async def own_host(self) -> str:
        return await self._connector.own_host()

    async def open(self, proposed: Identity | None) -> Identity:
        self.lines.open()
        schema = await self._find(self._main, proposed)
        statement = f"SELECT * FROM {quoted(schema)}.quorate_head"
        head = self._checked(await patiently(lambda: self._main.fetch(statement)))
        if proposed is not None and await self._main.fetch(OUTDATED, schema):
            with suppress(DatabaseProblem):  # the earlier routines work too
                await self._main.run(lambda connection: connection.execute(upgrade(schema)), writes=True)
        found = Identity(head["cluster"], head["cookie"].decode())
        self.state_tables.opened(self.where, has_column=COLUMN in head, is_founder=found == proposed)
        return found

    async def schema(self) -> str:
        """The schema that has the store. Raises `DatabaseProblem` if there is none."""
        return self._schema or await self._find(self._main)

    async def identities(self) -> Sequence[str]:
        schema = self._schema or await self._find(self._main)
        return await self._main.run(lambda connection: identify(connection, schema))

    async def exact_names(self) -> Sequence[bytes]:
        address = await self._connector.exact_address()
        identities = await self.identities() if address else ()
        return [sha256(f"{address} {one}".encode()).digest()[:8] for one in identities]

    async def attend(self, holder: str, creation: int, changed: Callable[[], None]) -> None:
        self._hints.report_to(changed)
        self._url_due = -inf
        await self._signs.fetch("SELECT")  # a slow login must not use up the first lease

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        schema = self._schema or await self._find(self._main)
        await self._hints.listen(schema)
        statement = f"SELECT * FROM {quoted(schema)}.quorate_read($1, $2, $3)"
        head = self._checked(await self._main.fetch(statement, schema, after, _array(s.id for s in sessions)))
        if head["standby"]:
            self._main.renew()  # the next connection may reach the primary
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
            self._signs.renew()  # it may lead to another server than the one whose era was read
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
        found = await patiently(lambda: self._main.fetch(statement, snapshot.n, snapshot.token, part))
        return found[0]["data"] if found else None

    async def set_snapshot(self, era: int, snapshot: SnapshotId) -> bool:
        return await self._call(self._main, "set_snapshot", era, *snapshot) is not None

    async def trim(self, era: int, below: int, revision: int, living: Collection[int]) -> bool:
        return await self._call(self._main, "trim", era, below, revision, _array(living)) is not None

    @asynccontextmanager
    async def bulk(self, *, writes: bool) -> AsyncGenerator[Bulk]:
        async with bulk_in(self._connector, await self.schema(), writes=writes) as bulk:
            yield bulk

    async def close(self) -> None:
        try:
            await self._hints.close()
        finally:
            await self.lines.close()

    async def _find(self, line: Line, proposed: Identity | None = None) -> str:
        """Returns the schema that has the tables. With `proposed`, it makes them if needed."""
        path = (self._schema,) if self._schema else self._connector.url.schemas
        schema, exists = await line.run(lambda connection: find_log(connection, path))
        witnesses = () if exists else await line.fetch(WITNESS, f"{quoted(schema)}.quorate_read(")
        if witnesses:  # perhaps a node that has just made the store
            schema, exists = await line.run(lambda connection: find_log(connection, path))
        if not path and self._connector.pooled:
            await self._warn_if_set_otherwise(line, schema)
        if not exists:
            if proposed is None:
                raise DatabaseProblem(
                    f"the database {self.where} has no store in the schema {schema}. Check the URL, or start a node first",
                    lasting=True,
                )
            for witness, process in witnesses:
                raise DatabaseProblem(
                    f"the database {self.where} has no store in the schema {schema}, but {witness} (process {process}). This "
                    "node waits for the restore. To begin with an empty store, stop that process"
                )
            script = creation(schema, proposed, POSTGRES_CREATION if self.state_tables.are_wanted else "")
            await line.run(lambda connection: connection.execute(script), writes=True)
        self._schema = schema
        return schema

    async def _warn_if_set_otherwise(self, line: Line, schema: str) -> None:
        """Applications that only a pooler's `connect_query` keeps apart would share one store."""
        other, _ = await line.run(lambda connection: find(connection, (), "quorate_head"))
        if other != schema:
            log.warning(
                "the store in %s uses the schema %s, although a SET on the pooler's connection leads to %s. To choose, add "
                "schema=%s or schema=%s to the URL on all nodes. Each schema is a cluster of its own",
                *(self.where, schema, other, schema, other),
            )

    async def _call(self, line: Line, procedure: str, *arguments: object) -> int | None:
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
        return DatabaseProblem(f"the database {self.where} {INCOMPLETE}")


class _Hints:
    """Tells the other nodes that the log has grown, with NOTIFY. A lost hint only delays them until their next read."""

    def __init__(self, lines: Lines) -> None:
        self._connector = lines.connector
        self._listener = lines.main
        self._sender = lines.signs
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
        if self._changed is None or self._connector.pooled:
            return
        if self._listening is None or self._listening.is_closed():
            await self._listener.run(lambda connection: self._listen_on(connection, schema))

    def send(self, schema: str) -> None:
        self._due = True
        if self._task is None or self._task.done():
            self._task = subtask(self._send(_channel(schema)), name="quorate hints")

    async def close(self) -> None:
        """The last append is often the one that a successor waits for, so its hint gets a moment."""
        task, self._task, self._changed = self._task, None, None
        if task is not None:
            try:
                await asyncio.wait([task], timeout=LAST_HINT_S)
            finally:
                task.cancel()
            await asyncio.wait([task])

    async def _listen_on(self, connection: Connection, schema: str) -> None:
        if not self._connector.pooled:  # a pooler would pass the hints to its other clients
            self._listening = connection.driver
            with suppress(asyncpg.PostgresError):  # reads work without it
                await connection.driver.add_listener(_channel(schema), self._on_hint)
                self.send(schema)

    async def _send(self, channel: str) -> None:
        while self._due:
            self._due = False
            try:
                async with asyncio.timeout(HINT_TIMEOUT_S):
                    await self._sender.run(lambda connection: self._notify(connection, channel))
            except DatabaseProblem, TimeoutError:
                self._test_again()
            await asyncio.sleep(HINT_GAP_S)

    async def _notify(self, connection: Connection, channel: str) -> None:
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
