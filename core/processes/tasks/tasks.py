"""Starts single tasks, streams of tasks and multicalls: `node.tasks` and `Process.tasks`."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, TypeVarTuple, cast, overload
from weakref import WeakValueDictionary

import quorate
from quorate.core.errors import CalleeExited, CallTimeout, DecodeError, NotCallable, QuorateError, RemoteError
from quorate.core.processes.calls import Origin, PendingCall, Request
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.local_names import node_itself
from quorate.core.processes.orphans import stop_orphan
from quorate.core.scheduling.call_context import current_call_chain, current_process
from quorate.core.values.address import NodeName
from quorate.core.values.pid import SHUTDOWN, Pid
from quorate.core.values.text import exception_parts

from .task import Task, TaskCell, TaskResult, _label, start_task

if TYPE_CHECKING:
    from .task_stream import Window

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")


_START, _STOP = "quorate.task.start", "quorate.task.stop"  # services of a node
OnTimeout = Literal["exit", "kill_task"]


class Tasks:
    """Starts tasks. `process.tasks` links them to that process.

    `node.tasks` links them to the process whose code calls it, if there is one. `on(node)` starts them on another node.
    """

    __slots__ = ("_kernel", "_node", "_owner")

    def __init__(self, kernel: Kernel, *, owner: Pid | None = None, node: str | None = None) -> None:
        self._kernel = kernel
        self._owner = owner
        self._node = kernel.name if node is None else node

    def on(self, node: str) -> "Tasks":
        """A `Tasks` that starts tasks on another node. Both nodes have to export their functions (`node.export`)."""
        return Tasks(self._kernel, owner=self._owner, node=node)

    async def run(self, fn: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> Task[R]:
        """Run `await fn(*args)` in a new process. If the caller is a process, they are linked.

        Raises `TypeError` if `fn` is not an `async def` function, or if the arguments do not fit. On another node it
        raises `RemoteError` for that, `ConfigError` if `fn` is not exported here, `NotCallable` if it is not exported
        there, and `NotConnected`, `NodeDown`, `CallTimeout`, `EncodeError`, `TooLarge` and `Busy`.
        """
        owner = self._caller()
        return await self._run(fn, args, kwargs, owner)

    async def run_nolink(
        self, fn: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Task[R]:
        """`run` without a link. An exception of the task is only raised where the task is awaited."""
        return await self._run(fn, args, kwargs, None)

    async def start(self, fn: Callable[P, Awaitable[object]], /, *args: P.args, **kwargs: P.kwargs) -> Pid:
        """Run a function without a link and without a result. Returns the pid of its process."""
        if self._node == self._kernel.name:
            return start_task(self._kernel, fn, args, kwargs, None, None).pid
        return await self._start_there(fn, args, kwargs, None, None, self._kernel.config.call_timeout_s)

    @overload
    def stream(
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        *,
        max_concurrency: int = 8,
        ordered: bool = True,
        timeout_s: float | None = 5.0,
        on_timeout: Literal["exit"] = "exit",
        return_exceptions: Literal[False] = False,
    ) -> AsyncGenerator[R, None]: ...
    @overload
    def stream(
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        *,
        max_concurrency: int = 8,
        ordered: bool = True,
        timeout_s: float | None = 5.0,
        on_timeout: Literal["kill_task"],
        return_exceptions: Literal[False] = False,
    ) -> AsyncGenerator[R | TimeoutError, None]: ...
    @overload
    def stream(
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        *,
        max_concurrency: int = 8,
        ordered: bool = True,
        timeout_s: float | None = 5.0,
        on_timeout: OnTimeout = "exit",
        return_exceptions: Literal[True],
    ) -> AsyncGenerator[R | Exception, None]: ...
    def stream(
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        *,
        max_concurrency: int = 8,
        ordered: bool = True,
        timeout_s: float | None = 5.0,
        on_timeout: OnTimeout = "exit",
        return_exceptions: bool = False,
    ) -> AsyncGenerator[Any, None]:
        """Run a task for each item, and yield the results: `async for result in tasks.stream(fetch, urls)`.

        At most `max_concurrency` tasks are running or have results that were not taken yet. Items are only taken from
        `items` as results are. Results are yielded in the order of the items, or with `ordered=False` as they are
        ready.

        If a task raises, the stream raises its exception immediately and ends. With `return_exceptions`, exceptions
        are yielded in place of results, as by `asyncio.gather`. A task that takes longer than `timeout_s` seconds is
        shut down. The stream then raises `TimeoutError`, or yields it with `on_timeout="kill_task"`.

        When the stream ends, its remaining tasks are shut down. That includes the exit of the process that started
        it, the loss of the link to their node, and leaving the loop early. (Use `async with contextlib.aclosing(...)`
        to shut them down immediately in that case.) The tasks are not linked.
        """
        if max_concurrency < 1:
            raise ValueError(f"max_concurrency must be 1 or more, not {max_concurrency}")
        if timeout_s is not None and not timeout_s > 0:
            raise ValueError(f"timeout_s must be over 0 seconds, not {timeout_s:g}")
        if on_timeout not in ("exit", "kill_task"):
            raise ValueError(f"on_timeout must be 'exit' or 'kill_task', not {on_timeout!r:.100}")
        from .task_stream import Window

        kept: tuple[type[Exception], ...] = (Exception,) if return_exceptions else ()
        window = Window(self._kernel, max_concurrency, timeout_s, ordered=ordered)
        return self._stream(fn, items, window, kept, keep_late=return_exceptions or on_timeout == "kill_task")

    async def multicall(
        self,
        nodes: Iterable[str],
        fn: Callable[[*Ts], Awaitable[R]],
        /,
        *args: *Ts,
        timeout_s: float | None = 5.0,
    ) -> "quorate.NodeResults[R]":
        """Run `await fn(*args)` as a task on each of these nodes, and return their `NodeResults` within `timeout_s` seconds.

        The nodes may include this one; one that is named twice is called once. A task is shut down if its result is late,
        if the link to its node is lost, or if the caller is cancelled. This method does not wait for that.
        Raises `ConfigError` if `fn` is not exported here, or a name is invalid. The errors of single nodes are in the results.
        """
        if isinstance(nodes, str):
            raise TypeError(f"nodes must be a list of node names, not one string: use {[nodes]}")
        if timeout_s is not None and not timeout_s > 0:
            raise ValueError(f"timeout_s must be over 0 seconds, not {timeout_s:g}")
        from .multicall import NodeResults, call_all

        self._kernel.exports.name_of(fn)
        names = list(dict.fromkeys(map(_checked_name, nodes)))
        return await call_all(
            NodeResults[R](), self._kernel, names, lambda node: self.on(node)._call(fn, args), timeout_s
        )

    async def _call(self, fn: Callable[..., Awaitable[R]], args: tuple[Any, ...]) -> R:
        """Run a task and return its result, without a time limit. Its exceptions become `RemoteError` on this node too."""
        task = None
        try:
            task = await self._run(fn, args, {}, None, of_node=True, patient=True)
            await task.wait()
            return cast("R", task._outcome.future.result())
        except Exception as error:
            if self._node != self._kernel.name or isinstance(error, CalleeExited):
                raise
            raise RemoteError(*exception_parts(error)) from error
        finally:
            if task is not None:
                task._abandon()

    # -- starting ------------------------------------------------------------------------------------------

    def _caller(self) -> Pid | None:
        """The process that a task is linked to: the given owner, or the process whose code is running."""
        return self._owner if self._owner is not None else current_process()

    async def _run(
        self,
        fn: Callable[..., Awaitable[R]],
        args: Any,
        kwargs: Any,
        owner: Pid | None,
        *,
        of_node: bool = False,
        patient: bool = False,
    ) -> Task[R]:
        kernel = self._kernel
        outcome = TaskResult(kernel.loop.create_future(), _label(fn), self._node)
        if self._node == kernel.name:
            pid = start_task(kernel, fn, args, kwargs, outcome, owner).pid
        else:
            # A task that belongs to the node itself exits if the link is lost.
            on_behalf = kernel.pid if of_node else owner
            timeout_s = None if patient else kernel.config.call_timeout_s
            pid = await self._start_there(fn, args, kwargs, outcome, on_behalf, timeout_s)
        return Task(kernel, pid, owner, outcome)

    async def _start_there(
        self,
        fn: Callable[..., Awaitable[object]],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        outcome: "TaskResult | None",
        owner: Pid | None,
        timeout_s: float | None,
    ) -> Pid:
        kernel, name, there = self._kernel, self._kernel.exports.name_of(fn), node_itself(self._node)
        number = kernel.remote.expect(self._node, outcome) if outcome is not None else 0
        call = PendingCall(kernel.loop.create_future(), _START, there)
        if not number:  # a number lets the task be stopped without the reply
            call.undo = partial(stop_orphan, kernel)
        # The task's arguments come first, so that an `EncodeError` names them by their own positions.
        request = Request(_START, (*args, name, owner, number), kwargs, call, current_call_chain())
        try:
            pid = await kernel.wait_for(call, timeout_s, lambda _: kernel.request(there, request))
        except BaseException as error:
            if outcome is not None and outcome.forget is not None:
                outcome.forget()
                if isinstance(error, asyncio.CancelledError | CallTimeout):
                    _try_to_stop(kernel, self._node, number)  # it may have started, without anyone to stop it
            raise
        return cast("Pid", pid)

    async def _stream(
        self,
        fn: Callable[[T], Awaitable[R]],
        items: Iterable[T],
        window: "Window",
        kept: tuple[type[Exception], ...],
        *,
        keep_late: bool,
    ) -> AsyncGenerator[Any, None]:
        kernel, caller = self._kernel, self._caller()
        watch = kernel.watch(caller, lambda _: window.cancel()) if caller is not None else None
        try:
            source, more = iter(items), True
            while True:
                while more and window.has_room():
                    for item in source:
                        window.add(await self._run(fn, (item,), {}, None, of_node=True))
                        break
                    else:
                        more = False
                if window.is_empty():
                    return
                await window.change()
                for place in window.ended:
                    error = place.error()
                    if error is not None and not isinstance(error, kept) and not (place.late and keep_late):
                        raise error
                ready = window.take()
                if ready is not None:
                    error = ready.error()
                    yield ready.task._outcome.future.result() if error is None else error
        finally:
            if watch is not None:
                kernel.unwatch(watch)
            await window.close()

    # -- requests of other nodes ---------------------------------------------------------------------------

    def serve(self) -> None:
        """Let other nodes start tasks on this node, with functions that it exports."""
        started = WeakValueDictionary[Origin, TaskCell]()  # by the address of their results
        self._kernel.services[_START] = partial(self._on_start, started)
        self._kernel.services[_STOP] = partial(self._on_stop, started)

    def _on_start(self, started: WeakValueDictionary[Origin, TaskCell], request: Request) -> None:
        match request.args:
            case (*args, str(name), (None | Pid()) as owner, int(number)) if _fit(number, owner):
                kwargs = dict(request.kwargs)
            case _:
                raise DecodeError("invalid arguments for the start of a task")
        fn = self._kernel.exports.startable(name)
        if fn is None or isinstance(fn, type):
            raise NotCallable(
                f"{self._kernel.name} exports no function as {name!r:.200} that a task could run; nothing happened"
            )
        remote, reply = self._kernel.remote, None
        origin = remote.origin(request.caller)
        if number and origin is not None:
            reply = remote.reply_to((*origin[:2], number))
        of_node = owner is not None and owner.serial == 0
        linked_to = None if of_node else owner
        cell = Context().run(start_task, self._kernel, fn, tuple(args), kwargs, reply, linked_to)
        if (address := remote.origin(reply)) is not None:
            started[address] = cell
        if of_node:
            self._kernel.monitor_nodes(cell, True)
        request.reply(cell.pid)

    def _on_stop(self, started: WeakValueDictionary[Origin, TaskCell], request: Request) -> None:
        """Stop a task whose caller has stopped waiting for its start."""
        cell = started.get(request.args)
        if cell is not None:
            if cell.owner is not None:
                self._kernel.unlink(cell, cell.owner)  # or the caller would exit with it
            cell.begin_exit(SHUTDOWN)


def _fit(number: int, owner: Pid | None) -> bool:
    """Whether signals can carry these numbers."""
    return all(0 <= one < 2**63 for one in ((number, owner.creation, owner.serial) if owner else (number,)))


def _checked_name(node: object) -> str:
    if not isinstance(node, str):
        raise TypeError(
            f"nodes must be node names, not {type(node).__name__}: for members, use [one.node for one in node.members()]"
        )
    NodeName.parse(node, own=True)
    return node


def _try_to_stop(kernel: Kernel, node: str, number: int) -> None:
    address = (kernel.name, kernel.creation, number)
    with suppress(QuorateError):
        kernel.request(node_itself(node), Request(_STOP, address, {}, None))
