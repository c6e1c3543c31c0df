"""How signals are sent to a peer, and where they wait while there is no link."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol

from quorate.core.errors import Busy, TooLarge
from quorate.core.values.frames import FRAME_BYTES, WhenFull

from .send_queue import HELD_BYTES, Outgoing

RESERVE_BYTES = 64 * 1024 * 1024  # that may be queued beyond the high water mark


class Limits(Protocol):
    """The part of `LinkConfig` that a signal lane needs."""

    @property
    def message_limit_bytes(self) -> int: ...

    @property
    def high_water_bytes(self) -> int: ...

    @property
    def low_water_bytes(self) -> int | None: ...


class SignalLane(Protocol):
    """Sends signals over one link to a peer. After the link is lost, signals are silently dropped."""

    def send_signal(
        self,
        payload: bytes,
        sender: int = 0,
        receiver: int | None = None,
        attachments: Sequence[bytes] = (),
        when_full: WhenFull = WhenFull.WAIT,
    ) -> bool:
        """Queue a signal, behind those of the same pair (see `send_queue.py`). Returns whether its sender should wait for room.

        Raises `TooLarge` and `Busy`.
        """
        ...

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        """Call `callback()` once, when the queue is down to its low water mark for this pair, or the link is lost."""
        ...

    def hold_incoming(self, held: bool) -> None:
        """Stop reading the signals of the peer after the next frame, or go on."""
        ...

    def fail(self, reason: str) -> None: ...


def queued_bytes_of(lane: SignalLane) -> int:
    """The size of the signals that wait in a lane. A program's own kind of lane need not tell."""
    return getattr(lane, "queued_bytes", 0)


def too_large(peer: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    return TooLarge(
        f"The message to {peer} has {size_bytes} bytes, over the limit of {limit_bytes}, so it was not sent.",
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )


class AwaitedLane:
    """Keeps signals until there is a link for them, and then sends them in order. See `SignalLane`."""

    def __init__(self, peer: str, limits: Limits, limit_bytes: int | None = None) -> None:
        self._peer = peer
        self._limit_bytes = limit_bytes or limits.message_limit_bytes
        self._high_bytes = limits.high_water_bytes
        self._signals: dict[int, Outgoing] = {}  # by number
        self._last = 0
        self._bytes = [0, 0]  # of small and of large signals, which a link queues separately
        self._waiting: list[tuple[int, int | None, Callable[[], object]]] = []
        self._lane: SignalLane | None = None
        self._dropped = False

    def __len__(self) -> int:
        return len(self._signals)

    @property
    def queued_bytes(self) -> int:
        return sum(self._bytes) if self._lane is None else queued_bytes_of(self._lane)

    def send_signal(
        self,
        payload: bytes,
        sender: int = 0,
        receiver: int | None = None,
        attachments: Sequence[bytes] = (),
        when_full: WhenFull = WhenFull.WAIT,
    ) -> bool:
        if self._lane is not None:
            return self._lane.send_signal(payload, sender, receiver, attachments, when_full)
        if self._dropped:
            return False
        size, high = len(payload) + sum(map(len, attachments)), self._high_bytes
        if size > self._limit_bytes:
            raise too_large(self._peer, size, self._limit_bytes)
        large = size > FRAME_BYTES
        over_bytes = (
            self._bytes[large] - high - (2 * self._limit_bytes if large and when_full is WhenFull.WAIT else 0)
        )
        if when_full in (WhenFull.REFUSE, WhenFull.WAIT) and over_bytes >= RESERVE_BYTES * (
            when_full is WhenFull.WAIT
        ):
            raise Busy(
                f"There is no link to {self._peer} yet, and {sum(self._bytes)} bytes wait for it, so the message was not sent."
            )
        self._last += 1
        self._signals[self._last] = Outgoing(payload, size, sender, receiver, attachments)
        self._bytes[large] += size + HELD_BYTES
        return self._bytes[large] >= high and when_full is not WhenFull.REPLY

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        if self._lane is not None:
            self._lane.when_room(sender, receiver, callback)
        elif self._dropped:
            callback()
        else:
            self._waiting.append((sender, receiver, callback))

    def withdrawal(self) -> Callable[[], bool]:
        """Return a function that takes the latest signal back, and says whether that was still waiting."""
        return partial(self._withdraw, self._last)

    def _withdraw(self, number: int) -> bool:
        signal = self._signals.pop(number, None)
        if signal is not None:
            self._bytes[signal.size > FRAME_BYTES] -= signal.size + HELD_BYTES
        return signal is not None

    def is_full(self) -> bool:
        """Whether the signals that wait take as much memory as the high water mark allows."""
        return sum(self._bytes) >= self._high_bytes

    def hold_incoming(self, held: bool) -> None:
        if self._lane is not None:
            self._lane.hold_incoming(held)

    def fail(self, reason: str) -> None:
        if self._lane is not None:
            self._lane.fail(reason)

    def linked(self, lane: SignalLane) -> TooLarge | None:
        """The link is up: send what has waited, and from now on everything.

        If the peer's limit is too low for a signal, this stops there, and returns the error. The link then has to be closed, so that
        the loss is noticed.
        """
        self._lane = lane
        signals, self._signals = self._signals, {}
        self._pass_on_waiting()
        try:
            for one in signals.values():
                lane.send_signal(one.payload, one.sender, one.receiver, one.attachments, WhenFull.ADMITTED)
        except TooLarge as error:
            return error
        return None

    def drop(self) -> None:
        """No link can be made: drop all signals."""
        self._dropped = True
        self._signals.clear()
        self._pass_on_waiting()

    def _pass_on_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            self.when_room(*one)
