"""Decides which classes cannot work on this node, for example because a mount or a secret is missing. Pure.

The objects of a partition cannot move by themselves, and one bad key must not move its neighbours. So a class is *unfit* here only if
`TRIES` different keys have failed, none has started well in between, and fewer than those still run.

The member record lists such a class, and its shards go to other nodes. After a while, the node is tried again, with the delays of
`placement/exclusions.py`. The class stays in doubt until one of its objects starts well here.
"""

from collections import Counter
from dataclasses import dataclass, field

from quorate.core import backoff_s
from quorate.registry.placement.exclusions import FIRST_S, FORGET_S, LONGEST_S, TRIES

KEYS_LIMIT = 1000  # so many failed keys suffice, however many others run


@dataclass(slots=True)
class _Failing:
    keys: set[bytes] = field(default_factory=set)
    exclusions: int = 0
    until: float = float("-inf")


class Fitness:
    """A class is given by the name that the store has for it. `active` counts its entities and partitioned singletons on this node."""

    def __init__(self) -> None:
        self.active: Counter[type] = Counter()
        self.in_doubt: dict[str, None] = {}
        self._failing: dict[str, _Failing] = {}

    def failed(self, kind: str, key: bytes, others: int, now: float) -> bool:
        """An object has failed to start, while `others` of its class are active. Returns whether that makes the class unfit."""
        failing = self._failing.setdefault(kind, _Failing())
        if now < failing.until:
            return False
        failing.keys.add(key)
        if len(failing.keys) < min(max(TRIES, others + 1), KEYS_LIMIT):
            return False
        if now > failing.until + FORGET_S:
            failing.exclusions = 0
        failing.until = now + backoff_s(failing.exclusions, FIRST_S, LONGEST_S)
        failing.exclusions += 1
        failing.keys.clear()
        self.in_doubt[kind] = None
        return True

    def started_well(self, kind: str, now: float) -> None:
        if (failing := self._failing.get(kind)) is not None:
            failing.keys.clear()
            failing.until = min(failing.until, now)
            self.in_doubt.pop(kind, None)

    def unfit(self, now: float) -> frozenset[str]:
        return frozenset(kind for kind in self.in_doubt if now < self._failing[kind].until)
