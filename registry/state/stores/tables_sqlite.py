"""The tables of states in the file of an SQLite log. See `tables.py`."""

from quorate.consensus.engines.sql.sqlite import SqliteLog

from .sqlite import SCHEMA, SqliteStates

CREATION = ";".join(one for one in SCHEMA.split(";") if "CREATE" in one)  # without its own transaction


class SqliteTables(SqliteStates):
    def __init__(self, log: SqliteLog, where: str) -> None:
        super().__init__(log.path)
        self.where = where
        log.state_tables.make_with(CREATION)
