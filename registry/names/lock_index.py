"""The times of the cluster's locks, so that a scrape of the metrics need not look at all names."""

from collections.abc import Sequence

from quorate.consensus import Event, KeyValue, Store
from quorate.core import Backlog, Clock

from .origins import LOCK_END, lock_time

SLICE = 1000  # records read in one turn of the loop


class LockIndex:
    """Follows the locks among the names, or among the tickets, in this node's copy of the store. Pass it their events."""

    def __init__(self, store: Store, clock: Clock, prefix: bytes) -> None:
        self._store = store
        self._clock = clock
        self._since: dict[bytes, float] = {}
        if earlier := store.peek_range(prefix).value:
            Backlog(clock, SLICE).add(self._add_earlier, earlier)

    def longest_s(self) -> float:
        """The age of the oldest, or 0."""
        now = self._clock.wall()
        return max(0.0, now - min(self._since.values(), default=now))

    def seen(self, events: Sequence[Event]) -> None:
        for event in events:
            item = event.now
            if item and item.value.endswith(LOCK_END) and (since := lock_time(item.value)) is not None:
                self._since[event.key] = since
            elif self._since:
                self._since.pop(event.key, None)

    def _add_earlier(self, item: KeyValue) -> None:
        since = lock_time(item.value)
        if since is not None and self._store.peek(item.key).value == item:
            self._since[item.key] = since
