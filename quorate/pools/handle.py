"""The caller's side of a pool: it gets a slot from the manager, and calls the runner."""

import asyncio
import inspect
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, ParamSpec, TypeVar, overload

from quorate.core import (
    CalleeExited,
    CallError,
    ConfigError,
    EncodeError,
    GenServer,
    Kernel,
    NodeDown,
    NoProcess,
    NotCallable,
    NotConnected,
    Pid,
    ProcessNode,
    QuorateError,
    Ref,
    RemoteError,
    ResultLost,
    Task,
)
from quorate.core.goals import reachable
from quorate.core.host.lifelines import suspend_proofs
from quorate.core.processes.calls import PendingCall, Request
from quorate.core.processes.cell import DEPENDENTS
from quorate.core.processes.tasks.task import TaskResult, start_task
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.servers.offshoots import Offshoots, current_homes
from quorate.core.servers.read_ahead import ReadAhead
from quorate.core.servers.repeats import IDEMPOTENT
from quorate.core.servers.streams import ReplyStream

from .errors import RunnerLost
from .replies import DONE, EXITED, INVALID, LOST, REFUSED, UNSENT, Reply
from .runner import DETACH, RUN, SERVER, STREAM
from .slots import Slot, Slots, Turn
from .source import Source
from .status import PoolStatus

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S", bound=GenServer)

_WAITED = "its caller has had to wait for the store"
_RESULT = r"(?<=: )result\[1\]"  # where a result is in the runner's reply
_ITEM = r"(?<=: )(result\[4\]|item)\[1\]"  # the first item comes with the reply that opens the stream


class PoolRef:
    """A pool, as `Node.pool` returns it. It runs exported functions, `def` or `async def`, on runners with this node's version.

    Work ends with its caller: if that is cancelled, if its process exits, or if its node or the link to it is lost. Only
    `detach` is exempt. There is no limit on the time that work takes; use `asyncio.timeout` for one.
    An object's planned move waits up to `exit_deadline_s` for the cleanup of its calls and streams.

    All methods raise:

    * `PoolFull`, `PoolTimeout`, `BootFailed` and `PoolError` if there is no slot, `ConfigError` if the function is not exported
      here, `NotCallable` if it is not on the runner, `EncodeError` and `TooLarge`. Nothing happened.
    * `RemoteError` if the function has raised.
    * `RunnerLost`: the outcome is unknown. An `@idempotent` function is first run again, up to five times.
    """

    def __init__(self, node: ProcessNode, slots: Slots, status: Callable[[], Awaitable[PoolStatus]]) -> None:
        self._node, self._kernel, self._slots, self._status = node, node.lowlevel.kernel, slots, status

    @overload
    async def run(
        self, fn: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def run(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    async def run(self, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Run a function on a runner, and return its result."""
        return await self._work(RUN, fn, self._name_of(fn), args, kwargs)

    @overload
    async def start(
        self, fn: Callable[P, Coroutine[Any, Any, R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Task[R]: ...
    @overload
    async def start(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Task[R]: ...
    async def start(self, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> Task[Any]:
        """Wait for a slot, and return a task that runs a function there. Its errors are raised only where it is awaited."""
        kernel, name, turn = self._kernel, self._name_of(fn), Turn()
        slot = await self._slots.take(turn)
        outcome = TaskResult(kernel.loop.create_future(), name, kernel.name)
        unused = [slot]

        async def work() -> object:
            try:
                return await self._work(RUN, fn, name, args, kwargs, turn, unused.pop())
            except Exception as error:  # noqa: BLE001 -- raised where the task is awaited
                outcome.fail(error)
                return None

        task: Task[Any] = Task(kernel, start_task(kernel, work, (), {}, outcome, None).pid, None, outcome)
        kernel.watch(task.pid, lambda _: self._slots.release(slot.ticket) if unused else None)
        self._tie(task.pid, task.cancel)
        if kernel.may_pause and DEPENDENTS.get() is None:  # only the task of an object has a gate of its own
            kernel.watch(task.pid, _Cut(kernel, partial(_lose, task, outcome, name)).forget)
        return task

    async def detach(self, fn: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Run a function that outlives its caller. Returns when a runner has accepted it.

        Its result is dropped, and its exception is logged on the runner. If the runner is lost later, so is the work.
        """
        await self._work(DETACH, fn, self._name_of(fn), args, kwargs)

    async def start_server(self, server: Callable[P, S], /, *args: P.args, **kwargs: P.kwargs) -> Ref[S]:
        """Start an exported server on a runner. It holds a slot until it exits, and is never restarted."""
        if not (isinstance(server, type) and issubclass(server, GenServer)):
            raise TypeError(f"{server!r:.200} is not a GenServer class; for a function, use run()")
        return Ref(self._kernel, await self._work(SERVER, server, self._exported(server), args, kwargs))

    @overload
    def stream(
        self, fn: Callable[P, AsyncIterator[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncGenerator[R, None]: ...
    @overload
    def stream(
        self, fn: Callable[P, Iterator[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> AsyncGenerator[R, None]: ...
    def stream(self, fn: Callable[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> AsyncGenerator[Any, None]:
        """Read what a generator yields on a runner: `async for frame in pool.stream(frames, path)`.

        It starts when the first item is asked for, and ends when the stream is closed or no longer referred to, or if the task
        that has taken the last item is cancelled before the next is asked for. If an `@idempotent` generator runs again, as many items are dropped as were read.
        """
        return self._checked_stream(fn, args, kwargs, None)

    def _checked_stream(
        self, fn: Callable[..., Any], args: Any, kwargs: Any, ahead: ReadAhead | None
    ) -> AsyncGenerator[Any, None]:
        if not _yields(fn):
            raise TypeError(f"{fn!r:.200} is not a generator function; use run()")
        return self._stream(fn, self._exported(fn), args, kwargs, ahead)

    async def status(self) -> PoolStatus:
        """Ask the manager for the pool's runners and waiting callers."""
        return await self._status()

    def _name_of(self, fn: object) -> str:
        if isinstance(fn, type) or _yields(fn):
            raise TypeError(
                f"{fn!r:.200} is not a plain function; use stream() for a generator, and start_server() for a server"
            )
        return self._exported(fn)

    def _exported(self, thing: object) -> str:
        try:
            return self._node.exports.name_of(thing)
        except ConfigError:
            raise ConfigError(
                f"{thing!r:.200} is not exported, so nothing happened. No code travels to a runner: add it to the `exports` of "
                "the Node, beside the pool"
            ) from None

    async def _work(
        self,
        kind: str,
        fn: object,
        name: str,
        args: Any,
        kwargs: Any,
        turn: Turn | None = None,
        slot: Slot | None = None,
    ) -> Any:
        kernel, slots, turn = self._kernel, self._slots, turn or Turn()
        while True:
            slot = slot or slots.spare() or await self._take(turn)
            resume = None if kind == DETACH or DEPENDENTS.get() is None else suspend_proofs()
            cut = _Cut(kernel, partial(self._cancel, slot)) if kernel.may_pause and kind != DETACH else None
            try:
                code, value, *_ = await kernel.call(
                    slot.runner, "work", (slot.ticket, kernel.name, kind, name, *args), kwargs, None
                )
            except (NodeDown, NoProcess, CalleeExited) as error:
                self._broken(fn, name, slot, turn, error)
            except QuorateError as error:
                slots.give_back(slot)
                self._without_envelope(error, args, kwargs, _RESULT, "result")
                raise
            except BaseException:
                self._cancel_for(current_homes(), slot, name)
                raise
            else:
                if cut is not None and cut.has_happened and code == EXITED:
                    self._not_done(fn, name, slot, turn, LOST, _WAITED)
                elif code != DONE:
                    self._not_done(fn, name, slot, turn, code, value)
                else:
                    if kind == RUN:
                        slots.give_back(slot)
                    elif kind == SERVER:
                        self._tie(value, partial(self._cancel, slot))
                        if cut is not None:  # it lasts as long as the server
                            kernel.watch(value, cut.forget)
                            cut = None
                    return value
            finally:
                if resume is not None:
                    resume()
                if cut is not None:
                    cut.forget()
            slot = None

    async def _stream(
        self, fn: object, name: str, args: Any, kwargs: Any, ahead: ReadAhead | None
    ) -> AsyncGenerator[Any, None]:
        turn, position = Turn(), 0
        while True:
            (slot, source), began = await self._open(fn, name, turn), position
            items = source.stream(Source.items, position, *args, **kwargs)
            homes = current_homes()
            owner = homes[0] if homes else None
            reading = _Reading(items, partial(self._cancel_for, homes, slot, name), owner)
            cut = _Cut(self._kernel, reading.cut) if self._kernel.may_pause else None
            reply: Reply = ()
            try:
                async with items:
                    async for reply in items:
                        if reply[0] != DONE:
                            break
                        position, turn.repeats = position + 1, 0
                        reading.by(asyncio.current_task())
                        if ahead is not None:
                            ahead.show(items, _values)
                        yield reply[1]
                        if ahead is not None:
                            position += ahead.settle(items)
                        reading.by(None)  # a cancellation arrives by itself during the wait
                    else:
                        self._slots.release(slot.ticket)
                        return
            except (NodeDown, NoProcess, CalleeExited) as error:
                self._broken(fn, name, slot, turn, error if position == began else NodeDown(str(error)))
            except QuorateError as error:
                if isinstance(error, RemoteError):
                    self._slots.release(slot.ticket)
                self._without_envelope(error, args, kwargs, _ITEM, "item")
                raise
            else:
                self._not_done(fn, name, slot, turn, reply[0], reply[1])
            finally:
                reading.end()
                if cut is not None:
                    cut.forget()

    async def _open(self, fn: object, name: str, turn: Turn) -> tuple[Slot, Ref[Source]]:
        """Get a process for a generator. None of its code runs yet."""
        kernel = self._kernel
        while True:
            slot = await self._take(turn)
            try:
                code, value, *_ = await kernel.call(
                    slot.runner, "work", (slot.ticket, kernel.name, STREAM, name), {}, None
                )
            except (NodeDown, NoProcess, CalleeExited) as error:
                self._slots.missed(slot, turn, unlinked=isinstance(error, NotConnected))
            except BaseException:
                self._cancel(slot)
                raise
            else:
                if code == DONE:
                    self._tie(value, partial(self._cancel, slot))
                    return slot, Ref(kernel, value, None)
                self._not_done(fn, name, slot, turn, code, value)

    async def _take(self, turn: Turn) -> Slot:
        try:
            return await self._slots.take(turn)
        except QuorateError as error:
            if turn.lost is None:
                raise
            raise RunnerLost(f"{turn.lost}. It could not run again: {error}") from error

    def _without_envelope(self, error: QuorateError, args: Any, kwargs: Any, place: str, name: str) -> None:
        """If `error` names a value by its place in the pool's message, raise one that names it as the caller knows it."""
        if isinstance(error, EncodeError):
            self._kernel.codec.encode_call(args, kwargs)
        elif isinstance(error, ResultLost):
            raise ResultLost(re.sub(place, name, str(error), count=1)) from None

    def _broken(self, fn: object, name: str, slot: Slot, turn: Turn, error: QuorateError) -> None:
        """The call has failed. Returns if it is to be made again."""
        if isinstance(error, NotConnected | NoProcess):
            self._slots.missed(slot, turn, unlinked=isinstance(error, NotConnected))
        else:
            self._slots.release(slot.ticket)
            self._lost(fn, turn, f"the runner {slot.runner.node} was lost during {name} ({error})")

    def _not_done(self, fn: object, name: str, slot: Slot, turn: Turn, code: int, text: str) -> None:
        """The runner has replied without a result. Returns if the call is to be made again."""
        if code == REFUSED:
            self._slots.missed(slot, turn)
            return
        self._slots.release(slot.ticket)
        if code == INVALID:
            raise NotCallable(text) if turn.lost is None else RunnerLost(f"{turn.lost}. Then {text}")
        elif code == UNSENT:
            raise ResultLost(text)
        elif code == EXITED:
            raise CalleeExited(f"{name} has ended without a result on {slot.runner.node}: {text}")
        else:
            self._lost(fn, turn, f"{name} was cut short on the runner {slot.runner.node} ({text})")

    def _lost(self, fn: object, turn: Turn, what: str) -> None:
        turn.repeat(what if "outcome is unknown" in what else f"{what}, so the outcome is unknown")
        error = RunnerLost(turn.lost)
        if not (hasattr(fn, "_quorate_idempotent") and IDEMPOTENT.allows(error, turn.repeats)):
            raise error from None
        reachable("pools: an idempotent function runs again")

    def _cancel(self, slot: Slot) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._kernel.forward(slot.runner, Request("cancel", (slot.ticket,), {}, None))

    def _cancel_for(self, homes: list[Offshoots], slot: Slot, name: str) -> None:
        """Cancel work, and let the stop of its owner wait for the cleanup. The caller itself does not wait.

        An error ends that wait too: the runner is out of reach.
        """
        self._cancel(slot)
        kernel = self._kernel
        if not homes or kernel.loop.is_closed():
            return
        ended = kernel.loop.create_future()
        ended.add_done_callback(lambda _: ended.cancelled() or ended.exception())
        pending = PendingCall(ended, "wait_for_end", slot.runner)
        kernel.forward(slot.runner, Request("wait_for_end", (slot.ticket,), {}, pending))
        for home in homes:
            home.add_cleanup(ended, f"{name} on the runner {slot.runner.node}")

    def _tie(self, work: Pid, end: Callable[[], object]) -> None:
        """Call `end` if the calling process exits before `work`. The monitor also keeps the link to its node up."""
        kernel, owner = self._kernel, CURRENT_PID.get()
        watch = None if owner is None or kernel.find(owner) is None else kernel.watch(owner, lambda _: end())
        kernel.watch(work, lambda _: None if watch is None else kernel.unwatch(watch))
        if DEPENDENTS.get() is not None:  # an owner's work takes a moment to end after a kill of this node
            resume = suspend_proofs()
            kernel.watch(work, lambda _: resume())


class _Cut:
    """Calls `end` if the running code has to wait for the store. Its work would run beside the next owner's."""

    def __init__(self, kernel: Kernel, end: Callable[[], object]) -> None:
        self.has_happened = False
        self._kernel = kernel
        self._end = end
        self._is_of_object = DEPENDENTS.get() is not None
        self._caller = CURRENT_PID.get()
        kernel.ungated_work[self] = None

    def forget(self, _: object = None) -> None:
        self._kernel.ungated_work.pop(self, None)

    def meet_pause(self) -> None:
        cell = None if self._caller is None else self._kernel.find(self._caller)
        waits = self._is_of_object or (cell is not None and cell.gate is not None)
        if waits and self in self._kernel.ungated_work:
            self.has_happened = True
            self.forget()
            self._end()


class _Reading:
    """Ends a stream when its reader is cancelled between two items, or its `owner` stops.

    Python would leave it open while the traceback or the owner refers to it.
    """

    def __init__(
        self, items: ReplyStream[Reply], cancel: Callable[[], None], owner: Offshoots | None
    ) -> None:
        self._items, self._cancel = items, cancel
        self._reader: asyncio.Task[Any] | None = None
        self._owner = owner
        if owner is not None:
            owner.streams[self._owner_stops] = None

    def by(self, reader: "asyncio.Task[Any] | None") -> None:
        if self._reader is not None:
            self._reader.remove_done_callback(self._done)
        if reader is not None:
            reader.add_done_callback(self._done)
        self._reader = reader

    def end(self) -> None:
        self.by(None)
        if self._owner is not None:
            self._owner.streams.pop(self._owner_stops, None)
        self._cancel()

    def cut(self) -> None:
        self._items._close(NodeDown(_WAITED))
        self.end()

    def _owner_stops(self) -> None:
        self._items._close(CallError("the stream has ended, because the object that opened it was stopped"))
        self.end()

    def _done(self, reader: "asyncio.Task[Any]") -> None:
        if reader is self._reader and reader.cancelled():
            self._items._close(CallError("the stream has ended, because its reader was cancelled"))
            self.end()


def _lose(task: Task[Any], outcome: TaskResult, name: str) -> None:
    task.cancel()
    outcome.fail(RunnerLost(f"{name} was cut short ({_WAITED}), so the outcome is unknown"))


def _values(replies: Iterator[Reply]) -> Iterator[Any]:
    """The items of a stream, up to its first failure."""
    return (reply[1] for reply in takewhile(lambda reply: reply[0] == DONE, replies))


def _yields(fn: object) -> bool:
    return inspect.isgeneratorfunction(fn) or inspect.isasyncgenfunction(fn)
