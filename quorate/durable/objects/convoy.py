"""Lets the queued messages of a `Durable` share a commit.

When a message has run and its reply waits for the save, the calls and casts behind it *run ahead*: each as its own transaction, in the
same turn of the loop. So their saves reach the store together. Then each in turn becomes the message in progress, and ends as if it had
only just run. So replies keep their order, and a drain or an exit sees one message at a time. Messages that arrive during the commit stay in
the mailbox, and can still go to another owner.

A message that runs ahead sees changes that may never be durable. So it is a `def` method, which cannot await anything outside. What
it sends, and the tasks that it starts, wait for those changes, and are dropped with them.
"""

from asyncio import CancelledError, Future
from collections import deque
from functools import partial
from types import CoroutineType
from typing import Any

from quorate.core import CalleeExited, CallRejected, Request
from quorate.core.processes.status import ALIVE
from quorate.core.runtime.slices import TURN_S
from quorate.core.scheduling.task_driver import Steps
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.inline_cell import InlineServerCell
from quorate.core.servers.invocation import invoke_traced
from quorate.core.values.text import safe_repr
from quorate.durable.transactions.journal import STALLED, Journal

AHEAD_LIMIT = 100  # messages behind the first


class ConvoyCell(InlineServerCell):
    """The process of a `Durable`."""

    __slots__ = ("_ahead",)

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        # Each with what its method has returned or raised. A coroutine or a crash is the last.
        self._ahead: deque[tuple[Request, Withheld | Steps | BaseException]] | None = None

    def run(self, budget: int) -> int:
        handled = super().run(budget)
        if self.mailbox and type(self.driver) is Withheld:
            handled += self.context.run(self._run_ahead)
        return handled

    def _following(self) -> Steps | None:
        """The task of an `async def` method leaves those messages that could share a commit to `run`."""
        if self.mailbox and self._is_marked(self.mailbox[0]):
            return None
        return super()._following()

    def _is_marked(self, item: object) -> bool:
        return type(item) is Request and hasattr(self._plain.get(item.method), "_quorate_runs_ahead")

    def _run_ahead(self) -> int:
        """Returns the number of messages that have run."""
        server: Any = self.server
        journal: Journal = server._quorate_runtime.journal
        assert self.control is not None and self.control.dependents is not None
        dependents, now, first = self.control.dependents, self.kernel.clock.monotonic, self._current
        until, started, ahead = now() + TURN_S, len(dependents), deque[Any]()
        self._ahead, dependents.not_before = ahead, partial(self._after_writes, journal)
        journal.runs_ahead = True
        try:
            while self.mailbox and self._has_follower() and journal.machine.may_run_ahead():
                request = self._take(self.mailbox)
                ahead.append((request, outcome := self._outcome_of(request)))
                if type(outcome) is not Withheld and not isinstance(outcome, CallRejected):
                    break
                if len(dependents) > started or len(ahead) >= AHEAD_LIMIT or now() > until:
                    break
        finally:
            journal.runs_ahead = False
            self._current, self._ahead, dependents.not_before = first, ahead or None, None
        return len(ahead)

    def _has_follower(self) -> bool:
        source = self._source() if self.state == ALIVE else None
        return source is not None and source is self.mailbox and self._is_marked(source[0])

    def _outcome_of(self, request: Request) -> Any:
        assert self.control is not None
        self._current = request
        self.control.begins(request)
        try:
            if request.trace is not None and self.kernel.tracer is not None:
                return invoke_traced(self, self.server, request, self._invoke)
            return self._plain[request.method](self.server, *request.args, **request.kwargs)
        except BaseException as error:  # noqa: BLE001 -- `_take_up` handles it
            return error

    def _after_writes(self, journal: Journal) -> Future[None]:
        """A future that is cancelled unless the writes under way succeed."""
        written: Future[None] = self.kernel.loop.create_future()
        journal.when_written(
            lambda error: (
                written.set_result(None) if error is None and not written.done() else written.cancel()
            )
        )
        return written

    def become_idle(self) -> None:
        while self._ahead:
            self.driver = None
            if (steps := self.context.run(self._take_up, *self._ahead.popleft())) is not None:
                self._drive(steps)
                return
        self._ahead = None
        super().become_idle()

    def _take_up(
        self, request: Request, outcome: Withheld | Steps | BaseException
    ) -> Steps | Withheld | None:
        """Make it the message in progress. Returns what that has to wait for."""
        self._current = request
        if isinstance(outcome, BaseException) and (self.state == ALIVE or type(outcome) is CallRejected):
            self._failed(outcome)
        elif self.state != ALIVE or not self.check_gate():
            self._give_up(outcome)
            self._failed(CancelledError())
        else:
            return self._began(request, outcome)
        return None

    def _give_up(self, outcome: object) -> None:
        server: Any = self.server
        journal: Journal = server._quorate_runtime.journal
        if type(outcome) is Withheld:
            outcome.abandon()
        elif type(outcome) is CoroutineType:
            outcome.close()
            if (one := journal.current()) is not None and one.phase is STALLED:
                for steps in one.unbegun:
                    steps.close()
                journal.undo(one)
                journal.end(one)

    def parked(self) -> list[Steps]:
        """The coroutines that wait behind a commit, and have no task yet."""
        if not self._ahead or type(outcome := self._ahead[-1][1]) is not CoroutineType:
            return []
        server: Any = self.server
        journal: Journal = server._quorate_runtime.journal
        return [outcome, *(steps for one in journal.machine.turns for steps in one.unbegun)]

    def finish(self) -> None:
        """If the process is abandoned, the messages that have run ahead fail after the one in progress."""
        while self._ahead:
            text = f"{self.pid} was stopped while it handled the call: {safe_repr(self.reason)}"
            self.as_sender(self._fail, self._over(), CalleeExited(text, self.reason))
            self._current, outcome = self._ahead.popleft()
            self.context.copy().run(self._give_up, outcome)
        super().finish()
