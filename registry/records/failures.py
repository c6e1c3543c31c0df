"""Remembers what fails on this node, and decides when that is a trouble, and when it is over. Pure.

* A crash has no known end. So `REPEATED` crashes within `WINDOW_S` are a trouble, until there has been none for twice as long as those took.
* What is tried again is a trouble from its `REPEATED`th failure until it has `ended`, or nothing was heard of it for a while.
* A dropped state is a trouble immediately, and for `WINDOW_S`.

It keeps `GROUPS_LIMIT` methods, and `OBJECTS_LIMIT` objects of each. Times are those of the monotonic clock.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice
from math import inf

from .keys import holds_singletons
from .troubles import DROP, EXAMPLES, REPEATED, Failure, Trouble

WINDOW_S = 3600.0
QUIET_S = 60.0  # at least, after the last crash
GROUPS_LIMIT = OBJECTS_LIMIT = 100

Address = tuple[bytes, bytes]  # the name of a shard, and a key in it


@dataclass(slots=True)
class _Group:
    since: float
    at: float
    failure: Failure
    # By address and name: its failures, and until when it counts. The latest is at the end.
    objects: dict[tuple[Address, str], tuple[int, float]] = field(default_factory=dict)
    crashes: deque[float] = field(default_factory=lambda: deque(maxlen=REPEATED))
    left_out: int = 0  # the failures of objects for which there was no room
    until: float = -inf  # it is a trouble until then, whatever its `objects` do

    def note(self, key: tuple[Address, str], failures: int, until: float) -> None:
        self.objects.pop(key, None)
        self.objects[key] = failures, until
        if len(self.objects) > OBJECTS_LIMIT:
            failures, until = self.objects.pop(next(iter(self.objects)))
            self.left_out += failures if self.crashes else not self.left_out
            self.until = max(self.until, -inf if self.crashes else until)

    def is_trouble(self, now: float) -> bool:
        return now < self.until or (not self.crashes and bool(self.objects))

    def is_over(self, now: float) -> bool:
        may_become_one = bool(self.crashes) and self.until == -inf and now < self.at + WINDOW_S
        return not (may_become_one or self.is_trouble(now))


class Failures:
    """`class_of(shard)` is the name of a shard's class. `groups` is empty while nothing fails."""

    def __init__(self, class_of: Callable[[bytes], str]) -> None:
        self.groups: dict[tuple[str, str, str], _Group] = {}
        self._class_of = class_of

    def crashed(self, kind: str, address: Address, method: str, failure: Failure, now: float) -> None:
        """An object has failed, and nothing will repeat that work by itself."""
        group = self._group(kind, address, method, failure, now)
        group.failure = failure
        group.crashes.append(now)
        group.note((address, ""), group.objects.get((address, ""), (0, 0))[0] + 1, inf)
        if len(group.crashes) == REPEATED and (span_s := now - group.crashes[0]) <= WINDOW_S:
            group.until = max(group.until, now + min(max(QUIET_S, 2 * span_s), WINDOW_S))

    def dropped(self, address: Address, reason: str, failure: Failure, now: float) -> None:
        """A state of an object was dropped."""
        self.crashed(DROP, address, reason, failure, now)
        self._group(DROP, address, reason, failure, now).until = now + WINDOW_S

    def stuck(
        self,
        kind: str,
        address: Address,
        method: str,
        name: str,
        failure: Failure,
        tries: int,
        now: float,
        until: float,
    ) -> None:
        """The work of an object that has this `name` has failed `tries` times in a row."""
        group = self._group(kind, address, method, failure, now)
        if failure.where or failure.text != group.failure.text:
            group.failure = failure
        group.note((address, name), tries, until)

    def ended(self, kind: str, address: Address, method: str, name: str) -> None:
        """That work is done, or is no longer wanted."""
        if (group := self.groups.get((kind, self._class_of(address[0]), method))) is not None:
            group.objects.pop((address, name), None)

    def troubles(self, now: float, wall: float) -> list[Trouble]:
        """Forget what is over, and return the troubles. `wall` is the time of day."""
        for key, group in list(self.groups.items()):
            if not group.crashes:
                group.objects = {one: facts for one, facts in group.objects.items() if facts[1] > now}
                group.left_out *= now < group.until
            if group.is_over(now):
                del self.groups[key]
        return [_trouble(key, one, wall - now) for key, one in self.groups.items() if one.is_trouble(now)]

    def _group(self, kind: str, address: Address, method: str, failure: Failure, now: float) -> _Group:
        key = kind, self._class_of(address[0]), method
        group = self.groups.get(key)
        if group is None or (group.crashes and group.is_over(now)):
            if group is None and len(self.groups) >= GROUPS_LIMIT:
                least, _ = min(self.groups.items(), key=lambda one: (one[1].is_trouble(now), one[1].at))
                del self.groups[least]
            group = self.groups[key] = _Group(now, now, failure)
        group.at = now
        return group


def _trouble(key: tuple[str, str, str], group: _Group, to_wall_s: float) -> Trouble:
    addresses = list(dict.fromkeys(address for address, _ in reversed(group.objects)))
    entities = any(map(_is_entity, addresses[:1]))
    names = (one[1] or one[0] for one in addresses if _is_entity(one) == entities)
    failures = sum(count for count, _ in group.objects.values()) + group.left_out
    counts = max(1, len(addresses)), bool(group.left_out), failures
    times = group.since + to_wall_s, group.at + to_wall_s
    return Trouble(*key, list(islice(names, EXAMPLES)), entities, *counts, *times, *group.failure)


def _is_entity(address: Address) -> bool:
    return bool(address[1]) and not holds_singletons(address[0])
