"""The tables of states in the schema of a PostgreSQL log, with its login and its lines. See `tables.py`."""

from dataclasses import replace

from quorate.consensus.engines.sql.patience import Contended
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.consensus.engines.sql.postgres_connector import INCOMPLETE
from quorate.consensus.engines.sql.postgres_schema import ERA, ERA_IS_OPEN, find

from .port import StateWrite
from .postgres import PostgresStates


class PostgresTables(PostgresStates):
    """If the cluster was founded without the tables, the first write makes them."""

    has_history = False  # the eras do its work

    def __init__(self, log: PostgresLog, where: str) -> None:
        super().__init__(log.given_url, log.lines.connector.password, log)
        self.where = where
        self._log = log
        log.state_tables.are_wanted = True

    def _present_condition(self) -> str:
        """After a failover or a restore, an earlier owner may act on writes that were lost, such as a debit whose credit it still sends.

        Its statement may arrive at any later time. The fences of an era are above its number. A move without an owner has the fence 0.
        """
        era, session = self._log.state_tables.resumed
        lowest = f"CASE {ERA} WHEN {era} THEN {session} ELSE {ERA} END" if session else ERA
        return f"{ERA_IS_OPEN} AND NOT {{ownership}} <@ int8range(1, {lowest})"

    async def _lacks_expected_tables(self) -> bool:
        if not self._log.state_tables.founded:
            path = [await self._log.schema()]
            if not (await self._reads.run(lambda one: find(one, path, "quorate_fences")))[1]:
                return True
        self._has_seen_tables = True
        return False

    async def _find_tables(self) -> str:
        schema = await self._log.schema()
        self._url = replace(self._url, schemas=(schema,))
        return await super()._find_tables()

    async def _store_alone(self, write: StateWrite, *more: str, history: bytes = b"") -> None:
        try:
            await super()._store_alone(write, *more, history=history)
        except Contended as problem:
            raise Contended(
                f"another transaction in the database {self._log.where} has locked a row or a table of the states (see "
                "pg_stat_activity), or the database was restarted or restored, and the earlier sessions have not ended yet"
            ) from problem

    def _incomplete(self) -> DatabaseProblem:
        return DatabaseProblem(f"the database {self._log.where} {INCOMPLETE}")
