"""A singleton with `reconcile`, whose copy is saved around each merge: the real `Custody`, `decide`, `History`, `outlook` and `adds_nothing`.

`tests/registry/custody/merge_model.py` stands in for the shells. Besides the properties of `custody_world.py`, it checks:

* No change counts twice, wherever a merge stops.
* When all is quiet, the owner has each change, unless a kill came before that was in the store or on a disk. Nothing is parked or
  deposited, and the history lists nothing.

The session can be lost in every phase of a merge. Faults: a kill, a write or a mark in doubt, a message or a merge that fails or is
stopped in any phase, a grace, a node without a disk that starts again, and a node that is away for too long.

Assumptions, besides those of `custody_world.py`:

* `Copy` keeps its rules, which `copy_world.py` checks. A merge comes before other messages.
* `Tenure` hears of the end of a merge before the next one begins.
* While a grace has the copy on the disk, no save begins. One that was under way is in doubt.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.registry.custody.merge_model import (
    FETCHED,
    HALF,
    IN_DOUBT,
    INHERITED,
    KEPT,
    MARKED,
    ON_DISK,
    PRUNED,
    SAVES_FIRST,
    SURVIVES,
    UNDONE,
    UNMARKED,
    WAITS,
    MergeWorld,
    Phase,
    Process,
)
from tests.registry.custody.model import DELETED, MERGED, OVERLAP

from . import custody_world
from .custody_world import (
    ALSO_ON_B,
    APART_ON_B,
    LEFT_ON_A,
    REFUSALS,
    Outline,
    fences,
    is_synced,
    missing_on,
    node_of,
    outline,
)
from .world import State, Step, World


class Model(MergeWorld, custody_world.Model):
    """It tells the search what happens."""


class Progress(NamedTuple):
    """What the steps of an object depend on."""

    phase: Phase | None
    may_save: bool
    has_exited: bool


def progress(process: Process) -> Progress:
    return Progress(process.phase, process.is_dirty and not process.is_saving, process.has_exited)


@dataclass
class Merging(World):
    """After `prologue`, anything happens on `nodes`, until `cuts` more sessions are lost, and there are `changes`.

    `events` are the kinds of faults, and "large" for a state that may grow too large for the store, and shrink again.
    A state whose base is unknown may be set aside only if the world `sets_aside`.
    """

    prologue: str = f"{LEFT_ON_A}, acquire b"
    nodes: str = "ab"
    cuts: int = 1
    changes: int = 2
    faults: int = 1
    events: str = "fail doubt kill"
    sets_aside: bool = False
    goals: tuple[str, ...] = field(default=(), repr=False)

    def parts(self) -> dict[str, object]:
        first = MergeWorld(refusals=REFUSALS)
        first.play(self.prologue)
        return {**first.parts, "cuts": 0}

    def play(self, state: State, events: str) -> None:
        Model(state, refusals=REFUSALS).play(events)

    def cut(self, state: State) -> None:
        state["cuts"] += 1
        self.play(state, "cut_off")

    def _step(self, says: str, events: str, **kind: bool) -> Step:
        return Step(says, self.play, events, **kind)

    def _faults(self, event: str, *faults: tuple[str, str]) -> Iterator[Step]:
        for says, events in faults if event in self.events else ():
            yield self._step(says, events, fault=True)

    def _write(self, what: str, event: str) -> Iterator[Step]:
        yield self._step(f"the store confirms {what}", event)
        for outcome in ("landed", "lost"):
            yield from self._faults("doubt", (f"{what} is in doubt, and {outcome}", f"{event} {outcome}"))

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "owner":
            me = state.ask("owner", outline)
            yield from self._starts(state) if me is None else self._owner_steps(state, me)
        elif part in self.nodes:
            yield from self._node_steps(state, part)

    def check_quiet(self, state: State) -> None:
        end = Model(state)
        parked = {fence for node in self.nodes for fence in state.ask(node, fences)} - {end.owner.fence}
        assert not parked and not end.deposits, f"the states {parked} stay parked for ever"
        assert not end.history.missing, "the history lists a state that cannot come"
        assert not end.owner.merges, "a merge never ends"
        lost = end.lacking() - end.crashed - (end.aside if self.sets_aside else set())
        assert not lost, f"the changes {lost} are lost"

    def _starts(self, state: State) -> Iterator[Step]:
        asked = "".join(state.ask("history", missing_on))
        for node in state["stays"] or self.nodes:
            others = asked.replace(node, "")
            yield self._step(f"{node} becomes the owner", f"acquire {node} {others}")
            if others:
                says = f"{node} becomes the owner, and hears from no other node"
                yield self._step(says, f"acquire {node}", optional=True)

    def _owner_steps(self, state: State, me: Outline) -> Iterator[Step]:
        node, grace = me.node, state["grace"]
        if state["cuts"] < self.cuts:
            yield Step(f"{node} loses its session", self.cut, optional=True)
        yield from self._faults("kill", (f"{node} is killed, and starts again", "kill"))
        if not state.ask(node, is_synced) or (grace is not None and not grace.is_paused):
            yield self._step(f"{node} syncs its disk", "sync")
        if me.writes and (grace is None or not grace.is_barred):
            yield from self._write(f"the next write of {node}", "write")
        if grace is None:
            yield from self._faults("grace", (f"the lease of {node} ends, and a grace begins", "pause"))
        elif grace.is_paused:
            yield self._step(f"the session of {node} resumes", "resume")
            return
        if me.postponed:
            yield self._step("time passes", "wait")
        if me.started and not (process := state.ask("process", progress)).has_exited:
            yield from self._shard_steps(state, node)
            yield from self._object_steps(state, me, process)

    def _shard_steps(self, state: State, node: str) -> Iterator[Step]:
        yield self._step(f"{node} looks for states that cannot come", "prune")
        for other in state.ask("history", missing_on):
            if other != node:
                yield from self._faults("expiry", (f"the states on {other} expire", f"expire {other}"))

    def _object_steps(self, state: State, me: Outline, process: Progress) -> Iterator[Step]:
        what = "a message" if process.phase is None else "the merge"
        yield from self._faults("fail", (f"{what} fails, or is stopped", "fail"))
        if process.may_save:
            yield self._step(f"{me.node} begins a background save", "save")
        if process.phase is Phase.RECONCILE:
            yield self._step("reconcile returns", "reconcile")
        elif process.phase is Phase.MARK and state["grace"] is None:
            yield from self._write("the mark", "mark")
        elif process.phase is None and me.merges:
            yield self._step(f"{me.node} begins a merge", "prepare")
        elif process.phase is None:
            yield from self._messages(state, me)

    def _messages(self, state: State, me: Outline) -> Iterator[Step]:
        if (made := state.ask("had_by", len)) == self.changes:
            return
        says = f"{me.node} makes the change {made + 1}"
        yield self._step(says, "use", optional=True)
        if me.large:
            yield self._step(f"{says}, and the state becomes small", "use, shrink", optional=True)
        elif "large" in self.events:
            yield self._step(f"{says}, a large one", "use large", optional=True)

    def _node_steps(self, state: State, node: str) -> Iterator[Step]:
        parked, is_owner = state.ask(node, fences), state.ask("owner", node_of) == node
        if (parked or is_owner) and state["grace"] is None:
            yield self._step(f"{node} reads the history, and looks after its states", f"look {node}")
        if state["marks"]:
            yield self._step(f"{node} looks after the marks", f"sweep {node}")
        if parked and not is_owner:
            yield from self._faults(
                "diskless",
                (f"{node} deposits its states, and starts again", f"restart {node} deposits"),
                (f"{node} is killed, and starts again without its states", f"restart {node} loses"),
            )
        if not parked and not is_owner and node in state.ask("history", missing_on):
            yield self._step(f"{node} reports that it has no states", f"report {node}")


USED_ON_B = f"{LEFT_ON_A}, acquire b, use"
MERGING_ON_B = f"{USED_ON_B}, look a"
LARGE_ON_B = f"{LEFT_ON_A}, acquire b, use large, look a"
GROWN_ON_B = f"{USED_ON_B}, save, write, use large, look a"  # the state of a has another base than that of b
USED_ON_C = f"{APART_ON_B}, acquire c, use"
HALF_ON_A = "acquire a, use, cut_off interrupted"

PLAIN = Merging(MERGING_ON_B, goals=(SAVES_FIRST, MERGED, UNDONE, IN_DOUBT, KEPT, DELETED))
TOO_LARGE = Merging(GROWN_ON_B, changes=3, events="fail", goals=(MARKED, WAITS))
KILLED = Merging(LARGE_ON_B, cuts=0, events="kill", goals=(MARKED,))
GRACE = Merging("acquire a", cuts=0, faults=2, events="grace kill", goals=(ON_DISK, SURVIVES))
UPGRADED = Merging(HALF_ON_A, cuts=0, goals=(HALF,))
DISKLESS = Merging(USED_ON_C, "abc", cuts=0, changes=3, events="diskless", goals=(FETCHED, PRUNED))
WAITING = Merging(f"{USED_ON_C}, look a, wait", "abc", cuts=0, changes=3, events="fail", goals=(INHERITED,))
CONTAINED = Merging(
    f"{ALSO_ON_B}, acquire c, use",
    "abc",
    cuts=0,
    changes=3,
    events="diskless expiry",
    sets_aside=True,
    goals=(OVERLAP, PRUNED),
)
ORPHANED = Merging(
    f"{CONTAINED.prologue}, restart a loses, report a",
    "abc",
    cuts=0,
    changes=3,
    events="kill",
    goals=(MERGED,),
)

NAMED = {
    "plain": PLAIN,
    "too large": TOO_LARGE,
    "killed": KILLED,
    "grace": GRACE,
    "upgraded": UPGRADED,
    "diskless": DISKLESS,
    "waiting": WAITING,
    "contained": CONTAINED,
    "orphaned": ORPHANED,
}
SMALL = list(NAMED.values())
LARGE = [
    Merging(USED_ON_B, goals=(UNDONE, IN_DOUBT, KEPT, DELETED)),
    Merging(MERGING_ON_B, faults=2, events="fail doubt", goals=(IN_DOUBT, KEPT)),
    Merging(USED_ON_B, cuts=0, faults=3, events="fail doubt kill grace", goals=(IN_DOUBT, SURVIVES)),
    Merging(MERGING_ON_B, "abc", changes=3, events="doubt", goals=(UNDONE, IN_DOUBT)),
    Merging(LARGE_ON_B, goals=(MARKED, WAITS, UNMARKED)),
    Merging(LARGE_ON_B, changes=3, faults=0, goals=(MARKED, WAITS)),
    Merging(LARGE_ON_B, cuts=0, faults=2, events="grace kill", goals=(MARKED, SURVIVES)),
    Merging(HALF_ON_A, goals=(HALF, IN_DOUBT)),
    Merging(USED_ON_C, "abc", cuts=0, changes=3, goals=(INHERITED,)),
    Merging(CONTAINED.prologue, "abc", changes=3, faults=0, sets_aside=True, goals=(OVERLAP,)),
    Merging(MERGING_ON_B, "abc", events="diskless expiry", sets_aside=True, goals=(FETCHED, PRUNED)),
]
