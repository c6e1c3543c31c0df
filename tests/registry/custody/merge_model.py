"""The world of `model.py`, for a singleton with `reconcile`: its copy is saved in the background, and before and after each merge.

`Owner.state` is the copy. This stands in for `Copy`, whose real code `tests/explore/copy_world.py` searches. It also stands in for
`MergeMessage`, the grace, the marks, the deposits, and what `ShardOwner` passes from one ownership to the next. The private methods have
the names of those in the shells.
"""

from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any

from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer
from quorate.registry.singletons.custody import machine
from quorate.registry.singletons.custody.machine import Found, held_by
from tests.registry.custody.model import (
    LARGE,
    MERGED,
    NODES,
    OVERLAP,
    SMALL,
    Node,
    Owner,
    Part,
    World,
    changes,
    is_large,
)

# For `World.note`:
SAVES_FIRST = "a merge waits for the save of the copy"
UNDONE = "a merge stops, and leaves nothing"
IN_DOUBT = "an owner ends while the save of its merge is in doubt"
MARKED = "a merged state is too large for the store"
HALF = "a state is merged that 0.7.0 has parked in the middle of a message"
KEPT = "an object exits with a copy that is not saved"
ON_DISK = "a copy is written to the disk in a grace"
SURVIVES = "a node is killed in a grace, and keeps its copy"
WAITS = "a state waits for that of a marked ownership"
INHERITED = "an owner inherits an offer"
UNMARKED = "a node deletes the mark of a state that it does not have"
FETCHED = "an owner's node fetches a deposited state"
PRUNED = "an owner gives up a state that cannot come"


class Phase(Enum):
    """Of the merge of the first of `Owner.merges`."""

    SAVE = auto()
    RECONCILE = auto()
    MARK = auto()
    SAVE_MERGED = auto()


@dataclass(slots=True)
class Process:
    is_dirty: bool = False  # the store has not confirmed the copy
    is_saving: bool = False
    has_exited: bool = False
    phase: Phase | None = None
    merged: bytes | None = None  # the memory, from the end of `reconcile` until it is the copy


@dataclass(slots=True)
class Grace:
    is_paused: bool = True
    is_barred: bool = False  # the copy was parked, so no write begins
    before: ParkedState | None = None  # the interim state that it has replaced


class MergeWorld(World):
    WITHOUT_OWNER = (*World.WITHOUT_OWNER, "sweep", "restart")

    process = Part(None)
    grace = Part(None)
    marks = Part(frozenset())
    deposits = Part(())
    inherited = Part(())  # a node, and an offer for its next ownership
    stays = Part(None)  # the node that has released the singleton only to start it again
    members = Part(tuple((name, 1, 0) for name in NODES))

    # The start

    def acquire(self, name: str, answering: str = "") -> None:
        if self.owner is None:
            self.stays = None
            super().acquire(name, answering)
            me = self.owner
            offers = [offer for node, offer in self.inherited if node == name]
            me.custody.inherit(offers)
            offers += self._unmerged(me, name + answering)
            if me.started:
                self._started(me, offers)
            else:
                me.writes[0] = partial(MergeWorld._start, first=me.writes[0], offers=tuple(offers))

    def _begin(self, me: Owner, found: Found | None) -> None:
        self.process = Process()
        super()._begin(me, found)

    def _unmerged(self, me: Owner, answering: str) -> list[ParkedStateOffer]:
        missing = self._of(me.history).without(me.custody.holds).missing
        asked = [self.asked(one.node, one.fence) for one in missing if one.node in answering]
        offers = [one for one in asked if one is not None]
        contained = {fence for offer in offers for fence in offer.holds}
        return [one for one in offers if one.fence not in contained]

    def _start(self, me: Owner, outcome: str, first: Any, offers: tuple[ParkedStateOffer, ...]) -> bool:
        if not first(self, me, outcome):
            return False
        self._started(me, list(offers))
        return True

    def _started(self, me: Owner, offers: list[ParkedStateOffer]) -> None:
        if any(node == me.node for node, _ in self.inherited):
            self.note(INHERITED)
            self.inherited = tuple(one for one in self.inherited if one[0] != me.node)
        for offer in offers:
            self.offered(offer)

    # The copy

    def use(self, me: Owner, size: str = "") -> None:
        super().use(me, size)
        self.process.is_dirty = True

    def shrink(self, me: Owner) -> None:
        """A message makes a large state small."""
        me.used, me.state = True, SMALL + me.state[1:]
        self.process.is_dirty = True

    def save(self, me: Owner) -> None:
        """A background save begins."""
        if self.process.is_dirty and not self.process.is_saving:
            self.process.is_saving = True
            me.writes.append(partial(MergeWorld._secure_copy, data=me.state))

    def _secure_copy(self, me: Owner, outcome: str, data: bytes) -> bool:
        """Each attempt has the latest copy."""
        process = self.process
        process.is_saving = False
        if self._secure(me, outcome, data):
            process.is_dirty = data != me.state
        else:
            self.save(me)
        self._advance(me)
        return True

    def _secure(self, me: Owner, outcome: str, data: bytes) -> bool:
        last = self._interim(me) or me.last
        if data == (last.data or SMALL):
            return True
        if is_large(data):
            self._keep_interim(me, data)
            self.parts[me.node].write()
            return True
        return self._save(me, outcome, data)

    def _save(self, me: Owner, outcome: str, data: bytes) -> bool:
        self._checkpoint(me, outcome, data, me.custody.holds)
        return me.doubt is None

    def _advance(self, me: Owner) -> None:
        """Go on with what waits for the save of the copy."""
        process = self.process
        if process.is_dirty:
            if process.has_exited or process.phase in (Phase.SAVE, Phase.SAVE_MERGED):
                self.save(me)
        elif process.has_exited:
            self._release(me)
        elif process.phase is Phase.SAVE:
            process.phase = Phase.RECONCILE
        elif process.phase is Phase.SAVE_MERGED:
            self._done(me)

    # The steps of a merge

    def prepare(self, me: Owner) -> None:
        self.process.phase = Phase.SAVE
        if self.process.is_dirty:
            self.note(SAVES_FIRST)
        self._advance(me)

    def reconcile(self, me: Owner) -> None:
        """It adds what the parked state has beyond its base, and returns."""
        process, (offer, base) = self.process, me.merges[0]
        assert changes(base) <= changes(offer.state), "a state lacks its own base"
        added = changes(offer.state) - changes(base)
        assert added.isdisjoint(changes(me.state)), "a change counts twice"
        self.note(OVERLAP if set(offer.holds) & set(me.custody.holds) else MERGED)
        if offer.interrupted:
            self.note(HALF)
        size = LARGE if is_large(me.state) or is_large(offer.state) else SMALL
        process.merged = size + bytes(sorted(changes(me.state) | added))
        if is_large(process.merged):
            self.note(MARKED)
            process.phase = Phase.MARK
        else:
            process.phase = Phase.SAVE_MERGED
            self._hold(me)
            me.writes.append(MergeWorld._save_merged)

    def _save_merged(self, me: Owner, outcome: str) -> bool:
        merged = self.process.merged
        if outcome != "lost":
            self._had(me, merged)
        if is_saved := self._save(me, outcome, merged):
            self._has(me, merged)
            self._done(me)
        return is_saved

    def mark(self, me: Owner, outcome: str = "confirmed") -> None:
        """Once the store has confirmed the mark, the large state is the copy."""
        process = self.process
        if outcome != "lost":
            self.marks |= {me.fence}
        if outcome == "confirmed":
            self._hold(me)
            self._has(me, process.merged)
            process.phase, process.merged, process.is_dirty = Phase.SAVE_MERGED, None, True
            self._advance(me)

    def _offer(self, me: Owner) -> ParkedStateOffer:
        """The very object that `Custody` has, also in a copy of the owner."""
        offer = me.merges[0][0]
        return me.custody.unfinished_offer(offer.fence) or offer

    def _hold(self, me: Owner) -> None:
        me.custody.merged(self._offer(me), self._of(me.history), None if me.doubt else me.last.revision)

    def _done(self, me: Owner) -> None:
        if me.custody.shared is not None:
            me.writes.append(partial(World._record_held, holds=me.custody.holds))
        self.process.phase = self.process.merged = None
        me.merges.pop(0)

    def _dismiss(self, me: Owner, offer: ParkedStateOffer) -> None:
        me.writes.append(partial(MergeWorld._record_dismissed, fence=offer.fence))

    def _record_dismissed(self, me: Owner, outcome: str, fence: int) -> bool:
        offer = me.custody.merging(fence)
        fences = [one for one in held_by(offer) if one not in me.custody.holds]
        if done := self._put_history(me, outcome, self._of(me.history).without(fences)):
            me.custody.not_merged(offer)
        return done

    # A grace

    def pause(self, me: Owner) -> None:
        """The lease ends, and the session may still resume."""
        self.grace = grace = Grace()
        if self.process.is_dirty and me.started and not self._awaits_state(me):
            self.note(ON_DISK)
            grace.is_barred, grace.before = True, self.parts[me.node].parked.get(me.fence)
            self._park(me, self._parked(me))

    def resume(self, me: Owner) -> None:
        grace = self.grace
        grace.is_paused = False
        if not grace.is_barred:
            self.grace = None
        elif grace.before is None:
            del self.parts[me.node].parked[me.fence]  # the disk has it until `sync`
        else:
            self._park(me, grace.before)

    def sync(self, me: Owner) -> None:
        super().sync(me)
        if self.grace is not None and not self.grace.is_paused:
            self.grace = None

    # The end

    def fail(self, me: Owner) -> None:
        """A message fails, or a stop cuts it off. It may be a merge. The object exits, and its copy is saved."""
        process = self.process
        if process.phase is not None:
            self._note_stop(me)
            me.custody.not_merged(self._offer(me))
        process.has_exited, process.phase, process.merged = True, None, None
        me.writes = [write for write in me.writes if write is not MergeWorld._save_merged]
        if process.is_dirty:
            self.note(KEPT)
        self._advance(me)

    def _note_stop(self, me: Owner) -> None:
        if self.process.merged is not None and me.doubt is not None:
            self.note(IN_DOUBT)
        elif self.process.phase is not Phase.SAVE and not self.process.is_dirty:
            self.note(UNDONE)

    def cut_off(self, me: Owner, interrupted: str = "") -> None:
        """A merge that is cut off ends its object, which leaves its copy only if that is not saved."""
        if self.process.phase is None or self.process.is_dirty:
            super().cut_off(me, interrupted)
        else:
            self._note_stop(me)
            self.owner = self.late = None
        self.process = self.grace = None

    def _release(self, me: Owner, disk: str = "works") -> None:
        self.inherited += tuple((me.node, offer) for offer in me.custody.unfinished())
        self.stays, self.process, self.grace = me.node, None, None
        super()._release(me, disk)

    def kill(self, me: Owner) -> None:
        """It loses only the owner's own changes that are neither in the store nor on its disk."""
        on_disk = self.parts[me.node].disk.get(me.fence)
        me.unsaved -= changes(self.saved.data) | changes(on_disk and on_disk.data)
        if on_disk is not None and not on_disk.interim:
            self.note(SURVIVES)
        super().kill(me)
        self.process = self.grace = None
        self._forget(me.node)

    def restart(self, name: str, how: str) -> None:
        """A node without a disk starts again. It "deposits" its parked states first, or it is killed and "loses" them."""
        for fence, state in list(self.parts[name].parked.items()):
            if how == "loses":
                self.crashed |= changes(state.data) - changes(state.checkpoint)
            elif not self._is_deposited(fence):
                self.deposits += (state,)
        self.parts[name] = Node()
        self.restarted = tuple(sorted({**dict(self.restarted), name: self.history.fence + 1}.items()))
        self._forget(name)

    def _forget(self, name: str) -> None:
        since = dict(self.restarted)[name]
        self.members = tuple((name, since, 0) if one[0] == name else one for one in self.members)
        self.inherited = tuple(one for one in self.inherited if one[0] != name)

    # Marks, deposits, and the states that cannot come

    def _txn(self, history: History | None, data: bytes | None = None, by: int = 0) -> None:
        super()._txn(history, data, by)
        self.marks = frozenset(filter(self.history.lacks, self.marks))

    def _must_wait(self, me: Owner, offer: ParkedStateOffer) -> bool:
        missing = self._of(me.history).without(me.custody.holds).missing
        if waits := any(offer.fence in one.before for one in missing if one.fence in self.marks):
            self.note(WAITS)
        return waits

    def sweep(self, name: str) -> None:
        """A node deletes the marks of its states that cannot come."""
        for one in self.history.missing:
            if one.node == name and one.fence in self.marks and not self._outlook(one, at=name).is_awaited:
                self.note(UNMARKED)
                self.marks -= {one.fence}

    def _is_deposited(self, fence: int) -> bool:
        return any(one.fence == fence for one in self.deposits)

    def _outlook(self, state: Missing, away: str = "", at: str = "") -> machine.Outlook:
        """As the node `at` sees it; by default, that of the owner."""
        is_own = state.node == (at or (self.owner and self.owner.node))
        return machine.outlook(
            state,
            None if state.node == away else self._member(state.node),
            is_here=state.fence in self.parts[state.node].parked if is_own else None,
            is_away=state.node == away,
            is_deposited=partial(self._is_deposited, state.fence),
        )

    def prune(self, me: Owner) -> None:
        me.history = self.history
        if me.custody.expire(self._of(me.history), self._outlook):
            self.note(PRUNED)
        is_unpruned = self._of(me.history).expired(me.custody.expired).missing != me.history.missing
        if is_unpruned and World._record_expired not in me.writes:
            me.writes.append(World._record_expired)

    def look(self, name: str, copy: str = "current") -> None:
        node = self.parts[name]
        if self.owner is not None and self.owner.node == name:
            for state in self.deposits:
                if state.fence not in node.parked:
                    self.note(FETCHED)
                    node.parked[state.fence] = node.disk[state.fence] = state
        before = set(node.parked)
        super().look(name, copy)
        self.deposits = tuple(one for one in self.deposits if one.fence not in before - set(node.parked))

    def _refused(self, node: Node, fence: int) -> None:
        """The refusal goes to the node that has offered the state, which may have a copy of a deposit."""
        for name in NODES:
            super()._refused(self.parts[name], fence)
