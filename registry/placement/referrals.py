"""Keeps the balance when several nodes create singletons at the same time.

Each creator chooses a host without knowing the others' choices, so together they can overfill one. But that host hears of all its
singletons. Before the first start of each, it checks its own load. If that is too high, it *refers* the singleton: it assigns it to
a node with less than its share, and undoes its own ownership. No user's code has run yet, and the messages return to their routers.

If a referral fails, the singleton starts here after all, and the leader moves the excess later.
"""

from typing import NamedTuple

from quorate.consensus import Delete, Store
from quorate.core import Codec
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import HISTORIES, OWNERS, is_partition
from quorate.registry.records.singleton_records import Guarded, assignment

from .chooser import Chooser, Chosen


class Referral(NamedTuple):
    """The numbers are the revisions from which it was planned."""

    node: str
    want: int
    assigned: int
    fence: int

    def txn(self, codec: Codec, name: bytes) -> Guarded:
        """Afterwards, the records are as if the leader had just assigned a new singleton."""
        guards, assign = assignment(codec, name, self.node, self.assigned, want=self.want, fence=self.fence)
        return guards, [Delete(OWNERS + name), Delete(HISTORIES + name), *assign]


class Referrals:
    """Those of the node `me`."""

    def __init__(self, me: str, store: Store, directory: Directory) -> None:
        self._me = me
        self._store = store
        self._directory = directory
        self._chooser = Chooser(directory)
        self._unseen: dict[bytes, tuple[Referral, Chosen]] = {}  # that the directory does not count yet

    def plan(self, name: bytes, fence: int) -> Referral | None:
        """For an ownership that is about to start its shard. None if it should start here."""
        self._forget(name)  # an earlier one has failed
        want = self._directory.wants.get(name)
        node, assigned = self._directory.places.get(name, (None, 0))
        if want is None or node != self._me or is_partition(name):
            return None
        if want.revision != fence and not self._began_history(name, fence):
            return None
        chosen = self._chooser.relieve(name, want, self._me)
        if chosen is None or chosen.node is None:
            return None
        referral = Referral(chosen.node, want.revision, assigned, fence)
        self._unseen[name] = referral, chosen
        return referral

    def place_changed(self, name: bytes) -> None:
        if name in self._unseen:
            referral, _ = self._unseen[name]
            if self._directory.places.get(name) != (self._me, referral.assigned):
                self._forget(name)

    def _forget(self, name: bytes) -> None:
        if name in self._unseen:
            _, chosen = self._unseen.pop(name)
            self._chooser.forget(chosen)

    def _began_history(self, name: bytes, fence: int) -> bool:
        history = self._store.peek(HISTORIES + name).value
        return history is not None and history.create_revision == fence
