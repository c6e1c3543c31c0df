"""The network between two simulated hosts: one `LinkState` for each direction.

A link delays data, and can be blocked. It never loses, reorders or repeats bytes in the middle of a stream. A cut
delays data as in TCP: after the heal, it arrives when the sender's retransmission timer next fires. The timer starts at
0.2 s and doubles. Data that a hold delays arrives as soon as it is released.
"""

from asyncio import Future
from collections.abc import Callable
from dataclasses import dataclass, field

RETRANSMIT_S = 0.2  # the first timeout of a retransmission, doubled each time (RFC 6298)
RETRANSMIT_MAX_S = 60.0
CONNECT_RETRY_S = 1.0  # the same for the first packet of a connection


@dataclass(slots=True, eq=False)
class LinkState:
    """The link from one host to another. The fields above the line may be set; the counters below it are evidence."""

    source: str
    target: str
    latency_s: float = 0.0002
    jitter_s: float = 0.0001
    bandwidth_bytes_s: float | None = None
    slowed: bool = False  # a fault has changed latency or bandwidth, so data that passes counts as delayed
    # -----
    cuts: int = 0
    holds: int = 0
    delivered: int = 0  # pieces of data
    held_bytes: int = 0
    blocked_connects: int = 0
    delayed_bytes: int = 0
    free_at: float = 0.0  # if the bandwidth is limited: when all bytes sent so far have left
    # Called when the link is no longer blocked.
    waiting: list[Callable[[], None]] = field(default_factory=list)
    # Those of `blocked_connects` since the link was last open. One is done when its caller has given up.
    connects: list[Future[None]] = field(default_factory=list)

    @property
    def blocked(self) -> bool:
        return self.cuts > 0 or self.holds > 0

    def changed(self) -> None:
        """Call the waiting callbacks, if the link is no longer blocked."""
        if not self.blocked:
            waiting, self.waiting, self.connects = self.waiting, [], []
            for tell in waiting:
                tell()


def retry_at(since: float, now: float, first_s: float) -> float:
    """Return when a retransmission timer next fires, at or after `now`.

    It was started at `since`; its first timeout is `first_s`, which doubles each time.
    """
    at, step = since + first_s, first_s
    while at < now:
        step = min(2 * step, RETRANSMIT_MAX_S)
        at += step
    return at
