"""Runs the async generator methods of servers, each into the outlet of a channel. `streams.py` is the caller's side.

To its server, a stream is one call of an `async def` method: that with the generator's name and `STREAM`. So mailboxes, `@reentrant`,
`@raises`, the gate and moves treat it as any call. The outlet takes the place of the caller, and gets the call's outcome.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context, ContextVar
from functools import wraps
from typing import Any

from quorate.core.errors import CalleeExited, DecodeError, EncodeError, NotCallable, ResultLost, TooLarge
from quorate.core.processes.calls import Request
from quorate.core.processes.status import ALIVE
from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.scheduling.cleanup import may_not_go_on

from .channel import BATCH_ITEMS, Outlet
from .invocation import CallRejected, call_method
from .reentrancy import ReentrantCall
from .server_cell import ServerCell

Items = AsyncGenerator[Any, None]

MOVED = "handed_over"  # the reason of a stream that was ended so that its server can move

_PRODUCER: ContextVar["Producer | None"] = ContextVar("quorate_producer", default=None)


def stream_position() -> int:
    """In a generator method: the number of items that the caller has already. Yield the ones after those.

        @quorate.idempotent
        async def lines(self) -> AsyncIterator[str]:
            for line in self.log[quorate.stream_position() :]:
                yield line

    It is 0, unless the stream of an `@idempotent` method goes on after a break. A method that does not ask runs from its
    beginning, and that many of its items are dropped. Raises `RuntimeError` outside of a stream, and after the first `yield`.
    """
    producer = _PRODUCER.get()
    if producer is None:
        raise RuntimeError(
            "stream_position() is for async generator methods that are called with ref.stream()"
        )
    return producer.tell_position()


class Producer:
    """One run of a generator method. It cancels the method when its outlet is over.

    `is_midway()` says whether the method has made changes that must not stay without the ones that follow. If it is cancelled
    then, the cancellation ends the server.
    """

    __slots__ = (
        "_cancelled",
        "_cell",
        "_leaves",
        "_repeats",
        "_start",
        "_task",
        "_told",
        "_torn",
        "_yielded",
        "is_midway",
        "outlet",
    )

    def __init__(self, cell: ServerCell, outlet: Outlet) -> None:
        self.outlet = outlet
        self.is_midway: Callable[[], bool] = bool
        self._cell = cell
        self._start = self._repeats = outlet.position  # the latter: items that are still to be dropped
        self._task: asyncio.Task[Any] | None = None  # while the method may be cancelled
        self._told = self._yielded = self._cancelled = self._torn = self._leaves = False

    def tell_position(self) -> int:
        if self._yielded and not self._told:
            raise RuntimeError(
                "call stream_position() before the first yield, where it decides what to yield"
            )
        self._told, self._repeats = True, 0
        return self._start

    async def run(self, items: Items) -> None:
        outlet, gate = self.outlet, self._cell.gate
        self._task = task = asyncio.current_task()
        assert task is not None
        outlet.on_over = self
        _PRODUCER.set(self)
        try:
            async for item in items:
                if gate is not None and not self._cell.gate_open():
                    raise may_not_go_on()
                self._yielded = True
                if outlet.over:
                    break
                if self._repeats:
                    self._repeats -= 1
                    if not self._repeats % BATCH_ITEMS:
                        await asyncio.sleep(0)
                    continue
                try:
                    pauses = outlet.put(item)
                except (EncodeError, TooLarge) as error:
                    text = f"item {outlet.position} of the stream of {outlet.what} cannot be sent, so the method was cancelled: {error}"
                    outlet.fail(ResultLost(text))
                    break
                if self._leaves:
                    self.leave()
                if pauses:
                    await outlet.pause()
                if outlet.over:
                    break
        except asyncio.CancelledError:
            if not self._cancelled or self._torn or task.cancelling() > 1:
                raise
        finally:
            self._task = outlet.on_over = None
            if self._cancelled:
                task.uncancel()
            try:
                if not items.ag_running:  # type: ignore[attr-defined]  # it is, if this coroutine is being closed
                    await items.aclose()
            finally:
                _PRODUCER.set(None)
        if self._repeats:
            text = f"{outlet.what} was started again, and has yielded fewer items than the {self._start} that had arrived"
            outlet.fail(
                ResultLost(
                    f"{text}. An @idempotent generator must yield the same items, or use stream_position()"
                )
            )

    def leave(self) -> None:
        """Break the stream, so that it goes on elsewhere: now, or after the next item if the method is midway."""
        self._leaves = True
        if not self.is_midway():
            text = f"the stream of {self.outlet.what} was ended because its server moves, so the outcome is unknown"
            self.outlet.fail(CalleeExited(text, MOVED))

    def __call__(self) -> None:
        """The outlet is over. The method itself may be running, so it is cancelled in the next turn."""
        self._cell.kernel.loop.call_soon(self._cancel, context=Context())

    def _cancel(self) -> None:
        if (
            self._task is not None and self._cell.state == ALIVE
        ):  # a second cancellation would interrupt its cleanup
            self._cancelled, self._torn = True, self.is_midway()
            self._task.cancel()


def streaming(name: str, method: Callable[..., Items]) -> Callable[..., Coroutine[Any, Any, None]]:
    """The method that serves the streams of a generator method."""

    @wraps(method)
    async def serve(server: Any, opening: object, /, *args: Any, **kwargs: Any) -> None:
        cell: ServerCell = server._quorate_cell
        handling = CALL_CONTEXT.get()
        request = handling.request if type(handling) is ReentrantCall else cell.current_request()
        items = call_method(method, server, args, kwargs)
        try:
            if request is None or request.caller is None:
                raise DecodeError("a stream needs a caller")
            copies = server._quorate_identity() is not None  # as the replies of a singleton are
            outlet = Outlet(cell.kernel, f"{cell.label}.{name}", request.caller, opening, copies=copies)
        except DecodeError as error:
            raise CallRejected(NotCallable(f"{error}; nothing happened")) from None
        request.caller = outlet
        if not outlet.is_wanted():
            outlet.begin_exit("closed")
            return
        producer = Producer(cell, outlet)
        await producer.run(server._quorate_items(items, method, producer))

    vars(serve)["_quorate_streams"] = True
    return serve


def resumable_streams(cell: Any) -> list[Producer] | None:
    """The streams of a server that can go on elsewhere. None if anything else is in progress."""
    requests = [call.request for call in (() if cell.optional is None else cell.optional.running)]
    found: list[Producer] = []
    for request in filter(None, [*requests, cell.last_message()]):
        outlet = request.caller if type(request) is Request else None
        if type(outlet) is not Outlet or not (outlet.resumes or outlet.over):
            return None
        if type(outlet.on_over) is Producer:
            found.append(outlet.on_over)
    return found
