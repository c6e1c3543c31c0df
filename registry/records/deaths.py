"""Decides when a shard is held back, because its nodes die soon after its start. Pure.

A start that ends its process, as a lack of memory does, cannot report that. Without a limit, it would kill one node after another.
So the node that takes a lost shard over notes the loss in the shard's history, which it writes anyway. Other starts note nothing.

* A loss begins a row. The next one continues the row only if it comes soon after the takeover.
* A node that is a member again without a restart was only cut off, so that loss does not count.
* From `HELD_AFTER` deaths on, the shard waits before each start, three times as long after each further death.
  If it lives for some seconds each time, it does less harm, and may be the target of a fault run. Then the wait grows slowly.
* Its neighbours have died as often. So each waits for a different time, and goes to a node of its own choice. A killer lives about equally
  long each time. If a shard that was held back has lived longer than usual, another one is to blame, and its delay does not grow.
* A version of the application that is new to the row may be the fix. So it gets one start without a wait.

Times are those of the wall clocks of different nodes. A wrong clock can only make a shard wait needlessly, or not at all.
"""

from collections.abc import Callable, Iterable
from typing import NamedTuple

from quorate.hashing import hash64

HELD_AFTER = 3
FIRST_S = 4.5  # the longest wait after the third death
LONGEST_S = 600.0
GROWTH, SLOW_GROWTH = 3, 1.25
MARGIN_S = 1.0  # by which the lives of a killer may differ
KEPT = 25  # deaths in a row; the delay has stopped growing by then


class Death(NamedTuple):
    """The session of `node` has ended while it had the ownership `fence`."""

    node: str
    fence: int


class Row(NamedTuple):
    """The deaths in a row of a shard's owners. `at` is the time of the last death, or of the takeover if one has followed.

    `usual_s` is the shortest time from a takeover until the next death was noticed, before the shard was held back. Each death
    that does not count raises it, so that a killer with changing lives is excused only a few times.

    `versions` are those of the application on the nodes that have taken the shard over. A release before 0.8.0 drops them.
    """

    deaths: tuple[Death, ...] = ()
    at: float = 0.0
    usual_s: float = 0.0
    versions: tuple[str, ...] = ()

    def after(self, death: Death, now: float, soon_s: float) -> "Row":
        """The row with the loss of the last owner, which it may contain already."""
        if death in self.deaths:
            return self
        lived_s = now - self.at
        if not self.deaths or lived_s > soon_s:
            return Row((death,), now)
        if len(self.deaths) < HELD_AFTER:
            usual_s = lived_s if len(self.deaths) == 1 else min(self.usual_s, lived_s)
            return Row((*self.deaths, death), now, usual_s, self.versions)
        if lived_s > self.usual_s + MARGIN_S:
            return Row((*self.deaths[:-1], death), now, (self.usual_s + lived_s) / 2, self.versions)
        return Row((*self.deaths, death)[-KEPT:], now, self.usual_s, self.versions)

    def taken_over(self, now: float, version: str) -> "Row":
        others = [one for one in self.versions if one != version]
        return self._replace(at=now, versions=(*others, version)[-KEPT:])

    def is_new(self, version: str) -> bool:
        """Whether the shard is known not to have died on this version."""
        return bool(self.versions) and version not in self.versions

    def without(self, has_survived: Callable[[Death], bool]) -> "Row":
        return self._replace(deaths=tuple(one for one in self.deaths if not has_survived(one)))

    def wait_s(self, name: bytes, now: float, quick_s: float) -> float:
        """For how much longer the shard is held back. A death right at its start is noticed within `quick_s`."""
        count = len(self.deaths)
        if count < HELD_AFTER:
            return 0.0
        part = 0.25 + 0.75 * (hash64(b"%d %s" % (count, name)) % 1000) / 1000
        growth = GROWTH if self.usual_s <= quick_s else SLOW_GROWTH
        delay_s = part * min(FIRST_S * growth ** (count - HELD_AFTER), LONGEST_S)
        left_s = self.at + delay_s - now
        return max(0.0, left_s) if left_s <= delay_s + MARGIN_S else 0.0


NO_DEATHS = Row()


def scattered(name: bytes, deaths: int, nodes: Iterable[str]) -> str | None:
    """The node for the next start of a shard that is held back. It is unrelated to that of the last start, and of other shards."""
    return max(nodes, key=lambda node: hash64(b"%d %s %s" % (deaths, name, node.encode())), default=None)
