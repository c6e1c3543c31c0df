"""Tasks: processes that run one function, whose result can be awaited (like Elixir's `Task`).

    async def fetch(url: str) -> bytes: ...

    task = await self.tasks.run(fetch, url)              # linked to this process
    page = await task                                    # type checkers infer bytes

    async for page in node.tasks.stream(fetch, urls, max_concurrency=20):
        ...
    task = await node.tasks.on("b@10.0.0.2:9101").run(fetch, url)     # exported on both nodes

Awaiting a task raises what the task raised: the exception itself, or `RemoteError` if it ran on another node. If the
task was stopped by a signal or by `raise Exit(...)`, awaiting it raises `CalleeExited`. If the link to its node was
lost, it raises `NodeDown`. Cancelling the code that awaits a task shuts the task down, as in asyncio. So does a
`timeout_s` that expires.

A task is linked to its caller: if one of them fails, so does the other. To catch what a task raises, use
`run_nolink`, or trap exits. Do not use tasks for code that needs neither a process of its own nor another node: a
plain `await` or an `asyncio.TaskGroup` is enough.

The outcome is reported once, after the function's `finally` blocks have run.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context, copy_context
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from quorate.core.errors import CalleeExited, RemoteError
from quorate.core.processes.body_cell import BodyCell
from quorate.core.processes.calls import Caller, PendingCall, Request
from quorate.core.processes.status import ALIVE
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.scheduling.task_driver import Steps, awaiting
from quorate.core.values.pid import NOCONNECTION, SHUTDOWN, NodeLost, Pid
from quorate.core.values.text import exception_parts, safe_repr

if TYPE_CHECKING:
    from quorate.core.processes.kernel import Kernel

R_co = TypeVar("R_co", covariant=True)


class Task(Generic[R_co]):
    """A running task. `await task` returns its result, also repeatedly. `task.pid` is its process."""

    __slots__ = ("_kernel", "_outcome", "_owner", "pid")

    def __init__(self, kernel: "Kernel", pid: Pid, owner: Pid | None, outcome: "TaskResult") -> None:
        self.pid = pid
        self._kernel = kernel
        self._owner = owner
        self._outcome = outcome

    def __await__(self) -> Generator[Any, None, R_co]:
        return self.result().__await__()

    async def result(self, timeout_s: float | None = None) -> R_co:
        """Wait for the result. After `timeout_s` seconds, shut the task down and raise `TimeoutError`.

        Raises what the task raised (`RemoteError` if it ran on another node), `CalleeExited` if it was stopped, and
        `NodeDown`. If the caller is cancelled, the task is shut down first, and `CancelledError` is raised after its
        `finally` blocks have run.
        """
        try:
            async with TimeLimit(self._kernel, timeout_s).timeout():
                await asyncio.wait([self._outcome.future])
        except TimeoutError:
            await self.shutdown()
            raise TimeoutError(f"{self} had no result within {timeout_s:g} s, so it was shut down") from None
        except asyncio.CancelledError:
            await self.shutdown()
            raise
        return cast("R_co", self._outcome.future.result())

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait for at most `timeout_s` seconds until the task is done. Returns whether it is, and never stops it."""
        try:
            async with TimeLimit(self._kernel, timeout_s).timeout():
                await asyncio.wait([self._outcome.future])
        except TimeoutError:
            return False
        return True

    def done(self) -> bool:
        """Whether the task is done, so that awaiting it does not wait."""
        return self._outcome.future.done()

    def cancel(self) -> None:
        """Unlink the task from its owner, and send it an exit signal "shutdown", which cancels what it awaits.

        Returns without waiting. Awaiting the task then raises `CalleeExited`, unless its function catches the
        cancellation and returns.
        """
        if self.done():
            return
        kernel = self._kernel
        if self._owner is not None:
            here, other = (self.pid, self._owner) if kernel.is_here(self.pid) else (self._owner, self.pid)
            cell = kernel.find(here)
            if cell is not None:
                kernel.unlink(cell, other)
        kernel.exit(kernel.pid, self.pid, SHUTDOWN)

    def _abandon(self) -> None:
        """`cancel` the task, and drop its outcome, which an unresponsive node may never report. Do not await it afterwards."""
        self.cancel()
        if self._outcome.forget is not None:
            self._outcome.forget()

    async def shutdown(self) -> None:
        """`cancel` the task and wait until it is done. This takes at most the exit deadline of its node (5 s)."""
        self.cancel()
        await asyncio.wait([self._outcome.future])

    def __repr__(self) -> str:
        return f"Task({self._outcome.method} {self.pid}{' done' if self.done() else ''})"


class TaskResult(PendingCall):
    """The outcome of a task, on the side of its `Task` object. It does not have to be awaited."""

    __slots__ = ()

    def fail(self, error: BaseException) -> None:
        if not self.future.done():
            self.future.set_exception(error)
            self.future.exception()  # otherwise asyncio warns if it is never retrieved


class TaskCell(BodyCell):
    """The process of a task. It has no mailbox, so messages to it are dropped.

    If the task belongs to a stream or a multicall on another node, it gets `NodeLost` messages, and exits when the link to that node
    is lost.
    """

    __slots__ = ("__weakref__", "_reply", "owner")

    def __init__(
        self, kernel: "Kernel", pid: Pid, context: Context, label: str, reply: Caller | None
    ) -> None:
        super().__init__(kernel, pid, context, label)
        self._reply = reply
        self.owner: Pid | None = None

    def accept(self, message: object) -> None:
        if type(message) is Request:
            super().accept(message)
        elif type(message) is NodeLost and self._is_of(message.node, message.creation):
            self.begin_exit(NOCONNECTION)

    def _is_of(self, node: str, creation: int) -> bool:
        origin = self.kernel.remote.origin(self._reply)
        return origin is not None and origin[:2] == (node, creation)

    def returned(self, value: object) -> Steps | None:
        reply, self._reply = self._reply, None
        if reply is not None:
            reply.reply(value)
        return super().returned(value)

    def raised(self, error: BaseException) -> Steps | None:
        alive = self.state == ALIVE
        following = super().raised(error)
        if alive and self.reason is error and isinstance(error, Exception):
            reply, self._reply = self._reply, None
            if isinstance(reply, TaskResult):
                reply.fail(error)
            elif reply is not None:
                reply.fail(RemoteError(*exception_parts(error)))
        return following

    def finish(self) -> None:
        reply, self._reply = self._reply, None
        if reply is not None:
            why = CalleeExited(f"task {self.describe()} exited: {safe_repr(self.reason)}", self.reason)
            self.tell_exit(reply.fail, why)
        super().finish()


def start_task(
    kernel: "Kernel",
    fn: Callable[..., Awaitable[object]],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    reply: Caller | None,
    owner: Pid | None,
) -> TaskCell:
    """Start the process of a task. Raises `TypeError` for arguments that do not fit."""
    pid, label, context = kernel.new_pid(), _label(fn), copy_context()
    result = context.run(fn, *args, **kwargs)
    if not isawaitable(result):
        raise TypeError(
            f"{label} is not a coroutine function; define it with `async def`. For blocking work, await "
            "`asyncio.to_thread(...)` in it"
        )
    cell = TaskCell(kernel, pid, context, label, reply)
    kernel.adopt(cell)
    cell.begin(result if asyncio.iscoroutine(result) else awaiting(result))
    if owner is not None:
        cell.owner = owner
        kernel.link(cell, owner)  # if the owner is dead, the task exits before its first line
    return cell


def _label(fn: object) -> str:
    return getattr(fn, "__qualname__", type(fn).__qualname__)
