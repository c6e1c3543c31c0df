"""One singleton, its records in the store, and three nodes, which use `custody/machine.py` as its shells do.

A state is a multiset of changes, and `reconcile` adds what a parked state has beyond its base. The public methods of `World` are the
events; one that is not possible does nothing. The private methods have the names of those in `Tenure`, `Keeper` and `Transactions`.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

from quorate.core import Pid
from quorate.registry.custody import machine
from quorate.registry.custody.keeper import offer_of
from quorate.registry.custody.machine import Custody, Fate, Found, Merge, Refuse, Restart
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer, StateTransfer

NODES = "abc"
HOST = Pid("a@h:1", 1, 1)
NONE, SMALL, LARGE = b"n", b"s", b"L"  # the first byte of a state; each further one is a change


def changes(state: bytes | None) -> set[int]:
    return set((state or SMALL)[1:])


def is_large(state: bytes | None) -> bool:
    return state is not None and state.startswith(LARGE)


@dataclass(frozen=True)
class Saved:
    data: bytes | None = None
    by: int = 0
    revision: int = 0


@dataclass
class Node:
    name: str
    history: History = field(default_factory=History)  # its copy, which may be behind
    parked: dict[int, ParkedState] = field(default_factory=dict)
    disk: dict[int, ParkedState] = field(default_factory=dict)
    found: Found | None = None

    def is_unwritten(self, fence: int) -> bool:
        return fence in self.parked and fence not in self.disk

    def write(self) -> None:
        self.disk = dict(self.parked)

    def remove(self, fence: int) -> None:
        self.parked.pop(fence, None)
        self.disk.pop(fence, None)


@dataclass
class Owner:
    node: Node
    fence: int
    custody: Custody
    last: Saved
    state: bytes = SMALL
    started: bool = True
    used: bool = False
    unsaved: set[int] = field(default_factory=set)  # what it has done or merged, so that a crash may lose it
    doubt: tuple[bytes, History | None] | None = None
    # Those that wait for the lock of the record. Each is given its outcome, and returns whether it is over.
    writes: list[Callable[["Owner", str], bool]] = field(default_factory=list)
    merges: list[tuple[ParkedStateOffer, bytes | None]] = field(default_factory=list)


class World:
    def __init__(self, *, reconciles: bool = True) -> None:
        self.reconciles = reconciles
        self.nodes = {name: Node(name) for name in NODES}
        self.owner: Owner | None = None
        self.history, self.saved, self.revision, self.now = History(), Saved(), 0, 0.0
        self.sent: list[ParkedStateOffer] = []
        self.refusals: Counter[int] = Counter()
        # What the properties are about:
        self.made = 0
        self.had_by: dict[int, int] = {}  # by change: the last ownership that has had it
        self.confirmed: set[int] = set()
        self.aside: set[int] = set()  # also what a class without `reconcile` has dropped
        self.crashed: set[int] = set()

    def play(self, steps: str) -> None:
        """Run events such as "acquire a, use, cut_off"."""
        for step in filter(None, steps.split(", ")):
            event, *args = step.split()
            if event in ("acquire", "look", "wait", "pass_on"):
                getattr(self, event)(*args)
            elif self.owner is not None:
                getattr(self, event)(self.owner, *args)

    def heal(self) -> set[int]:
        """Go on without faults until nothing is parked. Returns the changes that the singleton then has."""
        for _ in range(40):
            self.play("acquire a abc, sync, flush, wait")
            for name in NODES:
                self.play(f"look {name}, merge, flush")
            me, parked = self.owner, {fence for node in self.nodes.values() for fence in node.parked}
            if me is not None and not me.merges and parked <= {me.fence}:
                return changes(me.state)
        raise AssertionError("a state stays parked for ever")

    def _has(self, me: Owner, state: bytes) -> None:
        assert len(changes(state)) == len(state) - 1, "a change counts twice"
        assert self.confirmed <= changes(state), "a confirmed checkpoint is lost"
        me.state = state
        self.had_by |= dict.fromkeys(changes(state), me.fence)

    def _txn(self, history: History | None, data: bytes | None = None, by: int = 0) -> None:
        self.revision += 1
        if history is not None:
            self.history = replace(history, fence=history.fence or self.revision)
        if data is not None:
            self.saved = Saved(data, by, self.revision)

    # The start

    def acquire(self, name: str, answering: str = "") -> None:
        if self.owner is None:
            self._txn(replace(self.history.ended(self.saved.revision), fence=0, node=name))
            me = self._gained(name)
            self._begin(me, self._newest(me, name + answering))

    def _gained(self, name: str) -> Owner:
        for node in self.nodes.values():
            node.found = node.found if node.name == name else None
        self.nodes[name].history = self.history
        custody = Custody(NONE, parks=True, reconciles=self.reconciles, alone=True)
        self.owner = Owner(self.nodes[name], self.revision, custody, self.saved)
        return self.owner

    def _newest(self, me: Owner, answering: str) -> Found | None:
        for one in machine.newer_states(self.history, self.saved.by):
            if me.node.found is not None and me.node.found.fence == one.fence:
                return me.node.found
            offer = self._asked(self.nodes[one.node], one.fence) if one.node in answering else None
            if offer is not None and me.custody.may_begin_with(offer, one, self.history):
                return offer
        return None

    def _begin(self, me: Owner, found: Found | None) -> None:
        me.custody.begin(found, me.last.revision, self.history)
        self._has(me, (me.last.data or SMALL) if found is None else found.state)
        me.node.found = None
        if found is not None and me.custody.holds:
            if is_large(found.state):
                self._keep_interim(me)
                me.writes.append(self._record_held)
            else:
                me.started, me.node.found = False, found
                me.writes.append(partial(self._record_held, began_with=found.state))

    # While it runs

    def use(self, me: Owner, size: str = "") -> None:
        self.made += 1
        me.used = True
        me.unsaved.add(self.made)
        self._has(me, (LARGE if size else me.state[:1]) + me.state[1:] + bytes([self.made]))

    def checkpoint(self, me: Owner) -> None:
        """The state becomes small, and its checkpoint begins to wait for its turn."""
        me.used, me.state = True, SMALL + me.state[1:]
        me.writes.append(partial(self._checkpoint, data=me.state, holds=me.custody.holds))

    def write(self, me: Owner, outcome: str = "confirmed") -> None:
        """The next write is confirmed. Or it stays in doubt, and has "landed" or is "lost"."""
        if me.writes:
            self._settle(me)
            if not (write := me.writes.pop(0))(me, outcome):
                me.writes.append(write)

    def flush(self, me: Owner) -> None:
        for _ in range(len(me.writes)):
            self.write(me)

    def sync(self, me: Owner) -> None:
        me.node.write()

    def wait(self) -> None:
        self.now += machine.AWAY_S

    def expire(self, me: Owner, name: str) -> None:
        if me.started and name != me.node.name and me.custody.expire(me.node.history, name.__eq__):
            me.writes.append(self._record_expired)

    def _checkpoint(self, me: Owner, outcome: str, data: bytes, holds: tuple[int, ...]) -> bool:
        if self._write(me, outcome, data, holds):
            self.confirmed |= changes(data)
            me.custody.recorded(holds)
            me.node.remove(me.fence)
        return True

    def _write(self, me: Owner, outcome: str, data: bytes, holds: tuple[int, ...]) -> bool:
        me.doubt = data, me.node.history.without(holds) if me.custody.writing(holds) else None
        if outcome == "confirmed":
            self._settle(me)
        elif outcome == "landed":
            self._txn(me.doubt[1], data, me.fence)
        return me.doubt is None

    def _settle(self, me: Owner) -> None:
        if me.doubt is not None:
            if me.last == self.saved:
                self._txn(me.doubt[1], me.doubt[0], me.fence)
            me.doubt, me.last, me.node.history = None, self.saved, self.history

    def _put_history(self, me: Owner, outcome: str, history: History) -> bool:
        if outcome != "lost":
            self._txn(history)
        if outcome == "confirmed":
            me.node.history = self.history
        return outcome == "confirmed"

    def _record_held(self, me: Owner, outcome: str, began_with: bytes | None = None) -> bool:
        if me.node.is_unwritten(me.fence):
            return False
        holds = me.custody.holds
        if began_with is not None and me.last.by < me.fence:
            done = self._write(me, outcome, began_with, holds)
        else:
            done = self._put_history(me, outcome, me.node.history.without(holds))
        if done:
            me.custody.recorded(holds)
            me.started, me.node.found = True, None
        return done

    def _record_expired(self, me: Owner, outcome: str) -> bool:
        me.node.history = self.history
        return self._put_history(me, outcome, self.history.expired(me.custody.expired))

    # Offers

    def look(self, name: str, copy: str = "current") -> None:
        """A node offers, deletes and sets aside its states."""
        node = self.nodes[name]
        if copy == "current":
            node.history = self.history
        states = [node.parked[fence] for fence in sorted(node.parked)]
        for parked, fate in zip(states, machine.fates(states, node.history, self._is_in_hand), strict=True):
            if fate is Fate.SET_ASIDE:
                self._set_aside(node, parked.fence)
            elif fate is Fate.DELETE:
                left = {one for one in changes(parked.data) if self.had_by[one] <= parked.fence}
                assert left <= changes(self.saved.data) | self.crashed, (
                    "a state is deleted before it was taken in"
                )
                node.remove(parked.fence)
            elif fate is Fate.OFFER:
                self.sent.append(offer_of(HOST, parked))
                self._offered(self.sent[-1])

    def again(self, _: Owner, back: str) -> None:
        """An earlier offer arrives late, or once more."""
        if self.sent:
            self._offered(self.sent[-int(back) % len(self.sent)])

    def merge(self, me: Owner, how: str = "") -> None:
        """The oldest merge ends: in memory, or it "saves" a checkpoint, or it "fails"."""
        if not me.merges:
            return
        offer, base = me.merges.pop(0)
        if how == "fails":
            me.custody.not_merged(offer)
            return
        if self.reconciles:
            assert changes(base) <= changes(offer.state), "a state lacks its own base"
            new = changes(offer.state) - changes(base)
            me.unsaved |= new
            self._has(me, min(me.state[:1], offer.state[:1]) + bytes(sorted([*me.state[1:], *new])))
        else:
            self.aside |= changes(offer.state)
            self.had_by |= dict.fromkeys(changes(offer.state), me.fence)
        self._reconciled(me, offer, saves=how == "saves")

    def _reconciled(self, me: Owner, offer: ParkedStateOffer, *, saves: bool = False) -> None:
        me.custody.merged(offer, me.node.history, None if me.doubt else me.last.revision)
        if saves:
            self.checkpoint(me)
        if me.custody.shared is not None:
            me.writes.append(self._record_held)

    def _offered(self, offer: ParkedStateOffer) -> None:
        me, node = self.owner, self.nodes[offer.node]
        if me is None or not me.started or offer.fence >= me.fence:
            return
        match me.custody.offered(offer, me.node.history, self.now, NODES, used=me.used):
            case Refuse(first):
                for earlier in filter(None, [self._asked(node, fence) for fence in first]):
                    self._offered(earlier)
                self.refusals[offer.fence] += 1
                if self.refusals[offer.fence] >= 5 and offer.fence in node.parked:
                    self._set_aside(node, offer.fence)
            case Restart():
                me.node.found = offer
                self._release(me)
            case Merge(base) if base == offer.state:
                self._reconciled(me, offer)
            case Merge(base):
                me.used = True
                me.merges.append((offer, base))

    def _asked(self, node: Node, fence: int) -> ParkedStateOffer | None:
        parked = node.parked.get(fence)
        if parked is None or not machine.is_last(parked, self.history, self._is_in_hand):
            return None
        self.sent.append(offer_of(HOST, parked))
        return self.sent[-1]

    def _is_in_hand(self, fence: int) -> bool:
        return self.owner is not None and self.owner.fence == fence

    def _set_aside(self, node: Node, fence: int) -> None:
        self.aside |= changes(node.parked[fence].data)
        node.remove(fence)

    def pass_on(self, name: str) -> None:
        """While there is no owner, a node tries to make its latest state the checkpoint."""
        node, ended = self.nodes[name], self.history.ended(self.saved.revision)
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
        """The lease is lost, and the state is parked."""
        self.owner = None
        if not self._awaits_state(me):
            self._keep(me, replace(self._parked(me), interrupted=bool(interrupted)))

    def crash(self, me: Owner, disk: str = "works") -> None:
        """The singleton crashes, and its node lives on."""
        self.crashed |= me.unsaved
        self._release(me, disk)

    def kill(self, me: Owner) -> None:
        """The owner's node starts again with what is on its disk."""
        self.crashed |= me.unsaved
        self.owner, me.node.parked, me.node.found = None, dict(me.node.disk), None

    def stop(self, me: Owner) -> None:
        if not self._quiesce(me):
            return
        if is_large(me.state):
            self.cut_off(me)
            self._release(me)
        else:
            history = replace(me.node.history.without(me.custody.holds), node=None)
            self._txn(history, None if self._awaits_state(me) else me.state, me.fence)
            self.owner = None

    def call_off(self, me: Owner, then: str = "") -> None:
        """A move is called off. If its commit is in doubt, the ownership is "renewed", which may stay "unheard"."""
        if not self._prepare(me) or not then:
            return
        self._write_large(me)
        self._settle(me)
        left = Missing(me.fence, me.node.name, me.last.revision)
        self._txn(replace(me.node.history.without((*me.custody.holds, me.fence)).lacking(left), fence=0))
        if then == "unheard":
            self.cut_off(me)
            return
        interim = self._interim(me)
        me.custody.renewed(me.fence, None if interim is None else interim.data)
        me.fence, me.node.history = self.revision, self.history
        self._has(me, me.state)
        if interim is not None:
            holds = (*interim.holds, interim.fence)
            me.node.parked[me.fence] = replace(interim, fence=me.fence, holds=holds, shared=interim.data)
            me.writes.append(self._record_held)

    def move(self, me: Owner, name: str, source: str = "departs") -> None:
        """After the commit, the source departs, or is "killed" or "cut_off" before it hears of that."""
        if name == me.node.name or not self._prepare(me):
            return
        transfer = StateTransfer(HOST, me.fence, 1, me.state, None if me.used else me.custody.began)
        to_keep = self._parked(me)
        self._write_large(me)
        history, data = me.node.history.without(me.custody.holds), None
        if is_large(me.state):
            history = history.lacking(Missing(me.fence, me.node.name, me.last.revision))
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
            me.node.write()

    def _release(self, me: Owner, disk: str = "works") -> None:
        history, node = self.history, me.node
        if (parked := node.parked.get(me.fence)) is not None:
            if disk == "works":
                node.write()
            unwritten = [one for one in (me.fence, *parked.holds) if node.is_unwritten(one)]
            history = machine.after_release(history, parked, self.saved.revision, unwritten)
        self._txn(replace(history, node=None))
        self.owner = None

    def _awaits_state(self, me: Owner) -> bool:
        return me.custody.awaits_state(me.node.history, used=me.used)

    def _parked(self, me: Owner) -> ParkedState:
        saves = me.last.revision, me.last.data, None if me.doubt is None else me.doubt[0]
        return ParkedState(
            b"x", me.fence, me.node.name, me.state, *saves, me.custody.holds, me.custody.shared
        )

    def _keep(self, me: Owner, parked: ParkedState) -> None:
        if parked.data == parked.checkpoint:
            me.node.remove(me.fence)
        else:
            me.node.parked[me.fence] = parked
            me.node.write()

    def _interim(self, me: Owner) -> ParkedState | None:
        kept = me.node.parked.get(me.fence)
        return kept if kept is not None and kept.revision == me.last.revision else None

    def _keep_interim(self, me: Owner) -> None:
        history = me.node.history
        holds = tuple(one for one in me.custody.holds if one >= history.fence or history.lacks(one))
        me.node.parked[me.fence] = replace(self._parked(me), in_doubt=None, holds=holds, interim=True)
