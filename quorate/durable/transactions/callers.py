"""`self.caller()` in a `Durable`: a reply through it waits for the save, as the result of a method does."""

from collections.abc import Callable
from functools import partial
from typing import Any

from quorate.core import CallerError, From

from .journal import Journal
from .transaction_machine import Transaction


class SavedCaller(From[Any]):
    """A reply to the call in progress commits its changes so far. A reply to an earlier call belongs to the transaction that gives it.

    If that is undone, the caller is `waiting` again. `journal()` is the object's present one.
    """

    __slots__ = ("_held", "_journal", "_message")

    def __init__(
        self, caller: From[Any], journal: Callable[[], Journal | None], message: Transaction | None
    ) -> None:
        super().__init__(caller._cell, caller._request)
        self._journal = journal
        self._message = message
        self._held = False

    @property
    def waiting(self) -> bool:
        return not self._held and super().waiting

    def reply(self, value: Any) -> None:
        if self.waiting and (journal := self._journal()) is not None:
            self._verify()
            self._hold(journal, partial(super().reply, journal.view.detached(value)))

    def fail(self, error: Exception) -> None:
        CallerError(error)  # raises `TypeError` for any other value
        if self.waiting and (journal := self._journal()) is not None:
            undo_for(journal, self._message, error)
            self._hold(journal, partial(super().fail, error))

    def _hold(self, journal: Journal, answer: Callable[[], None]) -> None:
        one = journal.current() or journal.machine.background
        journal.collect(one)
        self._held = True
        journal.hold_reply(one, answer, self._let_go, is_own=one is self._message)

    def _let_go(self) -> None:
        self._held = False


def undo_for(journal: Journal, message: Transaction | None, error: Exception) -> None:
    """A message that fails its own caller is undone, as if it had raised the error."""
    journal.view.detached(error)
    if message is not None and message is journal.writer():
        journal.undo(message)
