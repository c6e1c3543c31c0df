"""Decides what an owner does with a state that an earlier one has left. Pure, and the same for singletons and for objects in partitions.

The two record differently what was taken in, so each supplies the facts: `custody/machine.py` and `ledger.py`.

Each change counts once. A state replaces the checkpoint only if nothing would be lost by that. Otherwise `reconcile` adds what it has
beyond its *base*: its last checkpoint that has taken effect, and each earlier state in it that the owner gets in another way.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

NOT_KNOWN = b""  # no encoded state is empty


class Leftover(NamedTuple):
    """An encoded state. `checkpoint` is the last that the store has confirmed to its owner; a later one, `in_doubt`, may have `landed`."""

    state: bytes | None
    checkpoint: bytes | None
    in_doubt: bytes | None
    landed: bool

    @property
    def last_checkpoint(self) -> bytes | None:
        return self.in_doubt if self.landed else self.checkpoint


class Common(NamedTuple):
    """An earlier `state` that both owners have merged, and its own `base`."""

    base: bytes | None
    state: bytes | None


@dataclass(frozen=True, slots=True)
class Restart:
    """Nothing was done here, so begin again with the state."""


@dataclass(frozen=True, slots=True)
class Merge:
    """Merge what the state has beyond `base`, which may be nothing."""

    base: bytes | None


@dataclass(frozen=True, slots=True)
class NoBase:
    """It is not known what the state has in common with that of the owner, so it cannot be merged."""


def decide(left: Leftover, common: Sequence[Common], *, may_replace: bool) -> Restart | Merge | NoBase:
    """`may_replace`: the object is unused since the checkpoint on which the state is based, and the state has no half of a message."""
    base = left.last_checkpoint
    for one in common:
        base = one.state if one.base == base else NOT_KNOWN
    if may_replace and base != left.state:
        return Restart()
    return NoBase() if base == NOT_KNOWN else Merge(base)
