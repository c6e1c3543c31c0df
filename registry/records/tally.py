"""The singletons of the cluster by their condition, updated with each record, so that counting takes constant time."""

from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from .keys import is_partition, partition_named
from .members import ANYWHERE, Where
from .singleton_records import OwnerRecord, SingletonSpec


class Cohort(NamedTuple):
    """Shards that may run on the same nodes: the partitions of a class, or those of its singletons that have the same conditions."""

    kind: str
    where: Where
    partitions: bool


Loads = dict[Cohort, Counter[str | None]]
"""How many shards are assigned to each node. There are no zeros."""


def cohort_of(name: bytes, want: SingletonSpec | None) -> Cohort | None:
    """None for a singleton that does not count for the balance of others."""
    if is_partition(name):
        return Cohort(partition_named(name).kind, ANYWHERE, True)
    if want is None or want.pin is not None or want.apart is not None:
        return None
    return Cohort(want.kind, want.where, False)


def count(table: Loads, cohort: Cohort | None, node: str | None, by: int) -> None:
    if cohort is None or node is None:
        return
    loads = table.get(cohort) or table.setdefault(cohort, Counter())
    loads[node] = load = loads.get(node, 0) + by
    if not load:
        loads.pop(node)
        if not loads:
            del table[cohort]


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
        self.loads: Loads = {}
        self._owned: dict[str, set[bytes]] = {}  # by node
        self.singletons_on: Counter[str] = Counter()  # that each node owns, without partitions

    def owned_by(self, node: str) -> Collection[bytes]:
        return self._owned.get(node, ())

    def place_changed(
        self, name: bytes, want: SingletonSpec | None, before: str | None, now: str | None
    ) -> None:
        cohort = cohort_of(name, want)
        if before is not None:
            count(self.loads, cohort, before, -1)
        count(self.loads, cohort, now, 1)

    def want_changed(
        self, name: bytes, node: str, before: SingletonSpec | None, now: SingletonSpec | None
    ) -> None:
        """For a shard that is assigned to `node`."""
        count(self.loads, cohort_of(name, before), node, -1)
        count(self.loads, cohort_of(name, now), node, 1)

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
            self.singletons_on[before.node] -= not is_partition(name)
            if not names:
                del self._owned[before.node]
                del self.singletons_on[before.node]
            if want is not None and not want.paused and (now is None or now.fence != before.fence):
                self.ownerships_ended += 1
        if now is not None:
            self._owned.setdefault(now.node, set()).add(name)
            self.singletons_on[now.node] += not is_partition(name)
