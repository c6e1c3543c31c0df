"""The node's side of its watchdog."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Protocol, runtime_checkable

from quorate.cluster_store import REPLICATED, StoreSetup
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import TLS, Clock, ConfigError, Runtime, Timer, sleep
from quorate.core.authentication.cookie import Keys
from quorate.core.children.watchdog_process import EXIT_S, WatchdogProcess, can_be_watched, ends_its_container
from quorate.registry.grace import subscribe_pauses

from . import database, testimony
from .database import DatabaseTestimony
from .testimony import Testimony

log = logging.getLogger("quorate.node")

LOOK_S = 1.0  # between checks that the watchdog runs, and knows the present voters
RESTARTS = 3  # of the watchdog, in the life of a node


@runtime_checkable
class _Addressed(Protocol):
    @property
    def url(self) -> str: ...


def require_watchable(setup: StoreSetup, runtime: Runtime | None, tls: TLS | None) -> None:
    """Raise `ConfigError` unless a node with these arguments can have a watchdog."""
    if setup.database is not None and setup.database.proves_deaths:
        return
    if not can_be_watched():
        raise ConfigError("a watchdog needs a POSIX system, and a Python interpreter in sys.executable")
    if setup.database is None and (not setup.shared or setup.engine not in REPLICATED):
        raise ConfigError(
            "a watchdog reports to the voters of a cluster, so it cannot be used with etcd, or with a store in memory"
        )
    if runtime is not None:
        raise ConfigError(
            "a watchdog is a real process, so it cannot be used with runtime=. In a simulation, use quorate.jepsen_like.Watchdogs"
        )
    if setup.database is not None and not isinstance(setup.database, _Addressed):
        raise ConfigError("a watchdog is another process, so it needs the URL of the database as store=")
    if setup.database is None and tls is not None and not tls.files:
        raise ConfigError(
            "a watchdog is another process, so it cannot use an ssl.SSLContext of this one: use tls=quorate.TLS(cert, key, ca)"
        )


def watchdog_of(
    name: str, store: StoreClient, cookie: Keys | None, tls: TLS | None, clock: Clock
) -> "WatchdogKeeper | None":
    """Start the watchdog of a node, unless its database proves deaths by itself."""
    if not isinstance(store, SqlStore):
        assert cookie is not None
        files = () if tls is None else tls.files
        return WatchdogKeeper(
            name, store, testimony.main, partial(Testimony.of, name, store, cookie, files), clock
        )
    if store.database.proves_deaths:
        return None
    addressed = store.database
    assert isinstance(addressed, _Addressed)
    return WatchdogKeeper(
        name, store, database.main, lambda: DatabaseTestimony.of(name, store, addressed.url), clock
    )


class WatchdogKeeper:
    """Starts the watchdog of a node, keeps its testimony up to date, and replaces it if it exits."""

    def __init__(
        self,
        name: str,
        store: StoreClient,
        main: Callable[[int], object],
        to_say: Callable[[], Testimony | DatabaseTestimony | None],
        clock: Clock,
    ) -> None:
        self._name = name
        self._main = main
        self._to_say = to_say
        self._clock = clock
        self._process: WatchdogProcess | None = None
        self._told: Testimony | DatabaseTestimony | None = None
        self._starts = 0
        self._timer: Timer | None = None
        self._subscription = store.session.subscribe(lambda session, opened: self._tell())
        self._pauses = subscribe_pauses(store.session, lambda session, paused: self._tell())  # for a new era
        if ends_its_container():
            log.warning(
                "the watchdog of %s cannot help if the node's death ends process 1, and with it the whole container, as is likely here. "
                "Leave the watchdog out, or run the node under a supervisor that outlives it",
                name,
            )
        self._look()

    async def close(self) -> None:
        """End the watchdog. It does not testify."""
        self._subscription.cancel()
        self._pauses.cancel()
        if self._timer is not None:
            self._timer.cancel()
        process, self._process = self._process, None
        if process is not None:
            process.end()
            until = self._clock.monotonic() + EXIT_S
            while process.exit_code() is None and self._clock.monotonic() < until:
                await sleep(self._clock, 0.002)

    def _look(self) -> None:
        self._timer = self._clock.call_later(LOOK_S, self._look)
        if self._process is not None and (code := self._process.exit_code()) is not None:
            self._process.end()
            self._process = None
            self._failed(f"has exited with code {code}")
        if self._process is None and self._starts <= RESTARTS:
            self._starts += 1
            try:
                self._process, self._told = WatchdogProcess(self._main, f"watchdog of {self._name}"), None
            except OSError as error:
                self._failed(f"cannot be started ({error})")
        self._tell()

    def _failed(self, what: str) -> None:
        then = "Starting another one"
        if self._starts > RESTARTS:
            then = (
                "The node goes on without one. If it dies, its singletons move when its session has expired"
            )
        log.warning("the watchdog of %s %s. %s", self._name, what, then)

    def _tell(self) -> None:
        latest = self._to_say()
        if self._process is None or latest is None or latest == self._told:
            return
        if self._process.tell(latest.encode()):
            self._told = latest
