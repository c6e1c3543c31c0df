"""Opens the built-in state stores for a node, and seals their addresses for the cluster's records.

An address that may have a password is encrypted with each key of the cookie. Its tag is an HMAC of the address. The key stream is
SHAKE-256 of a second key and that tag, so equal addresses are all that a record gives away (the SIV construction).
"""

import asyncio
import hmac
from collections.abc import Callable
from contextlib import suppress
from hashlib import shake_256
from importlib import import_module

from quorate.cluster_store import REPLICATED
from quorate.consensus import Store
from quorate.consensus.engines.sql.postgres_url import is_postgres_url
from quorate.consensus.engines.sql.sqlite_url import sqlite_path
from quorate.core import Clock, ConfigError, RealClock, pack, unpack
from quorate.core.authentication.cookie import Keys
from quorate.core.values.saved_text import setting
from quorate.node_config import NodeConfig
from quorate.registry import StateStore, state_store
from quorate.registry.states.layout import COORDINATION, TABLES, VOTERS
from quorate.registry.states.redis_url import is_redis_url
from quorate.registry.states.tables import begins_with_tables
from quorate.registry.states.voters import VoterStates

TAG_BYTES = 32


class StateStores:
    """The `Opener` of a node. `on_voters()` returns its only `VoterStates`, and `cookie()` its present keys."""

    def __init__(
        self,
        settings: NodeConfig,
        store: Store,
        on_voters: Callable[[], VoterStates],
        cookie: Callable[[], Keys | None],
    ) -> None:
        self._settings, self._store = settings, store
        self._on_voters, self._cookie = on_voters, cookie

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
                await asyncio.to_thread(import_module, f"quorate.registry.states.{module}")

    def open(self, address: str) -> StateStore:
        setup = self._settings.setup
        if address == VOTERS:
            if setup.engine not in REPLICATED or not setup.shared:
                raise ConfigError("only a cluster with the store raft or pysyncobj has voters")
            return self._on_voters()
        if address == TABLES:
            return self._settings.tables()
        # It gets connections of its own, so that a target that hangs cannot hold up the log or the source.
        return state_store(address, password=self._settings.database_password)

    def seal(self, address: str) -> str | bytes:
        if sqlite_path(address) is not None:  # other nodes have other working directories
            return _absolute(address)
        if set(address).isdisjoint("@?="):
            return address
        if (keys := self._cookie()) is None:
            raise ConfigError(
                "an address with a login is recorded only if the node has a cookie to encrypt it"
            )
        text = address.encode()
        return pack([_tag(key, text) + _masked(key, _tag(key, text), text) for key in keys.each])

    def unseal(self, recorded: str | bytes) -> str:
        if isinstance(recorded, str):
            return recorded
        keys = self._cookie()
        for key in () if keys is None else keys.each:
            for sealed in unpack(recorded):
                tag = sealed[:TAG_BYTES]
                if hmac.compare_digest(tag, _tag(key, text := _masked(key, tag, sealed[TAG_BYTES:]))):
                    return text.decode()
        raise ConfigError("its address was encrypted with another cookie")


def _absolute(address: str) -> str:
    return address if (path := sqlite_path(address)) is None else f"sqlite://{path.resolve()}"


def _tag(key: bytes, text: bytes) -> bytes:
    return hmac.digest(hmac.digest(key, b"quorate address tag", "sha256"), text, "sha256")


def _masked(key: bytes, tag: bytes, data: bytes) -> bytes:
    stream = shake_256(hmac.digest(key, b"quorate address stream", "sha256") + tag).digest(len(data))
    return bytes(one ^ other for one, other in zip(data, stream, strict=True))
