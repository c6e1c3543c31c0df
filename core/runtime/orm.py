"""Replaces the connections of Django's ORM that their database has dropped.

Django does that between requests. Loops, jobs and objects run outside of requests, in threads that keep their connections for ever.
So the check is attached to the connection itself, and runs in its thread before a statement or a transaction:

* after an error;
* after `IDLE_S` without a statement, if a new piece of work begins: a run or a message. In its middle, code may count on its session,
  as the holder of a lock does, so it gets the error.

A connection is never replaced within a transaction, no statement is repeated, and code that no node runs is left alone.
"""

import logging
import sys
import time
from collections.abc import Callable
from importlib import import_module
from typing import Any

log = logging.getLogger("quorate.node")

IDLE_S = 0.5
_IN_TRANSACTION, _LOST = (2, 3), 4  # as libpq numbers them


def watch_connections(work: Callable[[], object]) -> None:
    """If the program has imported Django, watch its connections from now on. The first `work` stays.

    `work()` identifies the piece of work that the calling code belongs to. It is None if no node runs that code.
    """
    if getattr(sys.modules.get("django"), "VERSION", ()) < (4, 1):  # which has added the health check
        return

    def created(connection: Any, **_: object) -> None:
        if not isinstance(check := connection.close_if_health_check_failed, _Check):
            connection.close_if_health_check_failed = _Check(connection, check, work)

    signal = import_module("django.db.backends.signals").connection_created
    signal.connect(created, weak=False, dispatch_uid=__name__)
    if "django.db.backends.base.base" in sys.modules and sys.modules["django.conf"].settings.configured:
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            created(connection)


class _Check:
    """Extends the health check of one connection, which Django calls before it makes a cursor or begins a transaction."""

    def __init__(self, connection: Any, own: Callable[[], None], work: Callable[[], object]) -> None:
        self._connection = connection
        self._own = own
        self._work = work
        self._last_work = work()
        self._in_transaction = False  # when that could last be seen
        self._used_at = time.monotonic()

    def __call__(self) -> None:
        self._own()
        connection, before, self._used_at = self._connection, self._used_at, time.monotonic()
        last_work, self._last_work = self._last_work, self._work()
        if connection.connection is None:
            self._in_transaction = False
            return
        status = self._status()
        if status != _LOST:
            self._in_transaction = status in _IN_TRANSACTION
        if self._last_work is None or connection.in_atomic_block or not connection.autocommit:
            return
        begins = self._last_work is not last_work
        if self._in_transaction and not (begins and status == _LOST):
            return
        if connection.errors_occurred or status == _LOST or (begins and self._used_at - before > IDLE_S):
            if not self._works():
                log.warning(
                    "Django's connection to the database %r was dropped, so a new one is opened. The locks, temporary tables and "
                    "settings of its session are gone",
                    connection.alias,
                )
                connection.close()
                self._in_transaction = False
            connection.errors_occurred = False

    def _status(self) -> int:
        """Django does not know of a transaction that began with the statement `BEGIN`, but the drivers of PostgreSQL and SQLite do."""
        driver = self._connection.connection
        try:
            if getattr(driver, "in_transaction", False):
                return _IN_TRANSACTION[0]
            return int(getattr(getattr(driver, "info", None), "transaction_status", 0))
        except self._connection.Database.Error:
            return _LOST

    def _works(self) -> bool:
        try:
            self._connection.connection.cursor().close()  # with SQLite, `is_usable` is always true
        except self._connection.Database.Error:
            return False
        return bool(self._connection.is_usable())
