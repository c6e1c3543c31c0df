"""`self.caller()` in a `Durable`: a reply through it waits for the save, as the result of a method does."""

from asyncio import get_running_loop
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Any

from quorate.core import CallerError, From, QuorateError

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
            value = journal.view.detached(value)
            if not journal.typed:  # the method may change it while it is held
                with suppress(QuorateError):
                    value = journal.codec.decode(journal.codec.encode(value))
            self._hold(journal, partial(super().reply, value))

    def fail(self, error: Exception) -> None:
        CallerError(error)  # raises `TypeError` for any other value
        if self.waiting and (journal := self._journal()) is not None:
            undo_for(journal, self._message, error)
            self._hold(journal, partial(super().fail, error))

    def _hold(self, journal: Journal, answer: Callable[[], None]) -> None:
        machine = journal.machine
        one = journal.current() or machine.background
        journal.collect(one)
        self._held = True
        if not journal.typed and one not in machine.unsaved and not machine.depends(one):
            journal.when_written(lambda error: answer() if error is None else None)
            return
        journal.after_commit(answer)
        journal.on_undo(self._let_go)
        if one is self._message or (journal.typed and journal.writer() is None):
            if not one.retires:
                journal.write(one)
        elif not journal.typed:  # the code may go on to wait for the caller that it has answered
            get_running_loop().call_soon(_write_if_unsaved, journal, one, context=Context())

    def _let_go(self) -> None:
        self._held = False


def undo_for(journal: Journal, message: Transaction | None, error: Exception) -> None:
    """With a model, a message that fails its own caller is undone, as if it had raised the error."""
    journal.view.detached(error)
    if message is not None and message is journal.writer():
        journal.undo(message)


def _write_if_unsaved(journal: Journal, one: Transaction) -> None:
    if one in journal.machine.unsaved:
        journal.write(one)
