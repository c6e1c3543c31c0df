"""Decides what cannot work on this node, for example because a mount or a secret is missing. Pure.

The objects of a partition cannot move by themselves, and bad keys must not move their neighbours. So a class is *unfit* here only if
`TRIES` different keys have failed, none has started well in between, and none runs. A key that fails elsewhere too does not count.
The member record lists such a class, and its shards go to other nodes.

Nothing may come back to prove a verdict wrong. So each ends by itself, after the delays of `placement/exclusions.py`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from quorate.core import backoff_s
from quorate.registry.placement.exclusions import FIRST_S, FORGET_S, LONGEST_S, TRIES

KEYS_LIMIT = 1000  # of a class, that are remembered as bad
LOOKED_AT = 100  # singletons that have failed here


@dataclass(slots=True)
class _Verdict:
    count: int = 0
    until: float = float("-inf")

    def begin(self, now: float) -> None:
        if now > self.until + FORGET_S:
            self.count = 0
        self.until = now + backoff_s(self.count, FIRST_S, LONGEST_S)
        self.count += 1


@dataclass(slots=True)
class _Class(_Verdict):
    keys: set[bytes] = field(default_factory=set)  # that have failed since the last verdict
    grounds: frozenset[bytes] = frozenset()  # the keys that led to that
    bad: set[bytes] = field(default_factory=set)  # that fail elsewhere too


@dataclass(slots=True)
class _Singleton(_Verdict):
    tries: int = 0


class Fitness:
    """A class is given by the name that the store has for it. `running` counts its entities and partitioned singletons on this node."""

    def __init__(self) -> None:
        self.running: Counter[type] = Counter()
        self._starting: set[object] = set()
        self._classes: dict[str, _Class] = {}
        self._singletons: dict[bytes, _Singleton] = {}  # the latest to fail is at the end

    def starts(self, activation: object) -> None:
        self._starting.add(activation)

    def began(self, activation: object, cls: type) -> None:
        if activation in self._starting:
            self._starting.remove(activation)
            self.running[cls] += 1

    def gone(self, activation: object, cls: type) -> None:
        if activation in self._starting:
            self._starting.remove(activation)
        else:
            self.running[cls] -= 1

    def failed(self, kind: str, key: bytes, others: int, now: float) -> bool:
        """An object has failed to start, while `others` of its class run. Returns whether that makes the class unfit."""
        one = self._classes.setdefault(kind, _Class())
        if now < one.until or key in one.bad:
            return False
        if len(one.keys) < TRIES:
            one.keys.add(key)
        if others or len(one.keys) < TRIES:
            return False
        one.begin(now)
        one.grounds, one.keys = frozenset(one.keys), set()
        return True

    def started_well(self, kind: str, key: bytes, now: float) -> None:
        if (one := self._classes.get(kind)) is not None:
            one.keys.clear()
            one.bad.discard(key)
            one.until = min(one.until, now)

    def fail_elsewhere(self, kind: str, keys: Iterable[bytes], now: float) -> None:
        """These keys of an unfit class do not start on another node either."""
        one = self._classes[kind]
        if excused := one.grounds.intersection(keys):
            if len(one.bad) >= KEYS_LIMIT:
                one.bad.clear()
            one.bad |= excused
            one.until = now

    def unfit(self, now: float) -> dict[str, frozenset[bytes]]:
        """The classes, each with the keys that have made it unfit."""
        return {kind: one.grounds for kind, one in self._classes.items() if now < one.until}

    def singleton_failed(self, name: bytes, now: float) -> None:
        one = self._singletons[name] = self._singletons.pop(name, _Singleton())
        one.tries += 1
        if one.tries >= TRIES and now >= one.until:
            one.begin(now)

    def forget_singleton(self, name: bytes) -> None:
        self._singletons.pop(name, None)

    def unfit_singletons(self, now: float) -> Iterator[bytes]:
        latest = islice(reversed(self._singletons.items()), LOOKED_AT)
        return (name for name, one in latest if now < one.until)
