"""The state store of a cluster that has only a database as its `store`: tables beside the log.

The tables have no address of their own, so they follow the log through a failover, a restore, a copy or a change of its name. A
node that stores nothing never connects for them.
"""

from typing import TYPE_CHECKING, Protocol, cast, runtime_checkable

from quorate.consensus import KeyValue, Store
from quorate.consensus.capabilities import capabilities_of
from quorate.consensus.engines.sql.state_tables import StateTables
from quorate.core import unpack

from .checked import CheckedStore
from .records import SETTING

if TYPE_CHECKING:
    from quorate.consensus.engines.sql.postgres import PostgresLog
    from quorate.consensus.engines.sql.sqlite import SqliteLog

TABLES = "the tables of its store"  # in place of an address; it is stored


@runtime_checkable
class BringsTables(Protocol):
    """A `LogDatabase` that is not built in, and can keep states."""

    def tables_for_states(self) -> CheckedStore: ...


def tables_of(log: object) -> CheckedStore | None:
    """The tables beside a `LogDatabase`, if it can have any. This does no I/O. If the log founds a cluster later, it makes them."""
    if isinstance(log, BringsTables):
        return log.tables_for_states()
    if not isinstance(getattr(log, "state_tables", None), StateTables):
        return None
    if getattr(log, "engine", "") == "sqlite":
        from .tables_sqlite import SqliteTables

        return SqliteTables(cast("SqliteLog", log), TABLES)
    from .tables_postgres import PostgresTables

    return PostgresTables(cast("PostgresLog", log), TABLES)


def begins_with_tables(store: Store) -> bool:
    """Whether the cluster was founded with tables, and has chosen no other state store. A node knows that once it has a session."""
    if (setting := store.peek(SETTING).value) is not None:
        return names_tables(setting)
    tables = getattr(capabilities_of(store).database, "state_tables", None)
    return isinstance(tables, StateTables) and tables.founded


def names_tables(setting: KeyValue | None) -> bool:
    """Whether the record `SETTING` says that the states are in the tables."""
    return setting is not None and unpack(setting.value)[1] == TABLES
