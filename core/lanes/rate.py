"""Caps on what a lane sends. Pure."""

from dataclasses import dataclass
from math import inf

from quorate.core.errors import ConfigError

BURST_S = 0.1  # after a pause, a lane may send this much ahead of its rate


@dataclass(frozen=True, slots=True)
class Rate:
    """How much one lane may send to one peer: `Rate(bytes_per_s=10_000_000)`. Raises `ConfigError`."""

    bytes_per_s: float = inf
    messages_per_s: float = inf

    def __post_init__(self) -> None:
        for name in ("bytes_per_s", "messages_per_s"):
            value = getattr(self, name)
            if not (isinstance(value, int | float) and value > 0):
                raise ConfigError(f"{name} must be a number over 0, not {value!r:.100}")


class Throttle:
    """Keeps a lane to its `rate`. A frame leaves whole, and the next one waits until it is paid for."""

    __slots__ = ("_free_at", "rate")

    def __init__(self, rate: Rate) -> None:
        self.rate = rate
        self._free_at = -inf

    def wait_s(self, now: float) -> float:
        """For how long nothing may be sent."""
        return max(0.0, self._free_at - now)

    def sent(self, now: float, size_bytes: int, messages: int) -> None:
        cost_s = max(size_bytes / self.rate.bytes_per_s, messages / self.rate.messages_per_s)
        self._free_at = max(self._free_at, now - BURST_S) + cost_s
