"""Tells when the store may have lost its latest records, as a database can in a failover."""

from quorate.consensus import Store
from quorate.consensus.capabilities import capabilities_of

KEPT_ERAS = 32


class SeenEras:
    """The last eras in which a node has run. They are all of one database, because a copy begins with an era of its own."""

    def __init__(self, store: Store) -> None:
        self._present = capabilities_of(store).era
        self._seen: tuple[int, ...] = ()

    def __call__(self) -> tuple[int, ...]:
        """The present one is last. Call this whenever a session opens or resumes."""
        if (era := self._present()) not in (0, *self._seen):
            self._seen = (*self._seen, era)[-KEPT_ERAS:]
        return self._seen


class Eras:
    """For a part that writes some records only once."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._era = self._session = 0

    def changed(self) -> bool:
        """Whether this node has a new session, on another server than at the last call.

        A session resumes in a new era only if the store still has all records that its node knows.
        """
        if not self._store.session.valid():
            return False
        era, session = self._era, self._session
        self._era, self._session = capabilities_of(self._store).era(), self._store.session.id
        return era not in (0, self._era) and session != self._session
