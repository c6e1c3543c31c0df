"""What the coordination store records about stored states.

sd/<name>  `Stored`
sk/<name>  the fence of a recent write that a database has confirmed; or empty
sb/        the id by which a database knows this cluster, unless the cluster has a log
sb/states  [name, address, session of the writer] of the cluster's state store; see `setting.py`
sb/copy    the original of this log uses that state store; see `lineage.py`
sb/challenge  empty; see `challenge.py`
sb/loss    empty; it is put when the state store has lost writes. See `singletons/loss_watch.py`
sb/ended   empty; it is put once for each loss, and ends all earlier claims. See `losses.py`
sb/layout  where a move has put the states, and its phase; see `layout.py`
sb/request, sb/answer/<node>  the check before a move, in their writers' sessions; see `move_request.py`
sb/progress/<node>  [revision of the layout, deleted owners, problem], in the node's session; see `mover.py`
"""

from dataclasses import dataclass
from typing import NamedTuple

from quorate.consensus import KeyValue
from quorate.core import pack, unpack
from quorate.registry.records.keys import STATE_STORE

from .port import Fence

CLUSTER_ID = STATE_STORE
SETTING = b"sb/states"
IS_COPY = b"sb/copy"
CHALLENGE = b"sb/challenge"
LOSS, ENDED = b"sb/loss", b"sb/ended"
LAYOUT = b"sb/layout"
REQUEST, ANSWERS, PROGRESS = b"sb/request", b"sb/answer/", b"sb/progress/"
MOVED_OUT = 2**63 - 1  # the ownership in the fence of an owner whose states a move has deleted


class Place(NamedTuple):
    """The name of a state store, and its address if it has one."""

    name: str
    where: str = ""

    def __str__(self) -> str:
        return self.where or self.name


@dataclass(frozen=True, slots=True)
class Stored:
    """Says that a singleton or partition has stored something. `store` is the name of the state store, once it has used one.

    With `only_read`, it has found a state there, but has not begun its era. The record outlives a removed singleton, until its
    states and reminders are deleted.

    `move` is the number of the move in which it came to that store. `copy_era` is the era of the last attempt to copy it.
    """

    era: int = 0
    store: str = ""
    only_read: bool = False
    move: int = 0
    copy_era: int = 0

    def is_in(self, store: str, last: Fence | None) -> bool:
        """Whether a state store with this name and this fence has the states."""
        return (
            store == self.store and last is not None and last.era >= self.era and last.ownership != MOVED_OUT
        )

    def emptied(self) -> "Stored":
        """The record once the states are deleted."""
        return Stored(max(self.era, self.copy_era))

    def encode(self) -> bytes:
        moved = [self.move, self.copy_era] if self.move or self.copy_era else []
        return pack([self.era, self.store, self.only_read, *moved])

    @classmethod
    def decode(cls, item: KeyValue | None) -> "Stored":
        return cls() if item is None else cls(*unpack(item.value)[:5])


def fence_in(item: KeyValue | None) -> Fence | None:
    return Fence.parse(item.value.decode()) if item and item.value else None
