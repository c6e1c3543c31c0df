"""The states that owners leave behind: the real `Custody`, `History` and `outlook`, with the decisions of a node that has such states.

`tests/registry/custody/model.py` stands in for the shells, and checks at each event that no change counts twice, that no confirmed
checkpoint is lost, that no older memory replaces a checkpoint, and that a state is deleted only after it was taken in. When all is
quiet, nothing is parked, and the owner has each change that was neither set aside nor lost in a crash. If no later owner is used,
that holds even for a class without `reconcile`, and nothing is set aside.

Assumptions:

* There is one owner at a time, and it has parked its state before the next one asks. One that parks later is one that does not answer.
* A write in doubt may have taken effect, or may do so later, until its guard fails. It is repeated before the next one.
* An offer may arrive at any later time, and again. A node's copy of the store may be as old as when it parked its state.
* Owners may be of 0.7.0, which merges in memory, parks half a message, and drops unsaved changes in a crash. `merge_world.py` has the copy.
* A disk keeps what was synced. `reconcile` adds what a state has beyond its base.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from quorate.registry.records.singleton_records import History
from quorate.registry.routing.messages import ParkedStateOffer
from tests.registry.custody import model
from tests.registry.custody.model import (
    ASIDE,
    BEGINS,
    DELETED,
    MERGED,
    OVERLAP,
    REFUSED,
    RESTARTS,
    VOID,
    Node,
    Owner,
    is_large,
)

from .world import State, Step, World

REFUSALS = 2  # the second refusal comes after the states that the first one has asked for


class Model(model.World):
    def note(self, event: str) -> None:
        self.parts.reach(event)
        self.parts.tell(event)


class Outline(NamedTuple):
    """What the steps of an owner depend on."""

    node: str
    fence: int
    started: bool
    writes: bool
    merges: bool
    postponed: bool
    large: bool
    unsaved: bool


def outline(me: Owner | None) -> Outline | None:
    if me is None:
        return None
    postponed = me.now in me.custody._postponed.values()
    unsaved = me.state != (me.last.data or model.SMALL) and len(me.writes) < 2
    return Outline(
        me.node,
        me.fence,
        me.started,
        bool(me.writes),
        bool(me.merges),
        postponed,
        is_large(me.state),
        unsaved,
    )


def fences(node: Node) -> tuple[int, ...]:
    return tuple(sorted(node.parked))


def is_synced(node: Node) -> bool:
    return node.parked == node.disk


def missing_on(history: History) -> tuple[str, ...]:
    """The nodes that may have a state."""
    return tuple(sorted({one.node for one in history.ended(0).missing}))


def revision(saved: model.Saved) -> int:
    return saved.revision


@dataclass
class Parking(World):
    """After the events of `prologue`, anything happens on `nodes`, until there are that many `owners`, `changes` and `checkpoints`.

    These numbers include the prologue. `events` are the kinds of things that can happen, besides cut-offs, offers and merges.
    """

    prologue: str = "acquire a"
    nodes: str = "ab"
    owners: int = 2
    changes: int = 2
    checkpoints: int = 1
    faults: int = 1
    events: str = "doubt offer crash move"
    reconciles: bool = True
    guarded: bool = field(default=True, repr=False)
    goals: tuple[str, ...] = field(default=(BEGINS, RESTARTS, MERGED, DELETED), repr=False)

    def parts(self) -> dict[str, object]:
        first = model.World(**self._settings())
        first.play(self.prologue)
        return first.parts

    def _settings(self) -> dict[str, Any]:
        return {"reconciles": self.reconciles, "refusals": REFUSALS, "guarded": self.guarded}

    def play(self, state: State, events: str) -> None:
        Model(state, **self._settings()).play(events)

    def _step(self, says: str, events: str, **kind: bool) -> Step:
        return Step(says, self.play, events, **kind)

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "owner":
            me = state.ask("owner", outline)
            yield from self._starts(state) if me is None else self._owner_steps(state, me)
        elif part in self.nodes:
            yield from self._node_steps(state, part)
        elif part == "late" and state["late"] is not None:
            yield self._step("the late write of the history takes effect", "land", optional=True)

    def arrivals(self, state: State, message: ParkedStateOffer) -> Iterator[Step]:
        yield Step(
            f"the delayed offer of the state {message.fence} arrives", self.arrive, message, optional=True
        )

    def check_quiet(self, state: State) -> None:
        end = Model(state)
        parked = {fence for node in self.nodes for fence in state.ask(node, fences)}
        assert parked <= {end.owner.fence}, f"the states {parked} stay parked for ever"
        unused = self.changes == 1 and not self.checkpoints and "expiry" not in self.events
        lost = end.lacking() - end.crashed - (set() if unused else end.aside)
        assert not lost, f"the changes {lost} are lost"

    def _starts(self, state: State) -> Iterator[Step]:
        asked = "".join(state.ask("history", missing_on))
        found = state["found"] if state["history"].fence >= self.owners else None
        for node in self.nodes if found is None else found[0]:  # or restarts could go back and forth for ever
            others = asked.replace(node, "")
            yield self._step(f"{node} becomes the owner", f"acquire {node} {others}")
            for answering in dict.fromkeys(["", *others]):
                if answering != others:
                    says = f"{node} becomes the owner, and hears from {answering or 'no other node'}"
                    yield self._step(says, f"acquire {node} {answering}", optional=True)

    def _owner_steps(self, state: State, me: Outline) -> Iterator[Step]:
        node = me.node
        if me.writes:
            yield self._step(f"the store confirms the next write of {node}", "write")
            for outcome in ("landed", "lost", "late") if "doubt" in self.events else ():
                yield self._step(
                    f"the next write of {node} is in doubt, and {outcome}", f"write {outcome}", fault=True
                )
        if me.postponed:
            yield self._step("time passes", "wait")
        may_save = state.ask("saved", revision) < self.checkpoints
        if me.merges:
            yield self._step(f"reconcile returns on {node}", "merge")
            if may_save:
                yield self._step(f"reconcile saves a checkpoint on {node}", "merge saves", optional=True)
            yield self._step(f"reconcile fails on {node}", "merge fails", fault=True)
        if me.started and (made := state.ask("had_by", len)) < self.changes:
            yield self._step(f"{node} makes the change {made + 1}", "use", optional=True)
            if "large" in self.events and not me.large:
                yield self._step(
                    f"{node} makes the change {made + 1}, a large one", "use large", optional=True
                )
        if me.started and me.unsaved and may_save:
            yield self._step(f"{node} begins a checkpoint", "checkpoint", optional=True)
        for other in state.ask("history", missing_on) if "expiry" in self.events else ():
            if other != node:
                yield self._step(f"the states on {other} expire", f"expire {other}", fault=True)
        if me.fence < self.owners:
            yield from self._ends(me)

    def _ends(self, me: Outline) -> Iterator[Step]:
        node = me.node
        yield self._step(f"{node} loses its session", "cut_off", optional=True)
        if "crash" in self.events:
            yield self._step(
                f"{node} has 0.7.0, and loses its session in a message", "cut_off interrupted", fault=True
            )
            yield self._step(f"the singleton crashes on {node}", "crash", fault=True)
            yield self._step(f"{node} is killed, and starts again", "kill", fault=True)
            if "large" in self.events:
                yield self._step(
                    f"the singleton crashes on {node}, whose disk is full", "crash full", fault=True
                )
        if "move" in self.events and me.started:
            yield self._step(f"the singleton stops on {node}", "stop", optional=True)
            yield self._step(
                f"a move is called off, and {node} renews its ownership", "call_off renewed", fault=True
            )
            yield self._step(
                f"{node} renews its ownership, but loses its session before it knows",
                "call_off unheard",
                fault=True,
            )
            if me.large:
                yield self._step("a move is called off before its commit", "call_off", fault=True)
            for to in self.nodes.replace(node, ""):
                says = f"the singleton moves from {node} to {to}"
                yield self._step(says, f"move {to}", optional=True)
                yield self._step(f"{says}, and {node} is killed", f"move {to} killed", fault=True)
                yield self._step(
                    f"{says}, and {node} loses its session before it knows", f"move {to} cut_off", fault=True
                )

    def _node_steps(self, state: State, node: str) -> Iterator[Step]:
        parked, owner = state.ask(node, fences), state.ask("owner", node_of)
        if parked or (owner == node and state.ask("owner", copy_of) != state["history"]):
            yield self._step(f"{node} reads the history, and looks after its states", f"look {node}")
        if owner == node and not state.ask(node, is_synced):
            yield self._step(f"{node} syncs its disk", "sync")
        if parked and owner is None and "move" in self.events:
            yield self._step(
                f"{node} tries to make its state the checkpoint", f"pass_on {node}", optional=True
            )
        if parked and "offer" in self.events:
            yield self._step(
                f"{node} looks after its states, with an old history", f"look {node} stale", fault=True
            )
            for fence in parked:
                yield Step(
                    f"{node} offers the state {fence}, which is delayed", self.delay, node, fence, fault=True
                )
        if (
            not parked
            and owner != node
            and "report" in self.events
            and node in state.ask("history", missing_on)
        ):
            yield self._step(f"{node} reports that it has no states", f"report {node}", optional=True)

    def delay(self, state: State, node: str, fence: int) -> None:
        if (offer := Model(state).asked(node, fence)) is not None:
            state.send(offer)

    def arrive(self, state: State, offer: ParkedStateOffer) -> None:
        Model(state, **self._settings()).offered(offer)


def node_of(me: Owner | None) -> str | None:
    return None if me is None else me.node


def copy_of(me: Owner) -> History:
    return me.history


LEFT_ON_A = "acquire a, use, cut_off"
ALSO_ON_B = (
    f"{LEFT_ON_A}, acquire b a, use, cut_off"  # b began with the state of a, and could not record that
)
APART_ON_B = f"{LEFT_ON_A}, acquire b, use, cut_off"

TWO_OWNERS = Parking(events="doubt crash")
THREE_OWNERS = Parking(LEFT_ON_A, owners=3, checkpoints=0, faults=0, events="")
OVERLAPPING = Parking(
    f"{ALSO_ON_B}, acquire c, use",
    "abc",
    owners=3,
    changes=3,
    checkpoints=0,
    events="expiry",
    goals=(OVERLAP, ASIDE),
)
LARGE_STATE = Parking(changes=1, events="large move crash", goals=(BEGINS, RESTARTS, DELETED))
UNUSED = Parking(
    f"{LEFT_ON_A}, acquire b",
    owners=3,
    changes=1,
    checkpoints=0,
    faults=0,
    events="move",
    reconciles=False,
    goals=(RESTARTS,),
)
SAVED_SINCE = Parking(
    f"{LEFT_ON_A}, acquire b, use, checkpoint, write", owners=3, events="crash", goals=(MERGED,)
)
REPORTS = Parking(owners=4, changes=1, checkpoints=0, faults=0, events="report", goals=(VOID,))

SMALL = [TWO_OWNERS, THREE_OWNERS, OVERLAPPING, LARGE_STATE, UNUSED, SAVED_SINCE]
LARGE = [
    REPORTS,
    Parking("acquire a, use", "abc", owners=3, events="doubt offer crash move expiry"),
    Parking(checkpoints=2, events="doubt offer crash move large expiry"),
    Parking(owners=3, events="doubt report", goals=(MERGED, VOID)),
    Parking(owners=3, changes=1, events="large move crash", goals=(BEGINS, RESTARTS, DELETED)),
    Parking(
        "acquire a, use large, cut_off",
        owners=3,
        changes=1,
        checkpoints=0,
        faults=2,
        events="doubt offer crash move large",
        reconciles=False,
        goals=(BEGINS, RESTARTS),
    ),
    Parking(LEFT_ON_A, owners=3, events="crash move", reconciles=False, goals=(BEGINS, RESTARTS, DELETED)),
    Parking(ALSO_ON_B, "abc", owners=3, changes=3, events="doubt expiry offer", goals=(OVERLAP, ASIDE)),
    Parking(
        f"{ALSO_ON_B}, acquire c, use",
        "abc",
        owners=4,
        changes=3,
        faults=0,
        events="",
        goals=(OVERLAP, REFUSED, ASIDE),
    ),
    Parking(
        f"{APART_ON_B}, acquire c, use",
        "abc",
        owners=3,
        changes=3,
        faults=2,
        events="doubt offer",
        goals=(MERGED, DELETED),
    ),
]
