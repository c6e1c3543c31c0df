"""A channel: items that follow the reply to a call, in order and with flow control. It knows nothing of servers.

    consumer                                       producer
    Inlet ── a call with `opening` ──────────────> Outlet
          <─ the reply, with the first item ──────
          <─ batches; the last one has the end ───
          ── credits ────────────────────────────>

So a channel is opened through anything that carries calls, and its first item takes as long as a reply. Both ends are processes
without code, which monitor each other: if one closes, or the link is lost, the other one learns of it.

Invariants:

- An outlet is at most a window ahead of what was taken from its inlet: `WINDOW_ITEMS`, or `WINDOW_BYTES` and one item.
- Each batch has the position of its first item, so an inlet never passes over a gap.
- Only the outlet's own word ends an inlet without an error.

Messages are lists, to which a later version may append fields:

    opening  node, creation and serial of the inlet, position, items and bytes of the first credit, timeout, whether it resumes, life, digests
    reply    node, creation and serial of the outlet, whether later items are encoded, the first item, life, digests. None: there are no items
    batch    position, bytes so far, items, end (None: more follows; []: complete; otherwise the error), life, digests
    doubt    only from a producer up to 0.7.0, before its reply: why the items that it skips may be new; or empty
    credit   the position and the bytes at which the outlet has to wait

The producer sets `life` and `digests` with its items. The consumer names the last ones when it opens another channel.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterator
from contextvars import Context
from functools import partial
from itertools import islice
from sys import getsizeof
from typing import Any, ClassVar

from quorate.core.distribution.call_results import decode_result, encode_error
from quorate.core.errors import (
    Busy,
    CalleeExited,
    CallTimeout,
    DecodeError,
    NodeDown,
    NotCallable,
    ResultLost,
    TooLarge,
)
from quorate.core.processes.calls import Caller, PendingCall, Request, Ticket, ticket_of
from quorate.core.processes.cell import Cell
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.status import ALIVE
from quorate.core.runtime.background import own_task
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.values.frames import WhenFull
from quorate.core.values.pid import NOCONNECTION, NORMAL, Down, MonitorRef, Pid
from quorate.core.values.text import safe_repr

from .screens import Answer, ScreenedCaller

WINDOW_ITEMS, WINDOW_BYTES = 1024, 1024 * 1024
BATCH_ITEMS, BATCH_BYTES = 256, 64 * 1024
BATCH_S = 0.002  # for which a producer that never waits may hold the loop
CREDIT_SHARE = 4  # an inlet sends a credit after this share of the window, or of the timeout
BY_INLET = "inlet"  # the kind of ticket for the wait for an item
_STALLED = -1  # the kind of an end, beside those of `call_results.py`

Batch = list[Any]


class _End(Cell):
    """What both ends have in common. `what` names the stream in errors."""

    __slots__ = ("_other", "_timeout_s", "_waiter", "digests", "life", "position", "what")

    _label: ClassVar[str]

    def __init__(self, kernel: Kernel, what: str, position: int, life: int, timeout_s: float | None) -> None:
        Cell.__init__(self, kernel, kernel.new_pid(), Context(), self._label)
        kernel.adopt(self)
        self.what = what
        self.position = position  # of the next item
        self.life, self.digests = life, b""
        self._timeout_s = timeout_s
        self._other: Pid  # the other end
        self._waiter: PendingCall | None = None

    def status(self) -> str:
        return "idle"

    def begin_shutdown(self) -> None:
        self._wake()
        self.finish()

    def _monitor(self, pid: Pid) -> None:
        """Its `Down` goes to `accept`."""
        if self.monitors is None or pid not in self.monitors.values():
            self.kernel.monitor(self, pid)

    def _send(self, message: list[Any], when_full: WhenFull) -> None:
        if self._other.node == self.kernel.name:
            self.kernel.send(self._other, message)
        else:
            self.kernel.remote.send(self._other, message, when_full, self.pid)

    async def _news(self, timeout_s: float | None) -> bool:
        """Wait for a message, or the end. Returns False if the time is over."""
        self._waiter = PendingCall(self.kernel.loop.create_future(), self.what, self.pid)
        try:
            await self.kernel.deadlines.wait_for(self._waiter, timeout_s)
        except CallTimeout:
            return False
        finally:
            self._waiter = None
        return True

    def _wake(self) -> None:
        if self._waiter is not None:
            self._waiter.reply(None)


class Outlet(_End):
    """The producer's end. It stands in for the caller of the opening call: `reply` completes the stream, and `fail` breaks it.

    It is `over` after those, or when the consumer is gone; then it calls `on_over`. Items for another node are encoded when they
    are put, and with `copies` all are. Raises `DecodeError` for an invalid `opening`.
    """

    __slots__ = (
        "_batch",
        "_batch_ends_bytes",
        "_batch_ends_s",
        "_bytes",
        "_copies",
        "_ended",
        "_limit",
        "_limit_bytes",
        "_opened",
        "_outbox",
        "_retry",
        "on_over",
        "opener",
        "over",
        "resumes",
    )

    _label = "stream to a caller"

    def __init__(self, kernel: Kernel, what: str, opener: Caller, opening: object, *, copies: bool) -> None:
        if type(opening) is not list or list(map(type, opening[:9])) != _OPENING or not opening[6] > 0:
            raise DecodeError("invalid opening of a stream")
        node, creation, serial, position, items, size_bytes, timeout_s, resumes, life = opening[:9]
        super().__init__(kernel, what, position, life, None if timeout_s == math.inf else timeout_s)
        self.opener, self.digests = opener, _digests(opening[9:])
        self.resumes: bool = resumes  # the consumer opens another channel if this one breaks
        self.over = self._opened = False
        self._ended = False  # the last batch is in the outbox, or has left it
        self.on_over: Callable[[], object] | None = None
        self._other = Pid(node, creation, serial)
        self._copies = copies or node != kernel.name
        self._bytes = 0
        self._limit, self._limit_bytes = position + items, size_bytes
        self._batch: list[Any] = []
        self._batch_ends_bytes, self._batch_ends_s = 0, 0.0
        self._outbox: deque[Batch] = deque()  # batches that wait for room in the send queue
        self._retry: asyncio.Task[None] | None = None
        # Three turns later, so that a first item does not wait for the monitor, and a short stream needs none.
        soon: Any = kernel.loop.call_soon
        soon(soon, soon, self._watch, context=self.context)

    def is_wanted(self) -> bool:
        """Whether the consumer may still be there."""
        return self._other.node != self.kernel.name or not self.kernel.has_ended(self._other)

    def put(self, item: object, data: bytes = b"") -> bool:
        """Add an item, perhaps with its encoding. Returns whether the producer has to `pause` now. Raises `EncodeError` and `TooLarge`."""
        if not self._opened:  # the reply encodes it
            self._opened, me = True, self.pid
            self.position += 1
            self.opener.reply([me.node, me.creation, me.serial, self._copies, item, self.life, self.digests])
            return True
        kernel = self.kernel
        if self._copies:
            item = data or kernel.codec.encode(item, "item")
            self._bytes += len(item)
        else:
            self._bytes += getsizeof(item, 0)
        self.position += 1
        batch, now = self._batch, kernel.clock.monotonic()
        if not batch:
            self._batch_ends_s = now + BATCH_S
            kernel.loop.call_soon(self._flush, context=self.context)
        batch.append(item)
        return (
            len(batch) >= BATCH_ITEMS
            or self.position >= self._limit
            or self._bytes >= self._batch_ends_bytes
            or now >= self._batch_ends_s
        )

    async def pause(self) -> None:
        """Let the loop send the items, and wait for credit. If the consumer takes nothing within its timeout, the stream breaks."""
        if self._batch:
            self._flush()
        await asyncio.sleep(0)
        limit_s = self._timeout_s and self._timeout_s * (1 + 1 / CREDIT_SHARE)
        while not self.over and (self.position >= self._limit or self._bytes >= self._limit_bytes):
            if not await self._news(limit_s):
                self._end([_STALLED, b""])
        self._batch_ends_bytes = min(self._bytes + BATCH_BYTES, self._limit_bytes)

    def reply(self, value: object = None) -> None:
        self._end([])

    def fail(self, error: Exception) -> None:
        self._end(error)

    def ticket(self, here: Pid) -> Ticket | None:
        if self.over:
            return None
        return _item_ticket(self._other, self.position) if self._opened else ticket_of(self.opener, here)

    def accept(self, message: object) -> None:
        match message:
            case [int(limit), int(limit_bytes), *_]:
                self._limit, self._limit_bytes = limit, limit_bytes
                self._wake()
            case Down():
                self._outbox.clear()
                self.begin_exit(NOCONNECTION if message.reason == NOCONNECTION else NORMAL)
            case Request():
                message.fail(NotCallable(f"{self.pid} is a stream, which has no methods; nothing happened"))

    def begin_shutdown(self) -> None:
        """The inlet learns of it from its monitor, or from the opening call."""
        if not self.over and not self._opened:
            text = f"the stream of {self.what} was stopped before its first item: {safe_repr(self.reason)}"
            self.opener.fail(CalleeExited(text, self.reason))
        self._set_over()
        if self._retry is not None:
            self._retry.cancel()
        self.finish()

    def _watch(self) -> None:
        if not self.over:
            self._monitor(self._other)

    def _end(self, end: list[Any] | Exception) -> None:
        if self.over:
            return
        if self._opened:
            self._flush(self._plain(end) if isinstance(end, Exception) else end)
        elif isinstance(end, Exception):
            self.opener.fail(end)
        else:
            self.opener.reply(None)
        self._set_over()
        if not self._opened or (self._ended and not self._outbox):
            self.begin_exit(NORMAL)

    def _plain(self, error: Exception) -> object:
        return list(encode_error(self.kernel.codec, error)) if self._copies else error

    def _set_over(self) -> None:
        if not self.over:
            self.over = True
            self._wake()
            if self.on_over is not None:
                self.on_over()

    def _flush(self, end: object = None) -> None:
        if self.over or not (self._batch or end is not None):
            return
        if end is None:
            self._watch()  # before the batch, so that it cannot be lost with a link that this end has not monitored
        batch, self._batch = self._batch, []
        message = [self.position - len(batch), self._bytes, batch, end, self.life, self.digests]
        if type(self.opener) is ScreenedCaller:
            self.opener.give(Answer(partial(self._post_withheld, message), self._break_off))
        else:
            self._post(message)

    def _post_withheld(self, batch: Batch) -> None:
        if self.state == ALIVE:
            self._post(batch)
            if self._ended and not self._outbox:
                self.begin_exit(NORMAL)

    def _break_off(self, error: Exception) -> None:
        """A withheld batch is dropped. The inlet learns of that from its monitor."""
        self.begin_exit(str(error))

    def _post(self, batch: Batch) -> None:
        self._outbox.append(batch)
        self._ended = batch[3] is not None
        if self._retry is None and not self._send_batches():
            self._watch()
            self._retry = own_task(self._send_later(), loop=self.kernel.loop)

    def _send_batches(self) -> bool:
        """Returns False if the send queue is full."""
        outbox = self._outbox
        while outbox:
            try:
                self._send(outbox[0], WhenFull.REFUSE)
            except Busy:
                return False
            except TooLarge as error:  # for the link, whose limit may be lower than the codec's
                position = outbox[0][0]
                lost = ResultLost(
                    f"the stream of {self.what} cannot be sent from item {position} on: {error}"
                )
                self._send([position, self._bytes, [], self._plain(lost), self.life], WhenFull.OWED)
                outbox.clear()
                self.begin_exit(NORMAL)
            if outbox:  # a local inlet may have closed this end
                outbox.popleft()
        return True

    async def _send_later(self) -> None:
        while not self._send_batches():
            await self.kernel.remote.drained(self._other, self.pid)
        self._retry = None
        if self._ended:
            self.begin_exit(NORMAL)


_OPENING = [str, int, int, int, int, int, float, bool, int]


class Inlet(_End):
    """The consumer's end. Pass `opening()` in a call, and its reply to `opened`. Then `take` the `items`, and `fill` them again.

    It closes when the process that made it exits. `stalled`: the outlet has given up, because nothing was taken.
    """

    __slots__ = (
        "_batch_bytes",
        "_batches",
        "_credit_at",
        "_credit_at_bytes",
        "_credit_at_s",
        "_encoded",
        "_encodes",
        "_ended",
        "_owner",
        "_taken_bytes",
        "doubt",
        "items",
        "stalled",
    )

    _label = "stream from a callee"

    def __init__(self, kernel: Kernel, what: str, position: int, life: int, timeout_s: float | None) -> None:
        super().__init__(kernel, what, position, life, timeout_s)
        self.items: deque[Any] = deque()
        self.stalled, self.doubt = False, ""
        self._batches: deque[Batch] = deque()
        self._ended: Any = None  # what follows `items`, as in a batch
        self._encoded = self._encodes = False  # `items` are; the outlet does
        self._taken_bytes = self._batch_bytes = 0  # up to `items`, and including them
        owner = CURRENT_PID.get()
        self._owner: MonitorRef | None = None
        if owner is not None and kernel.find(owner) is not None:
            self._owner = kernel.monitor(self, owner)
        self._credited()

    def opening(self, *, resumes: bool, digests: bytes) -> list[Any]:
        me, timeout_s = self.pid, float(self._timeout_s or math.inf)
        self.digests, credit = digests, (self.position, WINDOW_ITEMS, WINDOW_BYTES)
        return [me.node, me.creation, me.serial, *credit, timeout_s, resumes, self.life, digests]

    def opened(self, reply: Any) -> None:
        """Raises `DecodeError` and `ResultLost`."""
        if self.doubt:
            raise ResultLost(self.doubt)
        if reply is None:
            self._ended = []
        elif type(reply) is list and list(map(type, reply[:4] + reply[5:6])) == _REPLY:
            self._other, self._encodes, self.life = Pid(*reply[:3]), reply[3], reply[5]
            self.digests = _digests(reply[6:])
            self.items.append(reply[4])
        else:
            raise DecodeError(f"invalid reply to the opening of the stream of {self.what}").with_outcome(
                "unknown"
            )

    def take(self) -> Any:
        """Remove the first of `items`. Raises `ResultLost`."""
        item = self.items.popleft()
        if self._encoded:
            try:
                item = self.kernel.codec.decode(item)
            except DecodeError as error:
                text = f"item {self.position} of the stream of {self.what} cannot be decoded here: {error}"
                raise ResultLost(text) from None
        self._taken()
        return item

    def peek(self, limit: int) -> Iterator[Any]:
        """The next items that have arrived, as `take` would return them. It ends before a gap or an error."""
        for item, is_encoded in islice(self._arrived(), limit):
            try:
                value = self.kernel.codec.decode(item) if is_encoded else item
            except DecodeError:
                return
            yield value

    def _arrived(self) -> Iterator[tuple[Any, bool]]:
        yield from ((item, self._encoded) for item in self.items)
        position, end = self.position + len(self.items), self._ended
        for batch in self._batches:
            if end is not None or batch[0] != position:
                return
            yield from ((item, self._encodes) for item in batch[2])
            position, end = position + len(batch[2]), batch[3]

    def skip(self, count: int) -> None:
        """Remove items that were read through `peek`."""
        for _ in range(count):
            while not self.items:
                self._unpack(self._batches.popleft())
            self.items.popleft()
            self._taken()

    def owes_credit(self) -> bool:
        """Whether it is time to tell the outlet that items are still taken. Any thread may ask."""
        return self.state == ALIVE and self.kernel.clock.monotonic() >= self._credit_at_s

    def _taken(self) -> None:
        self.position += 1
        if not self.items:
            self._taken_bytes = self._batch_bytes
        if self.state == ALIVE and (
            self.position >= self._credit_at
            or self._taken_bytes >= self._credit_at_bytes
            or self.kernel.clock.monotonic() >= self._credit_at_s
        ):
            self._credited()
            self._send([self.position + WINDOW_ITEMS, self._taken_bytes + WINDOW_BYTES], WhenFull.OWED)

    async def fill(self, timeout_s: float | None) -> bool:
        """Wait until there are `items`. Returns False if the stream is complete. Raises what has broken it, or `CallTimeout`."""
        while not self.items:
            if self._ended is not None:
                return self._raise_end()
            if self._batches:
                self._unpack(self._batches.popleft())
            elif self.state != ALIVE:
                self._ended = NodeDown(
                    f"the stream of {self.what} was stopped on this node: {safe_repr(self.reason)}"
                )
            else:
                self._monitor(self._other)
                if not await self._news(timeout_s):
                    raise CallTimeout(
                        f"item {self.position} of the stream of {self.what} has not arrived within {self._timeout_s:g} s, so the "
                        "method is cancelled, and its outcome is unknown. To wait longer, use ref.within(seconds)"
                    )
        return True

    def close(self) -> None:
        self.begin_exit(NORMAL)

    def wait_of(self, ticket: Ticket) -> PendingCall | None:
        """The wait of the reader, if it has taken all items that the outlet had when it gave this ticket."""
        return self._waiter if ticket == _item_ticket(self.pid, self.position) else None

    def waiting(self) -> int:
        return len(self.items) + sum(len(batch[2]) for batch in self._batches)

    def accept(self, message: Any) -> None:
        if self.state != ALIVE:
            return
        if _is_batch(message):
            self._batches.append(message)
            if message[3] is not None:
                self.close()
            self._wake()
        elif type(message) is list and message and type(message[0]) is str:
            self.doubt = self.doubt or message[0][:1000]
        elif type(message) is Down:
            if message.ref != self._owner:
                self._batches.append([-1, 0, [], self._broken(message), 0])
            self.close()
        elif type(message) is Request:
            message.fail(NotCallable(f"{self.pid} is a stream, which has no methods; nothing happened"))

    def _broken(self, down: Down) -> Exception:
        end = f"during the stream of {self.what}, so the outcome is unknown"
        if down.reason == NOCONNECTION:
            return NodeDown(f"the link to {down.pid.node} was lost {end}")
        return CalleeExited(
            f"the callee on {down.pid.node} has stopped {end}: {safe_repr(down.reason)}", down.reason
        )

    def _unpack(self, batch: Batch) -> None:
        position, size_bytes, items, end, life = batch[:5]
        if position == self.position or (position < 0 and isinstance(end, Exception)):
            if items:
                self.items.extend(items)
                self.life, self.digests = life, _digests(batch[5:])
            self._batch_bytes, self._ended, self._encoded = size_bytes, end, self._encodes
        else:
            self._ended = NodeDown(
                f"item {self.position} of the stream of {self.what} was lost with the link to {self._other.node}, so the outcome is unknown"
            )

    def _raise_end(self) -> bool:
        match self._ended:
            case []:
                return False
            case Exception() as error:
                raise error
            case [int(kind), *_] if kind == _STALLED:
                self.stalled = True
                raise CallTimeout(
                    f"the buffer of the stream of {self.what} was full, and no item was taken for {self._timeout_s:g} s, so the "
                    "method was cancelled. Read on, close the stream, or allow more time with ref.within(seconds)"
                )
            case [int(kind), bytes(body), *_] if (
                failure := decode_result(self.kernel.codec, kind, body)[1]
            ) is not None:
                raise failure
        raise DecodeError(f"invalid end of the stream of {self.what}").with_outcome("unknown")

    def _credited(self) -> None:
        self._credit_at = self.position + WINDOW_ITEMS // CREDIT_SHARE
        self._credit_at_bytes = self._taken_bytes + WINDOW_BYTES // CREDIT_SHARE
        self._credit_at_s = self.kernel.clock.monotonic() + (self._timeout_s or math.inf) / CREDIT_SHARE


_REPLY = [str, int, int, bool, int]


def _item_ticket(inlet: Pid, position: int) -> Ticket:
    return Ticket(inlet.node, inlet.creation, BY_INLET, b"%d" % position, inlet.serial)


def _digests(rest: list[Any]) -> bytes:
    return rest[0] if rest and type(rest[0]) is bytes else b""


def _is_batch(value: Any) -> bool:
    return (
        type(value) is list
        and len(value) >= 5
        and type(value[0]) is type(value[1]) is type(value[4]) is int
        and type(value[2]) is list
    )
