"""The handoff workload: states reach their next owner, in planned moves and after long cuts.

The ledgers of the singletons workload move all the time, with large states, which must arrive whole. Other clients change the objects
of `tallies.py`, whose classes the seed draws. Some of their methods raise or time out halfway. A few tallies are also deleted, preferably
while a state of theirs is parked. Others are removed, and immediately created again with a first state. In some runs, a deploy raises the
`state_version` of half of the classes (`deploys.py`). Simulated nodes have uneven latencies (`latencies.py`).

What must hold:

* Each change that a tally has acknowledged counts once at the end, and none that was deleted or undone does: see `check_merges`.
* After the heal and the end of the deploy, no state stays parked.
* A merge restarts no tally, and no tally keeps restarting: see `check_restarts`.

A tally exists only if an operation names it.
"""

import asyncio
import itertools
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any, ClassVar, get_args

from quorate.core import CallError, Pid, Process, QuorateError, Ref
from quorate.jepsen_like.checkers.merges import check_merges
from quorate.jepsen_like.checkers.restarts import check_restarts
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import NodeIsDown, SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, Parked, SingletonConflict, SingletonError

from .base import CLIENTS_PER_NODE, PlannedOp, Skipped, on_all, planned, probe
from .context import Outcome, RunContext
from .deploys import NEW, Deploy
from .drawn_classes import neighbours, note_shapes, with_shapes
from .latencies import make_uneven
from .pulses import report_pulses
from .shape import ADDS, CALLS, FAILS, SAVES, Kind, draw_tally, method_name
from .singletons import KEYS, PADDING, READ_S, READY_S, Ledger, SingletonsWorkload
from .tallies import MERGING, OFFERED, PEER_S, Addition, Counted, Tally, TallyObserver, tally_class

CLASSES: dict[str, Kind] = {f"tally/{number}": kind for number, kind in enumerate(get_args(Kind) * 6)}
"""A class has the name of its first object. That object calls only later ones, so that no calls wait for each other."""
IN_FEW_PARTITIONS = [name for name, kind in CLASSES.items() if kind == "partitioned singleton"][::2]
RENEWED = [name for name, kind in CLASSES.items() if kind == "partitioned singleton"] + ["tally/0", "tally/3"]
FULL_CHANCE = 0.1  # that a run has a class whose states fill a checkpoint

ADD_S, DELETE_S = 0.8, 2.0
CALL_SHARE, SAVE_SHARE, FAIL_SHARE = 0.2, 0.2, 0.04  # of the additions
MOVE_SHARE, DELETE_SHARE = 0.006, 0.004  # of the operations on tallies
PUBLISH_RATE, ORPHAN_RATE = 1.0, 1.0  # times the rate of the run; most of these operations are skipped
LOCAL_RATE = 2.5  # likewise
RENEW_RATE = (
    0.1  # likewise; each renewal has a new singleton, so no earlier removal in doubt excuses its losses
)
RENEWAL = ("create", "add", "delete") * 2 + ("create", "add")
REST_S = 12.0  # a new state of a deleted object could keep the old one from coming back
MIXED_S = 8.0  # after the heal, for which an old node may be offered a state that it cannot read
MERGED_S = 150.0  # after that, until all states are merged
LOOK_S = 2.0
LEASE_LOOK_S = 0.1
EXITS = ("killed", "crashed", "failed", "stopped")


@cache
def deletable_keys() -> tuple[str, ...]:
    """The second object of each class, in the partition of the first, if that has one. It neither calls others nor is called by them."""
    return tuple(
        f"{name}/1" if CLASSES[name] == "singleton" else next(neighbours(name, name, prefix=name))
        for name in CLASSES
    )


def _class_name(key: str) -> str:
    return key if key in CLASSES else key.rpartition("/")[0]


class LargeLedger(Ledger):
    """A ledger whose state is large when it is handed over, so that it differs from its checkpoints."""

    copy_every_s = 10.0

    def take_over(self, state: Any) -> None:
        if isinstance(state, dict):
            value = {"whole": state["padding"] == PADDING, "moved": state["from"] != self.pid.node}
            self.context.note("world", "handoff", str(self.name), value)
            state = state["ids"]
        super().take_over(state)

    def hand_over(self) -> Any:
        return {"ids": self._ids, "padding": PADDING, "from": self.pid.node}

    def reconcile(self, parked: Parked[Any]) -> None:
        """Each acknowledged id is in a checkpoint, so there is nothing to merge."""


class HandoffWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "handoff"
    doc = "as singletons, with many moves of large states, and merges of unsaved states in classes that the seed draws"
    ledger: ClassVar[type[Ledger]] = LargeLedger
    keys: ClassVar[tuple[str, ...]] = (*KEYS, *SingletonsWorkload.others)
    moves = 0.2
    moments: ClassVar[tuple[str, ...]] = ("routing: a message is forwarded after a move", OFFERED)
    long_cuts_at = MERGING

    context: RunContext
    _deploy: Deploy

    def __init__(self) -> None:
        super().__init__()
        self.players: dict[str, Pid] = {}
        self.cut_off: dict[str, str] = {}
        self._ledgers = self.exports
        self._old: dict[str, type[Tally]] = {}  # by name, before the deploy
        self._new: dict[str, type[Tally]] = {}  # and after it
        self._nodes: dict[str, Node] = {}  # of the latest starts
        self._offers: Counter[tuple[str, int]] = Counter()
        self._orphans: deque[str] = deque()  # deletable keys whose owners have lost their leases
        self._resting_until_s: dict[str, float] = {}  # by key: no client changes it until then

    def choose(self, stream: Stream) -> None:
        super().choose(stream)
        self._draw(stream)

    def _draw(self, stream: Stream) -> None:
        full = stream.choice(list(CLASSES)) if stream.chance(FULL_CHANCE) else None
        for name, kind in CLASSES.items():
            shape = draw_tally(stream, kind, fills_checkpoint=name == full)
            shape = replace(shape, has_few_partitions=name in IN_FEW_PARTITIONS)
            self._old[name] = self._new[name] = tally_class(shape, name, self)
            if shape.is_upgraded:
                self._new[name] = tally_class(shape, name, self, state_version=1)
        self._deploy = Deploy.draw(stream)
        self.exports = (*self._ledgers, *self._old.values())

    def _prepare(self, context: RunContext) -> None:
        """On real processes, `choose` is not called, and each object of the workload draws the same classes."""
        self.context = context
        if not self._old:
            self._draw(Stream(context.seed, "choices"))

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids, firsts, deletable = itertools.count(1), list(CLASSES), deletable_keys()

        def change(stream: Stream) -> tuple[str, str, Any]:
            key = stream.choice([*firsts, *deletable])
            if stream.chance(MOVE_SHARE):
                return "move", key, stream.choice([*nodes, None])
            if stream.chance(DELETE_SHARE):
                return "delete", stream.choice(deletable), None
            value: dict[str, Any] = {"id": next(ids)}
            later = firsts[firsts.index(key) + 1 :] if key in CLASSES else []
            if stream.chance(FAIL_SHARE):
                value["fails"] = True
            elif later and stream.chance(CALL_SHARE):
                value["peer"] = stream.choice(later)
            elif stream.chance(SAVE_SHARE):
                value["saves"] = True
            return "add", key, value

        def publication(stream: Stream) -> tuple[str, str, Any]:
            return "publish", stream.choice(firsts), {"id": next(ids)}

        def renewal(stream: Stream) -> tuple[str, str, Any]:
            return "renew", f"{stream.choice(RENEWED)}/renewed-{next(ids)}", None

        ops = list(super().plan(stream, nodes, time_s, rate / 2))
        clients = CLIENTS_PER_NODE * len(nodes)
        others = [
            *(  # so that all objects have unsaved changes before the first fault
                PlannedOp(0.0, number % clients, "add", key, {"id": next(ids)})
                for number, key in enumerate([*firsts, *deletable])
            ),
            *planned(stream, nodes, time_s, 2.0 * rate, change),
            *planned(stream, nodes, time_s, PUBLISH_RATE * rate, publication),
        ]
        deletions = planned(
            stream, nodes, time_s, ORPHAN_RATE * rate, lambda _: ("delete orphan", "", {"id": next(ids)})
        )
        renewals = [
            replace(op, f=f, value=None if f == "delete" else {"id": next(ids)})
            for op in planned(stream, nodes, time_s, RENEW_RATE * rate, renewal)
            for f in RENEWAL
        ]
        local = planned(
            stream, nodes, time_s, LOCAL_RATE * rate, lambda _: ("add here", "", {"id": next(ids)})
        )
        for place, some in enumerate(
            (others, deletions, renewals, local), 1
        ):  # each sort has its own clients
            ops += [replace(op, client=op.client + place * clients) for op in some]
        return tuple(sorted(ops, key=lambda op: op.at_s))

    # -- the nodes -----------------------------------------------------------------------------------------

    def version_at(self, context: RunContext, node: str, start: int) -> str:
        self._prepare(context)
        return self._deploy.version_at(context.nodes.index(node), len(context.nodes), start)

    def exports_at(self, context: RunContext, node: str, start: int) -> Sequence[Any]:
        is_new = self.version_at(context, node, start) == NEW
        return *self._ledgers, *(self._new if is_new else self._old).values()

    def enter(self, context: RunContext, node: str) -> None:
        super().enter(context, node)
        self._prepare(context)
        here = self._nodes[node] = context.node(node)
        context.note("world", "disk", node, here.lowlevel.runtime.disk is not None)
        TallyObserver().join(here)
        self.players.pop(here.name, None)
        context.on(node, self._start_player)

    async def _start_player(self, context: RunContext, node: str) -> None:
        async def play(process: Process) -> None:
            await report_pulses(context, node, here)

        async def watch(process: Process) -> None:
            await self._report_orphans(context, here)

        here = self._nodes[node]
        self.players[here.name] = here.spawn(play)
        here.spawn(watch)

    async def _report_orphans(self, context: RunContext, node: Node) -> None:
        """Look at the lease, because the objects of a node with a grace stop only long after others have taken them over."""
        had_lease = False
        while True:
            has_lease = bool(node.store.session.valid())
            if had_lease and not has_lease:
                for key in deletable_keys():
                    if self._owns(node, key):
                        context.tell(self._orphan, key)
            had_lease = has_lease
            await context.sleep(LEASE_LOOK_S)

    async def begin(self, context: RunContext) -> None:
        """A simulated cluster has started with the old version, so its canary is replaced now."""
        self._prepare(context)
        note_shapes(context, {name: kind.shape for name, kind in self._old.items()})
        if context.real:
            return
        make_uneven(context.sim, Stream(context.seed, "latencies"))
        for node in context.nodes:
            await context.node(node).ready()  # or the first node to be ready gets all objects
            self._configure(context, node)
            if self.version_at(context, node, 1) == NEW:
                await self._upgrade(context, node)
        context.started_s = context.now

    async def _upgrade(self, context: RunContext, node: str) -> None:
        """Replace a simulated node."""
        context.sim.configure(node, exports=(*self._ledgers, *self._new.values()), version=NEW)
        await context.sim.stop(node, drain_s=None)
        context.sim.restart(node)
        await (await context.sim.up(node)).ready()

    def _configure(self, context: RunContext, node: str) -> None:
        """Prepare the next start of a simulated node."""
        start = context.sim.boot(node) + 1
        exports, version = self.exports_at(context, node, start), self.version_at(context, node, start)
        context.sim.configure(node, exports=exports, version=version)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind in EXITS:
            context.note("witness", "exit", event.node, event.kind)
        elif event.kind == "closing":
            context.note("witness", "closing", event.node, self._nodes[event.node].store.session.valid())
        elif event.kind == "started" and not context.real:
            self._configure(context, event.node)

    # -- the clients ---------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here = context.node(node)
        if op.f == "delete orphan":
            return await self._delete_orphan(context, node, process, op)
        if op.f == "add here":
            op = replace(op, f="add", key=self._local_key(here))
        if op.f == "add" and op.key not in CLASSES and await context.ask(self._rests, op.key):
            raise Skipped
        if op.f == "publish" and not self._kind(here, op.key).shape.joins_group:
            raise Skipped
        actions = {"add": self._add, "publish": self._publish, "delete": self._delete, "create": self._create}
        if op.f not in actions:
            return await super().act(context, node, process, op)
        return await context.operation(process, op.f, op.key, op.value, partial(actions[op.f], here, op))

    def _local_key(self, node: Node) -> str:
        """Return a tally of this node. Raises `Skipped`.

        During a cut, most other calls wait in vain. These reach the owners on both sides, and so make states that have to be merged.
        """
        keys = [*CLASSES, *deletable_keys()]
        for key in self.context.stream.sample(keys, len(keys)):
            if self._owns(node, key):
                return key
        raise Skipped

    def _owns(self, node: Node, key: str) -> bool:
        status = node.singletons.status_of(self.owned_as(node, key))
        return status is not None and status.owner == node.name

    async def _delete_orphan(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        """A singleton that does not rest afterwards gets a first state, to which its parked state must add nothing."""
        here = context.node(node)
        if not here.store.session.valid() or (key := await context.ask(self._next_orphan)) is None:
            raise Skipped
        deletion = replace(op, f="delete", key=key, value={"is_orphan": True})
        if not await self.act(context, node, process, deletion):
            return False
        if (
            op.value is None
            or self._kind(here, key).shape.kind == "entity"
            or await context.ask(self._rests, key)
        ):
            return True
        return await self.act(context, node, process, replace(op, f="create", key=key))

    async def _add(self, node: Node, op: PlannedOp) -> Outcome:
        addition: Addition = {"id": op.value["id"]}
        method = SAVES if "saves" in op.value else ADDS
        if "fails" in op.value:
            method = FAILS
        elif "peer" in op.value:
            addition["peer"], method = op.value["peer"], CALLS
        try:
            await self.call(node, op.key, method, addition, ADD_S)
        except CallError as error:
            return "fail" if error.outcome == "no" else "info", {**op.value, "error": type(error).__name__}
        except SingletonConflict as error:  # it was removed, and has not stopped yet
            return "fail", {**op.value, "error": type(error).__name__}
        return "ok", op.value

    async def _publish(self, node: Node, op: PlannedOp) -> Outcome:
        members = node.groups.publish(op.key, op.value["id"])
        return "ok" if members else "fail", op.value

    async def _delete(self, node: Node, op: PlannedOp) -> Outcome:
        kind = self._kind(node, op.key)
        try:
            if kind.shape.kind == "entity":
                await node.entities(kind, timeout_s=DELETE_S).delete(op.key)
            else:
                await node.singletons.remove(op.key, timeout_s=DELETE_S)
        except (CallError, SingletonError) as error:
            if op.value is not None and (isinstance(error, CallError) or error.outcome != "no"):
                self.context.tell(self._delete_again, op.key)
            return "fail" if error.outcome == "no" else "info", {"error": type(error).__name__}
        return "ok", None

    async def _create(self, node: Node, op: PlannedOp) -> Outcome:
        name = Name(self._kind(node, op.key), op.key)
        state: Counted = {"ids": [op.value["id"]], "merges": []}
        try:
            is_created = await node.singletons.create(name, state, timeout_s=DELETE_S)
        except SingletonConflict as error:  # it was removed, and has not stopped yet
            return "fail", {**op.value, "error": type(error).__name__}
        return "ok" if is_created else "fail", op.value

    async def call(self, node: Node, key: str, method: int, addition: Addition, within_s: float) -> None:
        ref = await self._find_tally(node, key)
        await ref.within(within_s).call(getattr(self._kind(node, key), method_name(method)), addition)

    def _kind(self, node: Node, key: str) -> type[Tally]:
        return (self._new if node.version == NEW else self._old)[_class_name(key)]

    async def _find_tally(self, node: Node, key: str) -> Ref[Tally]:
        kind = self._kind(node, key)
        if kind.shape.kind == "entity":
            return node.entity(kind, key)
        return await node.singleton(Name(kind, key), timeout_s=PEER_S)

    def owned_as(self, node: Node, key: str) -> object:
        if CLASSES.get(_class_name(key)) == "entity":
            return node.singletons.partition_of(self._kind(node, key), key)
        status = node.singletons.status_of(key)
        return key if status is None or status.partition is None else status.partition

    # -- in the harness, because the objects of several nodes share them -----------------------------------

    def count_offer(self, context: RunContext, key: str, fence: int) -> int:
        """Return how often this state has been offered."""
        self._offers[key, fence] += 1
        return self._offers[key, fence]

    def _orphan(self, context: RunContext, key: str) -> None:
        """The owner of this object has lost its lease. It is usually deleted then, and often left alone afterwards."""
        if context.stream.chance(0.9):
            self._orphans.append(key)
            if context.stream.chance(0.8):
                self._resting_until_s[key] = context.now + REST_S

    def _delete_again(self, context: RunContext, key: str) -> None:
        if self._rests(context, key):
            self._orphans.append(key)

    def _next_orphan(self, context: RunContext) -> str | None:
        return self._orphans.popleft() if self._orphans else None

    def _rests(self, context: RunContext, key: str) -> bool:
        return context.now < self._resting_until_s.get(key, 0.0)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """A failed merge is tried again after a delay, so this reads the tallies until nothing is parked or missing."""
        await self._move_once(context)
        await super().settle(context)
        keys = sorted({str(op.key) for op in context.history if op.f in ("add", "create", "tally")})
        if not keys:
            return
        await self._end_deploy(context)
        until_s = context.now + MERGED_S
        while context.now < until_s:
            parked = await on_all(context, self._parked)
            context.note("witness", "parked", None, parked)
            await context.on(next(iter(parked)), self._read_tallies, keys)
            if not any(parked.values()) and _check_tallies(context.history).outcome != "invalid":
                return
            await context.sleep(LOOK_S)

    async def _move_once(self, context: RunContext) -> None:
        """If the faults have let no large state move, one does now. Otherwise there would be no arrival to check."""
        used = [str(op.key) for op in context.history if op.f == "act" and op.key in KEYS]
        for node in context.nodes if used else ():
            if _check_arrivals(context.history).outcome == "unknown":
                with suppress(NodeIsDown):  # its disk is lost
                    await context.on(node, self._fetch, used[0])

    async def _fetch(self, context: RunContext, node: str, key: str) -> None:
        here = context.node(node)
        with suppress(QuorateError):
            await self._ids(here, key)
            await here.singletons.move(self.owned_as(here, key), here.name)
            await context.sleep(LOOK_S)

    async def _end_deploy(self, context: RunContext) -> None:
        """Leave all objects to the new nodes, if there are any. Only they can read all states."""
        versions = await on_all(context, self._version)
        old = [node for node, version in versions.items() if version != NEW]
        if len(old) == len(versions):
            starts = {} if context.real else {node: context.sim.boot(node) for node in context.nodes}
            if all(self.version_at(context, node, start) != NEW for node, start in starts.items()):
                return
            await self._upgrade(context, old.pop())  # the new nodes have refused to start from damaged disks
        if old:
            await context.sleep(MIXED_S)
        for node in old:
            await context.on(node, self._drain)

    async def _version(self, context: RunContext, node: str) -> str:
        return context.node(node).version

    async def _drain(self, context: RunContext, node: str) -> None:
        context.node(node).singletons.draining = True

    async def _parked(self, context: RunContext, node: str) -> int:
        return context.node(node).singletons.parked()

    async def _read_tallies(self, context: RunContext, node: str, keys: Sequence[str]) -> None:
        async def read(key: str) -> None:
            ref = await self._find_tally(context.node(node), key)
            context.note("witness", "counted", key, await ref.within(READ_S).call(Tally.read))

        when = f"at {context.now:.0f} s"
        await asyncio.gather(
            *(probe(context, node, f"{key} {when}", READY_S, partial(read, key)) for key in keys)
        )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        history = context.history
        verdicts.append(_check_arrivals(history))
        if history.pairs("add"):
            verdicts.append(_check_tallies(history))
        if history.pairs("add") and history.notes("pulse"):  # a saved run may have no pulses
            verdicts.append(check_restarts(history))
        return [with_shapes(verdict, history) for verdict in verdicts], windows


def _check_arrivals(history: History) -> Verdict:
    arrivals = history.notes("handoff")
    problems = [
        f"{op.key}: its state arrived damaged (entry {op.index})" for op in arrivals if not op.value["whole"]
    ]
    moved = sum(op.value["moved"] for op in arrivals)
    return judge("handoffs", problems, moved, f"{moved:,} states arrived on another node")


def _check_tallies(history: History) -> Verdict:
    return check_merges(history, {str(op.key): op.value for op in history.notes("counted")})
