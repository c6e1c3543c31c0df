"""Runs the async generator methods of servers, each into the outlet of a channel. `streams.py` is the caller's side.

To its server, a stream is one call of an `async def` method: that with the generator's name and `STREAM`. So mailboxes, `@reentrant`,
`@raises`, the gate and moves treat it as any call. The outlet takes the place of the caller, and gets the call's outcome.

A stream must not go on across a deletion, of which its reader may never hear. So the items of an idempotent one carry the *life* of
their object, and a resumption names the last one:

    above 0  the identity of the stored state. If the object has another life now, the resumption is refused
    below 0  nothing is stored, so this stands for one start of the object. After another start, a deletion is possible
    0        a plain server
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from functools import wraps
from typing import Any
from zlib import crc32

from quorate.core.errors import CalleeExited, DecodeError, EncodeError, NotCallable, ResultLost, TooLarge
from quorate.core.processes.calls import Request
from quorate.core.processes.status import ALIVE
from quorate.core.runtime.ports import Timer
from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.scheduling.cleanup import may_not_go_on

from .channel import BATCH_ITEMS, Outlet
from .invocation import CallRejected, call_method
from .reentrancy import ReentrantCall
from .server_cell import ServerCell

Items = AsyncGenerator[Any, None]

MOVED = "handed_over"  # the reason of a stream that was ended so that its server can move
DELETED = "deleted"  # that of a stream whose object was deleted
MIDWAY_S = 30.0  # for a method that is midway to reach its next `yield`, after its outlet is over

_PRODUCER: ContextVar["Producer | None"] = ContextVar("quorate_producer", default=None)


def stream_position() -> int:
    """In a generator method: the number of items that the caller has already. Yield the ones after those.

        @quorate.idempotent
        async def lines(self) -> AsyncIterator[str]:
            for line in self.log[quorate.stream_position() :]:
                yield line

    It is 0, unless the stream of an `@idempotent` method goes on after a break. A method that does not ask runs from its
    beginning, and that many of its items are dropped. If they differ from those that the caller has, it gets `ResultLost`.
    Raises `RuntimeError` outside of a stream, and after the first `yield`.
    """
    producer = _PRODUCER.get()
    if producer is None:
        raise RuntimeError(
            "stream_position() is for async generator methods that are called with ref.stream()"
        )
    return producer.tell_position()


class Producer:
    """One run of a generator method. It cancels the method when its outlet is over.

    Its server may set two hooks. `prepare(item)` returns the item as it may be sent; if it is cancelled, it is called again.
    `is_midway()` says whether the method has made changes that must not stay without the ones that follow. Such a method may run
    on to its next `yield`. If that takes longer than `MIDWAY_S`, its cancellation ends the server.
    """

    __slots__ = (
        "_cancelled",
        "_cell",
        "_deleted",
        "_had",
        "_leaves",
        "_repeats",
        "_retires",
        "_start",
        "_task",
        "_timer",
        "_told",
        "_torn",
        "_yielded",
        "is_midway",
        "outlet",
        "prepare",
    )

    def __init__(self, cell: ServerCell, outlet: Outlet) -> None:
        self.outlet = outlet
        self.is_midway: Callable[[], bool] = bool
        self.prepare: Callable[[Any], Awaitable[Any]] | None = None
        self._cell = cell
        self._start = self._repeats = outlet.position  # the latter: items that are still to be dropped
        self._had, outlet.digests = outlet.digests, b""  # those of the reader's items
        self._task: asyncio.Task[Any] | None = None  # while the method may be cancelled
        self._timer: Timer | None = None
        self._told = self._yielded = self._cancelled = self._torn = False
        self._leaves = self._retires = self._deleted = False

    def tell_position(self) -> int:
        if self._yielded and not self._told:
            raise RuntimeError(
                "call stream_position() before the first yield, where it decides what to yield"
            )
        self._told, self._repeats = True, 0
        return self._start

    async def run(self, items: Items, life: Callable[[], int]) -> None:
        outlet = self.outlet
        named, now = outlet.life, outlet.life and life()
        if named > 0 and named != now:
            text = f"the stream of {outlet.what} cannot go on at item {self._start}, because its object was deleted or emptied"
            outlet.fail(CalleeExited(text, DELETED))
            return
        self._task = task = asyncio.current_task()
        assert task is not None
        outlet.on_over = self
        _PRODUCER.set(self)
        try:
            await self._send_all(items, life)
        except asyncio.CancelledError:
            if not self._cancelled or self._is_aborted():
                raise
        finally:
            self._task = outlet.on_over = None
            if self._timer is not None:
                self._timer.cancel()
            if self._cancelled:
                task.uncancel()
            try:
                if not items.ag_running:  # type: ignore[attr-defined]  # it is, if this coroutine is being closed
                    await items.aclose()
            finally:
                _PRODUCER.set(None)
        if self._is_aborted():  # the method has swallowed its cancellation
            raise asyncio.CancelledError
        self._check_end(anew=now < 0 and now != named)

    async def _send_all(self, items: Items, life: Callable[[], int]) -> None:
        """Returns when the method has returned, or has to be closed.

        The method's timeouts and task groups cancel this task, also while it is at a `yield`. Such a cancellation is thrown in
        there. If its item is not yet in the outlet, that comes first, so that none is lost.
        """
        outlet, cell, prepare = self.outlet, self._cell, self.prepare
        own: asyncio.CancelledError | None = None  # the method's
        full = False
        while not outlet.over:
            try:
                item = await (items.__anext__() if own is None else items.athrow(own))
            except StopAsyncIteration:
                return
            finally:
                own = None
            if cell.gate is not None and (answer := cell.check_gate()) is not True:
                if not answer:
                    raise may_not_go_on()
                try:
                    await asyncio.sleep(0)  # returns after the pause
                except asyncio.CancelledError as error:
                    own = self._of_the_method(error)
            if cell.state != ALIVE or self._cancelled:
                return
            if cell.control is not None and cell.control.verify is not None:
                cell.control.verify()
            self._yielded = True
            while prepare is not None or full:
                try:
                    if full:
                        await outlet.pause()
                        full = False
                    if prepare is not None:
                        item = await prepare(item)
                    break
                except asyncio.CancelledError as error:
                    own = self._of_the_method(error)
            if outlet.resumes:
                outlet.life = life()
            try:
                full = self._put(item)
                if full and own is None:
                    await outlet.pause()
                    full = False
            except asyncio.CancelledError as error:
                own = self._of_the_method(error)

    def _put(self, item: object) -> bool:
        """Returns whether to pause."""
        outlet = self.outlet
        if outlet.over:
            return False
        data = self._digest(item) if outlet.resumes and not self._told else b""
        if self._repeats:
            self._repeats -= 1
            return not self._repeats % BATCH_ITEMS
        try:
            pauses = outlet.put(item, data)
        except (EncodeError, TooLarge) as error:
            text = f"item {outlet.position} of the stream of {outlet.what} cannot be sent, so the method was cancelled: {error}"
            outlet.fail(ResultLost(text))
            return False
        if self._leaves:
            self.leave()
        return pauses

    def _digest(self, item: object) -> bytes:
        """Keep checksums of the first 1, 2, 4, ... items and of all. So a live view is noticed long before it has caught up.

        A difference fails the stream, because the items that are being dropped may be new. Returns the encoded item.
        """
        outlet, before = self.outlet, self.outlet.position - self._repeats
        try:
            data = outlet.kernel.codec.encode(item)
        except EncodeError, TooLarge:  # an item for this node need not be encodable
            data = b""
        crc = crc32(data, int.from_bytes(outlet.digests[-4:]))
        outlet.digests = outlet.digests[: 4 * before.bit_length()] + crc.to_bytes(4)
        is_comparable = self._repeats == 1 or (self._repeats and (before + 1).bit_count() == 1)
        if is_comparable and self._had and not self._had.startswith(outlet.digests):
            text = (
                f"{outlet.what} was started again, and its first {self._start} items differ from those that were read, so "
                "it cannot go on. Call quorate.stream_position() before the first yield, and yield the items after that position"
            )
            outlet.fail(ResultLost(text))
        return data

    def _of_the_method(self, error: asyncio.CancelledError) -> asyncio.CancelledError:
        """Raises a cancellation that is the library's, and returns any other."""
        if self._cancelled or self._is_aborted():
            raise error
        return error

    def _is_aborted(self) -> bool:
        """Whether the call has to fail, whatever the method does."""
        cell = self._cell
        return self._torn or cell.state != ALIVE or (cell.gate is not None and not cell.gate.check())

    def _check_end(self, *, anew: bool) -> None:
        """Fail a resumed stream whose end may not be its true one. `anew`: the object has started again, with nothing stored."""
        outlet = self.outlet
        if self._repeats:
            text = (
                f"{outlet.what} was started again, and has yielded fewer items than the {self._start} that had arrived. An "
                "@idempotent generator must yield the same items, or use stream_position()"
            )
            outlet.fail(ResultLost(text))
        elif anew and self._told and not self._yielded:
            text = (
                f"{outlet.what} was started again on an object without stored state, and has yielded nothing after the "
                f"{self._start} items that had arrived. The object may have been deleted, so the stream may be incomplete"
            )
            outlet.fail(ResultLost(text))

    def leave(self) -> None:
        """Break the stream, so that it goes on elsewhere: now, or after the next item if the method is midway."""
        self._leaves = True
        if not self.is_midway():
            text = f"the stream of {self.outlet.what} was ended because its server moves, so the outcome is unknown"
            self.outlet.fail(CalleeExited(text, MOVED))

    def deleted(self) -> None:
        """Break the stream for good, unless it is its method that deletes the object."""
        if not self._retires:
            self._deleted = True
            text = f"the stream of {self.outlet.what} was ended because its object was deleted"
            self.outlet.fail(CalleeExited(text, DELETED))
            self()  # it may have been over already, and midway

    def __call__(self) -> None:
        """The outlet is over. The method itself may be running, so it is cancelled in the next turn."""
        self._cell.kernel.loop.call_soon(self._cancel, context=Context())

    def _cancel(self, overdue: bool = False) -> None:
        if self._task is None or self._cancelled or self._cell.state != ALIVE:
            return  # a second cancellation would interrupt its cleanup
        midway = not self._deleted and self.is_midway()
        if midway and not overdue:
            self._timer = self._cell.kernel.clock.call_later(MIDWAY_S, self._cancel, True)
        else:
            self._cancelled, self._torn = True, midway
            self._task.cancel()


@contextmanager
def retiring() -> Iterator[None]:
    """A deletion in this block spares the stream whose method is running."""
    producer = _PRODUCER.get()
    if producer is not None:
        producer._retires = True
    try:
        yield
    finally:
        if producer is not None:
            producer._retires = False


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
        server._quorate_stream(method, producer)
        await producer.run(items, server._quorate_life)

    vars(serve)["_quorate_streams"] = True
    return serve


def open_streams(cell: Any) -> list[Producer]:
    """The streams of a server whose methods run."""
    hooks: list[object] = [caller.on_over for caller in _callers(cell) if type(caller) is Outlet]
    return [hook for hook in hooks if isinstance(hook, Producer)]


def resumable_streams(cell: Any) -> list[Producer] | None:
    """The streams of a server that can go on elsewhere. None if anything else is in progress."""
    if all(type(caller) is Outlet and (caller.resumes or caller.over) for caller in _callers(cell)):
        return [producer for producer in open_streams(cell) if not producer.outlet.over]
    return None


def messages_in_progress(cell: Any) -> list[object]:
    """The reentrant calls of a server, and the message that it handles."""
    requests = [call.request for call in (() if cell.optional is None else cell.optional.running)]
    return [message for message in (*requests, cell.last_message()) if message is not None]


def _callers(cell: Any) -> list[object]:
    """For each message in progress, its caller or None."""
    return [message.caller if type(message) is Request else None for message in messages_in_progress(cell)]
