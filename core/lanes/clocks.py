"""What linked nodes know of each other's clocks. Pure: the times are arguments. No guarantee of the library depends on them."""

import struct

_COUNTER_BITS = 16
_BEAT = struct.Struct(">qqq")
STAMP = struct.Struct(">Q")


class HybridClock:
    """A hybrid logical clock (Kulkarni and others, 2014): milliseconds since 1970, times 65,536, plus a counter.

    Its values only rise. Links pass the last one on before the frames that follow it, so they also rise from a message's sender to its
    receiver. A node that never reads the clock sends nothing for it.
    """

    __slots__ = ("_skew_limit_s", "last")

    def __init__(self, skew_limit_s: float) -> None:
        self.last = 0
        self._skew_limit_s = skew_limit_s

    def tick(self, wall: float) -> int:
        self.last = max(self.last + 1, _stamp(wall))
        return self.last

    def merge(self, stamp: int, wall: float) -> None:
        """Take a peer's value, unless it is too far ahead. Otherwise, one wrong clock would set those of all nodes forward."""
        if self.last < stamp <= _stamp(wall + self._skew_limit_s):
            self.last = stamp


def _stamp(wall: float) -> int:
    return int(wall * 1000) << _COUNTER_BITS


class SkewMeter:
    """Measures by how much a peer's wall clock is ahead, as NTP does, with the payloads of heartbeats.

    A payload has three times in microseconds: the sender's wall clock, its monotonic clock, and the receiver's last monotonic time plus
    the time for which the sender has held that (0: none yet).
    """

    __slots__ = ("_echo_us", "error_s", "skew_s")

    def __init__(self) -> None:
        self.skew_s: float | None = None
        self.error_s = 0.0  # half the round trip
        # The peer's monotonic time when it sent its last heartbeat, minus ours at the arrival.
        self._echo_us: int | None = None

    def beat(self, wall: float, now: float) -> bytes:
        """The payload of the next heartbeat."""
        return _BEAT.pack(_us(wall), _us(now), 0 if self._echo_us is None else self._echo_us + _us(now))

    def heard(self, payload: bytes, wall: float, now: float) -> None:
        """Take the payload of a heartbeat. An invalid one is ignored."""
        if len(payload) < _BEAT.size:
            return
        their_wall_us, their_now_us, echo_us = _BEAT.unpack_from(payload)
        self._echo_us = their_now_us - _us(now) if abs(their_now_us) < 2**62 else None
        if echo_us:
            self.error_s = max(0.0, now - echo_us / 1e6) / 2
            self.skew_s = their_wall_us / 1e6 + self.error_s - wall

    def least_s(self) -> float:
        """By how much the two clocks certainly differ."""
        return max(0.0, abs(self.skew_s or 0.0) - self.error_s)


def _us(seconds: float) -> int:
    return int(seconds * 1e6)
