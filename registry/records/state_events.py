"""What has lately happened on this node to states that were not saved: parked, merged or dropped. Pure, and for operators only.

It is kept in memory, and its size is bounded. Times are seconds since 1970.
"""

from collections import Counter, deque
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from .failures import Address
from .troubles import EXAMPLES

EVENTS_LIMIT = 1000
BURSTS_LIMIT = 20
BURST_S = 10.0  # for which similar events are counted together


class Step(StrEnum):
    PARKED = "parked"  # on this node
    QUEUED = "queued"  # in the store, for `reconcile`
    RESTORED = "restored"  # for `take_over`
    MERGED = "merged"
    UNMERGED = "unmerged"  # a merge has failed
    DROPPED = "dropped"


class Drop(StrEnum):
    """Why a state is dropped. The values are labels of a metric, and are stored in the record of drops.

    `CRASH`, `EXIT` and `HAND_OVER` need a memory that is ahead of its copy. So they occur only with `copy_every_s`, or in a
    `Durable` with `hand_over`. A node of 0.7.0 reports them for any class with `hand_over`.
    """

    CRASH = "crash"
    EXIT = "exit"
    HAND_OVER = "hand_over"
    UNSAVABLE = "unsavable"
    NO_RECONCILE = "no_reconcile"
    NO_BASE = "no_base"
    SET_ASIDE = "set_aside"
    EXPIRED = "expired"
    NO_DISK = "no_disk"


WHY_DROPPED = {
    Drop.CRASH: "the object has crashed between two copies of its state",
    Drop.EXIT: "the object has exited between two copies of its state",
    Drop.HAND_OVER: "the object was stopped in the middle of its work, or hand_over has failed",
    Drop.UNSAVABLE: "the state is too large or cannot be encoded",
    Drop.NO_RECONCILE: "the class has no reconcile",
    Drop.NO_BASE: "the base for a merge is not known",
    Drop.SET_ASIDE: "no owner has taken the parked state",
    Drop.EXPIRED: "the node of an earlier owner has been away for too long",
    Drop.NO_DISK: "its node has stopped without a data directory",
}


class StateEvent(NamedTuple):
    """`why` quotes neither a name nor a state."""

    at: float
    address: Address
    step: Step
    why: str


@dataclass(slots=True)
class Burst:
    """`count` events like the `first`, and the names of their first objects."""

    first: StateEvent
    count: int = 0
    names: list[bytes] = field(default_factory=list)

    def takes(self, event: StateEvent) -> bool:
        is_alike = (event.step, event.why) == (self.first.step, self.first.why)
        return is_alike and 0 <= event.at - self.first.at < BURST_S


class StateEvents:
    def __init__(self) -> None:
        self.count = 0  # since the node was opened
        self.drops: Counter[Drop] = Counter()  # likewise
        self.bursts: deque[Burst] = deque(maxlen=BURSTS_LIMIT)
        self._latest: deque[StateEvent] = deque(maxlen=EVENTS_LIMIT)

    def add(self, event: StateEvent) -> None:
        self.count += 1
        self._latest.append(event)
        burst = next((one for one in reversed(self.bursts) if one.takes(event)), None)
        if burst is None:
            burst = Burst(event)
            self.bursts.append(burst)
        burst.count += 1
        name = event.address[1] or event.address[0]
        if len(burst.names) < EXAMPLES and name not in burst.names:
            burst.names.append(name)

    def add_drop(self, at: float, address: Address, reason: Drop) -> None:
        self.drops[reason] += 1
        self.add(StateEvent(at, address, Step.DROPPED, WHY_DROPPED[reason]))

    def of(self, address: Address) -> list[StateEvent]:
        """Those of one object and of its whole shard, the oldest first."""
        return [one for one in self._latest if one.address in (address, (address[0], b""))]
