"""Failure detection by heartbeats. Pure: the time is an argument.

A peer counts as alive as long as *any* data from it arrives. Heartbeats only fill the silence. If this node was itself
stopped for a while (SIGSTOP, swapping, code that blocked the loop), it must not blame its peers, because the data they
sent still waits in its sockets. So a tick that comes late never declares a peer dead.
"""

from enum import Enum

SILENCE = "nothing was received"  # the reason for the end of a link begins with this if the peer was silent


class HeartbeatAction(Enum):
    """What the caller of `Heartbeat.tick` has to do."""

    BEAT = "send a heartbeat"
    DEAD = "close the link: the peer is dead"


class Heartbeat:
    """Measures for how long a peer has been silent, at ticks `interval_s` apart.

    If the ticks are on time, `DEAD` is returned between `timeout_s` and `timeout_s + interval_s` after the last tick
    that saw data.
    """

    __slots__ = ("_heard_at", "_ticked_at", "interval_s", "late_s", "timeout_s")

    def __init__(self, interval_s: float, timeout_s: float, now: float) -> None:
        if not 0 < interval_s < timeout_s:
            raise ValueError(f"need 0 < interval_s < timeout_s, not {interval_s} and {timeout_s}")
        self.interval_s = interval_s
        self.timeout_s = timeout_s
        self.late_s = 0.0  # of the last tick
        self._heard_at = now
        self._ticked_at = now

    def tick(self, now: float, heard: bool) -> HeartbeatAction:
        """Decide what to do at `now`. `heard` says whether data arrived since the last tick."""
        self.late_s = now - self._ticked_at - self.interval_s
        late = now - self._ticked_at > self.interval_s + self.timeout_s / 2
        self._ticked_at = now
        if heard:
            self._heard_at = now
        elif late:
            self._heard_at = max(self._heard_at, now - self.timeout_s + self.interval_s)
        elif self.silent_s(now) >= self.timeout_s:
            return HeartbeatAction.DEAD
        return HeartbeatAction.BEAT

    def missed(self) -> int:
        """Return for how many intervals no data had arrived at the last tick."""
        return round((self._ticked_at - self._heard_at) / self.interval_s)

    def silent_s(self, now: float) -> float:
        """Return the seconds since the last tick that saw data."""
        return now - self._heard_at
