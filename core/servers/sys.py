"""Inspects and controls running servers, like Erlang's `sys`. It works for every behaviour, on this node and
on others.

    await node.sys.get_state(ref)                       # {"n": 3, "heard": []}
    await node.sys.replace_state(ref, {"n": 0})
    await node.sys.suspend(ref)                         # it handles no messages; they wait in its mailbox
    await node.sys.resume(ref)
    await node.sys.trace(ref)                           # logs its messages and replies to "quorate.trace"

This is for debugging and tests. For a program's own queries, add methods to its servers.

The state of a server is its attributes. The server itself carries out each operation between two messages, or
between two steps of reentrant calls, so its state is never read while its code is running. Operations run
before the waiting messages, and also while the server is suspended. No message is lost.

Every node that has the cookie may use this, because such a node may do anything anyway. Nothing is redacted
here, unlike in crash reports (see `GenServer.format_status`).

(https://www.erlang.org/doc/apps/stdlib/sys.html)
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from quorate.core.errors import CallError, DecodeError, EncodeError, NotCallable, RemoteError, TooLarge
from quorate.core.processes.calls import Caller, Request, no_process
from quorate.core.processes.local_names import node_itself
from quorate.core.scheduling.call_context import check_cycle
from quorate.core.values.pid import Down, ExitSignal, Pid, RemoteName
from quorate.core.values.text import exception_parts, safe_repr

from .control import ProcessControl, SystemTask
from .gen_server import GenServer
from .ref import Ref
from .server_cell import ServerCell

if TYPE_CHECKING:
    from quorate.core.processes.kernel import Kernel

log = logging.getLogger("quorate.trace")

TEXT_LIMIT = 2000  # characters, for a value that is shown as text

_SERVICE = "quorate.sys"
Server = Ref[Any] | Pid | RemoteName | str
Change = Mapping[str, Any] | Callable[[dict[str, Any]], Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class TraceEvent:
    """A message that a server starts to handle, or a reply that it sends.

    `method` is the method of a call, cast, reply or error, otherwise "". `content` is (args, kwargs), the
    message, the result or the error.
    """

    pid: Pid
    direction: Literal["in", "out"]
    kind: Literal["call", "cast", "info", "down", "exit", "reply", "error"]
    method: str
    content: object


@dataclass(frozen=True, slots=True)
class Statistics:
    """What a server did in the `seconds` since counting started."""

    seconds: float
    messages_in: int
    replies_out: int


class Sys:
    """The operations of `node.sys`. The server can be given as a ref, a pid, a local name or a `RemoteName`.

    All methods wait for the message in progress, for up to `timeout_s` seconds. They raise `CallTimeout` (the
    operation may still happen), `NoProcess`, `NodeDown`, `CalleeExited`, `CallCycle` (a server used it on
    itself), and `NotCallable` if the process is not a server.
    """

    def __init__(self, kernel: "Kernel") -> None:
        self._kernel = kernel

    async def get_state(self, server: Server, timeout_s: float | None = 5.0) -> dict[str, Any]:
        """The attributes of a server, by name. On this node they are the original objects, so do not change them.

        Values that cannot be sent from another node are shown as text.
        """
        state: dict[str, Any] = await self._ask("get_state", server, None, timeout_s)
        return state

    async def replace_state(
        self, server: Server, change: Change, timeout_s: float | None = 5.0
    ) -> dict[str, Any]:
        """Set attributes of a server, and return its new state. Attributes that `change` does not name keep
        their values.

        `change` is a mapping or, on this node, a function that takes the old state and returns a mapping. If
        the function raises, nothing changes and the caller gets `RemoteError`.
        """
        if callable(change) and _node_of(server, self._kernel.name) != self._kernel.name:
            raise TypeError("a function cannot be sent to another node; pass a mapping of attributes")
        argument = change if callable(change) else dict(change)
        state: dict[str, Any] = await self._ask("replace_state", server, argument, timeout_s)
        return state

    async def suspend(self, server: Server, timeout_s: float | None = 5.0) -> None:
        """Start no further message until `resume`. Messages wait in order; calls may time out meanwhile."""
        await self._ask("suspend", server, None, timeout_s)

    async def resume(self, server: Server, timeout_s: float | None = 5.0) -> None:
        """Continue with the waiting messages. Has no effect if the server was not suspended."""
        await self._ask("resume", server, None, timeout_s)

    async def trace(
        self,
        server: Server,
        to: Callable[[TraceEvent], object] | bool = True,
        timeout_s: float | None = 5.0,
    ) -> None:
        """Report each message that the server starts to handle, and each reply. False stops tracing.

        True logs them to "quorate.trace" on the server's own node, at level INFO. A function is called
        synchronously with each `TraceEvent`: it must be fast, and the server must be on this node. Exceptions
        that it raises are logged. A new setting replaces the previous one.
        """
        if not isinstance(to, bool) and _node_of(server, self._kernel.name) != self._kernel.name:
            raise TypeError(
                "a function cannot be sent to another node; pass True to trace to that node's log"
            )
        await self._ask("trace", server, to, timeout_s)

    async def statistics(
        self, server: Server, count: bool = True, timeout_s: float | None = 5.0
    ) -> Statistics:
        """What the server did since the first request for statistics. `count=False` stops counting after this reply."""
        seconds, messages, replies = await self._ask("statistics", server, count, timeout_s)
        return Statistics(seconds, messages, replies)

    async def _ask(self, op: str, server: Server, argument: object, timeout_s: float | None) -> Any:
        kernel = self._kernel
        node = _node_of(server, kernel.name)
        args = (op, _target(server), node != kernel.name, argument)
        return await kernel.call(node_itself(node), _SERVICE, args, {}, timeout_s)

    # -- requests to this node -----------------------------------------------------------------------------

    def serve(self) -> None:
        """Accept requests from this node and from others."""
        self._kernel.services[_SERVICE] = self._on_ask

    def _on_ask(self, request: Request) -> None:
        match request.args:
            case (str(op), (str() | Pid()) as target, bool(travels), argument) if op in _OPERATIONS:
                pass
            case _:
                raise DecodeError("received an invalid request for node.sys")
        kernel = self._kernel
        cell = kernel.named(target) if isinstance(target, str) else kernel.find(target)
        if cell is None:
            raise no_process(target, kernel.name)
        if not isinstance(cell, ServerCell):
            raise NotCallable(
                f"{cell.describe()} is not a GenServer, so node.sys cannot be used on it; nothing happened. "
                "To inspect a singleton or an entity, call one of its methods"
            )
        check_cycle(request.chain, cell.pid)
        done = cell.need_control().submit(
            partial(_OPERATIONS[op], kernel, cell, travels, argument), concurrent=True
        )
        done.add_done_callback(partial(_answer, request, cell))


def _answer(request: Request, cell: ServerCell, done: "asyncio.Future[Any]") -> None:
    error = done.exception()
    cell.drop_control()
    if request.caller is None:
        return
    if error is None:
        request.reply(done.result())
    elif isinstance(error, CallError):
        request.fail(error)
    else:
        if cell.kernel.remote.origin(request.caller) is not None:
            error.__traceback__ = None  # formatting it is slow, and a peer can cause hundreds in one turn
        told = RemoteError(*exception_parts(error))
        told.__cause__ = error
        request.fail(told)


def _node_of(server: Server, here: str) -> str:
    if isinstance(server, Ref):
        return server.pid.node
    return here if isinstance(server, str) else server.node


def _target(server: Server) -> Pid | str:
    if isinstance(server, Ref):
        return server.pid
    return server.name if isinstance(server, RemoteName) else server


# -- operations, which run in the server as system tasks --------------------------------------------------


def _get_state(kernel: "Kernel", cell: ServerCell, travels: bool, _: object, server: GenServer) -> object:
    state = server._quorate_state()
    return _travelling(kernel, state) if travels else state


def _replace_state(
    kernel: "Kernel", cell: ServerCell, travels: bool, change: Any, server: GenServer
) -> object:
    changes = change(server._quorate_state()) if callable(change) else change
    if not isinstance(changes, Mapping):
        raise TypeError(f"the new state must be a mapping of attributes, not {safe_repr(changes)}")
    server._quorate_replace(changes)
    return _get_state(kernel, cell, travels, None, server)


def _suspend(kernel: "Kernel", cell: ServerCell, travels: bool, _: object, server: GenServer) -> None:
    cell.need_control().suspend()


def _resume(kernel: "Kernel", cell: ServerCell, travels: bool, _: object, server: GenServer) -> None:
    cell.need_control().resume()


def _trace(kernel: "Kernel", cell: ServerCell, travels: bool, to: Any, server: GenServer) -> None:
    observer = _observer(kernel, cell.need_control())
    observer.sink = to if callable(to) else partial(_log, cell.label) if to else None
    observer.settle()


def _statistics(
    kernel: "Kernel", cell: ServerCell, travels: bool, count: object, server: GenServer
) -> object:
    observer = _observer(kernel, cell.need_control())
    now = kernel.clock.monotonic()
    if observer.since is None:
        observer.since, observer.messages, observer.replies = now, 0, 0
    counted = [now - observer.since, observer.messages, observer.replies]
    if not count:
        observer.since = None
    observer.settle()
    return counted


_OPERATIONS: dict[str, Callable[["Kernel", ServerCell, bool, Any, GenServer], object]] = {
    "get_state": _get_state,
    "replace_state": _replace_state,
    "suspend": _suspend,
    "resume": _resume,
    "trace": _trace,
    "statistics": _statistics,
}


def _travelling(kernel: "Kernel", state: dict[str, Any]) -> dict[str, Any]:
    """The state for another node. Values that cannot be sent, or are too large, are replaced by text."""
    told: dict[str, Any] = {}
    for name, value in state.items():
        try:
            kernel.codec.encode_for_anyone(value)
            told[name] = value
        except EncodeError, TooLarge:
            told[name] = safe_repr(value, TEXT_LIMIT)
    try:
        kernel.codec.encode(told)
    except TooLarge:
        return {name: safe_repr(value, TEXT_LIMIT) for name, value in state.items()}
    return told


# -- tracing ----------------------------------------------------------------------------------------------


class Observer:
    """Counts a server's messages and replies, and passes them to the trace function."""

    __slots__ = ("_control", "_kernel", "messages", "replies", "since", "sink")

    def __init__(self, kernel: "Kernel", control: ProcessControl) -> None:
        self._kernel = kernel
        self._control = control
        self.sink: Callable[[TraceEvent], object] | None = None
        self.since: float | None = None  # when counting began
        self.messages = 0
        self.replies = 0

    def settle(self) -> None:
        """Attach to the server if tracing or counting is on, otherwise detach."""
        wanted = self.sink is not None or self.since is not None
        self._control.observer = self if wanted else None

    def begins(self, item: object) -> None:
        """The server starts to handle a message."""
        if type(item) is SystemTask:
            return
        self.messages += 1
        match item:
            case Request():
                if item.caller is not None and type(item.caller) is not _Overheard:
                    item.caller = _Overheard(self, item.method, item.caller)
                self._tell(
                    "in", "cast" if item.caller is None else "call", item.method, (item.args, item.kwargs)
                )
            case Down():
                self._tell("in", "down", "", item)
            case ExitSignal():
                self._tell("in", "exit", "", item)
            case _:
                self._tell("in", "info", "", item)

    def answers(self, kind: Literal["reply", "error"], method: str, content: object) -> None:
        self.replies += 1
        self._tell("out", kind, method, content)

    def _tell(self, direction: Any, kind: Any, method: str, content: object) -> None:
        if self.sink is None:
            return
        try:
            self.sink(TraceEvent(self._control.pid, direction, kind, method, content))
        except Exception:
            log.exception("the trace function of %s raised an exception; tracing goes on", self._control.pid)


class _Overheard:
    """The caller of a traced call: reports the reply to the observer, then passes it on."""

    __slots__ = ("_method", "_observer", "_reply")

    def __init__(self, observer: Observer, method: str, reply: Caller) -> None:
        self._observer = observer
        self._method = method
        self._reply = reply

    def reply(self, value: object) -> None:
        self._observer.answers("reply", self._method, value)
        self._reply.reply(value)

    def fail(self, error: Exception) -> None:
        self._observer.answers("error", self._method, error)
        self._reply.fail(error)


def _observer(kernel: "Kernel", control: ProcessControl) -> Observer:
    known = control.observer
    return known if isinstance(known, Observer) else Observer(kernel, control)


def _log(label: str, event: TraceEvent) -> None:
    arrow = "got" if event.direction == "in" else "gave"
    what = f"{event.kind} {event.method}" if event.method else event.kind
    log.info(
        "%s (%s) %s %s: %s",
        event.pid,
        label,
        arrow,
        what,
        safe_repr(event.content),
        extra={
            "quorate": {
                "event": "trace",
                "pid": event.pid,
                "direction": event.direction,
                "kind": event.kind,
                "method": event.method,
                "content": safe_repr(event.content, TEXT_LIMIT),
            }
        },
    )
