"""The states that owners of a partition leave behind for one object with `reconcile`: the real `Ledger`, with `decide`.

A state is a set of changes, and `reconcile` adds what one has beyond its base. No change counts twice, no checkpoint is lost, half a
message never becomes the checkpoint, and nothing returns after a retire. When all is quiet, the object has each change that was neither
retired nor reported as dropped.

Assumptions:

* A write in doubt has taken effect or not when its owner loses the partition, because the store refuses it afterwards. An owner settles
  its own before it decides.
* A state that was left may be offered at any later time, in any order, and again.
* An object that runs but is unused is stopped before an offer. So here, it starts with its first use.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace

from quorate.consensus import KeyValue
from quorate.registry.singletons.shards.by_key import state_in
from quorate.registry.singletons.shards.ledger import Ledger, Left, decoded, fence_bytes
from quorate.registry.singletons.shards.reconciliation import Merge, Restart

from .world import State, Step, World

KEY, RECORD = b"key", b"the record of the object"
REPLACED, MERGED = "a state replaces the checkpoint", "a state is merged"
COMMON, DROPPED = "a state is merged that contains one that the owner has", "a state has no base"
LANDED, RETIRED = "the base is a checkpoint that was in doubt", "a state is from before a retire"


def encoded(changes):
    return bytes(sorted(changes)) or None


def changes_in(data):
    return frozenset(data or b"")


class Records:
    """The store. Each record has revisions of its own, which is enough, because only those of one are compared."""

    def __init__(self):
        self.items = {}

    def _item(self, path):
        value, revision = self.items[path]
        return KeyValue(path, value, 1, revision, 1)

    def get(self, path):
        return self._item(path) if path in self.items else None

    def peek(self, path):
        return SimpleNamespace(value=self.get(path))

    def peek_range(self, prefix):
        return SimpleNamespace(value=[self._item(path) for path in self.items if path.startswith(prefix)])

    def put(self, path, value):
        revision = self.items.get(path, (b"", 0))[1] + 1
        self.items = dict(sorted({**self.items, path: (value, revision)}.items()))


class Partition:
    """The store and the present owner, which does what `StatesByKey` and `Merges` do."""

    def __init__(self):
        self.store = Records()
        self.ledger = Ledger(b"partition", self.store)
        self.fence = self.run = 10
        self.memory = None  # the changes, while the object runs
        self.left = ()  # each with whether it was offered
        self.made = self.checkpoints = 0
        self.excused = self.retired = frozenset()

    @property
    def saved(self):
        return changes_in(state_in(self.store.get(RECORD)))

    def start(self):
        if self.memory is None:
            self.memory, self.ledger.held = self.saved, {}

    def write(self, changes, runs, retires=0):
        assert retires or self.saved <= changes, "a confirmed checkpoint is lost"
        present = self.store.get(RECORD)
        for put in self.ledger.with_write(KEY, present, runs, self.fence, retires=retires, may_lack=True):
            self.store.put(put.key, put.value)
        self.store.put(RECORD, fence_bytes(self.fence) + (encoded(changes) or b""))

    def leave(self, how):
        present = self.store.get(RECORD)
        state, base = encoded(self.memory), state_in(present)
        holds = tuple(tuple(one) for one in self.ledger.held.get(KEY, ()))
        left = Left(
            state, present.mod_revision if present else 0, self.fence, False, self.run, "", base, holds=holds
        )
        if how == "interrupted":
            return left._replace(state=base, is_saved=True, interrupted=state)
        if how == "landed":
            self.write(self.memory, self.ledger.runs_in(KEY))
        return left._replace(doubt=state or b"") if how else left


@dataclass
class Merging(World):
    """`owners` have the partition in turn, and make at most so many `changes` and `checkpoints`, in all."""

    owners: int
    changes: int
    checkpoints: int = 1
    faults: int = 1
    goals: tuple[str, ...] = field(default=(REPLACED, MERGED), repr=False)

    def parts(self) -> dict[str, object]:
        return {"partition": Partition()}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        here = state[part]
        if here.made < self.changes:
            yield Step(f"the object makes the change {here.made + 1}", self.change, optional=True)
        for number, (left, offered) in enumerate(here.left):
            yield Step(f"the state of {left.run} is offered", self.offer, number, optional=offered)
        for item in here.ledger.waiting():
            run = decoded(item)[1].fence
            if here.memory is not None and run in here.ledger.runs_in(KEY):
                yield Step(f"the merge of {run} is recorded", self.record, run)
            else:
                yield Step(f"reconcile gets the state of {run}", self.merge, run)
        if here.left and not here.retired and here.made:
            yield Step("the object retires", self.retire, fault=True)
        if here.memory is not None and here.checkpoints < self.checkpoints:
            yield Step("the object saves a checkpoint", self.checkpoint, False, optional=True)
            yield Step("the object saves a checkpoint, and stops", self.checkpoint, True, optional=True)
        if here.fence < 10 * self.owners:
            says = f"the owner {here.fence} loses the partition"
            yield Step(says, self.cut_off, "", optional=True)
            if here.memory:
                yield Step(f"{says} in the middle of a message", self.cut_off, "interrupted", fault=True)
                yield Step(f"{says}; a checkpoint in doubt has landed", self.cut_off, "landed", fault=True)
                yield Step(f"{says}; a checkpoint in doubt is lost", self.cut_off, "lost", fault=True)

    def check(self, state: State) -> None:
        here = state["partition"]
        assert here.retired.isdisjoint(here.saved | (here.memory or set())), "a change returns after a retire"

    def check_quiet(self, state: State) -> None:
        here = state["partition"]
        has = here.saved if here.memory is None else here.memory
        lost = set(range(1, here.made + 1)) - has - here.excused - here.retired
        assert not lost, f"the changes {lost} are lost"

    def change(self, state: State) -> None:
        here = state["partition"]
        here.start()
        here.made += 1
        here.memory |= {here.made}

    def checkpoint(self, state: State, stops: bool) -> None:
        here = state["partition"]
        here.checkpoints += 1
        here.write(here.memory, here.ledger.runs_in(KEY))
        if stops:
            here.memory, here.ledger.held = None, {}

    def retire(self, state: State) -> None:
        here = state["partition"]
        here.write(frozenset(), (), retires=here.run)
        here.retired, here.memory, here.ledger.held = frozenset(range(1, here.made + 1)), None, {}
        here.run += 1

    def cut_off(self, state: State, how: str) -> None:
        here = state["partition"]
        if here.memory is not None:
            here.left += ((here.leave(how), False),)
        here.fence = here.run = here.fence + 10
        here.memory, here.ledger.held = None, {}

    def offer(self, state: State, number: int) -> None:
        here = state["partition"]
        left, ledger = here.left[number][0], here.ledger
        here.left = (*here.left[:number], (left, True), *here.left[number + 1 :])
        if ledger.is_needless(KEY, left.run):
            if ledger.taken_by(KEY, left.run) is None:
                state.reach(RETIRED)
            return
        offered = left.interrupted or left.state
        match ledger.decide(KEY, left, here.store.get(RECORD), unused=here.memory is None):
            case Restart():
                assert left.interrupted is None, "half a message becomes the checkpoint"
                state.reach(REPLACED)
                here.write(changes_in(left.state), ledger.runs_of(KEY, left))
            case Merge(base):
                if base != left.base:
                    state.reach(LANDED if base == left.doubt else COMMON)
                if base != offered:
                    (put,) = ledger.addition(KEY, left, base)[1]
                    here.store.put(put.key, put.value)
            case _:
                assert left.holds, "a state is dropped although it contains no other"
                state.reach(DROPPED)
                here.excused |= changes_in(offered) - changes_in(left.base)

    def merge(self, state: State, run: int) -> None:
        here = state["partition"]
        here.start()
        (parked,) = [one for _, one in map(decoded, here.ledger.waiting()) if one.fence == run]
        added = changes_in(parked.state) - changes_in(parked.base)
        assert added.isdisjoint(here.memory), f"one of the changes {set(added)} counts twice"
        here.memory |= added
        here.ledger.hold(KEY, run)
        state.reach(MERGED)

    def record(self, state: State, run: int) -> None:
        here = state["partition"]
        put = here.ledger.taking(KEY, run, here.fence)
        here.store.put(put.key, put.value)
        here.ledger.recorded(KEY, run)


TWO_OWNERS = Merging(owners=2, changes=2, goals=(REPLACED, MERGED, LANDED, RETIRED))
THREE_OWNERS = Merging(owners=3, changes=2, faults=0, goals=(REPLACED, MERGED, COMMON, DROPPED))

SMALL = [TWO_OWNERS, THREE_OWNERS]
LARGE = [Merging(owners=3, changes=3, checkpoints=2, faults=2), Merging(owners=4, changes=3)]
