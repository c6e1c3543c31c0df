"""Replaces the connections of Django's ORM that their database has dropped, and returns those of its pool.

Django does both between requests. Loops, jobs and objects run outside of requests, in threads that keep their connections for ever.
So a check runs in the connection's thread before a statement or a transaction:

* after an error;
* after `IDLE_S` without a statement, if a new piece of work begins: a run or a message. In its middle, code may count on its session,
  as the holder of a lock does, so it gets the error.

A connection is never replaced within `atomic`. Any other transaction that has lost its connection is *aborted*, as after an error in
PostgreSQL: its statements fail until the code ends it. No statement is repeated, and code that no node runs is left alone.
"""

import logging
import re
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from math import inf
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, ref

from .internals import expect
from .orm_pool import Borrower, Loans
from .patches import Patches

log = logging.getLogger("quorate.node")

IDLE_S = 0.5
_IN_TRANSACTION, _LOST = (2, 3), 4  # as libpq numbers them
_ENDING = re.compile(
    r"\s*((?P<commit>COMMIT|END)|(?P<begin>BEGIN|START)|ABORT|ROLLBACK(?!.*\bTO\b))\b",
    re.IGNORECASE | re.DOTALL,
)
_CHECKS: WeakKeyDictionary[Any, "_Check"] = WeakKeyDictionary()  # of the connections that nodes have used
_LOANS = Loans()


class _Thread(threading.local):
    borrower: Borrower | None = None


_THREAD = _Thread()


def can_watch() -> bool:
    """Whether the program has imported a Django that `Watch` fits. It imports parts of Django, so call it in the program's thread."""
    if "django" not in sys.modules:
        return False
    connection, cursor = _classes()
    has = partial(
        expect,
        of="Django",
        otherwise="the ORM's connections are neither replaced when dropped, nor returned to their pool",
    )
    return has(connection, "_cursor", "close_if_health_check_failed") and has(
        cursor, "_execute_with_wrappers"
    )


def _classes() -> tuple[type, type]:
    base, utils = import_module("django.db.backends.base.base"), import_module("django.db.backends.utils")
    return base.BaseDatabaseWrapper, utils.CursorWrapper


def borrowing(borrower: Borrower, function: Callable[..., Any], *args: Any) -> Any:
    """Call a function in an executor's thread. The connections that it takes from Django's pool stay with `borrower`."""
    outer, _THREAD.borrower = _THREAD.borrower, borrower
    with Patches() as patches:
        patches.share(Watch(lambda: None), if_applied=True)  # the thread may outlive its node
        try:
            return function(*args)
        finally:
            _THREAD.borrower = outer
            if _CHECKS:
                for connection in sys.modules["django.db"].connections.all(initialized_only=True):
                    if (check := _CHECKS.get(connection)) is not None and check.may_leave_thread():
                        _LOANS.keep(borrower, connection)


def borrowing_work() -> object:
    """The work for which this thread is `borrowing`, or None."""
    return None if _THREAD.borrower is None else _THREAD.borrower.work


@dataclass(frozen=True)
class Watch:
    """The patches of Django, for `Patches.share`. All instances are equal, so the first `work` stays.

    `work()` identifies the piece of work that the calling code belongs to. It is None if no node runs that code.
    """

    work: Callable[[], object] = field(compare=False)

    def __call__(self, patches: Patches) -> None:
        connection, cursor = _classes()
        patches.on_undo(_CHECKS.clear)
        patches.wrap(connection, "connect", self._connect)
        patches.wrap(connection, "_cursor", self._cursor)
        patches.wrap(connection, "set_autocommit", self._set_autocommit)
        patches.wrap(connection, "commit", partial(_end, commits=True))
        patches.wrap(connection, "rollback", partial(_end, commits=False))
        patches.wrap(cursor, "_execute_with_wrappers", _execute)

    def _check_of(self, connection: Any) -> "_Check | None":
        check = _CHECKS.get(connection)
        if check is None and self.work() is not None:
            check = _CHECKS[connection] = _Check(connection, self.work)
        return check

    def _connect(self, connect: Callable[..., Any], connection: Any) -> None:
        borrower = _THREAD.borrower
        if borrower is None or connection.in_atomic_block or not _LOANS.resume(borrower, connection):
            connect(connection)
        else:
            self._check_of(connection)

    def _cursor(self, make: Callable[..., Any], connection: Any, *args: Any, **kwargs: Any) -> Any:
        if (check := self._check_of(connection)) is None:
            return make(connection, *args, **kwargs)
        check()
        check.cursors.add(cursor := make(connection, *args, **kwargs))
        return cursor

    def _set_autocommit(
        self, change: Callable[..., Any], connection: Any, autocommit: bool, *args: Any, **kwargs: Any
    ) -> Any:
        if (check := self._check_of(connection)) is not None:
            check(sets_default=autocommit == connection.settings_dict["AUTOCOMMIT"])
        return change(connection, autocommit, *args, **kwargs)


def _execute(execute: Callable[..., object], cursor: Any, sql: object, *args: Any, **kwargs: Any) -> object:
    run, check = partial(execute, cursor, sql, *args, **kwargs), _CHECKS.get(cursor.db)
    return run() if check is None else check.execute(run, sql)


def _end(end: Callable[..., object], connection: Any, *, commits: bool) -> object:
    check = None if connection.in_atomic_block else _CHECKS.get(connection)  # there, Django refuses
    return end(connection) if check is None else check.end(partial(end, connection), commits=commits)


class _Check:
    """Extends the health check of one connection, which Django makes before it creates a cursor or begins a transaction."""

    def __init__(self, connection: Any, work: Callable[[], object]) -> None:
        self._reference = ref(connection)  # it has to close when its thread ends
        self._work = work
        self._last_work: object = None
        self._driver: object = None  # the driver's connection at the last check
        self._in_transaction = False  # when that could last be seen
        self._aborted = False  # a transaction has lost its connection, and the code has not ended it
        self._manual = False  # the next connection must not commit each statement
        self._used_at = -inf
        self.cursors = WeakSet[Any]()

    @property
    def _connection(self) -> Any:
        return self._reference()

    def __call__(self, *, sets_default: bool = False) -> None:
        """Django sets the default mode of a connection that it has just opened. A probe would begin a transaction there."""
        self._connection.close_if_health_check_failed()
        known, self._driver = self._driver, self._connection.connection
        if sets_default and known is not self._driver:
            self._used_at = time.monotonic()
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

    def execute(self, execute: Callable[[], object], statement: object) -> object:
        if self._aborted:
            ending = _ENDING.match(str(statement))
            self._aborted = ending is None
            if ending is None or ending["commit"]:
                raise self._refusal()
        try:
            return execute()
        finally:
            if (status := self._status()) != _LOST:
                self._in_transaction = status in _IN_TRANSACTION or not self._connection.autocommit
            elif (ending := _ENDING.match(str(statement))) and not ending["begin"]:
                self._in_transaction = False

    def end(self, end: Callable[[], object], *, commits: bool) -> object:
        aborted, self._aborted, self._in_transaction = self._aborted, False, False
        if aborted and commits:
            raise self._refusal()
        return end()

    def may_leave_thread(self) -> bool:
        """Whether the connection is from a pool, and no transaction, cursor or other thread may still use it."""
        connection = self._connection
        if connection.connection is None or not getattr(connection, "pool", None):
            return False
        return not (
            connection.allow_thread_sharing
            or connection.in_atomic_block
            or connection.autocommit != connection.settings_dict["AUTOCOMMIT"]
            or self._aborted
            or self._in_transaction
            or self._status() in _IN_TRANSACTION
            or not all(getattr(cursor, "closed", False) for cursor in self.cursors)
        )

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
