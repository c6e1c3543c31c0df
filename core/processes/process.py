"""Processes whose body is a coroutine: `async def body(self: Process, *args)`, started with `node.spawn`.

    async def counter(self: Process, start: int) -> None:
        n = start
        while True:
            match await self.receive():
                case ("add", by):
                    n += by
                case ("get", sender):
                    self.send(sender, n)

A body can use all of asyncio. When it returns, the process exits with the reason "normal". When it raises, the reason
is the exception. `raise Exit(reason)` exits on purpose. Killing the process cancels what it awaits and runs its
`finally` blocks. For requests with replies, use a `GenServer` instead: it is shorter and faster.
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextvars import copy_context
from typing import Any, Concatenate, ParamSpec, TypeVar, overload

from quorate.core.runtime.timers import MessageTimer
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.core.values.match import Match
from quorate.core.values.pid import Alias, Exit, MonitorRef, Pid, RemoteName

from .body_cell import BodyCell
from .cell import NOTHING, Cell
from .config import MailboxLimit, MailboxPolicy
from .kernel import Kernel
from .status import ALIVE
from .tasks.tasks import Tasks

P = ParamSpec("P")
M = TypeVar("M")


class Process:
    """A process, as its own code sees it. Only that code may call its methods.

    Only `receive` and `send_patiently` wait.
    """

    __slots__ = ("_cell",)

    def __init__(self, cell: Cell) -> None:
        self._cell = cell

    @property
    def pid(self) -> Pid:
        return self._cell.pid

    @property
    def trap_exits(self) -> bool:
        """Whether exit signals, except "kill", are delivered as `ExitSignal` messages. Default False."""
        return self._cell.trapping

    @trap_exits.setter
    def trap_exits(self, trapping: bool) -> None:
        self._cell.trapping = trapping

    def send(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """Send a message to a pid, an alias or a name. If there is no such process, the message is dropped silently.

        Within a node, the object itself is passed, so do not change it afterwards. For another node, raises
        `EncodeError` or `TooLarge` if the message cannot be sent there. If the send queue to that node is full, the
        process is suspended at its next `await` or message, until there is room. Raises `Busy` if it sends another 64 MiB
        before that, or if the receiver's mailbox is full (see `MailboxLimit`).
        """
        kernel = self._cell.kernel
        if (gate := OUTPUT_GATE.get()) is None or not gate.holds(to, kernel.send, (to, message), {}):
            kernel.send(to, message)

    def send_nowait(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """As `send`, but raise `Busy` instead of being suspended. The message is then not sent."""
        kernel = self._cell.kernel
        if (gate := OUTPUT_GATE.get()) is None or not gate.holds(to, kernel.send, (to, message), {}):
            kernel.send_nowait(to, message)

    async def send_patiently(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """As `send_nowait`, but wait for room instead of raising `Busy`. Messages of other senders may be accepted earlier."""
        kernel = self._cell.kernel
        if (gate := OUTPUT_GATE.get()) is None or not gate.holds(to, kernel.send, (to, message), {}):
            await kernel.send_patiently(to, message)

    @overload
    async def receive(self, match: type[M], timeout_s: float | None = None) -> M: ...
    @overload
    async def receive(self, match: Match = None, timeout_s: float | None = None) -> Any: ...
    async def receive(self, match: Any = None, timeout_s: float | None = None) -> Any:
        """Take the first message that matches (see `matches`). The others stay in the mailbox, in their order.

        Raises `TimeoutError` if there is none within `timeout_s` seconds. With 0, it does not wait.
        """
        cell = self._cell
        if not isinstance(cell, BodyCell):
            raise TypeError(f"{cell.describe()} cannot use receive, since its messages go to its methods")
        if match is None and (message := cell.take_now()) is not NOTHING:
            return message
        return await cell.receive(match, timeout_s)

    def link(self, pid: Pid) -> None:
        """Link with a process: when one exits, the other gets an exit signal. Linking twice has no further effect."""
        self._cell.kernel.link(self._cell, pid)

    def unlink(self, pid: Pid) -> None:
        """Remove a link. It causes no exit signal afterwards, but an `ExitSignal` may already be in the mailbox."""
        self._cell.kernel.unlink(self._cell, pid)

    def monitor(self, pid: Pid) -> MonitorRef:
        """Monitor a process: get one `Down` when it exits.

        Its reason is "noproc" if there is no such process, and "noconnection" if the link to its node was lost.
        """
        return self._cell.kernel.monitor(self._cell, pid)

    def demonitor(self, ref: MonitorRef, flush: bool = False) -> None:
        """Stop monitoring. With `flush`, also remove a `Down` that is already in the mailbox."""
        self._cell.kernel.demonitor(self._cell, ref, flush=flush)

    def exit(self, pid: Pid, reason: object) -> None:
        """Send an exit signal. If a process sends it to itself and does not trap it, this call raises `Exit`."""
        self._cell.kernel.exit(self._cell.pid, pid, reason)
        if pid == self._cell.pid and self._cell.state != ALIVE:
            raise Exit(self._cell.reason)

    def register(self, name: str) -> None:
        """Register this process under a name on its node, until it exits. Raises `LocalNameTaken`."""
        self._cell.kernel.names.register(self._cell, name)

    def unregister(self) -> None:
        """Release the local name, if the process has one."""
        self._cell.kernel.names.unregister(self._cell)

    def whereis(self, name: str) -> Pid | None:
        """The pid of the process with that local name on this node, or None."""
        cell = self._cell.kernel.named(name)
        return None if cell is None else cell.pid

    def alias(self, *, priority: bool = False) -> Alias:
        """Create a second address of this process, valid until `unalias`. Useful for replies that may arrive too late.

        Messages to a `priority` alias are received before all other waiting messages, in the order in which they were
        sent. Only processes that know such an alias can use it. (EEP 76, https://www.erlang.org/eeps/eep-0076)
        """
        return self._cell.kernel.names.new_alias(self._cell, priority=priority)

    def unalias(self, alias: Alias) -> bool:
        """Deactivate an alias, so that later messages to it are dropped. False if it was not active."""
        return self._cell.kernel.names.drop_alias(self._cell, alias)

    def monitor_nodes(self, wanted: bool = True) -> None:
        """Start to get `NodeUp` and `NodeLost` messages for links to other nodes, or stop with `wanted=False`."""
        self._cell.kernel.monitor_nodes(self._cell, wanted)

    def send_after(self, delay_s: float, to: Pid | RemoteName | Alias | str, message: object) -> MessageTimer:
        """Send a message in `delay_s` seconds, unless the timer is cancelled.

        It is sent even if this process has exited. If `to` is the pid of a process on this node, the timer is cancelled
        when that process exits. Raises `EncodeError` and `TooLarge` if the message cannot be sent to another node.
        """
        return self._cell.kernel.send_after(delay_s, to, message)

    def cancel_timer(self, timer: MessageTimer) -> float | None:
        """Cancel a `send_after`. Returns the remaining seconds, or None if it was already sent or cancelled."""
        left_s = timer.left_s()
        timer.cancel()
        return left_s

    def time(self) -> float:
        """Return the time in seconds since 1970, as `time.time()` does. In a simulation, it is simulated."""
        return self._cell.kernel.clock.wall()

    def limit_mailbox(self, messages: int | MailboxLimit | None, policy: MailboxPolicy = "warn") -> None:
        """Limit the mailbox of this process instead of using the node's default; see `MailboxLimit`. None: no limit.

        A `MailboxLimit` contains its own policy, so `policy` is then ignored.
        """
        if messages is not None and not isinstance(messages, MailboxLimit):
            messages = MailboxLimit(messages, policy)
        self._cell.limit = messages

    def spawn(
        self,
        body: Callable[Concatenate["Process", P], Awaitable[object]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Pid:
        """Start a process on this node. It begins to run in the next turn of the loop."""
        return spawn(self._cell.kernel, body, args, kwargs).pid

    def spawn_link(
        self,
        body: Callable[Concatenate["Process", P], Awaitable[object]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Pid:
        """`spawn` and `link` in one step. If this process is already exiting, the child still gets its exit signal."""
        child = spawn(self._cell.kernel, body, args, kwargs)
        self._cell.kernel.link(child, self._cell.pid)
        return child.pid

    def spawn_monitor(
        self,
        body: Callable[Concatenate["Process", P], Awaitable[object]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> tuple[Pid, MonitorRef]:
        """`spawn` and `monitor` in one step."""
        pid = spawn(self._cell.kernel, body, args, kwargs).pid
        return pid, self.monitor(pid)

    @property
    def tasks(self) -> Tasks:
        """Runs functions in processes that are linked to this one: `await self.tasks.run(fn, *args)`. See `Tasks`."""
        return Tasks(self._cell.kernel, owner=self._cell.pid)

    def __repr__(self) -> str:
        return f"Process({self._cell.describe()})"


def spawn(
    kernel: Kernel, body: Callable[..., Awaitable[object]], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> BodyCell:
    """Start a process with a coroutine as its body. Raises `TypeError` for arguments that do not fit."""
    pid = kernel.new_pid()
    label = getattr(body, "__qualname__", type(body).__qualname__)
    cell = BodyCell(kernel, pid, copy_context(), label)
    steps = cell.context.run(body, Process(cell), *args, **kwargs)
    if not isinstance(steps, Coroutine):
        raise TypeError(f"{label} is not a coroutine function; define it as `async def {label}(self, ...)`")
    kernel.adopt(cell)
    cell.begin(steps)
    return cell
