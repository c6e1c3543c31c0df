"""One singleton, its records in the store, and three nodes, which use `custody/machine.py` as its shells do.

A state is a multiset of changes, and `reconcile` adds what a parked state has beyond its base. The public methods of `World` are the
events; one that is not possible does nothing. The private methods have the names of those in `Tenure`, `Keeper` and `Transactions`.

All that changes is in `World.parts`, so that `tests/explore/custody_world.py` can try every order of the events. Fences and the
revisions of checkpoints are counted separately, because the machine never compares one with the other.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from quorate.core import Pid
from quorate.registry.records.members import Member
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer, StateTransfer
from quorate.registry.singletons.custody import machine
from quorate.registry.singletons.custody.keeper import REFUSALS_LIMIT, offer_of
from quorate.registry.singletons.custody.machine import Custody, Fate, Found, Refuse
from quorate.registry.singletons.shards.reconciliation import Merge, Restart

NODES = "abc"
HOST = Pid("a@h:1", 1, 1)
NONE, SMALL, LARGE = b"n", b"s", b"L"  # the first byte of a state; each further one is a change

# For `World.note`:
BEGINS = "an owner begins with a parked state"
RESTARTS = "an unused owner begins again with a parked state"
MERGED = "a parked state is merged"
OVERLAP = "a state is merged that contains one which the owner has"
REFUSED = "a state is refused, because its base is unknown"
DELETED = "a parked state is deleted"
ASIDE = "a parked state is set aside"
VOID = "a missing state turns out never to have existed"


def changes(state: bytes | None) -> set[int]:
    return set((state or SMALL)[1:])


def is_large(state: bytes | None) -> bool:
    return state is not None and state.startswith(LARGE)


@dataclass(frozen=True, slots=True)
class Saved:
    data: bytes | None = None
    by: int = 0
    revision: int = 0


@dataclass(slots=True)
class Node:
    history: History | None = None  # its copy when it last parked a state, while it has one
    parked: dict[int, ParkedState] = field(default_factory=dict)
    disk: dict[int, ParkedState] = field(default_factory=dict)
    refusals: dict[int, int] = field(default_factory=dict)
    any_aside: bool = False

    def is_unwritten(self, fence: int) -> bool:
        return fence in self.parked and fence not in self.disk

    def write(self) -> None:
        self.disk = dict(self.parked)

    def remove(self, fence: int) -> None:
        self.parked.pop(fence, None)
        self.disk.pop(fence, None)
        self.refusals.pop(fence, None)
        self.history = self.history if self.parked else None


@dataclass(slots=True)
class Owner:
    node: str
    fence: int
    custody: Custody
    last: Saved
    history: History  # the copy on its node, which may be behind
    state: bytes = SMALL
    started: bool = True
    used: bool = False
    now: float = 0.0
    unsaved: frozenset[int] = frozenset()  # what it has done or merged, so that a crash may lose it
    doubt: tuple[bytes, History | None] | None = None
    # Those that wait for the lock of the record. Each is given its outcome, and returns whether it is over.
    writes: list[Callable[["World", "Owner", str], bool]] = field(default_factory=list)
    merges: list[tuple[ParkedStateOffer, bytes | None]] = field(default_factory=list)


class Part:
    """An attribute of `World` that is one of its `parts`."""

    def __init__(self, first: object) -> None:
        self.first = first

    def __set_name__(self, _: type, name: str) -> None:
        self.name = name

    def __get__(self, world: "World", _: type) -> Any:
        return world.parts[self.name]

    def __set__(self, world: "World", value: object) -> None:
        world.parts[self.name] = value


class World:
    """A node sets a state aside after `refusals`. Unless `guarded`, a late write of the history replaces a later one."""

    WITHOUT_OWNER: tuple[str, ...] = ("acquire", "look", "wait", "pass_on", "report")  # events that need none

    owner, history, saved = Part(None), Part(History()), Part(Saved())
    late = Part(None)  # a history whose write may still take effect
    found = Part(None)  # a node, and the state with which its next start begins
    members = Part(())  # what nodes have reported: each one's name, `since` and `nothing_before`
    restarted = Part(())  # nodes, each with the first fence after its last start
    # What the properties are about:
    had_by = Part(())  # for each change: the last ownership that has had it
    confirmed = Part(frozenset())
    aside = Part(frozenset())  # also what a class without `reconcile` has dropped
    crashed = Part(frozenset())

    def __init__(
        self,
        parts: Any = None,
        *,
        reconciles: bool = True,
        refusals: int = REFUSALS_LIMIT,
        guarded: bool = True,
    ) -> None:
        if parts is None:
            members = [one for kind in type(self).__mro__ for one in vars(kind).values()]
            parts = {part.name: part.first for part in members if isinstance(part, Part)}
            parts |= {name: Node() for name in NODES}
        self.parts, self.reconciles, self.refusals, self.guarded = parts, reconciles, refusals, guarded
        self.sent: list[ParkedStateOffer] = []

    def note(self, event: str) -> None:
        """Something has happened that a search may look for."""

    def lacking(self) -> set[int]:
        """The changes that the owner does not have."""
        return set(range(1, len(self.had_by) + 1)) - changes(self.owner.state)

    def play(self, steps: str) -> None:
        """Run events such as "acquire a, use, cut_off"."""
        for step in filter(None, steps.split(", ")):
            event, *args = step.split()
            if event in self.WITHOUT_OWNER:
                getattr(self, event)(*args)
            elif self.owner is not None:
                getattr(self, event)(self.owner, *args)

    def heal(self) -> None:
        """Go on without faults until nothing is parked."""
        for _ in range(40):
            self.play("acquire a abc, sync, flush, wait")
            for name in NODES:
                self.play(f"look {name}, merge, flush")
            me, parked = self.owner, {fence for name in NODES for fence in self.parts[name].parked}
            if me is not None and not me.merges and parked <= {me.fence}:
                return
        raise AssertionError("a state stays parked for ever")

    def _has(self, me: Owner, state: bytes) -> None:
        assert len(changes(state)) == len(state) - 1, "a change counts twice"
        assert self.confirmed <= changes(state), "a confirmed checkpoint is lost"
        me.state = state
        self._had(me, state)

    def _had(self, me: Owner, state: bytes) -> None:
        self.had_by = tuple(me.fence if one in state[1:] else by for one, by in enumerate(self.had_by, 1))

    def _txn(self, history: History | None, data: bytes | None = None, by: int = 0) -> None:
        """A history with the fence 0 begins an ownership."""
        if history is not None:
            self.history = replace(history, fence=history.fence or self.history.fence + 1)
            if self.guarded or not history.fence or history.node is None:
                self.late = None
        if data is not None:
            assert changes(self.saved.data) <= changes(data), "an older memory replaces a newer checkpoint"
            self.saved = Saved(data, by, self.saved.revision + 1)

    def _outlook(self, state: Missing, away: str = "") -> machine.Outlook:
        member, is_away = self._member(state.node), state.node == away
        return machine.outlook(state, member, is_here=None, is_away=is_away, is_deposited=bool)

    def _member(self, node: str) -> Member | None:
        for name, since, before in self.members:
            if name == node:
                return Member(name, 1, HOST, since=since, nothing_before=before)
        return None

    def _of(self, history: History) -> History:
        known = machine.without_void(history, self._outlook)
        if known != history:
            self.note(VOID)
        return known

    def report(self, name: str) -> None:
        """A node without states has a new session, and says in its member record that it has nothing from before."""
        node = self.parts[name]
        if not node.parked and (self.owner is None or self.owner.node != name):
            since = 0 if node.any_aside else dict(self.restarted).get(name, 1)
            others = [one for one in self.members if one[0] != name]
            self.members = tuple(sorted([*others, (name, since, self.history.fence + 1)]))

    # The start

    def acquire(self, name: str, answering: str = "") -> None:
        if self.owner is None:
            self._txn(replace(self._of(self.history).ended(self.saved.revision), fence=0, node=name))
            me = self._gained(name)
            self._begin(me, self._newest(me, name + answering))

    def _gained(self, name: str) -> Owner:
        if self.found is not None and self.found[0] != name:
            self.found = None
        custody = Custody(NONE, parks=True, reconciles=self.reconciles, alone=True)
        self.owner = Owner(name, self.history.fence, custody, self.saved, self.history)
        return self.owner

    def _newest(self, me: Owner, answering: str) -> Found | None:
        history = self._of(me.history)
        for one in machine.newer_states(history, self.saved.by):
            if self.found is not None and self.found[1].fence == one.fence:
                return self.found[1]
            offer = self.asked(one.node, one.fence) if one.node in answering else None
            if offer is None or self._must_wait(me, offer):
                continue
            if me.custody.may_begin_with(offer, one, history):
                assert not offer.interrupted, "an owner begins with half a message"
                self.note(BEGINS)
                return offer
        return None

    def _must_wait(self, me: Owner, offer: ParkedStateOffer) -> bool:
        """Only `merge_model.py` has marks."""
        return False

    def _begin(self, me: Owner, found: Found | None) -> None:
        me.custody.begin(found, me.last.revision, self._of(me.history))
        self._has(me, (me.last.data or SMALL) if found is None else found.state)
        self.found = None
        if found is not None and me.custody.holds:
            if is_large(found.state):
                self._keep_interim(me)
                me.writes.append(partial(World._record_held, holds=me.custody.holds))
            else:
                me.started, self.found = False, (me.node, found)
                me.writes.append(partial(World._record_held, began_with=found.state))

    # While it runs

    def use(self, me: Owner, size: str = "") -> None:
        self.had_by += (me.fence,)
        me.used = True
        me.unsaved |= {len(self.had_by)}
        self._has(me, (LARGE if size else me.state[:1]) + me.state[1:] + bytes([len(self.had_by)]))

    def checkpoint(self, me: Owner) -> None:
        """The state becomes small, and its checkpoint begins to wait for its turn."""
        me.used, me.state = True, SMALL + me.state[1:]
        me.writes.append(partial(World._checkpoint, data=me.state, holds=me.custody.holds))

    def write(self, me: Owner, outcome: str = "confirmed") -> None:
        """The next write is confirmed. Or it stays in doubt, and has "landed", is "lost", or is "late"."""
        if me.writes:
            self._settle(me)
            if not (write := me.writes.pop(0))(self, me, outcome):
                me.writes.append(write)

    def flush(self, me: Owner) -> None:
        for _ in range(len(me.writes)):
            self.write(me)

    def sync(self, me: Owner) -> None:
        self.parts[me.node].write()

    def wait(self) -> None:
        if self.owner is not None:
            self.owner.now += machine.AWAY_S

    def land(self, _: Owner) -> None:
        """A late write of the history takes effect."""
        if self.late is not None:
            history, self.late = self.late, None
            self._txn(history)

    def expire(self, me: Owner, name: str) -> None:
        outlook = partial(self._outlook, away=name)
        if me.started and name != me.node and me.custody.expire(self._of(me.history), outlook):
            me.writes.append(World._record_expired)

    def _checkpoint(self, me: Owner, outcome: str, data: bytes, holds: tuple[int, ...]) -> bool:
        if self._write(me, outcome, data, holds):
            self.confirmed |= changes(data)
            me.custody.recorded(holds)
            self.parts[me.node].remove(me.fence)
        return True

    def _write(self, me: Owner, outcome: str, data: bytes, holds: tuple[int, ...]) -> bool:
        me.doubt = data, self._of(me.history).without(holds) if me.custody.writing(holds) else None
        if outcome == "confirmed":
            self._settle(me)
        elif outcome == "landed":
            self._txn(me.doubt[1], data, me.fence)
        return me.doubt is None

    def _settle(self, me: Owner) -> None:
        if me.doubt is not None:
            if me.last == self.saved:
                self._txn(me.doubt[1], me.doubt[0], me.fence)
            me.doubt, me.last, me.history = None, self.saved, self.history

    def _put_history(self, me: Owner, outcome: str, history: History) -> bool:
        if outcome == "late":
            self.late = history
        elif outcome != "lost":
            self._txn(history)
        if outcome == "confirmed":
            me.history = self.history
        return outcome == "confirmed"

    def _record_held(
        self, me: Owner, outcome: str, began_with: bytes | None = None, holds: tuple[int, ...] = ()
    ) -> bool:
        if self.parts[me.node].is_unwritten(me.fence):
            return False
        holds = holds or me.custody.holds
        if began_with is not None and me.last.by < me.fence:
            done = self._write(me, outcome, began_with, holds)
        else:
            done = self._put_history(me, outcome, self._of(me.history).without(holds))
        if done:
            me.custody.recorded(holds)
            me.started, self.found = True, None
        return done

    def _record_expired(self, me: Owner, outcome: str) -> bool:
        me.history = self.history
        return self._put_history(me, outcome, self._of(me.history).expired(me.custody.expired))

    # Offers

    def look(self, name: str, copy: str = "current") -> None:
        """A node offers, deletes and sets aside its states."""
        node, me = self.parts[name], self.owner
        history = self.history if copy == "current" else node.history
        if me is not None and me.node == name:
            history = me.history = self.history if copy == "current" else me.history
        states = [node.parked[fence] for fence in sorted(node.parked)]
        for parked, fate in zip(states, machine.fates(states, history, self._is_in_hand), strict=True):
            if fate is Fate.SET_ASIDE:
                self._set_aside(node, parked.fence)
            elif fate is Fate.DELETE:
                left = {one for one in changes(parked.data) if self.had_by[one - 1] <= parked.fence}
                assert left <= changes(self.saved.data) | self.crashed, (
                    "a state is deleted before it was taken in"
                )
                self.note(DELETED)
                node.remove(parked.fence)
            elif fate is Fate.OFFER:
                self.sent.append(offer_of(HOST, parked))
                self.offered(self.sent[-1])

    def again(self, _: Owner, back: str) -> None:
        """An earlier offer arrives late, or once more."""
        if self.sent:
            self.offered(self.sent[-int(back) % len(self.sent)])

    def merge(self, me: Owner, how: str = "") -> None:
        """The oldest merge ends: in memory, as in 0.7.0, or it "saves" a checkpoint, or it "fails"."""
        if not me.merges:
            return
        offer, base = me.merges.pop(0)
        offer = me.custody.merging(offer.fence) or offer  # the very object, also in a copy of the owner
        if how == "fails":
            me.custody.not_merged(offer)
            return
        if self.reconciles:
            assert changes(base) <= changes(offer.state), "a state lacks its own base"
            new = changes(offer.state) - changes(base)
            self.note(OVERLAP if set(offer.holds) & set(me.custody.holds) else MERGED)
            me.unsaved |= new
            self._has(me, min(me.state[:1], offer.state[:1]) + bytes(sorted([*me.state[1:], *new])))
        else:
            self.aside |= changes(offer.state)
            self._had(me, offer.state)
        self._reconciled(me, offer, saves=how == "saves")

    def _reconciled(self, me: Owner, offer: ParkedStateOffer, *, saves: bool = False) -> None:
        me.custody.merged(offer, self._of(me.history), None if me.doubt else me.last.revision)
        if saves:
            self.checkpoint(me)
        if me.custody.shared is not None:
            me.writes.append(World._record_held)

    def offered(self, offer: ParkedStateOffer) -> None:
        me = self.owner
        if me is None or not me.started or offer.fence >= me.fence or self._must_wait(me, offer):
            return
        match me.custody.offered(offer, self._of(me.history), me.now, NODES, used=me.used):
            case Refuse(first):
                for earlier in filter(None, [self.asked(offer.node, fence) for fence in first]):
                    self.offered(earlier)
                self.note(REFUSED)
                self._refused(self.parts[offer.node], offer.fence)
            case Restart():
                self.note(RESTARTS)
                self.found = me.node, offer
                self._release(me)
            case Merge(base) if base == offer.state:
                self._dismiss(me, offer)
            case Merge(base):
                me.used = True
                me.merges.append((offer, base))

    def _dismiss(self, me: Owner, offer: ParkedStateOffer) -> None:
        self._reconciled(me, offer)

    def asked(self, name: str, fence: int) -> ParkedStateOffer | None:
        parked = self.parts[name].parked.get(fence)
        if parked is None or not machine.is_last(parked, self.history, self._is_in_hand):
            return None
        self.sent.append(offer_of(HOST, parked))
        return self.sent[-1]

    def _refused(self, node: Node, fence: int) -> None:
        if fence in node.parked:
            node.refusals[fence] = node.refusals.get(fence, 0) + 1
            if node.refusals[fence] >= self.refusals:
                self._set_aside(node, fence)

    def _is_in_hand(self, fence: int) -> bool:
        return self.owner is not None and self.owner.fence == fence

    def _set_aside(self, node: Node, fence: int) -> None:
        self.note(ASIDE)
        self.aside |= changes(node.parked[fence].data)
        node.any_aside = True
        node.remove(fence)

    def pass_on(self, name: str) -> None:
        """While there is no owner, a node tries to make its latest state the checkpoint."""
        node, ended = self.parts[name], self._of(self.history).ended(self.saved.revision)
        if (
            self.owner is not None
            or not node.parked
            or is_large((last := node.parked[max(node.parked)]).data)
        ):
            return
        if machine.may_become_checkpoint(last, ended, self.saved.by, self.saved.revision):
            self._txn(ended.without((last.fence, *last.holds)), last.data, last.fence)
            node.remove(last.fence)

    # The end

    def cut_off(self, me: Owner, interrupted: str = "") -> None:
        """The lease is lost, and the state is parked. Only 0.7.0 parks an `interrupted` one, and only for `reconcile`."""
        self.owner = self.late = None
        if interrupted and not self.reconciles:
            self.crashed |= me.unsaved
        elif not self._awaits_state(me):
            self._keep(me, replace(self._parked(me), interrupted=bool(interrupted)))

    def crash(self, me: Owner, disk: str = "works") -> None:
        """The singleton crashes, and its node lives on."""
        self.crashed |= me.unsaved
        self._release(me, disk)

    def kill(self, me: Owner) -> None:
        """The owner's node starts again with what is on its disk."""
        self.crashed |= me.unsaved
        node, self.owner, self.found, self.late = self.parts[me.node], None, None, None
        node.parked = dict(node.disk)
        self.restarted = tuple(sorted({**dict(self.restarted), me.node: me.fence + 1}.items()))

    def stop(self, me: Owner) -> None:
        if not self._quiesce(me):
            return
        if is_large(me.state):
            self.cut_off(me)
            self._release(me)
        else:
            history = replace(self._of(me.history).without(me.custody.holds), node=None)
            self._txn(history, None if self._awaits_state(me) else me.state, me.fence)
            self.owner = None

    def call_off(self, me: Owner, then: str = "") -> None:
        """A move is called off. If its commit is in doubt, the ownership is "renewed", which may stay "unheard"."""
        if not self._prepare(me) or not then:
            return
        self._write_large(me)
        self._settle(me)
        left = Missing(me.fence, me.node, me.last.revision)
        self._txn(replace(self._of(me.history).without((*me.custody.holds, me.fence)).lacking(left), fence=0))
        if then == "unheard":
            self.cut_off(me)
            return
        interim = self._interim(me)
        me.custody.renewed(me.fence, None if interim is None else interim.data)
        me.fence, me.history = self.history.fence, self.history
        self._has(me, me.state)
        if interim is not None:
            holds = (*interim.holds, interim.fence)
            self._park(me, replace(interim, fence=me.fence, holds=holds, shared=interim.data))
            me.writes.append(World._record_held)

    def move(self, me: Owner, name: str, source: str = "departs") -> None:
        """After the commit, the source departs, or is "killed" or "cut_off" before it hears of that."""
        if name == me.node or not self._prepare(me):
            return
        transfer = StateTransfer(HOST, me.fence, 1, me.state, None if me.used else me.custody.began)
        to_keep = self._parked(me)
        self._write_large(me)
        history, data = self._of(me.history).without(me.custody.holds), None
        if is_large(me.state):
            history = history.lacking(Missing(me.fence, me.node, me.last.revision))
        elif not self._awaits_state(me):
            data = me.state
        self._txn(replace(history, fence=0, node=name), data, me.fence)
        if source == "cut_off":
            self.cut_off(me)
        elif source == "departs" and is_large(me.state):
            self._keep(me, to_keep)
        self._begin(self._gained(name), transfer)

    def _quiesce(self, me: Owner) -> bool:
        self.flush(me)
        return me.started

    def _prepare(self, me: Owner) -> bool:
        if self._quiesce(me) and is_large(me.state):
            self._keep_interim(me)
        return me.started

    def _write_large(self, me: Owner) -> None:
        if is_large(me.state):
            self._settle(me)
            if self._interim(me) is None:
                self._keep_interim(me)
            self.parts[me.node].write()

    def _release(self, me: Owner, disk: str = "works") -> None:
        history, node = self._of(self.history), self.parts[me.node]
        if (parked := node.parked.get(me.fence)) is not None:
            if disk == "works":
                node.write()
            unwritten = [one for one in (me.fence, *parked.holds) if node.is_unwritten(one)]
            history = machine.after_release(history, parked, self.saved.revision, unwritten)
        self._txn(replace(history, node=None))
        self.owner = None

    def _awaits_state(self, me: Owner) -> bool:
        return me.custody.awaits_state(self._of(me.history), used=me.used)

    def _parked(self, me: Owner) -> ParkedState:
        saves = me.last.revision, me.last.data, None if me.doubt is None else me.doubt[0]
        return ParkedState(b"x", me.fence, me.node, me.state, *saves, me.custody.holds, me.custody.shared)

    def _park(self, me: Owner, parked: ParkedState) -> None:
        node = self.parts[me.node]
        node.parked[me.fence], node.history = parked, me.history

    def _keep(self, me: Owner, parked: ParkedState) -> None:
        if machine.adds_nothing(parked, NONE, keeps_changes=self.reconciles):
            self.parts[me.node].remove(me.fence)
        else:
            self._park(me, parked)
            self.parts[me.node].write()

    def _interim(self, me: Owner) -> ParkedState | None:
        kept = self.parts[me.node].parked.get(me.fence)
        return kept if kept is not None and kept.revision == me.last.revision else None

    def _keep_interim(self, me: Owner, data: bytes | None = None) -> None:
        history = self._of(me.history)
        holds = tuple(one for one in me.custody.holds if one >= history.fence or history.lacks(one))
        parked = replace(self._parked(me), data=data or me.state, in_doubt=None, holds=holds, interim=True)
        self._park(me, parked)
