"""Typed addresses of servers: from a `Ref[Counter]`, a type checker knows the methods of `Counter` and their results.

A ref is an immutable, hashable value. Refs with equal pids are equal, and they can be sent in messages. A ref
does not keep its process alive: the process may have exited already.
"""

from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from types import FunctionType
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar, cast, overload

from quorate.core.processes.calls import PendingCall, Request
from quorate.core.processes.cell import NOT_INLINE
from quorate.core.processes.overload import Passage
from quorate.core.scheduling.call_context import check_cycle, current_call_chain
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.core.scheduling.tracing import CALL, CAST
from quorate.core.values.pid import Pid

from .gen_server import GenServer
from .late_calls import call_until
from .streams import ReplyStream

if TYPE_CHECKING:
    from quorate.core.processes.kernel import Kernel

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S", bound=GenServer)
S_co = TypeVar("S_co", bound=GenServer, covariant=True)
DEFAULT_TIMEOUT: float = -1.0  # use the node's `call_timeout_s`


class Ref(Generic[S_co]):
    """The address of a server, as seen from one node. `ref.pid` identifies the server.

    Do not store or send the `pid` of a singleton's or entity's ref: it is the address of a forwarder on this node.
    """

    __slots__ = ("_kernel", "_timeout_s", "pid")

    def __init__(self, kernel: "Kernel", pid: Pid, timeout_s: float | None = DEFAULT_TIMEOUT) -> None:
        self.pid = pid
        self._kernel = kernel
        self._timeout_s = kernel.config.call_timeout_s if timeout_s == DEFAULT_TIMEOUT else timeout_s

    @classmethod
    def of(cls, server: S) -> "Ref[S]":
        """The ref of a server, for its own use or to pass to others: `Ref.of(self)`."""
        own: Ref[S] | None = server._quorate_own_ref()
        cell = server._quorate_cell
        return Ref(cell.kernel, cell.pid) if own is None else own

    @overload
    def call(
        self,
        method: Callable[Concatenate[S_co, P], Coroutine[Any, Any, R]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def call(
        self, method: Callable[Concatenate[S_co, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    async def call(
        self, method: Callable[Concatenate[S_co, P], Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> Any:
        """Call a method and wait for its result: `await ref.call(Counter.incr, by=2)`.

        Raises `CallTimeout` after 5 s (see `within`), `NoProcess`, `NodeDown` (or `NotConnected`), `CalleeExited`, `CallCycle`,
        `NotCallable`, and `RemoteError` if the method raised. If the arguments cannot be sent to another
        node, it raises `EncodeError`, `TooLarge` or `Busy`. If the callee is overloaded, it raises `CallRefused`.

        After `CallRefused`, `NoProcess`, `CallCycle`, `NotCallable`, `EncodeError`, `TooLarge` and `Busy` it is certain that
        nothing happened. After the others, the method may have had an effect.
        """
        if (gate := OUTPUT_GATE.get()) is not None:
            args, kwargs = gate.calling(self, method, args, kwargs)
        kernel, pid = self._kernel, self.pid
        try:
            name = method.__name__
        except AttributeError:
            raise _not_a_method(method) from None
        if kernel.listener is not None and not getattr(method, "_quorate_drops_late", False):
            kernel.listener.sends(CALL, self, name, args, kwargs)
        if (
            (type(method) is not FunctionType or method not in kernel.call_types.settled)
            and kernel.call_types.calling(method, pid, args, kwargs)
            and not getattr(method, "_quorate_drops_late", False)
        ):
            passage = await self._admit(name) if kernel.overload.watching else None
            return kernel.call_types.returned(
                method, await kernel.call(pid, name, args, kwargs, self._timeout_s, passage)
            )
        cell = kernel.cells.get(pid.serial)
        scheduler = kernel.scheduler
        if (
            cell is not None and (cell.pid is pid or cell.pid == pid) and scheduler.inline_budget > 0
        ):  # a faster path than `Kernel.call`
            scheduler.inline_budget -= 1
            answer = cell.call_inline(name, args, kwargs)
            if type(answer) is PendingCall:
                return await kernel.deadlines.wait_for(answer, self._timeout_s)
            if answer is not NOT_INLINE:
                return answer
        if getattr(method, "_quorate_drops_late", False):
            return await call_until(self, method, args, kwargs)
        passage = await self._admit(name) if kernel.overload.watching else None
        if pid.node == kernel.name or kernel.tracer is not None:
            return await kernel.ask(pid, name, args, kwargs, self._timeout_s, None, passage)
        if chain := current_call_chain():
            check_cycle(chain, pid)
        send = partial(kernel.remote.send_call, pid, name, args, kwargs, chain, None)
        return await kernel.deadlines.wait_for(
            PendingCall(kernel.loop.create_future(), name, pid), self._timeout_s, send, passage
        )

    def _admit(self, method: str) -> Coroutine[Any, Any, Passage | None]:
        pid = self.pid
        return self._kernel.overload.admit(pid, (pid.node, "", method), self._timeout_s, self)

    def cast(
        self, method: Callable[Concatenate[S_co, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Call a method without waiting for it. The caller does not learn whether the method ran.

        Raises `EncodeError`, `TooLarge` or `Busy` if the arguments cannot be sent to another node.
        """
        if (
            (gate := OUTPUT_GATE.get()) is not None
            and method_name(method)
            and gate.holds(self, self.cast, (method, *args), kwargs)
        ):
            return
        try:
            name = method.__name__
        except AttributeError:
            raise _not_a_method(method) from None
        kernel, pid = self._kernel, self.pid
        if type(method) is not FunctionType or method not in kernel.call_types.settled:
            kernel.call_types.calling(method, pid, args, kwargs)
        if kernel.listener is not None:
            kernel.listener.sends(CAST, self, name, args, kwargs)
        trace = kernel.tracer and kernel.tracer.cast()
        if type(pid) is Pid and pid.node != kernel.name:
            kernel.remote.send_call(pid, name, args, kwargs, (), trace, None)
        else:
            kernel.request(pid, Request(name, args, kwargs, None, (), trace))

    def after_save(
        self, method: Callable[Concatenate[S_co, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """In a `Durable`, save a message with the state, and have it delivered: `ref.after_save(Wallet.credit, 5)`.

        If the sender's changes are undone, so is the message. Otherwise it is repeated until the method has returned, also after
        the sender has retired. Messages of one sender to one receiver keep their order. A `Durable` saves the effect of each exactly
        once. Other effects happen at least once: see `delivery_key`. A declared error is final: see `on_refused`.

        A method that has committed changes midway and failed waits for an operator, unless it is `@idempotent`.
        `singletons.remove` deletes the outbox of a singleton with its state.

        Raises `TypeError` for wrong arguments, and unless the ref is that of a singleton or an entity; `RuntimeError` outside of a
        `Durable`; `EncodeError`, `TooLarge` (256 KiB) and `OutboxFull`.
        """
        raise TypeError(
            f"after_save cannot store {self!r}, so nothing was sent. Use the ref from node.entity, node.singleton or "
            "Ref.of(self), without once(); for any other process, use cast"
        )

    def stream(
        self, method: Callable[Concatenate[S_co, P], AsyncIterator[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> ReplyStream[R]:
        """Read what an async generator method yields: `async for token in ref.stream(Chat.ask, text)`.

        The stream is one message of its server, so others wait for its end, unless the method is `@reentrant`. The method runs
        at most 1,024 items or 1 MiB ahead of the reader.

        The timeout (see `within`) limits each wait: that of the reader for the next item, and that of the method for a reader who
        takes none. If the owner of an `@idempotent` method dies or moves, the stream goes on at the next one (see
        `stream_position`). `ReplyStream` describes errors and closing.
        """
        self._kernel.call_types.calling(method, self.pid, args, kwargs)
        return ReplyStream(self, method, method_name(method), args, kwargs)

    def within(self, timeout_s: float | None) -> "Ref[S_co]":
        """The same ref with another timeout for its calls, in seconds. None: no timeout."""
        return Ref(self._kernel, self.pid, checked_timeout(timeout_s))

    def once(self, key: object) -> "Ref[S_co]":
        """The ref of a `Durable`, for a call that is carried out once: `await ref.once("payment-17").call(Account.pay, 5)`.

        The reply is saved with the changes of the call, also an error that the method raises for its caller. Any later call with
        this key gets that reply, and the method does not run. So the call is repeated until it has a reply, across crashes and moves.
        After a `CallTimeout`, make it again with the same key. A key is anything that can be a name, and belongs to one object,
        which keeps it for `Durable.once_for_s` seconds.

        The call also raises `KeyReused`, `TooManyKeys` and `PartlyDone`. If the method crashes, nothing is saved, and the key stays free.
        This method raises `TypeError` unless the ref is that of a singleton or an entity, and `ValueError` for an empty key.

        Arguments count as the same if they are equal, or if a dataclass has only gained a field with a default. The method
        cannot use `caller().later()` or `retire`. An `@idempotent` method runs again instead of raising `PartlyDone`.
        Deleting the object forgets its keys.
        """
        raise TypeError(
            f"only a Durable singleton or entity keeps the keys of calls, and {self!r} is the ref of a process; use the ref from "
            "node.singleton or node.entity"
        )

    def send(self, message: object) -> None:
        """Send a plain message, which `handle_info` receives."""
        if (gate := OUTPUT_GATE.get()) is not None and gate.holds(self, self.send, (message,), {}):
            return
        if self._kernel.listener is not None:
            self._kernel.listener.sends(CAST, self, "handle_info", (message,), {})
        self._kernel.send(self.pid, message)

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        """Lets a ref be a field of a pydantic model."""
        return {"type": "is-instance", "cls": cls}

    if not TYPE_CHECKING:  # type checkers must go on reporting the mistake

        def __getattr__(self, name):
            raise not_an_attribute(self, name, "await ref.call")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ref) and self.pid == cast("Ref[GenServer]", other).pid

    def __hash__(self) -> int:
        return hash(self.pid)

    def __repr__(self) -> str:
        return f"Ref({self.pid})"


def method_name(method: object) -> str:
    """The name of a method, as it is sent to the server. Raises `TypeError` for what is not a method."""
    name = getattr(method, "__name__", None)
    if not isinstance(name, str):
        raise _not_a_method(method)
    return name


def not_an_attribute(ref: object, name: str, call: str) -> AttributeError:
    """The error for `ref.greet()`."""
    text = f"{type(ref).__name__!r} object has no attribute {name!r}"
    if not name.startswith("_"):
        text += f". To call a method of the server, write `{call}(TheClass.{name})`"
    return AttributeError(text)


def _not_a_method(method: object) -> TypeError:
    return TypeError(
        f"the first argument must be a method, as in ref.call(Counter.incr), not {method!r:.100}"
    )


def checked_timeout(timeout_s: float | None) -> float | None:
    if timeout_s is not None and not timeout_s > 0:
        raise ValueError(f"a timeout must be over 0 seconds, not {timeout_s:g}")
    return timeout_s
