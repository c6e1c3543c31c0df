"""Keeps a connection of Django's pool between the calls that a process makes in threads, and then returns it.

Any thread of an executor may run the next call, so the connection leaves its thread and waits here. It goes back to the pool
when its message or run has ended, or earlier if others wait for the pool. There are two exceptions:

* A session with a temporary table stays until its message or run has ended.
* A session with an advisory lock stays with its process, and is closed if that ends. No lock gets into the pool.
"""

import logging
import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .patches import ProcessLock

log = logging.getLogger("quorate.node")

_LOOK_S = 0.02  # the pool tells nobody that a request waits
_SET_BY_CONNECT = (
    "connection",
    "autocommit",
    "isolation_level",
    "close_at",
    "closed_in_transaction",
    "errors_occurred",
    "health_check_enabled",
    "health_check_done",
    "needs_rollback",
)
_HOLDS = """SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()),
    pg_my_temp_schema() <> 0 AND EXISTS (SELECT FROM pg_class WHERE relnamespace = pg_my_temp_schema())"""


@dataclass(frozen=True)
class Borrower:
    """A message or a run (`work`) of a process. Any thread may call the functions."""

    process: object
    work: object
    lives: Callable[[], bool]
    works: Callable[[], bool]


class _Loan:
    """A driver's connection that no thread uses. After it is listed, use it only under its `lock`."""

    def __init__(self, borrower: Borrower, connection: Any) -> None:
        self.borrower, self.pool, self._driver = borrower, connection.pool, connection.connection
        self.state = {name: value for name, value in vars(connection).items() if name in _SET_BY_CONNECT}
        self.lock = threading.Lock()
        self._held: tuple[bool, bool] | None = None

    def holds(self) -> tuple[bool, bool]:
        """Whether the session has advisory locks, and whether it has temporary tables."""
        if self._held is None:
            try:
                locks, tables = self._driver.execute(_HOLDS).fetchone()
                self._driver.rollback()
            except Exception:  # noqa: BLE001 -- if the work goes on, its next statement reports a lost connection
                locks, tables = False, True
            self._held = locks, tables
        return self._held

    def end_if_due(self) -> bool:
        lives = self.borrower.lives()
        works = lives and self.borrower.works()
        if works and not self.pool.get_stats().get("requests_waiting"):
            return False
        locks, tables = self.holds()
        if (locks and lives) or (tables and works):
            return False
        try:
            if locks:
                self._driver.close()
            self.pool.putconn(self._driver)
        except Exception:
            log.exception("a connection was not returned to Django's pool")
        return True


class Loans:
    """The connections that wait for their borrowers. A thread looks after them while there are any."""

    def __init__(self) -> None:
        self._lock = ProcessLock()
        self._by_pid: dict[int, list[_Loan]] = {}  # a fork must not use those of its parent

    def keep(self, borrower: Borrower, connection: Any) -> None:
        """Take the driver's connection out of Django's."""
        loan, connection.connection = _Loan(borrower, connection), None
        if loan.end_if_due():
            return
        with self._lock():
            watched = os.getpid() in self._by_pid
            self._by_pid.setdefault(os.getpid(), []).append(loan)
        if not watched:
            threading.Thread(target=self._watch, name="quorate-django-pool", daemon=True).start()

    def resume(self, borrower: Borrower, connection: Any) -> bool:
        """Put a kept connection into Django's, if the borrower has one. A session that holds something goes first."""
        own = [
            loan
            for loan in self._listed()
            if loan.pool is getattr(connection, "pool", None)
            and loan.borrower.process is borrower.process
            and (loan.borrower.work is borrower.work or not loan.borrower.works())
        ]
        own.sort(key=lambda loan: loan.borrower.work is not borrower.work)
        found = self._take(own, lambda loan: len(own) > 1 and any(loan.holds()))
        if found := found or self._take(own, lambda _: True):
            vars(connection).update(found.state)
        else:
            self._return_due()
        return found is not None

    def _listed(self) -> list[_Loan]:
        return list(self._by_pid.get(os.getpid(), ()))

    def _take(self, loans: list[_Loan], test: Callable[[_Loan], bool]) -> _Loan | None:
        """Remove the first one that is still listed and passes the test."""
        for loan in loans:
            with loan.lock:
                if loan in self._listed() and test(loan):
                    self._by_pid[os.getpid()].remove(loan)
                    return loan
        return None

    def _return_due(self) -> None:
        for loan in self._listed():
            if not loan.lock.locked():
                self._take([loan], _Loan.end_if_due)

    def _watch(self) -> None:
        while True:
            time.sleep(_LOOK_S)
            self._return_due()
            with self._lock():
                if not self._listed():
                    del self._by_pid[os.getpid()]
                    return
