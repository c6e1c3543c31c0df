"""The nodes on which a singleton is not placed for a while, because it did not start there. Pure.

After `TRIES` failed starts, a node is excluded for `FIRST_S` seconds. Each failure after that doubles the
time, up to `LONGEST_S`. A node that has restarted counts as a new one. A new spec of the singleton (another
class or pin, or a manual move) clears its exclusions.

Each node builds this table from the start failures in the store, so it survives a change of the leader.

A singleton that is held back is kept off all nodes but one, which separates it from its former neighbours (`records/deaths.py`).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from heapq import heappop, heappush

from quorate.core import backoff_s
from quorate.core.goals import reachable
from quorate.registry.records.deaths import scattered
from quorate.registry.records.members import Member
from quorate.registry.records.singleton_records import SingletonSpec

from .versions import version_order

TRIES = 3
FIRST_S = 120.0
LONGEST_S = 3600.0
FORGET_S = 3600.0  # an exclusion is forgotten this long after its end, if nothing fails meanwhile
AT_ONCE = 500  # exclusions whose end one call reports: a few milliseconds

Start = tuple[str, int]
"""A node's name, and the number of its start (`Member.creation`)."""


@dataclass(slots=True)
class _Failures:
    """The failures of one singleton on one node, which is excluded until `until`."""

    tries: int = 0
    until: float = 0.0
    exclusions: int = 0


class Exclusions:
    """The excluded nodes of all singletons. `now` is in seconds and never decreases."""

    def __init__(self) -> None:
        self._records: dict[tuple[bytes, int], dict[Start, _Failures]] = {}  # by name and revision
        self._ends: list[tuple[float, bytes, int]] = []  # a heap: when to consider a singleton again

    def failed(self, name: bytes, revision: int, node: Start, now: float) -> None:
        """The singleton, with the spec of `revision`, did not start on a node."""
        failures = self._records.setdefault((name, revision), {}).setdefault(node, _Failures())
        failures.tries += 1
        if now < failures.until:
            return  # an excluded node is tried only if the singleton starts nowhere
        if failures.tries >= TRIES:
            reachable("placement: a node is excluded after failed starts")
            failures.until = now + backoff_s(failures.exclusions, FIRST_S, LONGEST_S)
            failures.exclusions += 1
            heappush(self._ends, (failures.until, name, revision))
        else:
            failures.until = now
        heappush(self._ends, (failures.until + FORGET_S, name, revision))

    def of(self, name: bytes, revision: int, now: float) -> list[Start]:
        """The nodes that are excluded now, the one whose exclusion ends first at the front."""
        if not (nodes := self._records.get((name, revision))):
            return []
        found = [(failures.until, node) for node, failures in nodes.items() if now < failures.until]
        return [node for _, node in sorted(found)]

    def ended(self, now: float) -> list[bytes]:
        """Some singletons for which a node may be tried again, and possibly others. The next call returns the next ones."""
        names: dict[bytes, None] = {}
        while self._ends and self._ends[0][0] <= now and len(names) < AT_ONCE:
            _, name, revision = heappop(self._ends)
            names[name] = None
            nodes = self._records.pop((name, revision), {})
            if recent := {node: one for node, one in nodes.items() if now < one.until + FORGET_S}:
                self._records[name, revision] = recent
        return list(names)


def while_held_back(
    name: bytes, want: SingletonSpec, deaths: int, members: Iterable[Member]
) -> tuple[str, ...]:
    """The excluded nodes of a singleton that is held back. A pin and `apart` count for more."""
    if want.pin is not None or want.apart is not None:
        return ()
    able = [one for one in members if one.takes(want.kind, want.where) and not one.gives_up(want.kind)]
    versions = {one.node: version_order(one.labels.version) for one in able}
    highest = max(versions.values(), default=())
    chosen = scattered(name, deaths, (node for node, version in versions.items() if version == highest))
    return tuple(node for node in sorted(versions) if node != chosen)
