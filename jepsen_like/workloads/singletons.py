"""The singletons workload: clients on all nodes call a few ledgers, and ledgers are moved.

A ledger keeps a list of ids in a checkpoint. It reports each step of a call, and periodic work of a background task, to an
external store that no fault can cut off. The ledgers differ as users' classes do: one has no `hand_over`, and one has half of a
change in its memory while a call is in progress.

What must hold: at the end every acknowledged id is in its ledger exactly once, ids of unknown outcome at most once, and
failed ones never. No effect of a lower fence comes after one of a higher fence; that would show two owners at the same
time, or an owner that acts after its lease. In a simulation, no step runs without a lease, even if the owner keeps its
ownership through a grace. After the heal every node reaches every ledger, and all agree on its owner.
"""

import asyncio
import itertools
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, ClassVar, TypeVar, cast

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import Busy, CallCycle, CallError, NoProcess, NotCallable, Ref
from quorate.jepsen_like.checkers import check_effects, check_fences, check_liveness
from quorate.jepsen_like.history import Completion, History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, Singleton, SingletonError, SingletonStatus
from quorate.registry.grace import resumptions

from .base import (
    PlannedOp,
    View,
    Workload,
    check_views,
    draw_request_s,
    no_surprises,
    note_views,
    on_all,
    planned,
    probe,
)
from .context import Outcome, RunContext
from .lulls import SLEEPER, with_lulls

T = TypeVar("T")

KEYS = tuple(f"ledger/{number}" for number in range(2))
UNLEASED = "unleased"
STEPS = 8
BACKGROUND_S = 0.2
MIDWAY_S = 0.03  # between the halves of a change, so that faults strike there
CALL_S = 4.0
READ_S = 2.0
READY_S = 30.0  # after the heal, until a ledger can be read
STAND_STILL_S = 30.0
PADDING = "x" * 300_000
"""Makes a state too large for a single message between nodes."""


class Ledger(Singleton[list[int]]):
    """Keeps ids. `context` receives its reports; each run has a subclass of its own."""

    context: RunContext

    def __init__(self) -> None:
        self._ids: list[int] = []
        self._overtaken: int | None = None  # the session's resumptions when that last happened

    def take_over(self, state: list[int] | None) -> None:
        self._ids = state or []
        self._tell("take over")
        self._background = asyncio.create_task(self._work())

    def hand_over(self) -> list[int]:
        return self._ids

    async def enter(self, id_: int) -> int:
        """Add an id, and return the number of ids."""
        self._tell(f"begin {id_}")
        for step in range(STEPS):  # a pause may begin between any two of them
            if self.context.real:
                asyncio.get_running_loop().call_soon(self._lease_has_just_ended)  # then no step may follow
            await asyncio.sleep(0)
            self._tell(f"step {step} of {id_}")
        ids = [*self._ids, id_]
        await self.keep(ids)
        self._ids = ids
        self._tell(f"end {id_}")
        return len(ids)

    async def keep(self, ids: list[int]) -> None:
        """Make the ids durable."""
        await self.checkpoint(ids)

    def read(self) -> list[int]:
        """Return all ids, oldest first."""
        return self._ids

    async def _work(self) -> None:
        """Report an effect periodically, until the ownership ends."""
        while True:
            await self.context.sleep(BACKGROUND_S)
            self._tell("background")

    def _tell(self, what: str) -> None:
        """Record an effect.

        A real process can be paused in the middle of a step, and outlast its lease there. No library can prevent the effect
        of that step, only the fence can. So an effect counts as refused if it is the first to notice the end of the lease.
        """
        context, now_s = self.context, self.context.now
        here = context.short(self.pid.node)
        outcome: Completion = "fail" if context.real and self._lease_has_just_ended() else "ok"
        value = {"fence": self.fence, "owner": f"{here}#{self.pid.creation}", "what": what}
        context.note("world", "effect", str(self.name), value, type_=outcome, at_s=now_s)
        if not context.real and not self._has_lease():
            context.note("world", UNLEASED, str(self.name), f"{what!r} on {here}")

    def _has_lease(self) -> bool:
        return self.node.store.session.valid()

    def _lease_has_just_ended(self) -> bool:
        """Return True the first time that this is called in a gap of the lease."""
        stretch = resumptions(self.node.store.session)
        if self._overtaken == stretch or self._has_lease():
            return False
        self._overtaken = stretch
        return True


class LedgerWithoutHandOver(Ledger):
    """Has nothing but its checkpoints."""

    hand_over = Singleton.hand_over  # type: ignore[assignment]  # the default, which returns None


class LedgerInHalves(Ledger):
    """Enters the negative of an id first. No client has asked for that, so half a change shows if it becomes the state."""

    async def keep(self, ids: list[int]) -> None:
        self._ids = [*self._ids, -ids[-1]]
        await self.context.sleep(MIDWAY_S)
        await super().keep(ids)


def own_subclass(kind: type[T]) -> type[T]:
    """Return a subclass with the same name, for the attributes of one run."""
    names = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    return cast("type[T]", type(kind.__name__, (kind,), names))


class SingletonsWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "singletons"
    doc = "calls and moves of singletons with checkpoints; their effects are counted"
    excuses_losses = True
    ledger: ClassVar[type[Ledger]] = Ledger
    keys: ClassVar[tuple[str, ...]] = KEYS  # of the ledgers of that class
    others: ClassVar[Mapping[str, type[Ledger]]] = {
        "ledger/2": LedgerWithoutHandOver,
        "ledger/3": LedgerInHalves,
    }
    moves: ClassVar[float] = 0.03  # their share of the operations

    def __init__(self) -> None:
        kinds = {**self.others, **dict.fromkeys(self.keys, self.ledger)}
        own = {kind: own_subclass(kind) for kind in dict.fromkeys(kinds.values())}
        self._kinds = {key: own[kind] for key, kind in kinds.items()}
        self.exports = tuple(own.values())

    def choose(self, stream: Stream) -> None:
        self.request_s = draw_request_s(stream)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids, keys = itertools.count(1), sorted(self._kinds)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            key = keys[stream.below(len(keys))]
            if stream.chance(self.moves):
                return "move", key, stream.choice([*nodes, None])
            return "act", key, {"id": next(ids)}

        ops = planned(stream, nodes, time_s, rate, draw)
        return tuple(with_lulls(ops, stream, self.keys[1])) if SLEEPER in keys else ops

    def enter(self, context: RunContext, node: str) -> None:
        for kind in self._kinds.values():
            kind.context = context

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here = context.node(node)
        if op.f == "move":
            return await context.operation(
                process, "move", op.key, op.value, lambda: self._move(context, here, op)
            )

        async def enter() -> Outcome:
            return await self._enter(here, op)

        return await context.operation(process, "act", op.key, op.value, enter)

    async def _enter(self, node: Node, op: PlannedOp) -> Outcome:
        ref = await self.find(node, op.key, CALL_S)
        try:
            count = await ref.within(CALL_S).call(self._kinds[op.key].enter, op.value["id"])
        except (NoProcess, NotCallable, CallCycle, Busy) as error:
            return "fail", {**op.value, "error": type(error).__name__}
        except CallError as error:
            return "info", {**op.value, "error": type(error).__name__}
        return "ok", {**op.value, "count": count}

    async def _move(self, context: RunContext, node: Node, op: PlannedOp) -> Outcome:
        target = None if op.value is None else context.full(op.value)
        try:
            await node.singletons.move(self.owned_as(node, op.key), target)
        except SingletonError as error:  # the singleton does not exist yet
            return "fail", {"error": type(error).__name__}
        return "ok", op.value

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        """A reference to a ledger."""
        return await node.singleton(Name(self._kinds[key], key), timeout_s=timeout_s)

    def owned_as(self, node: Node, key: str) -> object:
        """The name under which a ledger has an owner."""
        return key

    def statuses(self, node: Node) -> list[SingletonStatus]:
        """What a node knows of the owners."""
        return node.singletons.status()

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Probe every ledger from every node. Then read the ledgers and compare the nodes' views."""
        keys = sorted({str(op.key) for op in context.history if op.f == "act"})
        reader, *_ = await on_all(context, self._probe, keys)
        for key in keys:
            await context.on(reader, self._read, key)
        until_s = context.now + STAND_STILL_S
        while True:
            views, leader = await on_all(context, self._view), context.leader()
            truth = views.get(leader or "", {})
            if (leader and all(view == truth for view in views.values())) or context.now > until_s:
                break
            await context.sleep(0.5)
        note_views(context, views, truth)

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str]) -> None:
        read = partial(self._ids, context.node(node))
        await asyncio.gather(
            *(probe(context, node, f"{key} from {node}", READY_S, partial(read, key)) for key in keys)
        )

    async def _read(self, context: RunContext, node: str, key: str) -> None:
        for _ in range(10):
            with suppress(NoQuorum, OutcomeUnknown, CallError):
                context.note("witness", "final", key, await self._ids(context.node(node), key))
                return

    async def _ids(self, node: Node, key: str) -> list[int]:
        ref = await self.find(node, key, READ_S)
        return await ref.within(READ_S).call(self._kinds[key].read)

    async def _view(self, context: RunContext, node: str) -> View:
        status = self.statuses(context.node(node))
        return {str(one.name): (one.owner or "nobody", one.fence) for one in status}

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [
            check_effects(history, {str(op.key): op.value for op in history.notes("final")}),
            check_fences(history),
            *_check_leases(history),
            check_liveness(history, limit_s=READY_S),
            check_views(history),
            no_surprises(context, len(history)),
        ]
        return verdicts, []

    def check_so_far(self, history: History) -> list[Verdict]:
        return [check_fences(history)]


def _check_leases(history: History) -> list[Verdict]:
    """Return a verdict if a step has run without a lease. Real runs cannot tell."""
    problems = [
        f"{op.key}: the step {op.value} ran without a lease (entry {op.index})"
        for op in history.notes(UNLEASED)
    ]
    return [judge("leases", problems, len(problems), "steps of owners without a lease")] if problems else []
