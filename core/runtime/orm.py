"""Replaces the connections of Django's ORM that their database has dropped.

Django does that between requests. Loops, jobs and objects run outside of requests, in threads that keep their connections for ever.
So the check is attached to the connection itself, and runs in its thread before a statement or a transaction:

* after an error;
* after `IDLE_S` without a statement, if a new piece of work begins: a run or a message. In its middle, code may count on its session,
  as the holder of a lock does, so it gets the error.

A connection is never replaced within `atomic`. Any other transaction that has lost its connection is *aborted*, as after an error in
PostgreSQL: its statements fail until the code ends it. No statement is repeated, and code that no node runs is left alone.
"""

import logging
import re
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

log = logging.getLogger("quorate.node")

IDLE_S = 0.5
_IN_TRANSACTION, _LOST = (2, 3), 4  # as libpq numbers them
_ENDING = re.compile(
    r"\s*((?P<commit>COMMIT|END)|(?P<begin>BEGIN|START)|ABORT|ROLLBACK(?!.*\bTO\b))\b",
    re.IGNORECASE | re.DOTALL,
)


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
        self._aborted = False  # a transaction has lost its connection, and the code has not ended it
        self._manual = False  # the next connection must not commit each statement
        self._used_at = time.monotonic()
        connection.execute_wrappers.insert(0, self._execute)  # Django pops those of users from the end
        connection._commit = partial(self._end, connection._commit, commits=True)
        connection._rollback = partial(self._end, connection._rollback, commits=False)

    def __call__(self) -> None:
        self._own()
        connection, before, self._used_at = self._connection, self._used_at, time.monotonic()
        last_work, self._last_work = self._last_work, self._work()
        begins = self._last_work is not last_work
        if begins:
            self._aborted = self._manual = False
        if connection.connection is None:
            self._in_transaction = False
        else:
            self._look(begins=begins, idle_s=self._used_at - before)
        if connection.connection is None and (self._aborted or self._manual):
            self._resume()

    def _look(self, *, begins: bool, idle_s: float) -> None:
        connection, status = self._connection, self._status()
        if self._last_work is None or connection.in_atomic_block or status in _IN_TRANSACTION:
            return
        if connection.errors_occurred or status == _LOST or (begins and idle_s > IDLE_S):
            connection.errors_occurred = False
            if not self._works():
                self._replace(goes_on=not begins)

    def _replace(self, *, goes_on: bool) -> None:
        """Work that `goes_on` keeps its mode, and has to end its transaction."""
        connection = self._connection
        log.warning(
            "Django's connection to the database %r was dropped, so a new one is opened. The locks, temporary tables and "
            "settings of its session are gone",
            connection.alias,
        )
        self._aborted = goes_on and (self._aborted or self._in_transaction)
        self._manual, self._in_transaction = goes_on and not connection.autocommit, False
        connection.close()

    def _resume(self) -> None:
        """Connect for work that goes on. The statements that set a connection up are no part of an aborted transaction."""
        aborted, manual, self._aborted, self._manual = self._aborted, self._manual, False, False
        try:
            self._connection.ensure_connection()
            if manual:
                self._connection.set_autocommit(False)
                manual = False
        finally:
            self._aborted, self._manual = aborted, manual

    def _execute(self, execute: Callable[..., object], statement: object, *others: object) -> object:
        if self._aborted:
            ending = _ENDING.match(str(statement))
            self._aborted = ending is None
            if ending is None or ending["commit"]:
                raise self._refusal()
        try:
            return execute(statement, *others)
        finally:
            if (status := self._status()) != _LOST:
                self._in_transaction = status in _IN_TRANSACTION or not self._connection.autocommit
            elif (ending := _ENDING.match(str(statement))) and not ending["begin"]:
                self._in_transaction = False

    def _end(self, end: Callable[[], object], *, commits: bool) -> object:
        aborted, self._aborted, self._in_transaction = self._aborted, False, False
        if aborted and commits:
            raise self._refusal()
        return end()

    def _refusal(self) -> Exception:
        error: Exception = sys.modules["django.db"].OperationalError(
            "the database has dropped the connection during this transaction, so all its changes are undone. "
            "Roll it back, and begin it again"
        )
        return error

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
