"""The singletons of the cluster by their condition, updated with each record, so that counting takes constant time."""

from collections.abc import Collection

from .singleton_records import OwnerRecord, SingletonSpec


class Tally:
    """Encoded names, as this node last saw their records. Only the `Directory` changes them.

    A partition stands for all that live in it, except that a partitioned singleton is `paused` or `failing` by itself.
    No name is in more than one of `paused`, `failing` and `unowned`.
    """

    def __init__(self) -> None:
        self.unowned: set[bytes] = set()  # they should run, but no node owns them
        self.paused: set[bytes] = set()
        self.failing: set[bytes] = set()  # their last start has failed
        self.ownerships_ended = 0  # of singletons that should still run
        self._owned: dict[str, set[bytes]] = {}  # by node

    def owned_by(self, node: str) -> Collection[bytes]:
        return self._owned.get(node, ())

    def update(self, name: bytes, want: SingletonSpec | None, *, owned: bool, failing: bool) -> None:
        """A record of this name has changed."""
        should_run = want is not None and not want.paused
        _include(self.paused, name, want is not None and want.paused)
        _include(
            self.unowned,
            name,
            want is not None and should_run and not want.partitioned and not (owned or failing),
        )
        _include(self.failing, name, should_run and failing)

    def owner_changed(
        self, name: bytes, want: SingletonSpec | None, before: OwnerRecord | None, now: OwnerRecord | None
    ) -> None:
        if before is not None:
            names = self._owned[before.node]
            names.remove(name)
            if not names:
                del self._owned[before.node]
            if want is not None and not want.paused and (now is None or now.fence != before.fence):
                self.ownerships_ended += 1
        if now is not None:
            self._owned.setdefault(now.node, set()).add(name)


def _include(names: set[bytes], name: bytes, included: bool) -> None:
    if included:
        names.add(name)
    else:
        names.discard(name)
