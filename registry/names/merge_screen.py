"""Withholds the answers of a process that has lost an available name, while `merge` runs.

Messages by that name go to the winner by then, but a kept `Ref` still leads to the loser. If the loser acknowledged such a call after
`merge` had read its state, the change would be lost. So the loser handles every message as usual, and only its answers wait.

Each run of a merge has a `Hold`. An answer waits for the holds that were in force when it was given. Later runs see its effect anyway.
If the process has exited by then, the call fails with an unknown outcome. Two kinds of calls are answered immediately:

- Those of a merge of this process: calls with its mark in their chain, and local calls through the `Ref` that `merge` was given.
- Those by an available name that the process still owns. If it loses that name too, the merge for that name comes after them.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

from quorate.core import CalleeExited, Cell, Pid, Ref, Request, sleep
from quorate.core.processes.calls import Caller, PendingCall
from quorate.core.processes.status import ALIVE
from quorate.core.scheduling.call_context import CALL_CONTEXT, CallContext
from quorate.core.servers.channel import Outlet
from quorate.core.servers.control import SystemTask
from quorate.core.servers.generators import messages_in_progress
from quorate.core.servers.screens import Answer, ScreenedCaller
from quorate.core.servers.server_cell import ServerCell

T = TypeVar("T")

POLL_S = 0.01  # while the loser finishes its reentrant calls and deferred replies
_MARKS = 2**62  # no process has a serial from here on


@dataclass(slots=True, eq=False)
class Hold:
    """Keeps answers back for one run of a merge. Answers are numbered in the order in which they are withheld."""

    key: bytes  # of the name
    first: int  # the number of the first answer that waits for it


class _Merging(CallContext):
    """The context of `merge`. It puts a mark into the chain of each call, although it is no process."""

    __slots__ = ()

    @property
    def process(self) -> None:  # type: ignore[override]  # as in other plain asyncio code
        return None


class MergeScreen:
    """The screen of one process. All merges of that process share it. A process that is no server has no answers."""

    def __init__(self, cell: Cell) -> None:
        pid = cell.pid
        self.merges = 0  # that use it
        self.withheld = 0  # answers so far
        self.all_merged = asyncio.Event()
        self._unmerged = 0  # of its `merges`, those that have not applied `on_lost` yet
        self._cell = cell
        self._server = cell if isinstance(cell, ServerCell) else None
        self._kernel = cell.kernel
        self._mark = Pid(pid.node, pid.creation, _MARKS + pid.serial)
        self._address = Pid(pid.node, pid.creation, pid.serial)  # this very object is the target of own calls
        self._by_name: dict[Request, bytes] = {}  # calls in the mailbox, and the keys of their names
        self._holds: dict[Hold, None] = {}  # oldest first
        self._answers: deque[tuple[int, Answer]] = deque()
        self._exited = False  # the process has exited during a hold
        if self._server is not None:
            self._server.need_control().screen = self

    def remove(self) -> None:
        """Call this when no hold is left."""
        if self._server is not None:
            self._server.need_control().screen = None
            self._server.drop_control()

    # For the merge

    def merge_begins(self) -> None:
        self.merges += 1
        self._unmerged += 1
        self.all_merged.clear()

    def merge_ended(self) -> None:
        self._unmerged -= 1
        if not self._unmerged:
            self.all_merged.set()

    def is_alive(self) -> bool:
        return self._cell.state == ALIVE

    def own_ref(self) -> Ref[Any]:
        return Ref(self._kernel, self._address)

    async def as_own(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run code whose calls belong to the merge."""
        context = _Merging((self._mark,))
        token = CALL_CONTEXT.set(context)
        try:
            return await work()
        finally:
            context.done = True
            CALL_CONTEXT.reset(token)

    async def pass_mailbox(self) -> None:
        """Wait until the process has handled the messages that it has now, or has exited. The limit is that of a call."""
        kernel, server = self._kernel, self._server
        if server is None or server.state != ALIVE or not server.scheduled:
            return
        barrier = SystemTask(lambda _: None, kernel.loop.create_future())
        watch = kernel.watch(server.pid, barrier.reply)
        timer = kernel.clock.call_later(kernel.config.call_timeout_s, barrier.reply, None)
        try:
            server.accept(barrier)  # through the mailbox, unlike other system tasks
            await asyncio.wait([barrier.done])
        finally:
            timer.cancel()
            kernel.unwatch(watch)

    async def finish_calls(self, limit_s: float) -> None:
        """Wait for the reentrant calls and deferred replies of the process. They may never end."""
        clock, cell = self._kernel.clock, self._cell
        until = clock.monotonic() + limit_s
        while self.is_alive() and cell.reentrant_calls() + cell.owed_answers() and clock.monotonic() < until:
            await sleep(clock, POLL_S)

    def hold(self, key: bytes) -> Hold:
        """Withhold answers from now on, also those to the calls in progress."""
        hold = Hold(key, self.withheld)
        self._holds[hold] = None
        for request in self._in_progress():
            if not self._is_own(request):
                self._screen(request)
        return hold

    def end(self, hold: Hold) -> None:
        """Release the answers that wait only for this hold. If the process has exited, their calls fail."""
        if hold in self._holds:
            del self._holds[hold]
            self._exited = not self.is_alive()
            self._kernel.in_slices(self._release())

    # For the calls of the process. See `Screen`

    def arrives_by_name(self, request: Request, key: bytes) -> None:
        """The call is for an available name that the process owns."""
        self._by_name[request] = key

    def begins(self, request: Request) -> None:
        key = self._by_name.pop(request, None)
        is_for_other_name = key is not None and all(hold.key != key for hold in self._holds)
        if self._holds and not (is_for_other_name or self._is_own(request)):
            self._screen(request)

    def give(self, answer: Answer) -> None:
        if self._holds or self._answers:
            self._answers.append((self.withheld, answer))
            self.withheld += 1
        else:
            self._send(answer)

    def _in_progress(self) -> list[Request]:
        server = self._server
        if server is None:
            return []
        deferred = () if server.optional is None else server.optional.pending_replies
        return [one for one in (*messages_in_progress(server), *deferred) if type(one) is Request]

    def _is_own(self, request: Request) -> bool:
        caller = request.caller.opener if type(request.caller) is Outlet else request.caller
        return self._mark in request.chain or (type(caller) is PendingCall and caller.target is self._address)

    def _screen(self, request: Request) -> None:
        """Have the answers to a call come to `give`. A cast has none."""
        caller = request.caller
        if type(caller) is Outlet:
            caller.opener = self._screened(caller.opener)
        elif caller is not None:
            request.caller = self._screened(caller)

    def _screened(self, caller: Caller) -> ScreenedCaller:
        if type(caller) is not ScreenedCaller:
            return ScreenedCaller(self._kernel, caller, self)
        caller.screen = self  # it may date from an earlier conflict
        return caller

    def _release(self) -> Iterator[None]:
        answers = self._answers
        while answers and not (self._holds and next(iter(self._holds)).first <= answers[0][0]):
            self._send(answers.popleft()[1])
            yield

    def _send(self, answer: Answer) -> None:
        cell = self._cell
        if self._exited:
            text = (
                f"{cell.pid} has lost its available name, and exited before it replied, so the outcome is unknown. "
                "Call by name, with node.named, to reach the winner"
            )
            cell.as_sender(answer.fail, CalleeExited(text, cell.reason))
        else:
            cell.as_sender(answer.send)
