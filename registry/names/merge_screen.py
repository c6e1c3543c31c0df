"""Keeps other messages from the loser of an available name while `merge` runs.

Messages by name go to the winner by then, but a kept `Ref` still leads to the loser. What the loser did for such a message after
`merge` had read its state would be lost. So a screen holds those messages until `on_lost` has applied.

The merge's own messages pass. These are known as such:

- what the code of a `merge` or one of its tasks sends, and each call that is made while a `merge` waits for it, on any node.
  That includes the merges of other processes, because a loser may be their winner;
- each call on this node through the `Ref` that `merge` was given;
- each call from a handler of the winner, and what the loser sends to itself, also with a timer.

A merge may also depend on a message that is not known as its own, because casts and plain messages do not name their sender.
Or it may need a process that waits for a held call. So the screen *gives way* after a while, and delivers all messages. It
refuses none. A run of `merge` during which the loser got such a message, or finished an earlier one, is *disturbed*.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from enum import Enum
from typing import Any

from quorate.core import Busy, Cell, Down, ExitSignal, Pid, Ref, Request, sleep
from quorate.core.processes.calls import PendingCall
from quorate.core.processes.status import ALIVE
from quorate.core.runtime.ports import Timer
from quorate.core.runtime.safe_logger import LOSS
from quorate.core.scheduling.call_context import CALL_CONTEXT, CURRENT_PID, CallContext, current_call_chain

Merge = Callable[[Ref[Any]], Awaitable[object]]  # gets the loser

POLL_S = 0.01  # while the loser finishes its earlier messages
_MARKS = 2**62  # no process has a serial from here on


class Run(Enum):
    """What the loser did during one run of `merge`."""

    UNDISTURBED = 1
    ONE_MESSAGE = 2  # it got a single message, of an unknown sender. If `merge` reads its state by a message, that was it
    DISTURBED = 3


class _Merging(CallContext):
    """The context of `merge`. It puts a mark into the chain of each call, although it is no process."""

    __slots__ = ()

    @property
    def process(self) -> None:  # type: ignore[override]  # as in other plain asyncio code
        return None


class MergeScreen:
    """The screen of one process. All merges of that process share it."""

    def __init__(self, cell: Cell) -> None:
        pid = cell.pid
        self._cell = cell
        self._kernel = cell.kernel
        self._mark = Pid(pid.node, pid.creation, _MARKS + pid.serial)
        self._address = Pid(pid.node, pid.creation, pid.serial)  # a local call to this very object passes
        self._winners: set[Pid] = set()
        self._held: deque[object] = deque()
        self._has_casts = False  # whether `_held` has anything but calls
        self._patience_s = 0.0  # for which a message is held
        self._timer: Timer | None = None
        self._gives_way = False
        self._lifted = False
        self._passing = False  # whatever arrives now passes
        self._passed = 0  # messages that were not held, except those from the loser itself
        self._intrusions = 0  # delivered messages that may not have been the merge's own
        cell.set_screen(self._keeps)

    # For the merge

    async def close(self, patience_s: float) -> None:
        """Hold messages for up to `patience_s` from now on, and wait a part of that time for the loser to finish its earlier ones."""
        self._patience_s = max(self._patience_s, patience_s)  # another merge may need more
        self._gives_way = False
        clock, cell = self._kernel.clock, self._cell
        until = clock.monotonic() + patience_s / 3
        while cell.state == ALIVE and clock.monotonic() < until and _is_busy(cell):
            await sleep(clock, POLL_S)

    async def run(self, merge: Merge, winner: Pid) -> Run:
        """Run `merge` once. Raises what `merge` raises."""
        self._winners.add(winner)
        passed, intrusions, unfinished = self._passed, self._intrusions, _unfinished(self._cell)
        context = _Merging((self._mark,))
        token = CALL_CONTEXT.set(context)
        try:
            await merge(Ref(self._kernel, self._address))
        finally:
            context.done = True
            CALL_CONTEXT.reset(token)
        if _unfinished(self._cell) < unfinished:
            return Run.DISTURBED
        if self._intrusions == intrusions:
            return Run.UNDISTURBED
        is_single = self._intrusions == intrusions + 1 and self._passed == passed
        return Run.ONE_MESSAGE if is_single else Run.DISTURBED

    @contextmanager
    def passing(self) -> Iterator[None]:
        """What the block sends to the loser overtakes the held messages."""
        before, self._passing = self._passing, True
        try:
            yield
        finally:
            self._passing = before

    def lift(self) -> None:
        """Deliver the held messages in order, and then remove the screen. If the process has exited, held calls raise `NoProcess`."""
        if self._has_casts and self._cell.state != ALIVE:
            self._kernel.limited_log.warning(
                "casts or plain messages to %s were dropped, because it had lost its available name. Send them by name, with "
                "node.named, so that they reach the winner",
                self._cell.pid,
                extra=LOSS,
            )
        self._lifted = True
        self._give_way()

    # For the loser's messages

    def _keeps(self, message: object) -> bool:
        """Whether the screen takes a message that has just arrived."""
        if self._passing or CURRENT_PID.get() == self._cell.pid:
            return False
        is_own = self._is_own_call(message)
        if (
            getattr(message, "_quorate_internal", False)
            or _has_mark(current_call_chain())
            or (not self._has_casts and (is_own or type(message) in (Down, ExitSignal)))
        ):
            self._passed += 1
            return False
        if self._gives_way and not self._held:
            self._deliver(message)
            return True
        self._hold(message)
        if is_own and not self._gives_way:  # it must not overtake the casts, which may have the same sender
            self._give_way()
        return True

    def _is_own_call(self, message: object) -> bool:
        if type(message) is not Request or message.caller is None:
            return False
        if type(message.caller) is PendingCall and message.caller.target is self._address:
            return True
        return _has_mark(message.chain) or (bool(message.chain) and message.chain[-1] in self._winners)

    def _hold(self, message: object) -> None:
        limit, count = self._cell.limit, len(self._held)
        if (
            limit is not None
            and count >= limit.messages
            and not self._kernel.mailboxes.admits(self._cell, limit, message, count)
        ):
            return
        self._held.append(message)
        self._has_casts = self._has_casts or not _is_call(message)
        if self._timer is None and not self._gives_way:
            self._timer = Context().run(self._kernel.clock.call_later, self._patience_s, self._give_way)

    def _give_way(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._gives_way = True
        self._kernel.in_slices(self._deliver_held())

    def _deliver_held(self) -> Iterator[None]:
        while self._held:
            with suppress(Busy):  # the mailbox has logged it
                self._deliver(self._held.popleft())
            yield
        self._has_casts = False
        self._kernel.mailboxes.eased(self._cell, self._cell.waiting())
        if self._lifted:
            self._cell.remove_screen(self._keeps)

    def _deliver(self, message: object) -> None:
        if type(message) is Request and message.caller is not None and not message.is_open():
            return  # its caller has given up, so nothing was acknowledged
        if self._is_own_call(message):
            self._passed += 1
        else:
            self._intrusions += 1
        with self.passing():
            self._cell.accept(message)


def _has_mark(chain: tuple[Pid, ...]) -> bool:
    """Whether a merge waits for the last process of the chain."""
    return any(pid.serial >= _MARKS for pid in chain)


def _is_call(message: object) -> bool:
    return type(message) is Request and message.caller is not None


def _is_busy(cell: Cell) -> bool:
    return cell.status() in ("running", "scheduled") or cell.reentrant_calls() + cell.owed_answers() > 0


def _unfinished(cell: Cell) -> int:
    """The number of messages that a process has got, and has not finished."""
    in_progress = (cell.last_message() is not None) + cell.reentrant_calls()
    return cell.waiting() + in_progress + cell.owed_answers()
