"""The *layout*: the record that tells nodes where a move has put the cluster's states, and how far it is. Pure.

    SETTLED -> LISTING -> COPYING -> DELETING -> SETTLED
                            | ^         ^
                            v |         |
                         RETURNING -----+

LISTING    Each owner that only the database knows gets its record `Stored`.
COPYING    Owners go from `present` to `other`. An owner is in `other` if its record has the move's `number`.
RETURNING  The operator has turned the move around, so they go from `other` to `present`. A move that only fetches strays from
           the coordination store begins here.
DELETING   All owners are in `present`, and their copies in `other` are deleted.

Invariant: a transaction that gives an owner a state store, or another one, is guarded by the layout. So once all owners have arrived,
none can appear at the source.
"""

from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Any, NamedTuple

from quorate.consensus import KeyValue, Put
from quorate.core import pack, unpack

from .records import LAYOUT, Place, Stored

STEP_S = 10.0  # the limit of each step of a move
VOTERS_NAME = "the voters"  # of their state store

COORDINATION, TABLES, VOTERS = "coordination", "tables", "voters"  # the addresses that are no URLs
NEEDS_PASSWORD = " (with a password)"


class Phase(IntEnum):
    SETTLED = 0
    LISTING = 1
    COPYING = 2
    RETURNING = 3
    DELETING = 4


class Location(NamedTuple):
    """A state store. `address` is "" if it is unknown. If it ends in `NEEDS_PASSWORD`, each node needs a URL of its own.

    Nodes know the store as one of `places`.
    """

    address: str = ""
    places: tuple[Place, ...] = ()

    def __str__(self) -> str:
        return str(self.places[0] if self.places else self.address)

    @property
    def is_open_to_all(self) -> bool:
        return bool(self.address) and not self.address.endswith(NEEDS_PASSWORD)

    def is_of_kind(self, store: str) -> bool:
        return any(one.name == store for one in self.places)

    def plain(self) -> list[object]:
        return [self.address, [list(one) for one in self.places]]

    @staticmethod
    def parse(plain: Any) -> "Location":
        return Location(plain[0], tuple(Place(*one) for one in plain[1]))


NOWHERE = Location()


@dataclass(frozen=True, slots=True)
class Layout:
    """A node follows it if it has no `states`, or one of `outdated`. During a move, all nodes do.

    `logs` are the addresses under which the members knew their SQL store when the move began. A clone has another.
    """

    present: Location = NOWHERE
    other: Location = NOWHERE
    phase: Phase = Phase.SETTLED
    number: int = 0
    outdated: tuple[Place, ...] = ()
    logs: tuple[str, ...] = ()
    revision: int = 0  # of the record; 0 if there is none

    @property
    def moves(self) -> bool:
        return self.phase is not Phase.SETTLED

    @property
    def is_split(self) -> bool:
        """Whether both stores may be in use."""
        return self.phase in (Phase.COPYING, Phase.RETURNING)

    def has_left(self, store: str) -> bool:
        """Whether a move has emptied the store inside the cluster that has this name."""
        return not self.moves and Place(store) in self.outdated

    def ends(self) -> tuple[Location, Location]:
        """The source and the target."""
        leaves = self.phase in (Phase.LISTING, Phase.COPYING)
        return (self.present, self.other) if leaves else (self.other, self.present)

    def arrival(self) -> int:
        """`Stored.move` for an owner that arrives at the target now, or is new."""
        return self.number if self.phase is Phase.COPYING else 0

    def is_in_other(self, stored: Stored) -> bool:
        if not self.is_split:
            return False
        if self.other.address == COORDINATION and self.other.is_of_kind(stored.store):
            return True  # such a record may have no number
        return (stored.move if stored.store else self.arrival()) == self.number

    def has_to_move(self, stored: Stored) -> bool:
        return self.is_split and self.is_in_other(stored) != (self.phase is Phase.COPYING)

    def following(self) -> "Layout":
        """The layout after the work of this phase."""
        if self.phase is Phase.LISTING:
            return replace(self, phase=Phase.COPYING)
        if self.phase is Phase.DELETING:
            return replace(self, phase=Phase.SETTLED, other=NOWHERE)
        source, target = self.ends()
        outdated = dict.fromkeys(one for one in (*self.outdated, *source.places) if one not in target.places)
        return Layout(target, source, Phase.DELETING, self.number, tuple(outdated), self.logs)

    def turned(self) -> "Layout":
        """The layout that takes the states back to the source. It is too late for that in `DELETING`."""
        if self.is_split:
            return replace(self, phase=Phase.COPYING if self.phase is Phase.RETURNING else Phase.RETURNING)
        return replace(self, phase=Phase.RETURNING).following().following()

    def put(self) -> Put:
        outdated = [list(one) for one in self.outdated]
        fields = [self.present.plain(), self.other.plain(), int(self.phase), self.number, outdated]
        return Put(LAYOUT, pack([*fields, list(self.logs)]))

    @staticmethod
    def decode(item: KeyValue | None) -> "Layout":
        if item is None:
            return Layout()
        present, other, phase, number, outdated, *more = unpack(item.value)
        places = tuple(Place(*one) for one in outdated)
        ends, logs = (Location.parse(present), Location.parse(other)), tuple(more[0]) if more else ()
        return Layout(*ends, Phase(phase), number, places, logs, item.mod_revision)
