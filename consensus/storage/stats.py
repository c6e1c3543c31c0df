"""Figures about the log and the snapshots of one replica, for monitoring. Pure."""

from collections import deque
from dataclasses import dataclass
from math import ceil

RECENT_S = 60.0
RECENT_LIMIT = 500  # syncs


@dataclass(frozen=True, slots=True)
class LogStats:
    """The size of the log, the newest snapshot (0 if there is none), and `SyncTimes.p99_s`."""

    log_bytes: int
    snapshot_bytes: int
    snapshot_index: int
    sync_p99_s: float | None


class SyncTimes:
    """The durations of the latest syncs. One sync runs at a time."""

    def __init__(self) -> None:
        self._done: deque[tuple[float, float]] = deque(maxlen=RECENT_LIMIT)  # start and end
        self._began: float | None = None

    def begin(self, now: float) -> None:
        self._began = now

    def end(self, now: float) -> None:
        assert self._began is not None
        self._done.append((self._began, now))
        self._began = None

    def p99_s(self, now: float) -> float | None:
        """The 99th percentile of the last `RECENT_S` seconds, or None if there was no sync.

        If the running sync has taken longer already, its duration is returned, so that a disk that hangs is noticed.
        """
        times = sorted(end - began for began, end in self._done if end >= now - RECENT_S)
        found = [times[ceil(0.99 * len(times)) - 1]] if times else []
        if self._began is not None:
            found.append(now - self._began)
        return max(found, default=None)
