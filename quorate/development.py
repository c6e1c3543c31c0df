"""`Node(dev=True)`: a breakpoint may stop the node's event loop for any time, and the node goes on as if none had passed.

A thread, the *stand-in*, keeps renewing the node's session. After each renewal, the node's clock may stand still for a *margin*,
if the loop is stopped. So neither the lease nor any timeout runs out. The store sees an ordinary session of the usual lifetime:
other nodes need no setting, and the session of a killed process ends as soon as any other.

Why this never gives two owners
-------------------------------
The node counts its lease shorter by the margin. So by its own clock, it never has more left than a whole lease less the margin.
If a renewal was sent at `t`, the store cannot end the session until a whole lease after `t` (`consensus/sessions.py`). The clock
stands still only until `t` and the margin. Up to then, the true rest is at least a whole lease less the margin. Afterwards, both
shrink at the same rate. So the node never counts on more time than it has. If renewals fail, or the whole process is paused, the
clock runs, and the lease expires as always.

* In a database, a renewal is a sign, on a connection of the stand-in's own.
* The only voter of a cluster needs to send nothing. It ends sessions by the same clock, and a later leader begins each anew.
* A store in memory has no other user.

Among several voters, or as a member, a renewal needs the node's links, and so its loop. Such nodes are refused, and so is etcd.
"""

import asyncio
import logging
import os
import threading
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Self

from quorate.consensus import Store, Timing
from quorate.consensus.engines.kinds import is_replica
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.limits import within
from quorate.consensus.engines.sql.port import DatabaseProblem, LogDatabase, Password
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import ConfigError, Runtime
from quorate.core.host.debugging import DebugClock, unseen_by_debuggers
from quorate.core.host.loop_monitor import RealLoopMonitor
from quorate.core.values.saved_text import setting

from .cluster_store import StoreSetup

log = logging.getLogger("quorate.node")

VARIABLE = "QUORATE_DEV"
RENEWALS = 4  # in each margin
_YES, _NO = ("1", "true", "yes", "on"), ("", "0", "false", "no", "off")


def is_wanted(dev: object, *, asks_environment: bool) -> bool:
    """What the argument `dev` means. Raises `ConfigError`."""
    if not isinstance(dev, bool | None):
        raise ConfigError(f"dev must be True, False or None, not {dev!r:.100}")
    if dev is not None or not asks_environment:
        return bool(dev)
    if (text := setting(os.environ.get(VARIABLE, "")).lower()) not in (*_YES, *_NO):
        raise ConfigError(f"{VARIABLE} must be 1 or 0, not {os.environ[VARIABLE]!r:.100}")
    return text in _YES


@dataclass(frozen=True, slots=True)
class Development:
    """The node's `timing`, with a lease that is shorter by `margin_s`. `database` is the stand-in's."""

    timing: Timing
    margin_s: float
    database: LogDatabase | None
    clock: DebugClock

    @classmethod
    def checked(
        cls,
        setup: StoreSetup,
        timing: Timing,
        store: str | LogDatabase,
        password: Password | None,
        runtime: Runtime | None,
    ) -> Self:
        """Raises `ConfigError`."""
        mode = f"development mode (dev=True, or {VARIABLE})"
        if runtime is not None:
            raise ConfigError(
                f"{mode} replaces the real clock, so it cannot be used with runtime=. A simulation needs none"
            )
        if not isinstance(store, str):
            raise ConfigError(
                f"{mode} needs a connection of its own, so give the URL of the database as store="
            )
        if setup.database is None and (setup.joins or setup.engine not in ("raft", "memory")):
            raise ConfigError(
                f"{mode} cannot keep a session with other voters, PySyncObj or etcd while a breakpoint stops the node. Turn it "
                'off, or develop with store="sqlite:///var/lib/app/quorate.db", with PostgreSQL, or with one node without voters and cluster'
            )
        lifetime_s, drift = timing.busy_ttl_s, timing.drift + (1 - timing.drift) / 3
        own = replace(
            timing, session_ttl_s=lifetime_s, keepalive_s=min(timing.keepalive_s, lifetime_s / 6), drift=drift
        )
        margin_s = lifetime_s * (_lasting(timing.drift) - _lasting(drift))
        return cls(own, margin_s, database_at(store, password), DebugClock())

    def runtime(self, real: Runtime) -> Runtime:
        """Raises `ConfigError`."""
        if real.monitor_loop is None:
            raise ConfigError(
                f"development mode (dev=True, or {VARIABLE}) needs a real thread. Develop without gevent"
            )
        return replace(real, clock=self.clock, monitor_loop=partial(RealLoopMonitor, self.clock))


def _lasting(drift: float) -> float:
    """The part of a session's lifetime for which its holder knows that the store has not ended it."""
    return (1 - drift / 2) / (1 + drift / 2)


class StandIn:
    """Renews the session of the node `name`, from a thread. Create it on the node's loop."""

    def __init__(self, name: str, store: Store, development: Development) -> None:
        self._name = name
        self._store = store
        self._development = development
        self._warned = False
        self._stop = threading.Event()
        self._stopped: Future[None] = Future()
        self._stopped.set_running_or_notify_cancel()
        unseen_by_debuggers(threading.Thread(target=self._run, name="quorate stand-in", daemon=True)).start()
        development.clock.watch()
        log.warning(
            "%s runs in development mode. While a breakpoint or other code stops its event loop, it keeps all that it owns, "
            "and its timeouts wait. So no other node takes over if it hangs. In production, leave out dev=True and %s",
            name,
            VARIABLE,
        )

    async def close(self) -> None:
        self._development.clock.unwatch()
        self._stop.set()
        await asyncio.wrap_future(self._stopped)

    def _run(self) -> None:
        clock, margin_s = self._development.clock, self._development.margin_s
        try:
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                while not self._stop.is_set():
                    sent_at = clock.real.monotonic()
                    if runner.run(self._renew()):
                        clock.may_stand(sent_at + margin_s)
                    self._stop.wait(margin_s / RENEWALS)
                if (database := self._development.database) is not None:
                    runner.run(database.close())
        finally:
            self._stopped.set_result(None)

    async def _renew(self) -> bool:
        """Returns whether the store keeps the session for a whole lifetime from the start of this call."""
        store, development = self._store, self._development
        if isinstance(store, SqlStore) and development.database is not None:
            limit_s = development.timing.session_ttl_s / 2
            with suppress(DatabaseProblem):  # the node's own connections report it
                return await within(development.clock.real, limit_s, store.sign_aside(development.database))
        if is_replica(store):
            if (alone := store.is_only_voter()) is False and not self._warned:
                self._warned = True
                log.warning(
                    "%s is not the only voter of its cluster, so a breakpoint costs it its session",
                    self._name,
                )
            return bool(alone) and store.leads()
        from quorate.consensus import MemoryStore

        return isinstance(store, MemoryStore)
