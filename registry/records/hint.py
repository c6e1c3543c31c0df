"""The time at which a stopped object has something to do. The spec of a released partition has one, and so may a state store. Pure."""

from math import inf
from struct import Struct
from typing import NamedTuple

IMMEDIATELY = 0.0  # a time that has come on every clock, which "now" has not
AHEAD_S = 60.0  # by which a record may be ahead of this node's clock unnoticed

VERSION = 1
_FORMAT = Struct(">Bdd")
HINT_BYTES = _FORMAT.size


class Hint(NamedTuple):
    """A time in seconds since 1970. If it is the end of a duration, it was `longest_s` seconds away when it was stored."""

    at: float
    longest_s: float = inf

    def encode(self) -> bytes:
        """Bytes that sort as the times do."""
        return _FORMAT.pack(VERSION, max(0.0, self.at), max(0.0, self.longest_s))

    @staticmethod
    def decode(data: bytes) -> "Hint":
        """A hint of an unknown version is due, because a hint may always be early."""
        return Hint(*_FORMAT.unpack_from(data)[1:]) if data[0] == VERSION else Hint(0.0)

    def is_ahead(self, now: float) -> bool:
        """Whether it was stored by a clock that was far ahead of this one. Only the object can correct it."""
        return self.at - now > self.longest_s + AHEAD_S

    def left_s(self, now: float) -> float:
        return 0.0 if self.is_ahead(now) else min(self.at - now, self.longest_s)
