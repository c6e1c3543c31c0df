"""The handoff workload: states reach their next owner, in planned moves and after long cuts.

The ledgers of the singletons workload move all the time, with large states, which must arrive whole. Other clients change the objects
of `tallies.py`, which save only now and then. Each change that a tally has acknowledged must count once at the end: see `check_merges`.
A tally exists only if an operation names it.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar

from quorate.core import CallError, Ref
from quorate.jepsen_like.checkers.merges import check_merges
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name

from .base import CLIENTS_PER_NODE, PlannedOp, on_all, planned, probe
from .context import Outcome, RunContext
from .singletons import KEYS, PADDING, READ_S, READY_S, Ledger, SingletonsWorkload, own_subclass
from .tallies import MERGING, OFFERED, PEER_S, TALLIES, EntityTally, Tally

ADD_S = 0.8
CALLS, SAVES, MOVES = 0.3, 0.2, 0.006  # their shares of the operations on tallies
MERGED_S = 150.0  # after the heal, until all states are merged
LOOK_S = 2.0
EXITS = ("killed", "crashed", "failed", "stopped")


class LargeLedger(Ledger):
    """A ledger whose state is large when it is handed over, so that it differs from its checkpoints."""

    def take_over(self, state: Any) -> None:
        if isinstance(state, dict):
            value = {"whole": state["padding"] == PADDING, "moved": state["from"] != self.pid.node}
            self.context.note("world", "handoff", str(self.name), value)
            state = state["ids"]
        super().take_over(state)

    def hand_over(self) -> Any:
        return {"ids": self._ids, "padding": PADDING, "from": self.pid.node}


class HandoffWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "handoff"
    doc = "as singletons, with many moves of large states, and merges of unsaved states after long cuts"
    ledger: ClassVar[type[Ledger]] = LargeLedger
    keys: ClassVar[tuple[str, ...]] = (*KEYS, *SingletonsWorkload.others)
    moves = 0.2
    moments: ClassVar[tuple[str, ...]] = ("routing: a message is forwarded after a move", OFFERED)
    long_cuts_at = MERGING

    def __init__(self) -> None:
        super().__init__()
        own = {kind: own_subclass(kind) for kind in TALLIES.values()}
        self._tallies = {key: own[kind] for key, kind in TALLIES.items()}
        self._offers: Counter[tuple[str, int]] = Counter()
        self.exports = (*self.exports, *own.values())

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids, keys = itertools.count(1), list(TALLIES)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            key, *later = keys[stream.below(len(keys)) :]
            if stream.chance(MOVES):
                return "move", key, stream.choice([*nodes, None])
            value: dict[str, Any] = {"id": next(ids)}
            if later and stream.chance(CALLS):
                value["peer"] = stream.choice(later)
            if stream.chance(SAVES):
                value["saves"] = True
            return "add", key, value

        ops = list(super().plan(stream, nodes, time_s, rate / 2))
        clients = CLIENTS_PER_NODE * len(nodes)
        ops += [
            replace(op, client=op.client + clients) for op in planned(stream, nodes, time_s, 2.5 * rate, draw)
        ]
        return tuple(sorted(ops, key=lambda op: op.at_s))

    def enter(self, context: RunContext, node: str) -> None:
        super().enter(context, node)
        for kind in self._tallies.values():
            kind.context = context
            kind._find = self._find_tally
            kind._count_offer = self._count_offer
        context.note("world", "disk", node, context.node(node).runtime.disk is not None)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind in EXITS:
            context.note("witness", "exit", event.node, event.kind)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        if op.f != "add":
            return await super().act(context, node, process, op)
        add = partial(self._add, context.node(node), op)
        return await context.operation(process, "add", op.key, op.value, add)

    async def _add(self, node: Node, op: PlannedOp) -> Outcome:
        ref = await self._find_tally(node, op.key)
        try:
            await ref.within(ADD_S).call(Tally.add, op.value["id"], op.value.get("peer"), "saves" in op.value)
        except CallError as error:
            return "fail" if error.outcome == "no" else "info", {**op.value, "error": type(error).__name__}
        return "ok", op.value

    async def _find_tally(self, node: Node, key: str) -> Ref[Tally]:
        kind = self._tallies[key]
        if issubclass(kind, EntityTally):
            return node.entity(self._tallies[key], key)
        return await node.singleton(Name(kind, key), timeout_s=PEER_S)

    def owned_as(self, node: Node, key: str) -> object:
        kind = self._tallies.get(key)
        if kind is not None and issubclass(kind, EntityTally):
            return node.singletons.partition_of(kind, key)
        status = node.singletons.status_of(key)
        return key if status is None or status.partition is None else status.partition

    def _count_offer(self, context: RunContext, key: str, fence: int) -> int:
        """In the harness, because the owners of several nodes may get one state."""
        self._offers[key, fence] += 1
        return self._offers[key, fence]

    async def settle(self, context: RunContext) -> None:
        """A failed merge is tried again after a delay, so this reads the tallies until nothing is parked or missing."""
        await super().settle(context)
        until_s = context.now + MERGED_S
        while context.history.pairs("add") and context.now < until_s:
            parked = await on_all(context, self._parked)
            await context.on(next(iter(parked)), self._read_tallies)
            if not any(parked.values()) and _check_tallies(context.history).outcome != "invalid":
                return
            await context.sleep(LOOK_S)

    async def _parked(self, context: RunContext, node: str) -> int:
        return context.node(node).singletons.parked()

    async def _read_tallies(self, context: RunContext, node: str) -> None:
        async def read(key: str) -> None:
            ref = await self._find_tally(context.node(node), key)
            context.note("witness", "counted", key, await ref.within(READ_S).call(Tally.read))

        when = f"at {context.now:.0f} s"
        await asyncio.gather(
            *(probe(context, node, f"{key} {when}", READY_S, partial(read, key)) for key in TALLIES)
        )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        history = context.history
        verdicts.append(_check_arrivals(history))
        if history.pairs("add"):
            verdicts.append(_check_tallies(history))
        return verdicts, windows


def _check_arrivals(history: History) -> Verdict:
    arrivals = history.notes("handoff")
    problems = [
        f"{op.key}: its state arrived damaged (entry {op.index})" for op in arrivals if not op.value["whole"]
    ]
    moved = sum(op.value["moved"] for op in arrivals)
    return judge("handoffs", problems, moved, f"{moved:,} states arrived on another node")


def _check_tallies(history: History) -> Verdict:
    return check_merges(history, {str(op.key): op.value for op in history.notes("counted")})
