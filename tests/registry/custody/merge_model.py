"""The world of `model.py`, in which a merge is no single event: the singleton takes each step of the real `MergeMachine`.

This also stands in for `merge_message.py`, the marks, the deposits, and what `ShardOwner` passes from one ownership to the next. The
private methods have the names of those in the shells. A state may have a change twice, but only as often as `may_double` has allowed.
"""

from collections import Counter
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer
from quorate.registry.singletons.custody import machine
from quorate.registry.singletons.custody.machine import Found, held_by
from quorate.registry.singletons.shards.merge_machine import MergeMachine, Past, Phase
from tests.registry.custody.model import NODES, OVERLAP, SMALL, Node, Owner, Part, World, changes

# For `World.note`:
UPPER = "a merge ends that has saved the object before and after"
LOWER = "a merge ends that has run no other hook"
UNDONE = "half a merge is undone"
DOUBLED = "half a merge is kept"
HANGS = "an object starts again, because its second take_over hangs"
SAVES_FIRST = "an object starts again, because its merge has failed before"
OUTDATED = "an object starts again, because a checkpoint has waited for its merge"
POSTPONED = "a merge is postponed"
WAITS = "a state waits for that of a marked ownership"
INHERITED = "an owner inherits an offer"
UNMARKED = "a node deletes the mark of a state that it does not have"
FETCHED = "an owner's node fetches a deposited state"
PRUNED = "an owner gives up a state that cannot come"

HOOKS = (Phase.SAVE, Phase.TAKE_BACK, Phase.SAVE_MERGED, Phase.GO_ON)


@dataclass(slots=True)
class Attempt:
    """One try to merge the first of `Owner.merges`."""

    machine: MergeMachine
    added: bytes | None = None  # the changes that `reconcile` has made
    handed: bytes | None = None  # a whole state that the store may lack
    is_writing: bool = False
    is_awaited: bool = False  # a checkpoint of `run` is held
    is_excused: bool = False
    is_unsavable: bool = False  # so that nothing can be undone


@dataclass(slots=True)
class Process:
    holds: bool
    has_changes: bool = False
    is_postponed: bool = False
    attempt: Attempt | None = None


class MergeWorld(World):
    """The singleton `holds` something from its start, or not. One that `runs` always seems to have changes, once it has begun."""

    WITHOUT_OWNER = (*World.WITHOUT_OWNER, "sweep", "restart")

    process = Part(None)
    marks = Part(frozenset())
    deposits = Part(())
    pasts = Part(frozenset())  # a node, a fence, and a `Past` other than NONE
    inherited = Part(())  # a node, and an offer for its next ownership
    stays = Part(None)  # the node that has released the singleton only to start it again
    members = Part(tuple((name, 1, 0) for name in NODES))
    # What the properties are about:
    excused = Part(b"")  # a change, each time that it may count once more
    happened = Part(
        frozenset()
    )  # a node, a fence, and what the merge of that state has done in the node's present life

    def __init__(
        self,
        parts: Any = None,
        *,
        holds: bool = False,
        runs: bool = False,
        **settings: Any,
    ) -> None:
        super().__init__(parts, **settings)
        self.holds, self.runs = holds, runs

    # The properties

    def _has(self, me: Owner, state: bytes) -> None:
        twice = Counter(state[1:]) - Counter(changes(state))
        assert twice <= Counter(self.excused), "a change counts twice"
        assert self.confirmed <= changes(state), "a confirmed checkpoint is lost"
        me.state = state
        self._had(me, state)

    def _event(self, me: Owner, what: str) -> tuple[str, int, str]:
        return me.node, me.merges[0][0].fence, what

    def _once(self, me: Owner, what: str) -> None:
        assert self._event(me, what) not in self.happened, f"for one state and node, twice: {what}"
        self.happened |= {self._event(me, what)}
        self.note(what)

    def _allow_again(self) -> None:
        """A fault has happened, or a merge has ended. Both are finite, so a restart after each is no loop."""
        self.happened = frozenset(one for one in self.happened if one[2] != SAVES_FIRST)

    def _keep_half(self, me: Owner, attempt: Attempt) -> None:
        """The memory is saved or parked in the middle of a merge."""
        if attempt.added and attempt.machine.may_double and not attempt.is_excused:
            if not attempt.is_unsavable:
                self._once(me, DOUBLED)
            attempt.is_excused = True
            self.excused = bytes(sorted(self.excused + attempt.added))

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
        self.process = Process(self.holds)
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

    # Between merges

    def use(self, me: Owner, size: str = "") -> None:
        super().use(me, size)
        self.process.has_changes = True

    def read(self, me: Owner) -> None:
        """A message changes nothing, which the library cannot know."""
        me.used = self.process.has_changes = True

    def hold(self, _: Owner) -> None:
        """The singleton starts a timer, for example."""
        self.process.holds = True

    def _checkpoint(self, me: Owner, outcome: str, data: bytes, holds: tuple[int, ...]) -> bool:
        super()._checkpoint(me, outcome, data, holds)
        if outcome == "confirmed" and data == me.state and self.process.attempt is None:
            self.process.has_changes = self.runs
        return True

    def _dismiss(self, me: Owner, offer: ParkedStateOffer) -> None:
        me.writes.append(partial(MergeWorld._record_dismissed, fence=offer.fence))

    def _record_dismissed(self, me: Owner, outcome: str, fence: int) -> bool:
        offer = me.custody.merging(fence)
        fences = [one for one in held_by(offer) if one not in me.custody.holds]
        if done := self._put_history(me, outcome, self._of(me.history).without(fences)):
            me.custody.not_merged(offer)
        return done

    # The steps of a merge

    def prepare(self, me: Owner) -> None:
        process, key = self.process, (me.node, me.merges[0][0].fence)
        past = next((one[2] for one in self.pasts if one[:2] == key), Past.NONE)
        process.attempt = Attempt(
            MergeMachine.begin(past, holds=process.holds, has_changes=process.has_changes)
        )
        process.is_postponed = False
        self._advance(me)

    def hand_over(self, me: Owner, how: str = "") -> None:
        """It returns a state, which may be "unsavable". Or it "raises" an error of its own, or the cluster is "unavailable"."""
        attempt = self.process.attempt
        self.process.has_changes = True
        attempt.is_unsavable |= how in ("unsavable", "raises")
        if how == "unavailable":
            attempt.machine.unavailable()
        elif how == "raises":
            attempt.machine.not_saved(has_handed_over=False)
        else:
            attempt.handed = me.state
            if attempt.machine.has_returned:
                self._hold(me)
            if how == "unsavable":
                attempt.machine.not_saved(has_handed_over=True)
            else:
                attempt.is_writing = True
                me.writes.append(MergeWorld._secure)
        self._advance(me)

    def _secure(self, me: Owner, outcome: str) -> bool:
        attempt = self.process.attempt
        if attempt.machine.has_returned or me.state != (me.last.data or SMALL):
            self._checkpoint(me, outcome, me.state, me.custody.holds)
        if me.doubt is not None:
            self.fail(me)
            return True
        attempt.handed, attempt.is_writing = None, False
        attempt.machine.saved()
        self._advance(me)
        return True

    def take_over(self, me: Owner, how: str = "") -> None:
        """The second one returns, and perhaps "holds" something now. Or it "hangs"."""
        process = self.process
        attempt = process.attempt
        if how == "hangs":
            self._once(me, HANGS)
            attempt.machine.take_over_hangs()
        else:
            process.holds |= how == "holds"
            process.has_changes = self.runs or attempt.handed is not None
            attempt.handed = None
            attempt.machine.took_over(holds=process.holds)
        self._advance(me)

    def mark(self, me: Owner, outcome: str = "confirmed") -> None:
        attempt = self.process.attempt
        if outcome != "lost":
            self.marks |= {me.fence}
        if outcome == "confirmed":
            attempt.machine.marked()
        elif attempt.machine.has_returned:
            self.fail(me)
            return
        else:
            attempt.machine.unavailable()
        self._advance(me)

    def change(self, me: Owner) -> None:
        """`reconcile` adds what the parked state has beyond its base."""
        offer, base = me.merges[0]
        assert changes(base) <= changes(offer.state), "a state lacks its own base"
        if set(offer.holds) & set(me.custody.holds):
            self.note(OVERLAP)
        added = bytes((Counter(offer.state[1:]) - Counter((base or SMALL)[1:])).elements())
        self.process.attempt.added, self.process.has_changes = added, True
        self._has(me, SMALL + bytes(sorted(me.state[1:] + added)))

    def save(self, me: Owner, by: str) -> None:
        """A checkpoint begins during the merge, by "reconcile" or by a "task"."""
        attempt = self.process.attempt
        if by == "task" and attempt.machine.holds_checkpoints:
            attempt.is_awaited = True
            return
        if by == "reconcile":
            attempt.handed = me.state if attempt.machine.keeps_memory and not self.runs else None
            attempt.is_writing = True
        if contains := attempt.machine.checkpoints(by_reconcile=by == "reconcile"):
            self._hold(me)
        self._keep_half(me, attempt)
        if by == "reconcile":
            me.writes.append(partial(MergeWorld._admitted, contains=contains))
        else:
            self.checkpoint(me)

    def _admitted(self, me: Owner, outcome: str, *, contains: bool) -> bool:
        """After an error of its checkpoint, `reconcile` may return or fail."""
        attempt = self.process.attempt
        self._checkpoint(me, outcome, me.state, me.custody.holds)
        attempt.is_writing = False
        if outcome == "confirmed" and contains:
            attempt.machine.recorded()
            self.process.has_changes = self.runs
        return True

    def finish(self, me: Owner) -> None:
        """`reconcile` returns."""
        attempt = self.process.attempt
        attempt.handed = None
        attempt.machine.returned(holds=self.process.holds, is_awaited=attempt.is_awaited)
        self._advance(me)

    def _offer(self, me: Owner) -> ParkedStateOffer:
        """The very object that `Custody` has, also in a copy of the owner."""
        offer = me.merges[0][0]
        return next((one for one in me.custody.unfinished() if one.fence == offer.fence), offer)

    def _hold(self, me: Owner) -> None:
        if (offer := me.custody.unfinished_offer(me.merges[0][0].fence)) is not None:
            self._merged(me, offer)

    def _merged(self, me: Owner, offer: ParkedStateOffer) -> None:
        me.custody.merged(offer, self._of(me.history), None if me.doubt else me.last.revision)

    def _advance(self, me: Owner) -> None:
        process = self.process
        merge = process.attempt.machine
        if merge.phase in (Phase.MARK, Phase.MARK_MERGED) and me.fence in self.marks:
            merge.marked()
        if merge.phase in HOOKS and process.holds and not process.attempt.is_awaited:
            assert self._event(me, "failed") in self.happened, "a hook runs in an object that holds something"
        elif merge.phase is Phase.POSTPONED:
            self.note(POSTPONED)
            self._allow_again()
            process.attempt, process.is_postponed = None, True
            me.merges.append(me.merges.pop(0))
        elif merge.phase is Phase.RESTART:
            self._restart(me, merge)
        elif merge.phase is Phase.DONE:
            self._done(me, process.attempt)

    def _done(self, me: Owner, attempt: Attempt) -> None:
        assert attempt.added is not None, "a merge ends without reconcile"
        assert attempt.machine.is_recorded or me.fence in self.marks, "neither a checkpoint nor a mark"
        self.note(UPPER if attempt.machine.runs_hooks else LOWER)
        self._remember(me, attempt.machine.past)
        self._allow_again()
        self._merged(me, self._offer(me))
        if not attempt.machine.is_recorded:
            me.unsaved |= set(attempt.added)
        if me.custody.shared is not None:
            me.writes.append(partial(World._record_held, holds=me.custody.holds))
        self.process.attempt = None
        me.merges.pop(0)

    def _restart(self, me: Owner, merge: MergeMachine) -> None:
        if not merge.runs_hooks and not merge.is_recorded:
            self._once(me, SAVES_FIRST)
        elif not merge.runs_hooks:
            assert self.process.attempt.is_awaited, "a restart after a merge that has held no checkpoint"
            self.note(OUTDATED)
        self._remember(me, merge.past)
        self._release(me)

    def _remember(self, me: Owner, past: Past) -> None:
        key = me.node, me.merges[0][0].fence
        others = frozenset(one for one in self.pasts if one[:2] != key)
        self.pasts = others if past is Past.NONE else others | {(*key, past)}

    # The end

    def fail(self, me: Owner) -> None:
        """The present step raises, and the singleton exits."""
        handed = self.process.attempt.handed
        is_kept = self._failed(me)
        self._allow_again()
        me.custody.not_merged(self._offer(me))
        if not is_kept:
            self._release(me)
        elif handed is None:
            self._keep(me, replace(self._parked(me), interrupted=True))
            self._release(me)
        else:
            me.started, me.merges, self.process.attempt = False, [], None
            me.writes = [MergeWorld._keep_cargo]

    def _failed(self, me: Owner) -> bool:
        """Returns whether the memory is kept."""
        attempt = self.process.attempt
        self._remember(me, attempt.machine.past)
        if attempt.machine.phase is Phase.RECONCILE:
            self.happened |= {self._event(me, "failed")}
        if attempt.machine.keeps_memory:
            self._keep_half(me, attempt)
            return True
        if attempt.added and not attempt.machine.is_recorded:
            self.note(UNDONE)
        return False

    def _keep_cargo(self, me: Owner, outcome: str) -> bool:
        self._checkpoint(me, outcome, me.state, me.custody.holds)
        if me.doubt is not None:
            self._keep(me, self._parked(me))
        self._release(me)
        return True

    def cut_off(self, me: Owner, interrupted: str = "") -> None:
        attempt = self.process.attempt
        if attempt is None:
            super().cut_off(me, interrupted)
        elif not self._failed(me):
            self.owner = self.late = None
        else:
            super().cut_off(me, "interrupted" if attempt.handed is None else "")
        self.process = None
        self._allow_again()

    def _release(self, me: Owner, disk: str = "works") -> None:
        self.inherited += tuple((me.node, offer) for offer in me.custody.unfinished())
        self.stays, self.process = me.node, None
        super()._release(me, disk)

    def kill(self, me: Owner) -> None:
        super().kill(me)
        self.process = None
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
        self.pasts = frozenset(one for one in self.pasts if one[0] != name)
        self.happened = frozenset(one for one in self.happened if one[0] != name)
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
