"""How signals are sent to a peer, and where they wait while there is no link."""

import logging
from collections.abc import Callable, Sequence
from typing import Protocol

from quorate.core.errors import Busy, TooLarge
from quorate.core.values.frames import WhenFull

from .send_queue import HELD_BYTES, Outgoing

log = logging.getLogger("quorate.links")

RESERVE_BYTES = 64 * 1024 * 1024  # that may be queued beyond the high water mark


class Limits(Protocol):
    """The part of `LinkConfig` that a signal lane needs."""

    @property
    def message_limit_bytes(self) -> int: ...

    @property
    def high_water_bytes(self) -> int: ...

    @property
    def low_water_bytes(self) -> int: ...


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


def too_large(peer: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    return TooLarge(
        f"The message to {peer} has {size_bytes} bytes, over the limit of {limit_bytes}, so it was not sent.",
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )


class AwaitedLane:
    """Keeps signals until there is a link for them, and then sends them in order. See `SignalLane`."""

    def __init__(self, peer: str, limits: Limits) -> None:
        self._peer = peer
        self._limits = limits
        self._signals: list[Outgoing] = []
        self._bytes = 0  # without the largest signal, which holds up nobody else once there is a link
        self._largest = 0
        self._waiting: list[tuple[int, int | None, Callable[[], object]]] = []
        self._lane: SignalLane | None = None
        self._dropped = False

    def __len__(self) -> int:
        return len(self._signals)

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
        size, high = len(payload) + sum(map(len, attachments)), self._limits.high_water_bytes
        if size > self._limits.message_limit_bytes:
            raise too_large(self._peer, size, self._limits.message_limit_bytes)
        if when_full is not WhenFull.OWED and self._bytes >= high + RESERVE_BYTES * (
            when_full is WhenFull.WAIT
        ):
            raise Busy(
                f"There is no link to {self._peer} yet, and {self._bytes + self._largest} bytes wait for it, so the message was not sent."
            )
        self._signals.append(Outgoing(payload, size, sender, receiver, attachments))
        self._bytes += min(size, self._largest)
        self._largest = max(size, self._largest)
        return max(self._bytes, size) >= high

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        if self._lane is not None:
            self._lane.when_room(sender, receiver, callback)
        elif self._dropped:
            callback()
        else:
            self._waiting.append((sender, receiver, callback))

    def is_full(self) -> bool:
        """Whether the signals that wait take as much memory as the high water mark allows."""
        return self._bytes + HELD_BYTES * len(self._signals) >= self._limits.high_water_bytes

    def hold_incoming(self, held: bool) -> None:
        if self._lane is not None:
            self._lane.hold_incoming(held)

    def fail(self, reason: str) -> None:
        if self._lane is not None:
            self._lane.fail(reason)

    def linked(self, lane: SignalLane) -> None:
        """The link is up: send what has waited, and from now on everything."""
        self._lane = lane
        signals, self._signals = self._signals, []
        for one in signals:
            try:
                lane.send_signal(one.payload, one.sender, one.receiver, one.attachments, WhenFull.OWED)
            except TooLarge as error:  # the peer's limit is lower than this node's
                log.error("a signal to %s was not sent: %s", self._peer, error)
        self._pass_on_waiting()

    def drop(self) -> None:
        """No link can be made: drop all signals."""
        self._dropped = True
        self._signals.clear()
        self._pass_on_waiting()

    def _pass_on_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for one in waiting:
            self.when_room(*one)
