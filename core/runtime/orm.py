"""Replaces the connections of Django's ORM that their database has dropped.

Django does that between requests. Loops, jobs and objects run outside of requests, in threads that keep their connections for ever.
So the check is attached to the connection itself, and runs in its thread before a statement or a transaction:

* after an error, whoever uses the connection;
* after `IDLE_S` without a statement, only for code that a node runs. Other code may count on the error, as the holder of a lock does.

A connection is never replaced within a transaction, and no statement is repeated.
"""

import logging
import sys
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

log = logging.getLogger("quorate.node")

IDLE_S = 0.5


def watch_connections(runs_for_node: Callable[[], bool]) -> None:
    """If the program has imported Django, watch its connections from now on. The first `runs_for_node` stays."""
    if getattr(sys.modules.get("django"), "VERSION", ()) < (4, 1):  # which has added the health check
        return

    def created(connection: Any, **_: object) -> None:
        if not isinstance(check := connection.close_if_health_check_failed, _Check):
            connection.close_if_health_check_failed = _Check(connection, check, runs_for_node)

    signal = import_module("django.db.backends.signals").connection_created
    signal.connect(created, weak=False, dispatch_uid=__name__)
    if "django.db.backends.base.base" in sys.modules and sys.modules["django.conf"].settings.configured:
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            created(connection)


class _Check:
    """Extends the health check of one connection, which Django calls before it makes a cursor or begins a transaction."""

    def __init__(self, connection: Any, own: Callable[[], None], runs_for_node: Callable[[], bool]) -> None:
        self._connection = connection
        self._own = own
        self._runs_for_node = runs_for_node
        self._used_at = time.monotonic()

    def __call__(self) -> None:
        self._own()
        connection, before, self._used_at = self._connection, self._used_at, time.monotonic()
        if connection.connection is None or connection.in_atomic_block or not connection.autocommit:
            return
        if connection.errors_occurred or (self._used_at - before > IDLE_S and self._runs_for_node()):
            if not self._works():
                log.warning(
                    "Django's connection to the database %r was dropped, so a new one is opened. The locks, temporary tables and "
                    "settings of its session are gone",
                    connection.alias,
                )
                connection.close()
            connection.errors_occurred = False

    def _works(self) -> bool:
        try:
            self._connection.connection.cursor().close()  # with SQLite, `is_usable` is always true
        except self._connection.Database.Error:
            return False
        return bool(self._connection.is_usable())
