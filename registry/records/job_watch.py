"""One watch on the records of jobs, for all singletons of a node."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from quorate.consensus import Event, Store, Watch

from .keys import JOBS


class JobWatch:
    """It watches the store only while it has listeners."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._listeners: dict[bytes, list[Callable[[], None]]] = {}
        self._watch: Watch | None = None

    @contextmanager
    def of(self, key: bytes, changed: Callable[[], None]) -> Iterator[None]:
        """During the block, call `changed` whenever this key changes."""
        if self._watch is None:
            self._watch = self._store.watch(JOBS, self._changed)
        self._listeners.setdefault(key, []).append(changed)
        try:
            yield
        finally:
            self._listeners[key].remove(changed)
            if not self._listeners[key]:
                del self._listeners[key]
            if not self._listeners:
                self._watch.cancel()
                self._watch = None

    def _changed(self, events: Sequence[Event]) -> None:
        for event in events:
            for changed in self._listeners.get(event.key, ()):
                changed()
