"""The process table of a node, and the signals between its processes: messages, calls, links, monitors and exits.

The kernel owns the processes of this node, their local names, and their links and monitors. For processes of other
nodes it uses a `Remote`. Exit signals go through a queue, so that the stack does not grow with the length of a chain
of links.

Signals from one process to another arrive in the order in which they were sent. A signal never raises an exception of
the receiver's code.
"""

import asyncio
import itertools
from collections import deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextvars import Context, copy_context
from functools import partial
from itertools import islice
from typing import Any

from quorate.core.errors import (
    Busy,
    CallCycle,
    CallError,
    EncodeError,
    NoProcess,
    NotCallable,
    QuorateError,
    RemoteError,
)
from quorate.core.runtime.ports import Clock
from quorate.core.runtime.safe_logger import LimitedLogger, SafeLogger, Summaries
from quorate.core.runtime.slices import Overtime
from quorate.core.runtime.timers import MessageTimer
from quorate.core.scheduling.call_context import check_cycle, current_call_chain
from quorate.core.scheduling.output_gate import when_due
from quorate.core.scheduling.pause import Ungated
from quorate.core.scheduling.scheduler import Scheduler
from quorate.core.scheduling.task_driver import TaskCache
from quorate.core.scheduling.tracing import Listener, Tracer
from quorate.core.values.codec import Codec
from quorate.core.values.exports import Exports
from quorate.core.values.frames import WhenFull
from quorate.core.values.pid import NOPROC, SHUTDOWN, Alias, Down, MonitorRef, Pid, RemoteName
from quorate.core.values.text import exception_parts, safe_repr

from . import calls
from .call_types import CallTypes
from .calls import Deadlines, DownCallback, PendingCall, Remote, Request, Service, Target, no_process
from .cell import DEPENDENTS, NOT_INLINE, Cell, ParentInfo, TaskFinder
from .config import ProcessConfig
from .held_exits import HeldExits
from .local_names import LocalNames, check_pid, no_address, node_itself
from .mailbox import MailboxMonitor
from .overload import Overload, Passage
from .quota import StartQuota
from .status import ALIVE
from .turns import TurnWait

log = SafeLogger("quorate.process")


class Kernel:
    """The process table of one node, and the signals between its processes."""

    def __init__(
        self,
        name: str,
        creation: int,
        *,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        codec: Codec,
        exports: Exports,
        config: ProcessConfig,
        remote: Remote,
        overtime: Overtime | None = None,
    ) -> None:
        self.name = name
        self.creation = creation
        self.loop = loop
        self.clock = clock
        self.codec = codec
        self.exports = exports
        self.call_types = CallTypes(exports, codec, self.find)
        self.config = config
        self.remote = remote
        self.pid = Pid(name, creation, 0)
        self.scheduler = Scheduler(
            loop,
            clock,
            overtime or Overtime(clock),
            slice_messages=config.slice_messages,
            turn_messages=config.turn_messages,
            slow_s=config.slow_s,
        )
        self.task_cache = TaskCache(self.scheduler, clock)
        self.limited_log = LimitedLogger("quorate.process", clock)
        self.overload: Overload = Overload(clock, self.limited_log, lambda: len(self.deadlines))
        self.deadlines = Deadlines(clock, self.overload)
        self.cells: dict[int, Cell] = {}
        self.services: dict[str, Service] = {}  # for requests to the node itself, see `node_itself`
        # Tables by serial, each with a function that is called when one of its processes is dead. Cheaper than monitors.
        self.exit_hooks: list[tuple[Container[int], Callable[[Pid], object]]] = []
        self.held_exits = HeldExits(self, self.cells)
        self.crashes = self.restarts = 0
        self.task_factory: TaskFinder | None = None  # from its first gated process on
        self.ungated_work: dict[
            Ungated, None
        ] = {}  # such as processes that have started a thread or a command
        self.may_pause = False  # a gate may answer with a `Pause`
        self.paused_s: Callable[[Pid, float], float] | None = None
        """For how long a process has been kept waiting at its gate since a time. See `TimeLimit`."""
        self.tracer: Tracer | None = None
        # For tests. It hears of each message that gets `NotCallable` from a server here: its caller if it has one, and its method.
        self.on_refusal: Callable[[object, str, NotCallable], None] | None = None
        self.listener: Listener | None = None
        self.owner: object = None  # the node, which sets this
        self.parents: dict[int, ParentInfo] = {}  # of supervised processes, by serial
        self.mailboxes = MailboxMonitor(loop)
        self.quota = StartQuota(name, config.peer_processes)
        self.model_fields = 0  # of the states that its processes hold, for the collector's census
        self.occupants: dict[object, Cell] = {}  # tasks for which the messages of a server wait
        self.turn_waits: dict[int, dict[bytes, TurnWait]] = {}  # by the serial of their server, and a key
        self.summaries = Summaries(clock)
        self._node_watchers: dict[int, Cell] = {}
        self._timers: dict[int, dict[MessageTimer, None]] = {}  # of messages to local processes, by serial
        self._callbacks: dict[MonitorRef, tuple[Pid, DownCallback]] = {}
        self._serials = itertools.count(1)
        self._ids = itertools.count(1)
        self.names = LocalNames[Cell](name, creation, self.new_id)
        self._names, self._aliases = self.names.by_name, self.names.by_alias  # looked up for each message
        self._signals: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._dispatching = False
        self._slices = 0  # that wait for the next turn of the loop
        self._stopping = False
        self._stop_announced = False
        self._empty: asyncio.Future[None] | None = None

    # -- the table -----------------------------------------------------------------------------------------

    @property
    def stopping(self) -> bool:
        return self._stopping

    def new_pid(self) -> Pid:
        """A new pid. Raises `RuntimeError` if the node is stopping, and `TooManyProcesses`."""
        if self._stopping:
            raise RuntimeError(f"node {self.name} is stopping, so it cannot start a process")
        if self.quota.starter:
            self.quota.check()
        return Pid(self.name, self.creation, next(self._serials))

    def new_id(self) -> int:
        """A new number for a monitor or an alias of this node."""
        return next(self._ids)

    def adopt(self, cell: Cell) -> None:
        """Add a new process to the table."""
        self.cells[cell.pid.serial] = cell
        if self.quota.starter:
            self.quota.charge(cell.pid.serial)
        owner = cell.context.get(DEPENDENTS)
        if owner is not None:
            owner.adopt(cell)

    def is_here(self, pid: Pid) -> bool:
        """Whether a pid belongs to a node with this name, regardless of its creation."""
        return pid.node == self.name

    def find(self, pid: Pid) -> Cell | None:
        """The process of this node with that pid, or None if it is dead."""
        return self.cells.get(pid.serial) if pid.creation == self.creation and pid.node == self.name else None

    def _describe(self, pid: Pid) -> str:
        if (cell := self.find(pid)) is None:
            return str(pid)
        name = cell.subject().name
        return cell.describe() if name is None else f"{cell.label} {safe_repr(name, 100)}"

    def has_ended(self, pid: Pid) -> bool:
        """Whether this node knows that a process, on any node, is dead.

        Another start of a node proves nothing: two processes may run under the same node name.
        """
        if pid.creation == self.creation and pid.node == self.name:
            return pid.serial not in self.cells
        return self.remote.has_ended(pid)

    def remove_dead(self, cell: Cell) -> None:
        """Remove a DEAD cell: release its resources first, then notify its links and monitors."""
        self.cells.pop(cell.pid.serial, None)
        self.task_cache.release(cell)
        if cell.pid.serial in self.quota.starters:
            self.quota.release(cell.pid.serial)
        if cell.name is not None or cell.aliases:
            self.names.forget(cell)
        if self.mailboxes.over_limit:
            self.mailboxes.forget(cell.pid.serial)
        self._node_watchers.pop(cell.pid.serial, None)
        if self._timers:
            for timer in list(self._timers.pop(cell.pid.serial, ())):
                timer.cancel()
        parent_info = self.parents.pop(cell.pid.serial, None)
        for serials, hook in self.exit_hooks:
            if cell.pid.serial in serials:
                self.signal(hook, cell.pid)
        replies = cell.replies_after_exit()
        if cell.links and self.held_exits.holds(cell.pid):
            self.in_slices(self._end_linked(cell, list(cell.links)))
        if replies or cell.links or cell.monitored_by:
            self.held_exits.tell(cell.pid, self._announce_exit, cell, replies)
        elif cell.monitors:
            self.in_slices(self._notify_of_exit(cell))
        if self._stopping and parent_info is not None and parent_info.supervises:
            self._stop_orphans(cell.pid)
        if self._empty is not None and not self.cells and not self._empty.done():
            self._empty.set_result(None)

    def _end_linked(self, cell: Cell, links: list[Pid]) -> Iterator[None]:
        """The processes of this node that end with an owner must not run beside its successor, so they do not wait for its names."""
        for pid in links:
            if (other := self.find(pid)) is not None and other.ends_with(cell.pid):
                self.signal(self.emit_exit, cell.pid, pid, cell.reason, True)
            yield

    def _announce_exit(self, cell: Cell, replies: Sequence[Callable[[], object]]) -> None:
        for reply in replies:
            self.signal(cell.as_sender, reply)
        if cell.links or cell.monitored_by or cell.monitors:
            self.in_slices(self._notify_of_exit(cell))

    def _notify_of_exit(self, cell: Cell) -> Iterator[None]:
        """Notify the links and monitors of a dead process, and remove its own monitors, one per step."""
        links, cell.links = cell.links, None
        monitored_by, cell.monitored_by = cell.monitored_by, None
        monitors, cell.monitors = cell.monitors, None
        for ref, target in (monitors or {}).items():
            self.release(ref, target)
            yield
        for pid in links or ():
            self.signal(self.emit_exit, cell.pid, pid, cell.reason, True)
            yield
        for ref, on_down in (monitored_by or {}).items():
            self.signal(on_down, Down(ref, cell.pid, cell.reason))
            yield

    def in_slices(self, steps: Iterator[None]) -> None:
        """Run steps that may be many: one slice now, and one in each of the following turns of the loop."""
        size = self.config.slice_messages
        if sum(1 for _ in islice(steps, size)) == size:
            self._slices += 1
            self.loop.call_soon(self._next_slice, steps, context=Context())

    def _next_slice(self, steps: Iterator[None]) -> None:
        self._slices -= 1
        self.in_slices(steps)

    def signal(self, act: Callable[..., object], *args: object) -> None:
        """Call `act(*args)` after all earlier signals: synchronously, unless another signal is being handled."""
        self._signals.append((act, args))
        if self._dispatching:
            return
        self._dispatching = True
        try:
            while self._signals:
                act, args = self._signals.popleft()
                try:
                    act(*args)
                except BaseException as error:  # the signals behind it are still delivered
                    log.exception("the callback for a signal raised: %s", safe_repr(act))
                    if isinstance(error, KeyboardInterrupt):
                        self.scheduler.pass_on(error)
        finally:
            self._dispatching = False

    def stop_process(self, pid: Pid, reason: object) -> None:
        """Make a process of this node exit, even if it traps exits. Its `terminate` and `finally` blocks run."""
        cell = self.find(pid)
        if cell is not None:
            cell.begin_exit(reason)

    def announce_stop(self) -> None:
        """The node begins to end its processes. From now on, a call that finds no process names the stop."""
        self._stop_announced = True
        self.held_exits.close()

    async def stop(self) -> None:
        """Make all processes exit with the reason "shutdown", even if they trap exits, and wait until all are dead.

        Supervisors stop their own children, in their usual order.
        """
        self.announce_stop()
        self._stopping = True
        for cell in list(self.cells.values()):
            parent_info = self.parents.get(cell.pid.serial)
            if parent_info is None or self.find(parent_info.parent) is None:
                cell.begin_exit(SHUTDOWN)
        if self.cells:
            if self._empty is None:
                self._empty = self.loop.create_future()
            await asyncio.shield(self._empty)  # other callers may wait for it too
        # Notify other nodes of the last exits before the links are closed.
        while self._slices:  # noqa: ASYNC110 -- each turn of the loop handles a slice
            await asyncio.sleep(0)
        self.deadlines.close()
        self.overload.close()
        self.task_cache.close()
        self.scheduler.monitor.stop()

    def _stop_orphans(self, parent: Pid) -> None:
        """Stop the children of a supervisor that exited without stopping them while the node was stopping."""
        for serial, parent_info in list(self.parents.items()):
            if parent_info.parent == parent:
                self.cells[serial].begin_exit(SHUTDOWN)

    def named(self, name: str) -> Cell | None:
        return self._names.get(name)

    # -- messages and calls --------------------------------------------------------------------------------

    def send(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """Send a message. It is dropped if there is no such process.

        See `Process.send` for the errors.
        """
        cell: Cell | None
        if type(to) is Pid:  # fast paths for the most common cases
            if (cell := self.cells.get(to.serial)) is not None and (cell.pid is to or cell.pid == to):
                cell.accept(message)
                return
            if to.node != self.name:
                self.remote.send(to, message)
                return
        if isinstance(to, str):
            cell = self._names.get(to)
        elif type(to) not in _ADDRESSES:
            raise no_address(to, "a pid, an alias or a name")
        elif to.node != self.name:
            self.remote.send(to, message)
            return
        elif type(to) is Pid:
            cell = self.find(to)
        elif type(to) is Alias:
            cell = self._aliases.get(to.id) if to.creation == self.creation else None
            if cell is not None and to.id in self.names.priority:
                cell.accept_first(message)
                return
        else:
            cell = self._names.get(to.name) if type(to) is RemoteName else None
        if cell is not None:
            cell.accept(message)

    def send_nowait(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """`send`, but raise `Busy` if the send queue to another node is over its high water mark."""
        if isinstance(to, _ADDRESSES) and to.node != self.name:
            self.remote.send(to, message, WhenFull.REFUSE)
        else:
            self.send(to, message)

    async def send_patiently(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        """`send`, but wait for room instead of raising `Busy`."""
        while True:
            try:
                self.send_nowait(to, message)
            except Busy:
                await self._room(to)
            else:
                return

    async def _room(self, to: Pid | RemoteName | Alias | str) -> None:
        if not isinstance(to, str) and to.node != self.name:
            await self.remote.drained(to)
            return
        cell: Cell | None = None
        if isinstance(to, Pid):
            cell = self.find(to)
        elif isinstance(to, Alias):
            cell = self._aliases.get(to.id)
        else:
            cell = self._names.get(to if isinstance(to, str) else to.name)
        if cell is not None:
            await self.mailboxes.room(cell.pid.serial)

    def request(self, to: Target, request: Request, size_bytes: int = 0) -> None:
        """Deliver a call or a cast. `size_bytes` count against the limit of a mailbox on this node."""
        if isinstance(to, str):
            cell = self._names.get(to)
        elif type(to) not in (Pid, RemoteName):
            raise no_address(to, "a pid or a name")
        elif to.node != self.name:
            self.remote.request(to, request)
            return
        else:
            cell = self.find(to) if type(to) is Pid else self._names.get(str(getattr(to, "name", "")))
        if cell is None:
            self._ask_node(to, request)
            return
        try:
            if request.chain:
                check_cycle(request.chain, cell.pid, self._describe)
        except CallCycle as cycle:
            request.fail(cycle)
            return
        if size_bytes:
            cell.accept_large(request, size_bytes)
        else:
            cell.accept(request)

    def note_refusal(self, caller: object, method: str, error: NotCallable) -> None:
        """See `on_refusal`. The method is empty if the message cannot be decoded."""
        if self.on_refusal is not None:
            self.on_refusal(caller, method, error)

    def warn_of_dropped_cast(self, receiver: str, error: Exception) -> None:
        """A cast does not fit its receiver, and no caller learns of that."""
        self.limited_log.warning("a cast to %s was dropped: %.1000s", receiver, error)

    def _ask_node(self, to: Target, request: Request) -> None:
        """Handle a request without a receiving process. It may be for a service of the node itself."""
        service = self.services.get(request.method) if to in (self.pid, node_itself(self.name)) else None
        if service is None:
            missing = no_process(to, self.name)
            if self._stop_announced:
                missing = NoProcess(f"{self.name} is stopping, and {missing}")
            if type(to) is Pid:
                self.held_exits.refuse(to, request.fail, missing)
            else:
                request.fail(missing)
            return
        try:
            service(request)
        except CallError as error:
            request.fail(error)
        except Exception as error:  # noqa: BLE001 -- raised in the caller
            request.fail(RemoteError(*exception_parts(error)))

    def forward(self, to: Pid | RemoteName, message: object) -> None:
        """Forward a message that was taken from a mailbox, even if the send queue to the node is full.

        If it cannot be encoded or the mailbox is full, it is dropped and logged, and a call fails with `RemoteError`.
        The new receiver replies to calls.
        """
        try:
            if to.node == self.name:
                if type(message) is Request:
                    self.request(to, message)
                else:
                    self.send(to, message)
            elif type(message) is Request:
                self.remote.request(to, message, WhenFull.OWED)
            else:
                self.remote.send(to, message, WhenFull.OWED)
        except QuorateError as error:
            self.limited_log.warning("a message to %s was not forwarded: %s", to, error)
            if type(message) is Request:
                message.fail(RemoteError(*exception_parts(error)))

    async def call(
        self,
        to: Target,
        method: str,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        timeout_s: float | None,
        passage: Passage | None = None,
    ) -> Any:
        """Call a method of a process and wait for the reply. See `Ref.call` for the errors, and `Overload.admit` for `passage`."""
        cell = self.find(to) if type(to) is Pid else None
        if cell is not None and self.scheduler.inline_budget > 0:
            self.scheduler.inline_budget -= 1
            answer = cell.call_inline(method, args, kwargs)
            if type(answer) is PendingCall:
                return await self.deadlines.wait_for(answer, timeout_s, None, passage)
            if answer is not NOT_INLINE:
                return answer
        return await self.ask(to, method, args, kwargs, timeout_s, None, passage)

    async def ask(
        self,
        to: Target,
        method: str,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        timeout_s: float | None,
        trace: object = None,
        passage: Passage | None = None,
    ) -> Any:
        """`call`, but always through the mailbox. A caller that has made a span passes its `trace`."""
        chain = current_call_chain()
        if chain and isinstance(to, Pid):
            check_cycle(chain, to, self._describe)
        pending = PendingCall(self.loop.create_future(), method, to)
        request = Request(method, args, kwargs, pending, chain, trace)
        if self.tracer is not None and trace is None:
            with calls.traced_call(self.tracer, self.name, to, method) as request.trace:
                return await self.deadlines.wait_for(
                    pending, timeout_s, lambda _: self.request(to, request), passage
                )
        return await self.deadlines.wait_for(pending, timeout_s, lambda _: self.request(to, request), passage)

    async def wait_for(
        self,
        pending: PendingCall,
        timeout_s: float | None,
        begin: Callable[[PendingCall], None] | None = None,
    ) -> Any:
        """See `Deadlines.wait_for`."""
        return await self.deadlines.wait_for(pending, timeout_s, begin)

    # -- links, monitors, exits ----------------------------------------------------------------------------

    def link(self, cell: Cell, target: Pid) -> None:
        """Link two processes, at most once per pair. If the target is dead, `cell` gets an exit signal "noproc"."""
        check_pid(target)
        if target == cell.pid or cell.state != ALIVE or (cell.links is not None and target in cell.links):
            return
        self.add_link(cell, target)
        if not self.is_here(target):
            self.remote.link(cell.pid, target)
            return
        other = self.find(target)
        if other is None:
            self.held_exits.tell(target, self.signal, self.emit_exit, target, cell.pid, NOPROC, True)
        else:
            self.add_link(other, cell.pid)

    def add_link(self, cell: Cell, target: Pid) -> None:
        """Add one side of a link."""
        if cell.links is None:
            cell.links = {}
        cell.links[target] = None

    def unlink(self, cell: Cell, target: Pid) -> None:
        """Remove a link. It causes no exit signal after this returns."""
        if cell.links is None or target not in cell.links:
            return
        del cell.links[target]
        if not self.is_here(target):
            self.remote.unlink(cell.pid, target)
            return
        other = self.find(target)
        if other is not None and other.links is not None:
            other.links.pop(cell.pid, None)

    def exit(self, source: Pid, target: Pid, reason: object) -> None:
        """Send an explicit exit signal."""
        check_pid(target)
        self.emit_exit(source, target, reason, False)

    def emit_exit(self, source: Pid, target: Pid, reason: object, linked: bool) -> None:
        if not self.is_here(target):
            self.remote.exit(source, target, reason, linked=linked)
            return
        cell = self.find(target)
        if cell is not None:
            cell.exit_signal(source, reason, linked=linked)

    def monitor(self, cell: Cell, target: Pid) -> MonitorRef:
        """Monitor a process: `cell` gets exactly one `Down`, unless it demonitors. Monitoring itself has no effect."""
        check_pid(target)
        ref = MonitorRef(self.name, self.creation, self.new_id())
        if cell.state == ALIVE and target != cell.pid:
            if cell.monitors is None:
                cell.monitors = {}
            cell.monitors[ref] = target
            self._watch(ref, target, cell.handle_down_signal)
        return ref

    def demonitor(self, cell: Cell, ref: MonitorRef, *, flush: bool) -> None:
        target = cell.monitors.pop(ref, None) if cell.monitors is not None else None
        if target is not None:
            self.release(ref, target)
        elif flush and cell.mailbox:
            kept = [message for message in cell.mailbox if type(message) is not Down or message.ref != ref]
            cell.mailbox = deque(kept) or None  # a new deque, so that a waiting `receive` starts again

    def watch(self, target: Pid, callback: DownCallback) -> MonitorRef:
        """Monitor a process from plain code: `callback(down)` is called once, on the loop, when the process has exited.

        It is never called before this returns, or after `unwatch`. Its exceptions are logged.
        """
        check_pid(target)
        ref = MonitorRef(self.name, self.creation, self.new_id())
        # The callback runs in the context of its own code, not in that of the process that exits.
        context = copy_context()
        self._callbacks[ref] = (target, lambda down: context.run(callback, down))
        self._watch(ref, target, self._hear_for_callback)
        return ref

    def unwatch(self, ref: MonitorRef) -> None:
        target, _ = self._callbacks.pop(ref, (None, None))
        if target is not None:
            self.release(ref, target)

    def _hear_for_callback(self, down: Down) -> None:
        _, callback = self._callbacks.pop(down.ref, (None, None))
        if callback is not None:
            callback(down)

    def _watch(self, ref: MonitorRef, target: Pid, on_down: DownCallback) -> None:
        if not self.is_here(target):
            self.remote.monitor(ref, target, on_down)
            return
        cell = self.find(target)
        if cell is not None:
            self.add_monitor(cell, ref, on_down)
        else:
            self.held_exits.tell(target, self.answer_soon, on_down, Down(ref, target, NOPROC))

    def answer_soon(self, on_down: DownCallback, down: Down) -> None:
        """Report a process that is already dead, but only after the call of `monitor` has returned."""
        self.loop.call_soon(self.signal, on_down, down)

    def add_monitor(self, cell: Cell, ref: MonitorRef, on_down: DownCallback) -> None:
        """Call `on_down(down)` when the process is dead."""
        if cell.monitored_by is None:
            cell.monitored_by = {}
        cell.monitored_by[ref] = on_down

    def release(self, ref: MonitorRef, target: Pid) -> None:
        """Remove a monitor from its target."""
        if not self.is_here(target):
            self.remote.demonitor(ref, target)
            return
        cell = self.find(target)
        if cell is not None and cell.monitored_by is not None:
            cell.monitored_by.pop(ref, None)

    # -- nodes ---------------------------------------------------------------------------------------------

    def monitor_nodes(self, cell: Cell, wanted: bool) -> None:
        """Set whether a process gets `NodeUp` and `NodeLost` messages from now on."""
        if wanted and cell.state == ALIVE:
            self._node_watchers[cell.pid.serial] = cell
        else:
            self._node_watchers.pop(cell.pid.serial, None)

    def announce(self, event: object) -> None:
        for cell in list(self._node_watchers.values()):
            cell.accept(event)

    # -- timers --------------------------------------------------------------------------------------------

    def uses_timers(self, pid: Pid) -> bool:
        """Whether a timer was ever set for this local process. For a gated one, also by its code."""
        return pid.serial in self._timers

    def send_after(self, delay_s: float, to: Pid | RemoteName | Alias | str, message: object) -> MessageTimer:
        """Send a message in `delay_s` seconds, unless the timer is cancelled.

        Raises `EncodeError` and `TooLarge` immediately if the message cannot be sent to another node. If a queue is
        full when the message is due, it is dropped and logged. If `to` is a pid of this node, the timer is cancelled
        when that process exits.
        """
        if type(to) not in (str, *_ADDRESSES):
            raise no_address(to, "a pid, an alias or a name")
        if not isinstance(to, str) and to.node != self.name:
            try:
                self.codec.encode_attached([message], [])
            except EncodeError:
                self.codec.encode(message)  # its error names the part of the message
                raise
        act = when_due(partial(self._send_late, to), message)
        if (group := DEPENDENTS.get()) is not None and self.find(group.pid) is not None:
            self._timers.setdefault(group.pid.serial, {})
        if type(to) is not Pid or to.node != self.name:
            return MessageTimer(self.clock, delay_s, act)
        if self.find(to) is not None:
            return MessageTimer(self.clock, delay_s, act, self._timers.setdefault(to.serial, {}))
        timer = MessageTimer(self.clock, delay_s, act)
        timer.cancel()
        return timer

    def _send_late(self, to: Pid | RemoteName | Alias | str, message: object) -> None:
        try:
            self.send(to, message)
        except QuorateError as error:
            log.warning("a delayed message to %s was not sent: %s", to, error)


_ADDRESSES = (Pid, Alias, RemoteName)
