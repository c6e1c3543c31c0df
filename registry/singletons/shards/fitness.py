"""Decides what cannot work on this node, for example because a mount or a secret is missing. Pure.

The objects of a partition cannot move by themselves, so a whole class leaves a node that is *unfit* for it. But users send unknown
ids all day, and those fail anywhere. So a failed start counts in only two cases:

* The key is *known* to start: it has a saved state, or has started well here.
* The class has never started well here. Such a node has no healthy object to lose, so the class may leave it *on trial*, as if
  the node had not joined yet. `singletons/comparison.py` limits the number of such nodes.

A verdict needs `TRIES` such keys, no good start in between, and no object of the class that runs here. Nothing may come back to
prove it wrong, so it ends by itself, after the delays of `placement/exclusions.py`.

A *regression* is the finding that an older version starts what fails here. It lasts only while fresh failures confirm it: a good
start ends it, and so does a wait of `CONFIRM_S` after the node may be tried again, whatever has kept that try from happening.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice

from quorate.core import backoff_s
from quorate.hashing import hash64
from quorate.registry.placement.exclusions import FIRST_S, FORGET_S, LONGEST_S, TRIES
from quorate.registry.records.keys import decode_name
from quorate.registry.records.members import Starts

STARTED_LIMIT = 1000  # keys of a class that are remembered as known
FAILED_LIMIT = 16  # known keys of a class that are remembered as failed, and as many others
LOOKED_AT = 100  # singletons that have failed here
CONFIRM_S = 60.0  # for a shard to come, to fail, and to start on an older node again


def fingerprint(kind: str, key: bytes) -> int:
    """Stands for an object in member records."""
    return hash64(kind.encode() + b"/" + key)


@dataclass(slots=True)
class _Class:
    started: OrderedDict[bytes, None] = field(default_factory=OrderedDict)  # well; the latest is at the end
    known: set[bytes] = field(default_factory=set)  # that have failed since the last verdict or good start
    unknown: set[bytes] = field(default_factory=set)  # likewise
    refused: set[bytes] = field(default_factory=set)  # that have a saved state, until a good start
    grounds: frozenset[bytes] = frozenset()  # the keys of the last verdict, until a good start
    is_trial: bool = False  # too few of those are known
    verdicts: int = 0  # in a row
    until: float = float("-inf")  # the end of the last

    def failing(self) -> frozenset[bytes]:
        keys = self.known | self.unknown
        return self.grounds | keys if len(keys) >= TRIES else self.grounds


@dataclass(frozen=True, slots=True)
class Regression:
    what: str  # in words
    shards: frozenset[bytes]  # in which it has failed; this node asks for them to try again
    until: float  # when it may do so
    repeats: int = 0  # of a singleton's exclusion from this node


class Fitness:
    """A class is given by the name that the store has for it. `running` counts its entities and partitioned singletons on this node."""

    def __init__(self) -> None:
        self.running: Counter[str] = Counter()
        self.regressions: dict[str, Regression] = {}  # by class
        self._starting: set[object] = set()
        self._classes: defaultdict[str, _Class] = defaultdict(_Class)
        self._singletons: dict[bytes, int] = {}  # their failed starts; the latest to fail is at the end
        self._watched: frozenset[tuple[str, int]] = frozenset()  # the keys that fail on other nodes
        self._passed: set[tuple[str, int]] = set()  # those of them that have started well here since

    # What happens on this node

    def starts(self, activation: object) -> None:
        self._starting.add(activation)

    def began(self, activation: object, kind: str) -> None:
        if activation in self._starting:
            self._starting.remove(activation)
            self.running[kind] += 1

    def gone(self, activation: object, kind: str) -> None:
        if activation in self._starting:
            self._starting.remove(activation)
        else:
            self.running[kind] -= 1

    def failed(self, kind: str, key: bytes, now: float, *, has_state: bool) -> None:
        one = self._classes[kind]
        if has_state and len(one.refused) < TRIES:
            one.refused.add(key)
        is_known = has_state or key in one.started or (kind in self.regressions and key in one.grounds)
        keys = one.known if is_known else one.unknown
        if now >= one.until and (is_known or not one.started) and len(keys) < FAILED_LIMIT:
            keys.add(key)

    def started_well(self, kind: str, key: bytes, now: float) -> None:
        one = self._classes[kind]
        one.started[key] = None
        one.started.move_to_end(key)
        if len(one.started) > STARTED_LIMIT:
            one.started.popitem(last=False)
        if one.known or one.unknown or one.grounds:
            one.refused.clear()
            one.known.clear()
            one.unknown.clear()
            one.grounds = frozenset()
            self.end_verdict(kind, now)
        self.end_regression(kind)
        if self._watched and (entry := (kind, fingerprint(kind, key))) in self._watched:
            self._passed.add(entry)

    def singleton_failed(self, name: bytes) -> None:
        self._singletons[name] = self._singletons.pop(name, 0) + 1

    def forget_singleton(self, name: bytes) -> None:
        self._singletons.pop(name, None)

    def failing_singletons(self) -> list[bytes]:
        latest = islice(reversed(self._singletons.items()), LOOKED_AT)
        retried = {shard for one in self.regressions.values() for shard in one.shards}
        return [name for name, tries in latest if tries >= TRIES or name in retried]

    # Verdicts

    def suspects(self) -> list[str]:
        """The classes of which some keys have failed."""
        return [kind for kind, one in self._classes.items() if one.known or one.failing()]

    def judge(self, kind: str, now: float, *, allows_trial: bool) -> bool:
        """Begin a verdict that is due, or end a trial that is no longer allowed. Returns whether one has begun."""
        one = self._classes[kind]
        if one.is_trial and not allows_trial:
            self.end_verdict(kind, now)
        needed = 1 if kind in self.regressions else TRIES
        keys, is_trial = one.known | one.unknown, len(one.known) < needed
        if self.running[kind] or (is_trial and not (allows_trial and len(keys) >= TRIES)):
            return False
        if now > one.until + FORGET_S:
            one.verdicts = 0
        one.until = now + backoff_s(one.verdicts, FIRST_S, LONGEST_S)
        one.verdicts += 1
        one.grounds, one.is_trial = frozenset(keys), is_trial
        one.known.clear()
        one.unknown.clear()
        return True

    def end_verdict(self, kind: str, now: float) -> None:
        one = self._classes[kind]
        one.until = min(one.until, now)

    def unfit(self, now: float) -> Iterator[str]:
        return (kind for kind, one in self._classes.items() if now < one.until)

    def grounds(self, kind: str, now: float) -> frozenset[bytes]:
        """The keys of the last verdict, while that is fresh."""
        one = self._classes[kind]
        return one.grounds if now < one.until + CONFIRM_S else frozenset()

    def refuses_saved_states(self, kind: str) -> bool:
        """Whether several objects with a saved state have failed, and none of the class runs here, or has ever started well."""
        one = self._classes[kind]
        return len(one.refused) >= TRIES and not (one.is_trial or one.started or self.running[kind])

    # Regressions

    def class_regressed(self, kind: str, partitions: frozenset[bytes]) -> None:
        """An older version starts the `grounds` of the last verdict."""
        self.regressions[kind] = Regression(f"the class {kind}", partitions, self._classes[kind].until)

    def singleton_regressed(self, kind: str, name: bytes, now: float) -> None:
        """An older node runs one of the `failing_singletons`. The leader keeps it off this node as `Exclusions` says."""
        last = self.regressions.get(kind)
        repeats = last.repeats + 1 if last is not None and name in last.shards else 0
        until = now + backoff_s(repeats, FIRST_S, LONGEST_S)
        what = f"the singleton {decode_name(name)!r}"
        self.regressions[kind] = Regression(what, frozenset({name}), until, repeats)

    def end_regression(self, kind: str) -> None:
        if self.regressions.pop(kind, None) is not None:
            self._classes[kind].verdicts = 0  # so that another brief fault delays the deploy only briefly

    def end_unconfirmed(self, now: float) -> None:
        for kind in [kind for kind, one in self.regressions.items() if now >= one.until + CONFIRM_S]:
            self.end_regression(kind)

    # What the nodes tell each other

    def watch(self, failing_elsewhere: frozenset[tuple[str, int]]) -> None:
        self._watched = failing_elsewhere
        self._passed &= failing_elsewhere

    def report(self, now: float) -> Starts:
        """It is empty while no node has a suspect, so that a healthy cluster writes nothing."""
        failing = ((kind, key) for kind, one in self._classes.items() for key in one.failing())
        due = (one for one in self.regressions.values() if now >= one.until)
        return Starts(
            failing=frozenset((kind, fingerprint(kind, key)) for kind, key in failing),
            passed=frozenset(self._passed),
            retries=frozenset(shard for one in due for shard in one.shards),
        )
