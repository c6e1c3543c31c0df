"""Opens the built-in state stores for a node.

The cluster's records never have a password. Of a URL with one, they have only the name that messages show. Each node finds the
whole URL in its own settings, so a password goes only to the server for which it was given.
"""

import asyncio
import os
import re
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING
from urllib.parse import unquote

from quorate.cluster_store import REPLICATED
from quorate.configuration.config import NodeConfig
from quorate.consensus import Store
from quorate.consensus.engines.sql.postgres_url import is_postgres_url, read_url
from quorate.consensus.engines.sql.sqlite_url import sqlite_path
from quorate.core import Clock, ConfigError, RealClock
from quorate.core.values.passwords import without_password
from quorate.core.values.saved_text import setting
from quorate.durable import StateStore
from quorate.durable.stores.layout import COORDINATION, NEEDS_PASSWORD, TABLES, VOTERS
from quorate.durable.stores.redis_url import is_redis_url
from quorate.durable.stores.tables import begins_with_tables

if TYPE_CHECKING:
    from quorate.durable.stores.voters import VoterStates

URLS_VARIABLE = "QUORATE_STATES_URLS"


class StateStores:
    """The `Opener` of a node. `on_voters()` returns its only `VoterStates`."""

    def __init__(self, settings: NodeConfig, store: Store, on_voters: "Callable[[], VoterStates]") -> None:
        self._settings, self._store, self._on_voters = settings, store, on_voters

    def address(self) -> str:
        states = self._settings.states
        if states is None:
            return TABLES if begins_with_tables(self._store) else COORDINATION
        return setting(states) if isinstance(states, str) else ""

    def is_client(self) -> bool:
        return not self._settings.weight

    def names_store(self, address: str) -> bool:
        store = self._settings.store
        return (
            isinstance(store, str)
            and self._settings.setup.database is not None
            and _absolute(address) == _absolute(setting(store))
        )

    async def load_driver(self, address: str, clock: Clock) -> None:
        module = "redis" if is_redis_url(address) else "postgres" if is_postgres_url(address) else ""
        if module and isinstance(clock, RealClock):  # a simulation has no threads
            with suppress(ImportError):  # `open` names the cure
                await asyncio.to_thread(import_module, f"quorate.durable.stores.{module}")

    def open(self, address: str) -> StateStore:
        setup = self._settings.setup
        if address == VOTERS:
            if setup.engine not in REPLICATED or not setup.shared:
                raise ConfigError("only a cluster with the store raft or pysyncobj has voters")
            return self._on_voters()
        if address == TABLES:
            return self._settings.tables()
        from quorate.durable import state_store

        url = self._own_url(address) if address.endswith(NEEDS_PASSWORD) else _absolute(address)
        # It gets connections of its own, so that a target that hangs cannot hold up the log or the source.
        return state_store(url, password=self._settings.database_password)

    def for_records(self, address: str) -> str:
        if address.endswith(NEEDS_PASSWORD) or not _may_have_password(address):
            return _absolute(address)  # other nodes have other working directories
        return _name_of(address)

    def _own_url(self, recorded: str) -> str:
        is_alike = is_redis_url if is_redis_url(recorded) else is_postgres_url
        for url in filter(is_alike, [self.address(), *setting(os.environ.get(URLS_VARIABLE, "")).split()]):
            try:
                if _name_of(url) == recorded:
                    return url
            except ConfigError as error:
                raise ConfigError(f"{URLS_VARIABLE}: {error}") from None
        raise ConfigError(
            f"it lacks the password, which the cluster does not store. Restart it with the whole URL in {URLS_VARIABLE}"
        )


def _absolute(address: str) -> str:
    return address if (path := sqlite_path(address)) is None else f"sqlite://{path.resolve()}"


def _may_have_password(address: str) -> bool:
    if not (is_postgres_url(address) or is_redis_url(address)):
        return False
    text = re.sub(r"\s", "", unquote(address)).removeprefix("jdbc:")
    return without_password(text) != text or (is_postgres_url(address) and read_url(address).hidden)


def _name_of(url: str) -> str:
    """It does not connect."""
    from quorate.durable import state_store

    return f"{getattr(state_store(url), 'where', '')}{NEEDS_PASSWORD}"
