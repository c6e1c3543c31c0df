"""The tables of states in the file of an SQLite log. See `tables.py`."""

from quorate.consensus.engines.sql.sqlite import SqliteLog

from .sqlite import SqliteStates


class SqliteTables(SqliteStates):
    def __init__(self, log: SqliteLog, where: str) -> None:
        super().__init__(log.path)
        self.where = where
        log.state_tables.are_wanted = True
