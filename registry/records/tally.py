"""The singletons of the cluster by their condition, updated with each record, so that counting takes constant time."""

from collections import Counter
from collections.abc import Collection

from .keys import is_partition, partition_named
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
        self.job_runs: Counter[str] = Counter()  # that have ended on this node, by result; their owners count
        self._owned: dict[str, set[bytes]] = {}  # by node
        self._assigned: dict[str, Counter[str | None]] = {}  # see `partitions_of`

    def owned_by(self, node: str) -> Collection[bytes]:
        return self._owned.get(node, ())

    def partitions_of(self, kind: str) -> Counter[str | None]:
        """How many partitions of a class are assigned to each node."""
        return Counter(self._assigned.get(kind, ()))

    def place_changed(self, name: bytes, before: str | None, now: str | None) -> None:
        if not is_partition(name):
            return
        if (loads := self._assigned.get(kind := partition_named(name).kind)) is None:
            loads = self._assigned[kind] = Counter()
        if now is not None:
            loads[now] += 1
        if before is not None:
            loads[before] -= 1
            if not loads[before]:
                del loads[before]

    def update(self, name: bytes, want: SingletonSpec | None, *, owned: bool, failing: bool) -> None:
        """A record of this name has changed."""
        for names in (self.paused, self.failing, self.unowned):
            names.discard(name)
        if want is None:
            return
        if want.paused:
            self.paused.add(name)
        elif failing:
            self.failing.add(name)
        elif not owned and not want.partitioned:
            self.unowned.add(name)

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
