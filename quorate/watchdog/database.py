"""The watchdog of a node whose store is in PostgreSQL. It closes the session itself, by appending to the log."""

import asyncio
import json
import logging
import os
from contextlib import suppress
from dataclasses import astuple, dataclass, field
from typing import Self

from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.port import DatabaseProblem, LogDatabase
from quorate.consensus.engines.sql.rows import batch_of
from quorate.consensus.engines.sql.store import SqlStore
from quorate.consensus.state.commands import CloseSession, encode
from quorate.core import Clock, RealClock, sleep, timeout
from quorate.core.children.watchdog_process import exit_after, last_line_of

log = logging.getLogger("quorate.node")

RETRY_S = 0.1


@dataclass(frozen=True, slots=True)
class DatabaseTestimony:
    """The node `holder` is dead, so its `session` may be closed. After `limit_s`, that session has probably expired."""

    holder: str
    era: int
    session: int
    limit_s: float
    url: str = field(repr=False)
    environment: dict[str, str] = field(repr=False)  # what the driver adds to the URL

    @classmethod
    def of(cls, holder: str, store: SqlStore, url: str) -> Self | None:
        """What to say if this node dies now. None if it has no session."""
        if not store.session.id:
            return None
        used = {name: os.environ[name] for name in os.environ if name.startswith(("PG", "SSL_CERT_", "HOME"))}
        return cls(holder, store.era, store.session.id, store.timing.busy_ttl_s, url, used)

    def encode(self) -> bytes:
        """One line."""
        return json.dumps(astuple(self)).encode()

    @classmethod
    def decode(cls, line: bytes) -> Self:
        return cls(*json.loads(line))


def main(parent: int) -> None:
    """Wait for the death of the node, and testify."""
    database: LogDatabase | None = None

    def prepare(line: bytes) -> LogDatabase:
        """Import the driver. This makes no connection."""
        nonlocal database
        if database is None:
            told = DatabaseTestimony.decode(line)
            os.environ.update(told.environment)
            database = database_at(told.url)
            assert database is not None
        return database

    line = last_line_of(parent, prepare)
    if line is not None:
        testimony = DatabaseTestimony.decode(line)
        exit_after(testimony.limit_s + 1)
        asyncio.run(testify(RealClock(), prepare(line), testimony))


async def testify(clock: Clock, database: LogDatabase, testimony: DatabaseTestimony) -> None:
    """Close the session, and then the database. If the era is over, the session ends with it, or expires."""
    mark, batch = batch_of([encode(CloseSession(testimony.session))])
    why = "the database did not answer"
    try:
        with suppress(TimeoutError):
            async with timeout(clock, testimony.limit_s):
                while True:
                    try:
                        await database.append(testimony.era, mark, batch)
                    except DatabaseProblem as problem:
                        why = str(problem)
                        await sleep(clock, RETRY_S)
                    else:
                        return
        text = "%s has died, but its watchdog could not report that (%s). Its singletons move when its session has expired"
        log.warning(text, testimony.holder, why)
    finally:
        await database.close()
