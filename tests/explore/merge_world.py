"""A merge, step by step: the real `MergeMachine`, together with `Custody`, `History`, `outlook` and `adds_nothing`.

`tests/registry/custody/merge_model.py` stands in for the shells. Besides the properties of `custody_world.py`, it checks:

* A change counts twice only if the machine has said `may_double`, and that happens at most once for each state and node,
  unless the object's state cannot be saved.
* No hook runs in an object that holds something, unless its merge of that state has failed before, or has held a checkpoint.
* A `take_over` that hangs costs one restart for each state and node. Any other restart follows a fault or the end of a merge, so there is no loop.
* When all is quiet, the owner has each change that no kill has lost. Nothing is parked or deposited, and the history lists nothing.

The session can be lost in every phase of a merge. Faults: a kill, a write or a mark in doubt, a hook or `reconcile` that fails, a state
that cannot be saved, a node without a disk that starts again, and a node that is away for too long.

Assumptions, besides those of `custody_world.py`:

* The object is a singleton with `hand_over`, `reconcile` and the default `keep_memory_on`. Its state fits a checkpoint.
* `reconcile` makes its whole change in one step, before its checkpoint. An error that it raises is not a declared one.
* A merge comes before other messages, unless it is postponed. A node remembers how an attempt has ended until the node starts again.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from quorate.registry.singletons.shards.merge_machine import Phase
from tests.registry.custody.merge_model import (
    DOUBLED,
    FETCHED,
    HANGS,
    INHERITED,
    LOWER,
    OUTDATED,
    POSTPONED,
    PRUNED,
    SAVES_FIRST,
    UNDONE,
    UNMARKED,
    UPPER,
    WAITS,
    MergeWorld,
    Process,
)
from tests.registry.custody.model import DELETED, OVERLAP, VOID

from . import custody_world
from .custody_world import (
    ALSO_ON_B,
    LEFT_ON_A,
    REFUSALS,
    Outline,
    fences,
    missing_on,
    node_of,
    outline,
    revision,
)
from .world import State, Step, World


class Model(MergeWorld, custody_world.Model):
    """It tells the search what happens."""


class Progress(NamedTuple):
    """What the steps of a merge depend on."""

    phase: Phase
    has_changed: bool
    is_saved: bool
    is_writing: bool


def progress(process: Process) -> Progress | None:
    if (one := process.attempt) is None:
        return None
    return Progress(one.machine.phase, one.added is not None, one.handed is None, one.is_writing)


def is_postponed(process: Process) -> bool:
    return process.is_postponed


@dataclass
class Merging(World):
    """After `prologue`, anything happens on `nodes`, until `cuts` more sessions are lost, and there are `changes` and `checkpoints`.

    The first checkpoint of `reconcile` and those of the merge itself have no limit. `kind` has words for the singleton's class:

    * "holds" something from its start, or "acquires" something at any time;
    * "saves": its `reconcile` may make a checkpoint;
    * "hangs": its second `take_over` always does;
    * "runs": a task may make a checkpoint during `reconcile`.

    `events` are the kinds of faults. A state whose base is unknown may be set aside only if the world `sets_aside`.
    """

    kind: str = ""
    prologue: str = f"{LEFT_ON_A}, acquire b"
    nodes: str = "ab"
    cuts: int = 1
    changes: int = 2
    checkpoints: int = 0
    faults: int = 1
    events: str = "fail doubt kill"
    sets_aside: bool = False
    goals: tuple[str, ...] = field(default=(), repr=False)

    def parts(self) -> dict[str, object]:
        first = MergeWorld(**self._settings())
        first.play(self.prologue)
        return {**first.parts, "cuts": 0}

    def _settings(self) -> dict[str, Any]:
        kind = {word: word in self.kind for word in ("holds", "runs")}
        return {**kind, "refusals": REFUSALS}

    def play(self, state: State, events: str) -> None:
        Model(state, **self._settings()).play(events)

    def cut(self, state: State) -> None:
        state["cuts"] += 1
        self.play(state, "cut_off")

    def _step(self, says: str, events: str, **kind: bool) -> Step:
        return Step(says, self.play, events, **kind)

    def _faults(self, event: str, *faults: tuple[str, str]) -> Iterator[Step]:
        for says, events in faults if event in self.events else ():
            yield self._step(says, events, fault=True)

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "owner":
            me = state.ask("owner", outline)
            yield from self._starts(state) if me is None else self._owner_steps(state, me)
        elif part in self.nodes:
            yield from self._node_steps(state, part)

    def check_quiet(self, state: State) -> None:
        end = Model(state)
        parked = {fence for node in self.nodes for fence in state.ask(node, fences)}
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
        node = me.node
        if me.writes:
            yield self._step(f"the store confirms the next write of {node}", "write")
            for outcome in ("landed", "lost"):
                says = f"the next write of {node} is in doubt, and {outcome}"
                yield from self._faults("doubt", (says, f"write {outcome}"))
        if me.postponed:
            yield self._step("time passes", "wait")
        if state["cuts"] < self.cuts:
            yield Step(f"{node} loses its session", self.cut, optional=True)
        yield from self._faults("kill", (f"{node} is killed, and starts again", "kill"))
        if not me.started:
            return
        yield self._step(f"{node} looks for states that cannot come", "prune")
        for other in state.ask("history", missing_on):
            if other != node:
                yield from self._faults("expiry", (f"the states on {other} expire", f"expire {other}"))
        if (merge := state.ask("process", progress)) is None:
            yield from self._messages(state, me)
        elif not merge.is_writing:
            yield from self._merge_steps(state, merge)

    def _messages(self, state: State, me: Outline) -> Iterator[Step]:
        if me.merges:
            yield self._step(f"{me.node} begins a merge", "prepare")
            if not state.ask("process", is_postponed):
                return
        if (made := state.ask("had_by", len)) < self.changes:
            yield self._step(f"{me.node} makes the change {made + 1}", "use", optional=True)
        if "read" in self.events:
            yield self._step(f"{me.node} handles a message that changes nothing", "read", optional=True)
        if me.unsaved and not me.writes and state.ask("saved", revision) < self.checkpoints:
            yield self._step(f"{me.node} begins a checkpoint", "checkpoint", optional=True)
        if "acquires" in self.kind:
            yield self._step("a message starts a timer", "read, hold", optional=True)

    def _merge_steps(self, state: State, merge: Progress) -> Iterator[Step]:
        match merge.phase:
            case Phase.SAVE | Phase.SAVE_MERGED:
                yield self._step("hand_over returns", "hand_over")
                yield from self._faults(
                    "hook",
                    ("hand_over returns a state that cannot be saved", "hand_over unsavable"),
                    ("hand_over raises an error of its own", "hand_over raises"),
                    ("the cluster fails hand_over", "hand_over unavailable"),
                )
            case Phase.TAKE_BACK | Phase.GO_ON:
                if "hangs" in self.kind and merge.is_saved:
                    yield self._step("take_over hangs", "take_over hangs")
                else:
                    yield self._step("take_over returns", "take_over")
                if "acquires" in self.kind:
                    yield self._step("take_over starts a timer", "take_over holds", optional=True)
                yield from self._faults("hook", ("take_over fails", "fail"))
            case Phase.MARK | Phase.MARK_MERGED:
                yield self._step("the store confirms the mark", "mark")
                for outcome in ("landed", "lost"):
                    yield from self._faults(
                        "doubt", (f"the mark is in doubt, and {outcome}", f"mark {outcome}")
                    )
            case _:
                yield from self._reconcile_steps(state, merge)

    def _reconcile_steps(self, state: State, merge: Progress) -> Iterator[Step]:
        yield from self._faults("fail", ("reconcile fails", "fail"))
        if not merge.has_changed:
            yield self._step("reconcile makes its change", "change")
            return
        yield self._step("reconcile returns", "finish")
        if "acquires" in self.kind:
            yield self._step("reconcile starts a timer, and returns", "hold, finish", optional=True)
        if "saves" in self.kind and merge.phase is Phase.RECONCILE:
            yield self._step("reconcile begins a checkpoint", "save reconcile", optional=True)
        may_save = not state.ask("owner", outline).writes and state.ask("saved", revision) < self.checkpoints
        if "saves" in self.kind and merge.phase is Phase.CHECKPOINT and may_save:
            yield self._step("reconcile begins another checkpoint", "save reconcile", optional=True)
        if "runs" in self.kind and may_save:
            yield self._step("a task begins a checkpoint", "save task", optional=True)

    def _node_steps(self, state: State, node: str) -> Iterator[Step]:
        parked, is_owner = state.ask(node, fences), state.ask("owner", node_of) == node
        if parked or is_owner:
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


ALL = "fail doubt kill hook"
USED_ON_B = f"{LEFT_ON_A}, acquire b, use"
MERGING_ON_B = f"{USED_ON_B}, look a"
USED_ON_C = f"{USED_ON_B}, cut_off, acquire c, use"

PLAIN = Merging("saves", MERGING_ON_B, faults=0, goals=(UPPER, UNDONE, DELETED))
HOLDING = Merging("holds", MERGING_ON_B, faults=0, goals=(LOWER, DOUBLED, WAITS))
FAULTS = Merging("saves acquires", MERGING_ON_B, cuts=0, events=ALL, goals=(UPPER, LOWER, POSTPONED))
HANGING = Merging(
    "hangs", MERGING_ON_B, cuts=0, events="fail doubt hook read", goals=(HANGS, INHERITED, LOWER)
)
REPEATS = Merging("holds", MERGING_ON_B, cuts=0, faults=3, events="fail read", goals=(DOUBLED, SAVES_FIRST))
RUNNING = Merging(
    "runs acquires", MERGING_ON_B, cuts=0, checkpoints=2, events="fail", goals=(UPPER, OUTDATED)
)
DISKLESS = Merging("holds", USED_ON_C, "abc", cuts=0, changes=3, events="diskless", goals=(FETCHED, PRUNED))
KILLED = Merging("holds runs", MERGING_ON_B, cuts=0, checkpoints=1, events="kill", goals=(UNMARKED,))
WAITING = Merging(
    "holds",
    f"{USED_ON_C}, look a, wait",
    "abc",
    cuts=0,
    changes=3,
    faults=2,
    events="fail",
    goals=(INHERITED,),
)
CONTAINED = Merging(
    "",
    f"{ALSO_ON_B}, acquire c, use",
    "abc",
    cuts=0,
    changes=3,
    events="diskless expiry",
    sets_aside=True,
    goals=(OVERLAP, PRUNED),
)
SPOILT = Merging(
    "holds runs",
    f"{USED_ON_B}, checkpoint, write, crash, acquire b a",
    cuts=0,
    checkpoints=2,
    events="fail",
    goals=(DOUBLED, UNDONE),
)
ORPHANED = Merging(
    "",
    f"{CONTAINED.prologue}, restart a loses, report a",
    "abc",
    cuts=0,
    changes=3,
    events="kill",
    goals=(UPPER,),
)

NAMED = {
    "plain": PLAIN,
    "holding": HOLDING,
    "faults": FAULTS,
    "hanging": HANGING,
    "repeats": REPEATS,
    "running": RUNNING,
    "diskless": DISKLESS,
    "killed": KILLED,
    "contained": CONTAINED,
    "spoilt": SPOILT,
    "orphaned": ORPHANED,
}
SMALL = list(NAMED.values())
LARGE = [
    Merging("saves", events="fail doubt kill hook", goals=(UPPER, UNDONE, DELETED)),
    Merging("holds saves", USED_ON_B, goals=(LOWER, DOUBLED, WAITS, POSTPONED, UNMARKED, VOID)),
    Merging(
        "saves acquires",
        USED_ON_B,
        events="fail doubt hook",
        goals=(UPPER, LOWER, SAVES_FIRST),
    ),
    Merging("holds", USED_ON_B, "abc", changes=3, events="fail doubt", goals=(DOUBLED, WAITS)),
    Merging("hangs saves", USED_ON_B, events="fail doubt hook read", goals=(HANGS,)),
    Merging("holds runs", USED_ON_B, checkpoints=1, events="fail doubt", goals=(DOUBLED,)),
    Merging("runs saves", USED_ON_B, checkpoints=2, events="fail kill", goals=(UPPER,)),
    Merging(
        "holds saves", USED_ON_B, cuts=0, faults=4, events="fail doubt read", goals=(DOUBLED, SAVES_FIRST)
    ),
    Merging("holds", USED_ON_B, faults=2, events="fail read", goals=(DOUBLED, SAVES_FIRST)),
    Merging(
        "runs acquires hangs",
        USED_ON_B,
        cuts=0,
        checkpoints=3,
        faults=2,
        events="fail hook",
        goals=(HANGS, OUTDATED),
    ),
    WAITING,
    replace(WAITING, faults=1, events="fail read"),
    Merging("holds saves", CONTAINED.prologue, "abc", changes=3, faults=0, sets_aside=True, goals=(OVERLAP,)),
    Merging("", CONTAINED.prologue, "abc", changes=3, faults=0, sets_aside=True, goals=(OVERLAP,)),
    Merging(
        "holds",
        USED_ON_B,
        "abc",
        changes=3,
        events="diskless expiry",
        sets_aside=True,
        goals=(FETCHED, PRUNED),
    ),
]
