"""States in PostgreSQL, in two tables that are created at the first use, and never later. Needs `quorate[postgres]`.

A read creates none if the cluster has stored states, because a restore may have dropped the tables. It finds nothing then.

Each write is one statement, so a paused node locks no row. It leaves out what is locked, so one owner cannot hold up the others.
A node has few connections (`postgres_lines.py`), so concurrent reads share a statement, and so do concurrent claims.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from functools import partial
from hashlib import sha256
from operator import methodcaller
from typing import Any

import asyncpg

from quorate.consensus.engines.sql.patience import must_wait
from quorate.consensus.engines.sql.port import DatabaseProblem, LogDatabase, Password
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.consensus.engines.sql.postgres_connector import INCOMPLETE, refuses_row
from quorate.consensus.engines.sql.postgres_line import Connection
from quorate.consensus.engines.sql.postgres_lines import Lines, patiently
from quorate.consensus.engines.sql.postgres_schema import entrance, find, identify, quoted
from quorate.consensus.engines.sql.postgres_url import PostgresUrl, read_url
from quorate.consensus.engines.sql.state_tables import POSTGRES_CREATION, PRIMARY_KEY

from . import postgres_schema as sql
from .checked import LOWEST, CheckedStore, must_exist, why_left_out
from .port import KEYS_AT_ONCE, Changes, Fence, StateWrite, stale
from .shared import Shared

log = logging.getLogger("quorate.registry")

State = tuple[Fence | None, dict[bytes, bytes]]

READS_AT_ONCE, CLAIMS_AT_ONCE = 16, 120
LONE_PARTS = 6  # each number of parts up to this has a statement of its own
UNAVAILABLE_FUNCTION = (
    asyncpg.SyntaxOrAccessError,
    asyncpg.FeatureNotSupportedError,
    asyncpg.ObjectNotInPrerequisiteStateError,
    asyncpg.InternalServerError,
)


class PostgresStates(CheckedStore):
    """A `StateStore`. `url` is as for libpq: `postgresql://user:password@host/database?schema=name`.

    If the log `beside` has the same login, the store uses its lines, and ends with it. Calls raise `DatabaseProblem`, which is an
    `OSError`. That of a failed statement also has the type of asyncpg's error.
    """

    name = "postgres"
    # SQL with `{schema}` and `{ownership}`. Unless it holds, a change of states is left out.
    condition = "true"
    has_history = True

    def __init__(self, url: str, password: Password | None = None, beside: LogDatabase | None = None) -> None:
        self._url = read_url(url)
        self.where = self._url.where
        self._lines = self._own_lines = Lines(self._url, password)
        if isinstance(beside, PostgresLog) and _login(beside.lines.connector.url) == _login(self._url):
            self._lines = beside.lines
        self.count_with(beside)
        self._reads, self._writes = self._lines.lanes(self._url.connection_limit)
        self._states = Shared(self._lines.start, self._read_all, READS_AT_ONCE)
        self._claims = Shared(self._lines.start, self._claim_all, CLAIMS_AT_ONCE)
        self._schema = ""  # once the tables are found, it does not change
        self._timeline = sql.NO_TIMELINE  # an expression; it is chosen with the schema
        self._has_seen_tables = False
        self._finding = asyncio.Lock()

    def count_with(self, log: LogDatabase | None) -> None:
        if isinstance(log, PostgresLog):
            log.lines.take_turns_with(self._lines)

    def _present_condition(self) -> str:
        return self.condition

    async def fence(self, owner: bytes) -> Fence | None:
        return (await patiently(lambda: self._states.ask((owner, None))))[0]

    async def fences(self) -> dict[bytes, Fence]:
        return {
            owner: Fence.parse(text) for _, owner, text in await patiently(lambda: self._fetch(sql.FENCES))
        }

    async def read(self, owner: bytes, key: bytes) -> State:
        return await patiently(lambda: self._states.ask((owner, key)))

    async def identities(self) -> Sequence[str]:
        schema = self._schema or await self._find_tables()
        return await patiently(lambda: self._reads.run(lambda connection: identify(connection, schema)))

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        after = b""
        while True:
            rows = await patiently(partial(self._fetch, sql.KEYS, owner, after, KEYS_AT_ONCE))
            keys: Sequence[bytes] = rows[0][1] if rows else []
            yield keys
            if len(keys) < KEYS_AT_ONCE:
                return
            after = sha256(keys[-1]).digest()

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        write = StateWrite(owner, fence, since, {key: changes})
        if must_exist(changes, since):
            history = self.history if since > LOWEST else b""
            await patiently(lambda: self._store_alone(write, history=history))
        elif not await self._claims.ask(write):
            await patiently(lambda: self._store_alone(write, sql.ADDITIONS))

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        values = _lone_values(writes[0]) if len(writes) == 1 and self._schema else None
        if not values:
            return await self._store_without_waiting(writes, history=self.history)
        owner, fence, since, _ = writes[0]
        statement = sql.writing_alone(
            quoted(self._schema), self._present_condition(), self._timeline, self.history, len(values) // 3
        )
        fetch = methodcaller("fetch", statement, owner, fence.text(), since.text(), *values)
        try:
            return [bool(await self._writes.run(fetch, writes=True))]
        except DatabaseProblem as problem:
            if not (must_wait(problem) or refuses_row(problem)):
                raise
            return [False]

    def why_row_refused(self, error: Exception) -> str | None:
        return vars(error)["message"] if refuses_row(error) else None

    async def delete(self, owner: bytes, fence: Fence) -> None:
        write = StateWrite(owner, fence, LOWEST, {})
        await patiently(lambda: self._store_alone(write, sql.ADDITIONS, sql.ERASURE))

    async def close(self) -> None:
        self._states.close()
        self._claims.close()
        await self._own_lines.close()
        self._own_lines.open()  # a later call connects again

    async def _read_all(self, asked: Sequence[tuple[bytes, bytes | None]]) -> list[State]:
        fences, states = dict[int, Fence](), [dict[bytes, bytes]() for _ in asked]
        for _, place, part, value in await self._fetch(sql.STATES, *zip(*asked, strict=True)):
            if part is None:
                fences[place] = Fence.parse(value.decode())
            else:
                states[place - 1][part] = value
        return [(fences.get(place), parts) for place, parts in enumerate(states, 1)]

    async def _fetch(self, query: str, *arguments: object) -> Any:
        if not self._has_seen_tables and await self._lacks_expected_tables():
            return []
        schema = self._schema or await self._find_tables()
        statement = sql.reading(quoted(schema), self._timeline, query)
        rows = await self._reads.run(lambda connection: connection.read(statement, schema, *arguments))
        if not rows[0][0]:
            raise self._incomplete()
        if self.has_history:
            self.history = rows[0][0]
        return [] if rows[0][1] is None else rows

    async def _claim_all(self, claims: Sequence[StateWrite]) -> list[bool]:
        """A statement can have only one write of each owner."""
        chosen = {claim.owner: claim for claim in claims}
        results = await self._store_without_waiting([*chosen.values()], sql.ADDITIONS)
        stored = dict(zip(chosen, results, strict=True))
        return [chosen[claim.owner] is claim and stored[claim.owner] for claim in claims]

    async def _store_without_waiting(
        self, writes: Sequence[StateWrite], *more: str, history: bytes = b""
    ) -> list[bool]:
        try:
            return await self._store(writes, history, *more)
        except DatabaseProblem as problem:
            if not (must_wait(problem) or refuses_row(problem)):
                raise
            return [False] * len(writes)

    async def _store_alone(self, write: StateWrite, *more: str, history: bytes = b"") -> None:
        """Store a write, or raise why it was left out."""
        if await self._store([write], history, *more) == [True]:
            return
        last, _ = await self._states.ask((write.owner, None))
        if history and history != self.history:
            raise stale(self, write.fence)
        raise why_left_out(self, self.where, write, last, adds=sql.ADDITIONS in more)

    async def _store(self, writes: Sequence[StateWrite], history: bytes, *more: str) -> list[bool]:
        columns, deletes = _columns(writes)
        if deletes:
            more = *more, sql.DELETIONS
        statement = sql.writing(
            quoted(self._schema or await self._find_tables()),
            self._present_condition(),
            self._timeline,
            history,
            *more,
        )
        rows = await self._writes.run(lambda connection: connection.fetch(statement, *columns), writes=True)
        stored = set(rows[0][0])
        return [place in stored for place in range(1, len(writes) + 1)]

    async def _lacks_expected_tables(self) -> bool:
        if self.expects_states is None:
            return False
        _, exists = await self._writes.run(lambda one: find(one, self._url.schemas, "quorate_fences"))
        self._has_seen_tables |= exists
        return not exists and await self.expects_states()

    async def _find_tables(self) -> str:
        async with self._finding:
            self._schema = self._schema or await self._writes.run(self._prepare_tables, writes=True)
        if not self._schema:
            raise self._incomplete()
        return self._schema

    async def _prepare_tables(self, connection: Connection) -> str:
        """Returns their schema, or "" if they are incomplete."""
        schema, exists = await find(connection, self._url.schemas, "quorate_fences")
        if (
            not exists and not self._has_seen_tables
        ):  # a role that may not create tables can use existing ones
            await connection.execute(entrance(schema) + POSTGRES_CREATION)
        self._has_seen_tables = True
        if not (await connection.fetch(sql.COMPLETE, schema))[0][0]:
            return ""
        for (table,) in await connection.fetch(sql.WITHOUT_IDENTITY, schema):
            await _add_primary_key(connection, schema, table)
        if self.has_history:
            try:
                await connection.fetch(f"SELECT {sql.TIMELINE}")
                self._timeline = sql.TIMELINE
            except UNAVAILABLE_FUNCTION as error:
                log.warning(
                    "cannot read the timeline of %s (%s), so after a failover, objects may store results of lost writes. "
                    "GRANT EXECUTE ON FUNCTION pg_walfile_name, pg_current_wal_lsn to this role and restart the nodes, or use "
                    "synchronous replication",
                    *(self.where, error),
                )
        return schema

    def _incomplete(self) -> DatabaseProblem:
        return DatabaseProblem(f"the database {self.where} {INCOMPLETE}")


def _columns(writes: Sequence[StateWrite]) -> tuple[list[object], bool]:
    """The arguments of `writing`, and whether they delete a part."""
    fences = [(f"\\x{write.owner.hex()}", write.fence.text(), write.since.text()) for write in writes]
    changes, values = list[tuple[str, ...]](), bytearray()
    for place, write in enumerate(writes, 1):
        for key, own in write.states.items():
            for part, value in own.items():
                size, start = -1 if value is None else len(value), len(values) + 1
                changes.append((str(place), f"\\x{key.hex()}", f"\\x{part.hex()}", str(size), str(start)))
                values += value or b""
    texts = *zip(*fences, strict=True), *(zip(*changes, strict=True) if changes else [()] * 5)
    return [*map(",".join, texts), values], "-1" in texts[-2]


def _lone_values(write: StateWrite) -> list[bytes] | None:
    """The arguments of `writing_alone` for its parts. None if it has many, or deletes any."""
    values: list[bytes] = []
    for key, changes in write.states.items():
        for part, value in changes.items():
            if value is None or len(values) == 3 * LONE_PARTS:
                return None
            values += key, part, value
    return values


def _login(url: PostgresUrl) -> PostgresUrl:
    return replace(url, schemas=(), connection_limit=None)


async def _add_primary_key(connection: Connection, schema: str, table: str) -> None:
    """The store works without it, so a refusal is only logged."""
    try:
        await connection.execute(entrance(schema) + sql.MIGRATION.format(table=table))
    except asyncpg.PostgresError as error:
        why = f"{error}. States work without it, but not with logical replication. The next start tries again"
    else:
        if not await connection.fetch(sql.WITH_FULL_IDENTITY, schema, table):
            return
        why = "it is large or published. It has REPLICA IDENTITY FULL instead, with which replication works, but slowly"
    log.warning(
        "the table %s did not get a primary key: %s. To add the key, which makes all writes wait, run as its owner: "
        "ALTER TABLE %s %s, REPLICA IDENTITY DEFAULT",
        *(table, why, f"{quoted(schema)}.{table}", PRIMARY_KEY),
    )
