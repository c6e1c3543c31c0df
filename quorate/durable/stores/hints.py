"""Hints: what a partition stores about the times at which its entities have something to do. Pure.

A state that has something due says when in its part `DUE`. Entities run only on demand, so their partition keeps an index of these
parts: the *front*, a state of its own with a hint for each key. It has the empty key, which no release lists as an entity.
Far hints leave the front for pages (`due/pages.py`).

Invariant: if a stored state has the part `DUE`, a hint for its key is stored, and is not later. So a hint is made earlier with the
state, or before it. It is made later, or deleted, at any time after the state.

The part `EXPIRY` says when kept replies have to go, which starts no entity. It has a hint of its own, under `EXPIRING` and the key.
"""

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Protocol

from .port import Changes

DUE = b"\0due"
EXPIRY = b"\0expiry"
EXPIRING = b"\0page1" + bytes(16)
HINTED = ((DUE, b""), (EXPIRY, EXPIRING))  # each part, and what precedes the key in the name of its hint
FRONT = b""
FLUSH: Changes = {b"\0": None}  # changes nothing; a save of this in the front takes the `wanted` hints along
RESTORED = (
    b"restored"  # in the record `HAS_HINTS`: the partition may have hints that the coordination store lacks
)
FLUSHED = 100  # hints in one write


def earlier(one: bytes | None, other: bytes | None) -> bytes | None:
    """Of two encoded hints. None is never."""
    return min(one, other) if one and other else one or other


class Watcher(Protocol):
    """Is told what an owner learns of the times of its objects."""

    def saw(self, key: bytes, due: bytes | None) -> None:
        """A load or a write has shown the part `DUE` of a stored state."""

    def found(self, keys: Iterable[bytes]) -> None:
        """The front may have new hints for these keys."""

    def open(self) -> None:
        """The store may have hints that this owner does not know."""


class Front:
    """What one ownership knows of the front, which it has read under the claim number `claim`.

    The store certainly has the hints `stored`. Those in `wanted` are still to be written, and that is safe at any time.
    """

    __slots__ = ("claim", "stored", "wanted")

    def __init__(self, claim: int, stored: dict[bytes, bytes]) -> None:
        self.claim = claim
        self.stored = stored
        self.wanted: dict[bytes, bytes | None] = {}

    def before(self, states: Mapping[bytes, Changes]) -> Changes:
        """The changes of the front that have to be written with these changes of states, or before them."""
        hints: dict[bytes, bytes | None] = {}
        for entity, changes in states.items():
            for part, prefix in HINTED:
                if part in changes and (due := changes[part]):
                    stored = self.stored.get(key := prefix + entity)
                    hint = self.wanted[key] = min(due, stored or due, self.wanted.get(key) or due)
                    if hint != stored:
                        hints[key] = hint
        if FRONT in states:
            hints.update(islice(self.wanted.items(), FLUSHED))
        for key in hints:
            self.stored.pop(key, None)  # in doubt, until it is `written`
        return hints

    def written(self, hints: Changes) -> None:
        for key, hint in hints.items():
            if hint is not None:
                self.stored[key] = hint
            if key in self.wanted and self.wanted[key] == hint:
                del self.wanted[key]

    def follow(self, key: bytes, due: bytes | None) -> None:
        """The store has confirmed the part `DUE` of a state. If its hint is in the front, have it say the same."""
        if due is not None and self.stored.get(key) == due:
            self.wanted.pop(key, None)
        elif key in self.stored or key in self.wanted:
            self.wanted[key] = due

    def add(self, key: bytes, hint: bytes) -> None:
        """Have the front get a hint that is not later than this one."""
        present = self.wanted.get(key, self.stored.get(key))
        if present is None or hint < present:
            self.wanted[key] = hint

    def remove(self, key: bytes, hint: bytes) -> bool:
        """Have a hint deleted that is stored elsewhere, or needless. Returns False if it has changed meanwhile, and stays."""
        unchanged = self.stored.get(key) == hint and key not in self.wanted
        if unchanged:
            self.wanted[key] = None
        return unchanged
