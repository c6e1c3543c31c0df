"""What the coordination store records about stored states.

sd/<name>  `Stored`
sk/<name>  the fence of a recent write that a database has confirmed; or empty
sb/        the id by which a database knows this cluster, unless the cluster has a log
sb/states  [name, address, session of the writer] of the cluster's state store; see `setting.py`
sb/copy    the original of this log uses that state store; see `lineage.py`
sb/challenge  empty; see `challenge.py`
"""

from dataclasses import dataclass

from quorate.consensus import KeyValue
from quorate.core import pack, unpack

from .port import Fence

CLUSTER_ID = b"sb/"
SETTING = b"sb/states"
IS_COPY = b"sb/copy"
CHALLENGE = b"sb/challenge"


@dataclass(frozen=True, slots=True)
class Stored:
    """Says that a singleton or partition has stored something. `store` is the name of the state store, once it has used one.

    With `only_read`, it has found a state there, but has not begun its era. The record outlives a removed singleton, until its
    states and reminders are deleted.
    """

    era: int = 0
    store: str = ""
    only_read: bool = False

    def encode(self) -> bytes:
        return pack([self.era, self.store, self.only_read])

    @classmethod
    def decode(cls, item: KeyValue | None) -> "Stored":
        return cls() if item is None else cls(*unpack(item.value)[:3])


def fence_in(item: KeyValue | None) -> Fence | None:
    return Fence.parse(item.value.decode()) if item and item.value else None
