"""The node's side of its watchdog."""

import logging

from quorate.cluster_store import REPLICATED, StoreSetup
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.core import TLS, Clock, ConfigError, Runtime, Timer, sleep
from quorate.core.authentication.cookie import Keys
from quorate.core.runtime.watchdog_process import EXIT_S, WatchdogProcess, can_be_watched

from .testimony import Testimony, main

log = logging.getLogger("quorate.node")

LOOK_S = 1.0  # between checks that the watchdog runs, and knows the present voters
RESTARTS = 3  # of the watchdog, in the life of a node


def require_watchable(setup: StoreSetup, runtime: Runtime | None, tls: TLS | None) -> None:
    """Raise `ConfigError` unless a node with these arguments can have a watchdog."""
    if not setup.shared or setup.engine not in REPLICATED:
        raise ConfigError(
            "a watchdog reports to the voters of a cluster, so it cannot be used with etcd, or with a store in memory"
        )
    if runtime is not None:
        raise ConfigError(
            "a watchdog is a real process, so it cannot be used with runtime=. In a simulation, use quorate.jepsen_like.Watchdogs"
        )
    if tls is not None and not tls.files:
        raise ConfigError(
            "a watchdog is another process, so it cannot use an ssl.SSLContext of this one: use tls=quorate.TLS(cert, key, ca)"
        )
    if not can_be_watched():
        raise ConfigError("a watchdog needs a POSIX system, and a Python interpreter in sys.executable")


class WatchdogKeeper:
    """Starts the watchdog of a node, keeps its testimony up to date, and replaces it if it exits."""

    def __init__(self, name: str, store: StoreClient, cookie: Keys, tls: TLS | None, clock: Clock) -> None:
        self._name = name
        self._store = store
        self._cookie = cookie
        self._tls_files = () if tls is None else tls.files
        self._clock = clock
        self._process: WatchdogProcess | None = None
        self._told: Testimony | None = None
        self._starts = 0
        self._timer: Timer | None = None
        self._subscription = store.session.subscribe(lambda session, opened: self._tell())
        self._look()

    async def close(self) -> None:
        """End the watchdog. It does not testify."""
        self._subscription.cancel()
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
                self._process, self._told = WatchdogProcess(main, f"watchdog of {self._name}"), None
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
        testimony = Testimony.of(self._name, self._store, self._cookie, self._tls_files)
        if self._process is None or testimony is None or testimony == self._told:
            return
        if self._process.tell(testimony.encode()):
            self._told = testimony
