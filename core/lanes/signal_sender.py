"""The sending side of a link's signal lane: the shell of `send_queue.py`, with flow control and a cap on the rate.

Frames are taken from the queue only as fast as the connection writes them. So a signal waits for little more than the socket's
buffer, however much others have queued.

Signals that are sent together leave as one batch, when the connection calls back (`Outlet.soon`). In a dialogue, such as calls in
sequence, there is nothing to wait for. So a signal is written immediately if the previous one left alone, nothing is queued, and the
peer has sent something since.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Protocol

from quorate.core.errors import Busy
from quorate.core.runtime.ports import Clock, Timer
from quorate.core.values.frames import FRAME_BYTES, HEADER_BYTES, Channel, Internal, WhenFull

from .rate import BURST_S, Rate, Throttle
from .send_queue import BATCH_SIGNALS, Outgoing, SendQueue
from .signal_lane import RESERVE_BYTES, AwaitedLane, Limits, too_large

TURN_BYTES = 1024 * 1024  # written in one turn of the loop: about a millisecond
WOKEN_AT_ONCE = 1000  # senders that have waited for room
LEAST_FRAME_BYTES = 1024
_SIGNALS = Channel.SIGNALS.value
_FRAGMENT = Internal.FRAGMENT.value


class Outlet(Protocol):
    """The connection, as its sender sees it."""

    paused: bool
    frames_held: bool
    bytes_received: int
    soon: Callable[[Callable[[], object]], object]

    def send(self, channel: int, *pieces: bytes | memoryview, more: bool = False) -> None: ...

    def send_now(self, channel: int, payload: bytes | memoryview) -> None: ...

    def flush(self) -> None: ...


@dataclass(slots=True)
class SenderCounters:
    """See `LaneStats`."""

    messages_sent: int = 0
    suspended: int = 0
    refused: int = 0
    throttled_s: float = 0.0


class SignalSender:
    """See the module, and `SignalLane`. `limit_bytes` is the lower one of both nodes' limits for a message."""

    def __init__(
        self,
        peer: str,
        outlet: Outlet,
        clock: Clock,
        limits: Limits,
        limit_bytes: int,
        fail: Callable[[str], None],
    ) -> None:
        self.counters = SenderCounters()
        self.completed = 0  # frames that have completed signals
        self._fail = fail
        self._peer = peer
        self._outlet = outlet
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._context = Context()
        self.limit_bytes = limit_bytes
        self._high_bytes, low_bytes = limits.high_water_bytes, limits.low_water_bytes
        self._low_bytes = self._high_bytes // 4 if low_bytes is None else low_bytes
        self._flows_limit_bytes = 2 * limit_bytes + self._high_bytes
        self._queue = SendQueue(limit_bytes)
        self._quick = False  # small signals need no checks
        self._lone_at = (
            inf  # the bytes received when the last signal left alone; inf: it did not, or others wait
        )
        self._scheduled = False
        self._stopped = False
        self._diverted: AwaitedLane | None = None
        self._waiting: dict[tuple[int, int | None], list[Callable[[], object]]] = {}
        self._throttle: Throttle | None = None
        self._timer: Timer | None = None
        self.limit_rate(None)

    @property
    def queued_bytes(self) -> int:
        return self._queue.line_bytes + self._queue.flow_bytes - self._queue.begun_bytes

    @property
    def stalled_at(self) -> float | None:
        """How many bytes of fragments the peer has confirmed, if further ones wait for it to confirm more."""
        return self._queue.confirmed_bytes if self._queue.waits_for_receiver else None

    def limit_rate(self, rate: Rate | None) -> None:
        """Set or remove the cap. Frames become so small that the traffic is even, and the water marks exact."""
        self._throttle = None if rate is None else Throttle(rate)
        rate = rate or Rate()
        frame_bytes = min(FRAME_BYTES, rate.bytes_per_s * BURST_S / 2, self._high_bytes / 4, self.limit_bytes)
        signals = min(BATCH_SIGNALS, rate.messages_per_s * BURST_S / 2)
        self._queue.set_sizes(max(LEAST_FRAME_BYTES, int(frame_bytes)), max(1, int(signals)))
        self._lone_at = inf
        self._cancel_timer()
        self._schedule()

    # -- senders -------------------------------------------------------------------------------------------

    def send_signal(
        self,
        payload: bytes,
        sender: int = 0,
        receiver: int | None = None,
        attachments: Sequence[bytes] = (),
        when_full: WhenFull = WhenFull.WAIT,
    ) -> bool:
        if self._quick and not attachments:
            outlet = self._outlet
            if (
                outlet.bytes_received > self._lone_at
                and len(payload) <= self._queue.frame_bytes
                and not outlet.paused
            ):
                outlet.send_now(_SIGNALS, payload)
                self._lone_at = outlet.bytes_received
                self.counters.messages_sent += 1
                self.completed += 1
                return False
            if self._queue.join_batch(payload, sender):
                self._lone_at = inf
                if not self._scheduled:
                    self._schedule()
                return False
        size = len(payload) + sum(map(len, attachments)) if attachments else len(payload)
        return self.send(Outgoing(payload, size, sender, receiver, attachments), when_full)

    def send(self, signal: Outgoing, when_full: WhenFull) -> bool:
        """See `send_signal`."""
        sender, receiver, queue = signal.sender, signal.receiver, self._queue
        if self._diverted is not None:
            return self._diverted.send_signal(signal.payload, sender, receiver, signal.attachments, when_full)
        if signal.size > self.limit_bytes:
            raise too_large(self._peer, signal.size, self.limit_bytes)
        if self._stopped or (queue and not self._admits(signal, when_full)):
            return False
        queue.add(signal)
        self._lone_at = inf
        self._schedule()
        if queue.has_full_batch and not (signal.alone or self._outlet.paused or self._throttle):
            self._write_frame()  # now, so that the peer works on it while this node fills the next one
            self._outlet.flush()
        self._quick = queue.line_bytes < self._high_bytes
        if when_full is WhenFull.REPLY:  # a server has other callers, so it waits only as a last resort
            return (
                queue.line_bytes >= self._high_bytes + RESERVE_BYTES // 2
                or queue.flow_bytes >= self._flows_limit_bytes
            )
        return queue.backlog(sender, receiver) >= self._high_bytes

    def _admits(self, signal: Outgoing, when_full: WhenFull) -> bool:
        """Whether there is room for a signal. Otherwise, raises `Busy` or closes the link."""
        if when_full is WhenFull.ADMITTED:
            return True
        queue, pair, large = self._queue, (signal.sender, signal.receiver), self._queue.is_large(signal)
        flows_over_bytes = (
            queue.flow_bytes if large or queue.is_held(*pair) else 0
        ) - self._flows_limit_bytes
        if when_full is WhenFull.OWED or (when_full is WhenFull.REPLY and not large):
            if (
                max(queue.line_bytes - self._high_bytes, flows_over_bytes - self.limit_bytes)
                >= 2 * RESERVE_BYTES
            ):
                self.fail(f"the peer does not keep up: {self.queued_bytes} bytes of signals are queued")
            return not self._stopped
        if when_full is WhenFull.REFUSE:
            full = queue.backlog(*pair) >= self._high_bytes or flows_over_bytes >= 0
        else:
            full = (
                max(queue.backlog(*pair, first=False) - self._high_bytes, flows_over_bytes) >= RESERVE_BYTES
            )
        if full:
            self.counters.refused += 1
            raise Busy(
                f"The send queue to {self._peer} is full ({self.queued_bytes} bytes), so the message was not sent. Wait for it "
                "to drain, then retry."
            )
        return True

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        if self._diverted is not None:
            self._diverted.when_room(sender, receiver, callback)
        else:
            self.counters.suspended += 1
            self._waiting.setdefault((sender, receiver), []).append(callback)
            self._schedule()

    def hold_incoming(self, held: bool) -> None:
        self._outlet.frames_held = held

    def fail(self, reason: str) -> None:
        self._fail(reason)

    def divert(self, lane: AwaitedLane | None) -> None:
        """Put all further signals into this lane instead, or no longer (None)."""
        self._diverted, self._quick = lane, False

    # -- writing -------------------------------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._scheduled:
            self._outlet.soon(self._turn)
            self._scheduled = True

    def _go_on_later(self) -> None:
        """Continue after the loop has done other work."""
        if not self._scheduled:
            self._loop.call_soon(self._turn, context=self._context)
            self._scheduled = True

    def _turn(self) -> None:
        self._scheduled = False
        outlet = self._outlet
        if outlet.paused or self._waiting or self._throttle or (frame := self._queue.only_frame()) is None:
            self.write()
        else:
            self.counters.messages_sent += frame.signals
            self.completed += 1
            self._lone_at = outlet.bytes_received if frame.signals == 1 else inf
            outlet.send_now(frame.channel, frame.pieces[0])

    def write(self) -> None:
        """Write what the connection and the rate allow, and wake the senders that have room again."""
        outlet, queue, written = self._outlet, self._queue, 0
        while queue and not outlet.paused and (self._throttle is None or self._may_send(self._throttle)):
            if written >= TURN_BYTES:
                self._go_on_later()
                break
            if not (size := self._write_fragments() or self._write_frame()):
                break
            written += size
        outlet.flush()
        if self._waiting:
            self._wake()

    def confirmed(self, received_bytes: int) -> None:
        """The peer has so many bytes of fragments."""
        self._queue.confirm(received_bytes)
        self.write()

    def _write_fragments(self) -> int:
        """Write a run of fragments, if there is one, and no cap on the rate. Returns their size."""
        size = 0
        if self._throttle is None:
            for slot, data in self._queue.only_fragments():
                self._outlet.send(_FRAGMENT, slot, data, more=True)
                size += len(data)
        return size

    def _write_frame(self) -> int:
        """Returns the size of the frame with its header, or 0 if none may leave."""
        frame = self._queue.next_frame()
        if frame is None:
            return 0
        self.counters.messages_sent += frame.signals
        self.completed += frame.signals > 0
        if self._throttle is not None:
            self._throttle.sent(self._clock.monotonic(), frame.size, frame.signals)
        self._outlet.send(frame.channel, *frame.pieces, more=True)
        return HEADER_BYTES + frame.size

    def _may_send(self, throttle: Throttle) -> bool:
        wait_s = throttle.wait_s(self._clock.monotonic())
        if wait_s and self._timer is None:
            wait_s = max(wait_s, 0.001)
            self.counters.throttled_s += wait_s
            self._timer = self._clock.call_later(wait_s, self._rested)
        return not wait_s

    def _rested(self) -> None:
        self._timer = None
        self.write()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _wake(self) -> None:
        queue = self._queue
        if queue.line_bytes > self._low_bytes or queue.flow_bytes >= self._flows_limit_bytes:
            return
        pairs = list(
            islice((pair for pair in self._waiting if queue.backlog(*pair) <= self._low_bytes), WOKEN_AT_ONCE)
        )
        if len(pairs) == WOKEN_AT_ONCE:
            self._go_on_later()
        for pair in pairs:
            for callback in self._waiting.pop(pair, ()):
                callback()

    def stop(self, last_bytes: int = 0) -> bool:
        """Write up to `last_bytes` more, regardless of the rate. Drop the rest and all further signals, and wake all senders.

        Returns whether the peer has yet to confirm fragments.
        """
        confirmed_bytes = self._queue.confirmed_bytes
        self._queue.confirm(inf)
        while self._queue and last_bytes > 0:
            last_bytes -= self._write_frame()
        self._stopped, self._quick = True, False
        unconfirmed = self._queue.fragment_bytes > confirmed_bytes
        self._queue = SendQueue(self.limit_bytes)
        self._cancel_timer()
        if self._waiting:
            self._go_on_later()
        return unconfirmed
