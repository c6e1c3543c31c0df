"""Who has owned each singleton, and why that changed, as far as this node has seen it. For operators only.

Nothing depends on it. It is kept in memory, and its size is bounded for each singleton.
"""

from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import NamedTuple

from quorate.consensus import Store
from quorate.core import Clock

from .keys import FAILURES, WANTS
from .members import Member, member_key
from .singleton_records import OwnerRecord, SingletonSpec

CHANGES_LIMIT = 16  # that are kept of one singleton


class Reason(StrEnum):
    """Why the owner of a singleton has changed. `{}` is the node that had it before."""

    EARLIER = "it ran there before this history begins"
    NEW = "it had no owner"
    PINNED = "an operator or the program pinned it there"
    DRAINED = "{} is draining"
    ISOLATED = "no other node can reach {}"
    UNFIT = "objects of its class do not start on {}"
    UNSUITED = "{} no longer meets its conditions"
    BALANCED = "the load was rebalanced"
    RENEWED = "a move was called off, so it continues with a new fence"
    LOST = "the session of {} ended"
    EXITED = "its process on {} ended: a crash, a restart or a stop"
    FAILED = "its start on {} failed"
    PAUSED = "it was paused"
    RESUMED = "it was resumed"
    REMOVED = "it was removed"


_UNPLANNED = (Reason.LOST, Reason.EXITED, Reason.FAILED)


class Change(NamedTuple):
    """From `at` on (seconds since 1970; 0: unknown), `node` is the owner (None: there is none). `before` was the last one.

    `restarts` counts the starts after a crash, a failed start or a lost node, up to this change.
    """

    at: float
    node: str | None
    fence: int
    reason: Reason
    before: str | None
    restarts: int


class Timeline:
    """The `changes` of all singletons and partitions that have an owner of their own, by name. The directory writes it."""

    def __init__(
        self, store: Store, clock: Clock, wants: Mapping[bytes, SingletonSpec], members: Mapping[str, Member]
    ) -> None:
        self.changes: dict[bytes, tuple[Change, ...]] = {}
        self.on_change: Callable[[bytes, Change], object] = lambda name, change: None
        self.on_referral: Callable[[Change], object] = lambda change: None  # corrects a first start
        self.on_member: Callable[[str, Member | None, Member | None], object] = lambda node, before, now: None
        self._firsts: dict[str, tuple[Change]] = {}  # by node
        self._store = store
        self._clock = clock
        self._wants = wants
        self._members = members

    def found(self, name: bytes, own: OwnerRecord | None) -> None:
        """This node has read an owner from before its own first session."""
        if own is None:
            self.changes.pop(name, None)
        else:
            self.changes[name] = (Change(0.0, own.node, own.fence, Reason.EARLIER, None, 0),)

    def owner_changed(self, name: bytes, before: OwnerRecord | None, own: OwnerRecord | None) -> None:
        earlier = self.changes.get(name, ())
        if own is not None and before is None and not earlier:
            self._first_owner(name, own)
            return
        last = earlier[-1] if earlier else None
        if own is not None and before is None and last is not None and last.node is not None:
            # The first owner has referred it, so this is still its first start.
            self.changes[name] = (Change(last.at, own.node, own.fence, Reason.NEW, None, 0),)
            self.on_referral(self.changes[name][0])
            return
        restarts = last.restarts if last is not None else 0
        if own is None:
            if before is None:
                return
            change = Change(self._clock.wall(), None, 0, self._why_ended(name, before), before.node, restarts)
        else:
            reason = self._why_moved(name, before, own) if before is not None else _why_begun(last)
            node = before.node if before is not None else last.before if last is not None else None
            change = Change(
                self._clock.wall(), own.node, own.fence, reason, node, restarts + (reason in _UNPLANNED)
            )
        if change.reason is Reason.REMOVED:
            self.changes.pop(name, None)
        else:
            self.changes[name] = (*earlier[1 - CHANGES_LIMIT :], change)
        self.on_change(name, change)

    def _first_owner(self, name: bytes, own: OwnerRecord) -> None:
        """Singletons that one transaction has given to one node share their changes."""
        first = self._firsts.get(own.node)
        if first is None or first[0].fence != own.fence:
            first = (Change(self._clock.wall(), own.node, own.fence, Reason.NEW, None, 0),)
            self._firsts = {node: one for node, one in self._firsts.items() if one[0].fence == own.fence}
            self._firsts[own.node] = first
        self.changes[name] = first
        self.on_change(name, first[0])

    def removed(self, name: bytes) -> None:
        """A singleton is no longer wanted."""
        self.changes.pop(name, None)

    def _why_ended(self, name: bytes, before: OwnerRecord) -> Reason:
        """The directory may not have applied the other keys of the same transaction yet, so this reads the store's copy."""
        if self._store.peek(WANTS + name).value is None:
            return Reason.REMOVED
        if (want := self._wants.get(name)) is not None and want.paused:
            return Reason.PAUSED
        if self._is_lost(before):
            return Reason.LOST
        if (member := self._members.get(before.node)) is not None and member.draining:
            return Reason.DRAINED
        return Reason.EXITED if self._store.peek(FAILURES + name).value is None else Reason.FAILED

    def _why_moved(self, name: bytes, before: OwnerRecord, own: OwnerRecord) -> Reason:
        if not own.after:  # this node has missed what happened in between
            return self._why_ended(name, before) if self._is_lost(before) else Reason.NEW
        if own.node == before.node:
            return Reason.RENEWED
        want, member = self._wants.get(name), self._members.get(before.node)
        if member is None or member.draining:
            return Reason.DRAINED
        if want is not None and member.gives_up(want.kind):
            return Reason.UNFIT if want.kind in member.unfit else Reason.ISOLATED
        if want is not None and want.pin == own.node:
            return Reason.PINNED
        return Reason.BALANCED if want is None or member.suits(want.kind, want.where) else Reason.UNSUITED

    def _is_lost(self, own: OwnerRecord) -> bool:
        record = self._store.peek(member_key(own.node)).value
        return record is None or record.session != own.session


def _why_begun(last: Change | None) -> Reason:
    if last is None:
        return Reason.NEW
    return Reason.RESUMED if last.reason is Reason.PAUSED else last.reason
