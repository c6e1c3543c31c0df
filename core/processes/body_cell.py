"""The `Cell` of a process whose body is a coroutine."""

import asyncio
from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Any

from quorate.core.errors import NotCallable
from quorate.core.processes.cell import NOTHING
from quorate.core.runtime.timers import check_delay
from quorate.core.scheduling.call_context import CALL_CONTEXT, CURRENT_PID, CallContext
from quorate.core.scheduling.task_driver import Steps, TaskDriver
from quorate.core.values.match import matches
from quorate.core.values.pid import CANCELLED, NORMAL, Exit, Pid

from .calls import Request
from .cell import Cell
from .crash_report import crash, report_late
from .status import ALIVE, EXITING

if TYPE_CHECKING:
    from .kernel import Kernel


class BodyCell(Cell):
    """A process that runs a coroutine as its body, in one task for its whole life."""

    __slots__ = ("_quota", "_waiter")

    def __init__(self, kernel: "Kernel", pid: Pid, context: Any, label: str) -> None:
        super().__init__(kernel, pid, context, label)
        self._waiter: asyncio.Future[None] | None = None
        self._quota = kernel.config.slice_messages

    def begin(self, steps: Steps) -> None:
        self.context.run(CALL_CONTEXT.set, CallContext((self.pid,)))
        self.context.run(CURRENT_PID.set, self.pid)
        self.driver = TaskDriver(self.kernel.scheduler, self, steps, self.context, self.label)

    # -- the mailbox ---------------------------------------------------------------------------------------

    def accept(self, message: object) -> None:
        if type(message) is Request:
            error = NotCallable(
                f"{self.describe()} is not a GenServer, so it has no methods; nothing happened"
            )
            if message.caller is None:
                self.kernel.warn_of_dropped_cast(str(self.pid), error)
            message.fail(error)
        elif self.state == ALIVE:
            if self.mailbox is None:
                self.mailbox = deque((message,))
            elif (limit := self.limit) is None or len(self.mailbox) < limit.messages or self.admits(message):
                self.mailbox.append(message)
            else:
                return
            if self._waiter is not None and not self._waiter.done():
                self._wake()

    def hold_messages(self, held: bool) -> None:
        self._quota = 0  # so that `receive` is an `await` that gives way

    def take_now(self) -> Any:
        """Take the first message without waiting. Returns `NOTHING` if there is none, or if `receive` is needed."""
        mailbox = self.mailbox
        if (
            mailbox is None
            or self.urgent is not None
            or self._quota <= 1
            or self._waiter is not None
            or self.state != ALIVE
        ):
            return NOTHING
        self._quota -= 1
        message = mailbox.popleft()
        if not mailbox:
            self.mailbox = None
        mailboxes = self.kernel.mailboxes
        if mailboxes.over_limit:
            mailboxes.eased(self, len(mailbox))
        return message

    async def receive(self, match: Any, timeout_s: float | None) -> Any:
        """See `Process.receive`."""
        if self._waiter is not None:
            raise RuntimeError(
                f"{self.describe()} is already waiting in receive; only one receive can run at a time"
            )
        self._quota -= 1
        if self._quota <= 0:  # a body that always finds a message never waits, so let others run now and then
            self._quota = self.kernel.config.slice_messages
            await asyncio.sleep(0)
        seen, looked_at = 0, self.mailbox  # the first `seen` messages of this mailbox do not match
        timer, expired = None, timeout_s is not None and timeout_s <= 0

        def expire() -> None:
            # The clock cannot tell: timers of event loops may fire a little too early.
            nonlocal expired
            expired = True
            self._wake()

        try:
            while self.state == ALIVE:
                if self.mailbox is not looked_at:
                    seen, looked_at = 0, self.mailbox
                found, seen = self._find(match, seen)
                if found is not None:
                    return found[0]
                if expired:
                    raise TimeoutError(f"no matching message within {timeout_s:g} s")
                self._waiter = self.kernel.loop.create_future()
                if timer is None and timeout_s is not None:
                    check_delay(timeout_s)
                    timer = self.kernel.clock.call_later(timeout_s, expire)
                await self._waiter
                self._quota = self.kernel.config.slice_messages
            raise asyncio.CancelledError("the process is exiting, so it receives no more messages")
        finally:
            self._waiter = None
            if timer is not None:
                timer.cancel()

    def accept_first(self, message: object) -> None:
        if self.state == ALIVE:
            if self.urgent is None:
                self.urgent = deque((message,))
            else:
                self.urgent.append(message)
            self._wake()

    def _find(self, match: Any, seen: int) -> tuple[tuple[Any] | None, int]:
        """Take the first message that matches. The first `seen` messages of the mailbox are known not to match."""
        if self.urgent is not None:
            found, _ = _take(self.urgent, match, 0)
            if found is not None:
                if not self.urgent:
                    self.urgent = None
                return found, seen
        mailbox = self.mailbox
        if not mailbox:
            return None, 0
        found, seen = _take(mailbox, match, seen)
        if not mailbox:
            self.mailbox = None
        if found is not None and self.kernel.mailboxes.over_limit:
            self.kernel.mailboxes.eased(self, len(mailbox))
        return found, seen

    def _wake(self) -> None:
        if self._waiter is None or self._waiter.done() or self.scheduled:
            return
        if self.kernel.scheduler.admits_wakeup():
            self._waiter.set_result(None)
        else:
            self.kernel.scheduler.wake(self)

    def run(self, budget: int) -> int:
        """Wake the body, which has waited in the run queue because a flood of others was woken before it."""
        self.scheduled = False
        if self.state == EXITING and isinstance(self.driver, TaskDriver):
            self.arm_deadline()
            self.driver.cancel_if_due()
        elif self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        return 0

    # -- the exit ------------------------------------------------------------------------------------------

    def begin_shutdown(self) -> None:
        assert isinstance(self.driver, TaskDriver)
        # Behind a gate, there is little time to clean up. A body that exits itself must not begin another await.
        if self.gate is not None or self.driver.cr_running or self.kernel.scheduler.admits_wakeup():
            self.arm_deadline()
            self.driver.cancel()
        else:
            self.driver.cancel_later()
            self.kernel.scheduler.wake(self)

    def returned(self, value: object) -> Steps | None:
        self.mark_exiting(NORMAL)
        return None

    def raised(self, error: BaseException) -> Steps | None:
        if self.state == EXITING:
            if not isinstance(error, asyncio.CancelledError | Exit):
                report_late(self, error, "while it was exiting")
        elif isinstance(error, Exit):
            self.mark_exiting(error.reason)
        elif isinstance(error, asyncio.CancelledError):
            self.mark_exiting(CANCELLED)
        else:
            crash(self, error)
        if isinstance(error, KeyboardInterrupt):
            self.kernel.scheduler.pass_on(error)
        return None

    def become_idle(self) -> None:
        self.finish()

    def initial_call(self) -> str:
        code = None if self.driver is None else self.driver.cr_code
        return self.label if code is None else f"{self.label} at {code.co_filename}:{code.co_firstlineno}"

    def status(self) -> str:
        return "waiting" if self._waiter is not None else "running"


def _take(queue: deque[Any], match: Any, seen: int) -> tuple[tuple[Any] | None, int]:
    """Take the first matching message after the first `seen`. Also returns how many messages before it do not match."""
    if match is None:
        return (queue.popleft(),), 0
    for message in tuple(islice(queue, seen, None)):  # a copy: a predicate may send to its own process
        if matches(match, message):
            del queue[seen]
            return (message,), seen
        seen += 1
    return None, seen
