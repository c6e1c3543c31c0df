"""Decides what becomes of the states that earlier owners of a shard have left: pure.

An owner that loses its session, or that dies, may leave a state that no later owner has received. It is parked on its node, and the store
lists it as missing (`History`). Before an owner starts, it asks the nodes on that list. While it runs, they offer what they have; it
begins again with that, or merges it. Owners remove from the list what they have received, and only then does a node delete its copy.

So a parked state counts at most once, and is deleted only after it was taken in. What cannot be taken in is set aside.
`outlook` alone says whether a listed state can still come. If not, the owner deletes its entry.

An owner that begins with a state that is too large for the store parks it first, as the *interim* state of its own ownership. If it
dies, that is what it has left. Its node offers it only if the list shows that no checkpoint of that ownership has followed.

`Custody` is the side of an owner, and `tenure.py` its shell. It leaves the choice between a restart and a merge to
`shards/reconciliation.py`. The functions below it are the side of a node that has such states, and `keeper.py` is their shell.
"""

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf

from quorate.core.goals import reachable
from quorate.registry.records.members import Member
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer, StateTransfer
from quorate.registry.singletons.shards.reconciliation import (
    NOT_KNOWN,
    Common,
    Leftover,
    Merge,
    NoBase,
    Restart,
    decide,
)

# How long a state waits for that of a later owner, which may contain it: its node is away, or back.
AWAY_S, BACK_S = 20.0, 1.0
OVERLAP = "this state contains an earlier one that the owner may have too, and it is not known what they have in common"

Found = StateTransfer | ParkedStateOffer


class Outlook(Enum):
    """Where a state that the store lists as missing may be."""

    ON_NODE = auto()
    IN_STORE = auto()
    OVERDUE = auto()  # on a node that has been away for too long to wait for it. It can come until it expires
    LOST = auto()  # its node has none, but cannot tell whether it had one
    NEVER_EXISTED = auto()  # its ownership has ended without unsaved changes

    @property
    def can_come(self) -> bool:
        return self not in (Outlook.LOST, Outlook.NEVER_EXISTED)

    @property
    def is_awaited(self) -> bool:
        """Whether other work may be postponed for it."""
        return self in (Outlook.ON_NODE, Outlook.IN_STORE)


def outlook(
    state: Missing,
    member: Member | None,
    *,
    is_here: bool | None,
    is_away: bool,
    is_deposited: Callable[[], bool],
) -> Outlook:
    """Whether a missing state can still come.

    `member` is the record of its node, which `is_away` if it has had none for too long. That node knows best whether the state
    `is_here`; for all others, this is None. A node that has nothing may have left the state in the store, in an earlier life.
    """
    says_nothing = member is not None and state.fence < member.nothing_before
    has_nothing = says_nothing if is_here is None else not is_here
    if not (has_nothing or is_away):
        return Outlook.ON_NODE
    if is_deposited():
        return Outlook.IN_STORE
    if not has_nothing:
        return Outlook.OVERDUE
    knows_all = member is not None and 0 < member.since <= state.fence
    return Outlook.NEVER_EXISTED if knows_all else Outlook.LOST


def without_void(history: History, outlook_of: Callable[[Missing], Outlook]) -> History:
    """The history without the states that never existed. Any other entry may stand for a copy, so only an owner that runs deletes it."""
    void = [one.fence for one in history.missing if outlook_of(one) is Outlook.NEVER_EXISTED]
    return history.without(void) if void else history


@dataclass(frozen=True, slots=True)
class Wait:
    """Do nothing with the offer, which will be repeated."""


@dataclass(frozen=True, slots=True)
class Refuse:
    """The state cannot be merged before those of the ownerships `first`, if at all: ask for these."""

    first: tuple[int, ...]


@dataclass(slots=True, eq=False)
class Custody:
    """Which earlier states one ownership has.

    `holds` are the fences of the ownerships whose states it contains. `shared` is what it has in common with a later owner that also
    has them, until the store certainly knows that this one does. `began` is the revision of the checkpoint that it started from, or None
    if it started from a later state.
    """

    none: bytes  # the state None, encoded
    parks: bool  # the class has `hand_over`
    reconciles: bool
    alone: bool  # otherwise the shard is a partition, in whose state each object has its own base
    began: int | None = None
    expired: tuple[int, ...] = ()  # the ownerships whose states it has given up
    holds: tuple[int, ...] = ()
    shared: bytes | None = None
    _merging: tuple[ParkedStateOffer, ...] = ()
    _postponed: dict[int, float] = field(default_factory=dict)  # by fence: since when its offer has waited

    # The start

    def may_begin_with(self, offer: ParkedStateOffer, missing: Missing, history: History) -> bool:
        """Whether an unused owner can take this state over. Otherwise even that one has to merge it.

        It replaces the checkpoint only if it was based on that one, or on a later one that a database has lost, and has no half of a
        message. Also, a later state that is still missing may contain a part of this one, which would then count twice.
        A class without `reconcile` counts nothing twice.
        """
        blank = not self.parks and offer.state == self.none  # left by an earlier version, and no deletion
        if offer.interrupted or offer.revision < missing.base or blank:
            return False
        shared = [fence for fence in offer.holds if fence in missing.before]
        later = any(one.fence > offer.fence for one in history.missing)
        return not (self.reconciles and later and not all(map(history.lacks, shared)))

    def begin(self, found: Found | None, revision: int, history: History) -> None:
        """It begins with a state that was sent here, or else with the checkpoint of this revision."""
        self.began = revision if found is None else found.began if isinstance(found, StateTransfer) else None
        if found is not None and history.find(found.fence) is not None:
            self._take(held_by(found), found.state)

    def awaits_state(self, history: History, *, used: bool) -> bool:
        """Whether an earlier state is missing and this ownership is unused. Then its own state must not replace that one."""
        return not used and self.began is not None and bool(history.without(self.holds).missing)

    # Offers

    def offered(
        self, offer: ParkedStateOffer, history: History, now: float, members: Container[str], *, used: bool
    ) -> Wait | Refuse | Restart | Merge:
        """A node offers a state. `members` are the nodes with a session. After a `Merge`: `merged` or `not_merged`."""
        missing = history.find(offer.fence)
        if missing is None or offer.fence in self.expired or offer.fence in self.holds:
            return Wait()  # its node will see in the store what has become of it
        if any(map(self.merging, held_by(offer))):
            return Wait()  # what is left to merge depends on whether that succeeds
        # Later owners may have taken the state in without recording that. Then they offer one that contains it.
        if later := [
            one.node for one in history.missing if offer.fence in one.before and one.node != offer.node
        ]:
            reachable("custody: an offer waits for a later state that may contain it")
            since = self._postponed.setdefault(offer.fence, now)
            if now - since < (BACK_S if all(node in members for node in later) else AWAY_S):
                return Wait()
        left, common = _leftover(offer, missing), list[Common]()
        earlier = [fence for fence in offer.holds if fence in missing.before]
        lacking = tuple([fence for fence in earlier if not self._has(fence, history)])
        if len(lacking) < len(earlier):
            reachable("custody: an offered state contains one that the owner has")
            # The owner must have all that `shared` contains. A forgotten state may never have been taken in.
            certain = all(fence in self.holds or history.knows(fence) for fence in earlier)
            common.append(
                Common(left.last_checkpoint, offer.shared if certain and not lacking else NOT_KNOWN)
            )
        unused = not used and self.began == missing.base
        decision = decide(left, common, may_replace=unused and self.may_begin_with(offer, missing, history))
        if isinstance(decision, NoBase):
            if self.alone:
                return Refuse(lacking)
            decision = Merge(None)
        if isinstance(decision, Merge):
            self._merging += (offer,)
        return decision

    def inherit(self, offers: Iterable[ParkedStateOffer]) -> None:
        """The last ownership has left these `unfinished`. They have had their wait for later states, and are merged first."""
        self._postponed |= dict.fromkeys((offer.fence for offer in offers), -inf)

    def unfinished(self) -> tuple[ParkedStateOffer, ...]:
        """The offers whose merges have neither succeeded nor failed."""
        return self._merging

    def merging(self, fence: int | None) -> ParkedStateOffer | None:
        """The offer that is being merged, if it has the state of this ownership."""
        return next((offer for offer in self._merging if fence in held_by(offer)), None)

    def unfinished_offer(self, fence: int) -> ParkedStateOffer | None:
        """That of exactly this ownership. A later one that contains its state needs a merge of its own."""
        return next((offer for offer in self._merging if offer.fence == fence), None)

    def merged(self, offer: ParkedStateOffer, history: History, revision: int | None) -> None:
        """The state is merged, while the checkpoint has this revision (None: that is in doubt).

        A later owner that also has it can tell what both have in common only if both states began with the same checkpoint. That is
        the whole state, unless an earlier one was its base: one of the two owners may lack that part.
        """
        self.not_merged(offer)
        missing, shared = history.find(offer.fence), NOT_KNOWN
        if missing is not None and missing.base == revision and self.shared is None:
            if not any(self._has(fence, history) for fence in offer.holds if fence in missing.before):
                shared = offer.state
            elif offer.state == offer.shared:  # it has added nothing
                shared = _leftover(offer, missing).last_checkpoint or self.none
        self._take(held_by(offer), shared)

    def not_merged(self, offer: ParkedStateOffer) -> None:
        """The state may be offered again."""
        self._merging = tuple([one for one in self._merging if one is not offer])

    def expire(
        self, history: History, outlook_of: Callable[[Missing], Outlook], worth_keeping: Container[int] = ()
    ) -> list[Missing]:
        """Give up the missing states that cannot come any more, or are overdue, and return them.

        If the class can merge them, the overdue states of the ownerships `worth_keeping` stay.
        An entry stays while a later one stays that may contain it, because the base of that one depends on it.
        """
        kept = worth_keeping if self.parks and self.reconciles else ()
        staying = [one for one in history.missing if outlook_of(one).is_awaited or one.fence in kept]
        needed = {fence for one in staying for fence in (one.fence, *one.before)}
        new = [one for one in history.missing if one.fence not in needed and one.fence not in self.expired]
        new = [one for one in new if one.fence not in self.holds and self.merging(one.fence) is None]
        self.expired += tuple([one.fence for one in new])
        return new

    # The store

    def writing(self, holds: Sequence[int]) -> bool:
        """A checkpoint that contains these is about to be written. Returns whether the store has to record them with it."""
        if self.shared is not None and len(holds) < len(self.holds):
            self.shared = NOT_KNOWN  # the next owner may begin with this checkpoint, which lacks a merge
        return self.shared is not None

    def recorded(self, holds: Sequence[int]) -> None:
        """The store knows that this owner has these."""
        if len(holds) == len(self.holds):  # otherwise it has taken in more since
            self.shared = None

    def renewed(self, fence: int, interim: bytes | None) -> None:
        """The ownership `fence` goes on under a new one, so the store lists its state as missing."""
        self._take([fence], self.shared if interim is None else interim)

    def _take(self, fences: Iterable[int], shared: bytes | None) -> None:
        if new := tuple([fence for fence in fences if fence not in self.holds]):
            self.holds, self.shared = self.holds + new, shared

    def _has(self, fence: int, history: History) -> bool:
        """Whether the state that this ownership left was taken in, here or by an earlier owner."""
        return fence in self.holds or not (history.lacks(fence) or fence in self.expired)


def _leftover(offer: ParkedStateOffer, missing: Missing) -> Leftover:
    return Leftover(offer.state, offer.checkpoint, offer.in_doubt, landed=missing.base > offer.revision)


def held_by(found: Found) -> tuple[int, ...]:
    """The fences of all ownerships whose states it contains."""
    return (found.fence, *found.holds) if isinstance(found, ParkedStateOffer) else (found.fence,)


def newer_states(history: History, saved_by: int) -> list[Missing]:
    """Those that may be later than a checkpoint of the ownership `saved_by`, the newest first."""
    return [one for one in reversed(history.missing) if one.fence >= saved_by]


def adds_nothing(parked: ParkedState, none: bytes, *, keeps_changes: bool) -> bool:
    """Whether the store has all that this state has. `none` is the state None, encoded.

    An owner may have taken back a change that is in a checkpoint in doubt, or in a merge of which the store does not know.
    """
    has_doubt = parked.in_doubt not in (None, parked.data)
    has_merge = bool(parked.holds) and parked.shared is not None
    return parked.data == (parked.checkpoint or none) and not (keeps_changes and (has_doubt or has_merge))


def after_release(history: History, parked: ParkedState, revision: int, unwritten: Container[int]) -> History:
    """The history when an ownership has ended with a parked state, and with the checkpoint of this revision.

    That state replaces those that it contains. But while it is `unwritten`, those stay listed that are on a disk.
    """
    listed = [fence for fence in parked.holds if fence not in unwritten] if parked.fence in unwritten else []
    before = tuple([one.fence for one in history.missing if one.fence in listed])
    left = Missing(parked.fence, parked.node, revision, before)
    return history.without([held for held in parked.holds if held not in before]).lacking(left)


class Fate(Enum):
    """What a node does with a state that is parked there."""

    KEEP = auto()
    OFFER = auto()
    DELETE = auto()
    SET_ASIDE = auto()


def fates(states: Sequence[ParkedState], history: History, in_hand: Callable[[int], bool]) -> list[Fate]:
    """`in_hand(fence)`: that ownership is ending on this node, so it may still leave a later state."""
    lacked = [one for one in states if history.lacks(one.fence) and not is_obsolete(one, history)]
    contained = {fence for one in lacked for fence in one.holds}

    def fate(one: ParkedState) -> Fate:
        if one.fence > history.fence:
            return Fate.KEEP  # this node's copy of the store is behind
        if not history.knows(one.fence):
            return Fate.SET_ASIDE
        if not history.lacks(one.fence) or is_obsolete(one, history):
            return Fate.DELETE
        return Fate.OFFER if is_last(one, history, in_hand) and one.fence not in contained else Fate.KEEP

    return [fate(one) for one in states]


def is_obsolete(parked: ParkedState, history: History) -> bool:
    """Whether this is an interim state, and its ownership has ended with a later checkpoint."""
    missing = history.find(parked.fence)
    return parked.interim and missing is not None and missing.base != parked.revision


def is_last(parked: ParkedState, history: History, in_hand: Callable[[int], bool]) -> bool:
    """Whether this is certainly the last state of its ownership."""
    listed = any((one.fence, one.base) == (parked.fence, parked.revision) for one in history.missing)
    return not parked.interim or (listed and not in_hand(parked.fence))


def may_become_checkpoint(parked: ParkedState, ended: History, saved_by: int, revision: int) -> bool:
    """Whether a state may replace the checkpoint of this revision, which the ownership `saved_by` wrote, while there is no owner."""
    latest = max([saved_by, *[one.fence for one in ended.missing]])
    current = parked.revision == revision and not parked.interrupted
    return current and latest == parked.fence and ended.lacks(latest)
