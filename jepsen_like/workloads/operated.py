"""The operated workload: the partitioned one, with an operator who deploys a new version, and pauses, moves and removes singletons.

The operator restarts one node at a time with the next version of the ledgers, whose state has another form. Some restarts have
little time, and meet a message or a start that hangs. One ledger has a `terminate`, and one a state that is too large for the store.
Drafts are ledgers that the operator removes, and creates again. The chores are jobs that time out, take longer
than a stop may, or end their singleton. Sometimes the operator sets all clocks back.

What must hold, besides all of the partitioned workload: a draft has all that was entered after its last removal, and nothing from
before. A job has one run at a time, and a run that ends its singleton is given up after `ATTEMPTS` attempts.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from typing import Any, ClassVar

from quorate.core import QuorateError
from quorate.jepsen_like.history import History, Pair
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Stream
from quorate.jepsen_like.simulation.clock import WorldClock
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, Parked, Singleton, SingletonConflict, SingletonError, Versioned, every
from quorate.registry.objects.job_machine import ATTEMPTS, SET_BACK_S
from quorate.registry.objects.singleton import HANDED_OVER
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES

from .base import PlannedOp, probe
from .context import Outcome, RunContext
from .keyed import KeyedLedger
from .partitioned import PartitionedLedger, PartitionedWorkload
from .singletons import CALL_S, READY_S, Ledger, LedgerInHalves

DRAFTS = ("draft/0", "draft/1", "draft/2")
SLOW = ("ledger/2", "ledger/3")
CHORES = "chores"
REMOVALS = 0.1  # their share of the operations on drafts
SHARES = {
    "run": 0.1,
    "deploy": 0.012,
    "stall": 0.012,
    "hang": 0.008,
    "set back": 0.008,
}  # of the other operations
DEADLINES_S = (0.5, 3.0, 14.0)  # of a drain
HANG_S = 14.0  # longer than a node waits when it stops
HALF = 0  # no client enters it
TERMINATE_S = (0.0, 0.4, 0.4, 4.0)  # the last one outlasts the session of the move's target
BACK_S = 60.0  # for a node that was restarted after the heal
HUGE = "x" * CHECKPOINT_BYTES


class TerminatingLedger(Ledger):
    """Takes some time to terminate, so that faults strike between that and the commit of a move."""

    async def terminate(self, reason: object) -> None:
        await self.context.sleep(self.context.stream.choice(TERMINATE_S))


class HugeLedger(Ledger):
    """What it hands over does not fit into the store."""

    copy_every_s = 10.0

    def take_over(self, state: Any) -> None:
        super().take_over(state["ids"] if isinstance(state, dict) else state)

    def hand_over(self) -> Any:
        return {"ids": self._ids, "padding": HUGE}

    def reconcile(self, parked: Parked[Any]) -> None:
        """Each acknowledged id is in a checkpoint, so there is nothing to merge."""


class SlowLedger(LedgerInHalves):
    """Does not start before `starts_at_s`, and has a message that hangs."""

    starts_at_s: ClassVar[float] = 0.0

    async def take_over(self, state: list[int] | None) -> None:  # type: ignore[override]  # both forms are allowed
        if self.context.now < self.starts_at_s:
            await self.context.sleep(self.starts_at_s - self.context.now)
        super().take_over(state)

    async def stall(self, until_s: float) -> None:
        """Have half of a change in memory until then. It must never become the state."""
        whole, self._ids = self._ids, [*self._ids, HALF]
        await self.context.sleep(max(0.0, until_s - self.context.now))
        self._ids = whole


class SlowPartitioned(SlowLedger):
    """See the base class."""

    partitioned = True


class DurableDraft(KeyedLedger):
    """Leaves a stored state behind when it is removed."""


class PartitionedDraft(KeyedLedger):
    """The owner of its partition deletes its state."""

    partitioned = True


class NextVersion(Ledger):
    """The first base of a ledger's next version. A state that is upgraded twice or never, or reaches the old version, is unusable."""

    state_version = 1

    def upgrade(self, old: Versioned[Any]) -> Any:
        """Return the state in its new form."""
        return {"next": old.state}

    def take_over(self, state: Any) -> Any:
        return super().take_over(None if state is None else state["next"])

    def hand_over(self) -> Any:
        return {"next": super().hand_over()}

    async def checkpoint(self, state: Any = HANDED_OVER) -> None:
        wrapped: Any = state if state is HANDED_OVER else {"next": state}
        await super().checkpoint(wrapped)


class Chores(Singleton[None], name=CHORES):
    """Has jobs that go wrong. `context` receives its reports; each run has a subclass of its own."""

    context: RunContext
    deadly_at: ClassVar[datetime | None] = None
    _running = False

    @every(2, missed="once")
    async def deadly(self, at: datetime) -> None:
        """Each attempt of the first run ends the singleton."""
        kind = type(self)
        kind.deadly_at = kind.deadly_at or at
        if at == kind.deadly_at:
            self.context.note("world", "deadly", CHORES, at.timestamp())
            self.node.exit(self.pid, "kill")
            await asyncio.Event().wait()

    @every(1, missed="once", timeout_s=0.5)
    async def tardy(self) -> None:
        """Times out, and takes longer than its period to clean up."""
        self.context.note("world", "tardy", CHORES, {"overlaps": self._running})
        self._running = True
        try:
            await asyncio.Event().wait()
        finally:
            await self.context.sleep(1.0)
            self._running = False

    @every(4, missed="once")
    async def lengthy(self) -> None:
        await self.context.sleep(HANG_S)


class OperatedWorkload(PartitionedWorkload):
    """The workload that the module docstring describes."""

    name = "operated"
    doc = "as partitioned, but an operator deploys a new version, and removes singletons; some messages and jobs hang"
    simulated_only = True
    fatal = ("rot",)  # each restart could find the damage
    excuses_losses = False
    moments: ClassVar[tuple[str, ...]] = ("singletons: a state that is too large for the store moves",)
    ledger: ClassVar[type[Ledger]] = TerminatingLedger
    keys: ClassVar[tuple[str, ...]] = ("ledger/0",)
    others: ClassVar[Mapping[str, type[Ledger]]] = {
        "ledger/1": HugeLedger,
        SLOW[0]: SlowLedger,
        SLOW[1]: SlowPartitioned,
        "ledger/4": PartitionedLedger,
        **dict(zip(DRAFTS, (Ledger, DurableDraft, PartitionedDraft), strict=True)),
    }
    moves = 0.12

    def __init__(self) -> None:
        super().__init__()
        self._chores: type[Chores] = type("Chores", (Chores,), {"__module__": __name__}, name=CHORES)
        self.exports = (*self.exports, self._chores)
        ledgers = [kind for key, kind in self._kinds.items() if key not in DRAFTS]
        self._next_exports = [_next_version(kind) if kind in ledgers else kind for kind in self.exports]
        self._restarts: asyncio.Queue[tuple[str, float] | None] = asyncio.Queue()  # a key and a deadline
        self._deployed: set[str] = set()

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        def drawn(op: PlannedOp) -> PlannedOp:
            if op.f == "act" and op.key in DRAFTS:
                return (
                    replace(op, f="remove", value=None) if stream.chance(REMOVALS) else replace(op, f="draft")
                )
            if op.f == "pause" and op.key in DRAFTS:
                return replace(op, f="remove")
            for f, share in SHARES.items():
                if stream.chance(share):
                    key = {"run": CHORES, "deploy": stream.choice([op.key, CHORES])}.get(f) or stream.choice(
                        SLOW
                    )
                    return replace(op, f=f, key=key, value=stream.choice(DEADLINES_S))
            return op

        return tuple(map(drawn, super().plan(stream, nodes, time_s, rate)))

    def enter(self, context: RunContext, node: str) -> None:
        super().enter(context, node)
        self._chores.context = context

    def owned_as(self, node: Node, key: str) -> object:
        return key

    # -- clients -------------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        actions: dict[str, Callable[[Node, PlannedOp], Awaitable[Outcome]]] = {
            "draft": self._enter,
            "remove": self._remove,
            "run": self._run,
            "set back": self._set_back,
            "deploy": self._deploy,
            "stall": self._stall,
            "hang": self._hang,
        }
        if op.f not in actions:
            return await super().act(context, node, process, op)

        async def action() -> Outcome:
            try:
                return await actions[op.f](context.node(node), op)
            except (SingletonError, SingletonConflict) as error:  # it does not exist, or has not stopped yet
                return "fail" if error.outcome == "no" else "info", {"error": type(error).__name__}

        return await context.operation(process, op.f, op.key, op.value, action)

    async def _remove(self, node: Node, op: PlannedOp) -> Outcome:
        await node.singletons.remove(op.key, timeout_s=CALL_S)
        with suppress(QuorateError):  # perhaps before what it has stored is deleted
            await self.find(node, op.key, CALL_S)
        return "ok", None

    async def _set_back(self, node: Node, op: PlannedOp) -> Outcome:
        """Set the wall clocks of all nodes back for a moment."""
        sim = self._chores.context.sim
        for name in sim.names:
            sim.jump(name, -SET_BACK_S * 2)
            WorldClock(sim.loop, sim.network.world).call_later(op.value, sim.jump, name, SET_BACK_S * 2)
        return "ok", None

    async def _run(self, node: Node, op: PlannedOp) -> Outcome:
        """Have a run that waits to be repeated made now."""
        await node.singleton(Name(self._chores, CHORES), timeout_s=CALL_S)
        await node.jobs.run_now(CHORES, "deadly")
        return "ok", None

    async def _deploy(self, node: Node, op: PlannedOp) -> Outcome:
        self._restarts.put_nowait((op.key, op.value))
        return "ok", None

    async def _stall(self, node: Node, op: PlannedOp) -> Outcome:
        """Restart the owner in the middle of a message."""
        ref: Any = await self.find(node, op.key, CALL_S)
        ref.cast(SlowLedger.stall, self._kinds[op.key].context.now + HANG_S)
        return await self._deploy(node, op)

    async def _hang(self, node: Node, op: PlannedOp) -> Outcome:
        """Restart the owner in the middle of a start."""
        kind, context = self._kinds[op.key], self._kinds[op.key].context
        assert issubclass(kind, SlowLedger)
        kind.starts_at_s = context.now + HANG_S
        for change in (node.singletons.pause, node.singletons.resume):
            await change(op.key)
            await context.sleep(0.3)
        return await self._deploy(node, op)

    # -- restarts ------------------------------------------------------------------------------------------

    async def begin(self, context: RunContext) -> None:
        self._restarting = asyncio.create_task(self._restart_owners(context), name="operator")

    async def _restart_owners(self, context: RunContext) -> None:
        while (order := await self._restarts.get()) is not None and not self._settling:
            key, deadline_s = order
            for name in filter(context.ready, context.nodes):
                status = context.node(name).singletons.status_of(key)
                if status is not None and status.owner == context.full(name):
                    await self._restart(context, name, deadline_s)
                    break

    async def _restart(self, context: RunContext, name: str, deadline_s: float) -> None:
        """Restart a node with the next version. If a fault ends it first, that fault starts it again."""
        context.note("operator", "restart", name, deadline_s)
        context.sim.configure(name, exports=self._next_exports, version="2")
        self._deployed.add(name)
        with suppress(NodeDied, NodeIsDown):
            await context.sim.stop(name, drain_s=deadline_s, cancel=True)
            context.sim.restart(name)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Complete the deploy, and read the drafts too."""
        self._settling = True
        self._restarts.put_nowait(None)
        await self._restarting
        for name in context.nodes:
            await _all_back(context)
            if name not in self._deployed:
                await self._restart(context, name, DEADLINES_S[0])
        await _all_back(context)
        await super().settle(context)
        await context.on(context.nodes[0], self._read_drafts)

    async def _read_drafts(self, context: RunContext, node: str) -> None:
        for key in DRAFTS:

            async def read(key: str = key) -> None:
                context.note("witness", "left", key, await self._ids(context.node(node), key))

            await probe(context, node, key, READY_S, read)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        return [*verdicts, check_drafts(context.history), *check_chores(context.history)], windows


def _next_version(kind: type) -> type:
    return type(
        kind.__name__, (NextVersion, kind), {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    )


async def _all_back(context: RunContext) -> None:
    until_s = context.now + BACK_S
    while down := [name for name in context.nodes if not context.ready(name)]:
        if context.now > until_s:
            raise TimeoutError(f"{', '.join(down)} did not come back within {BACK_S:g} s of a restart")
        await context.sleep(0.1)


def check_drafts(history: History) -> Verdict:
    """Check that each draft has its ids once: all that no removal can have deleted, and none from before a removal."""
    left = {op.key: Counter(op.value) for op in history.notes("left")}
    entries = [pair for pair in history.pairs("draft") if pair.invoked.key in left]
    problems, decided = list[str](), 0
    for pair in entries:
        key, id_ = pair.invoked.key, pair.invoked.value["id"]
        removals = [
            one for one in history.pairs("remove") if one.invoked.key == key and one.outcome != "fail"
        ]
        removed = any(one.outcome == "ok" and _precedes(pair, one) for one in removals)
        kept = pair.outcome == "ok" and all(_is_over(one, removals, pair) for one in removals)
        least, most = int(kept), int(pair.outcome != "fail" and not removed)
        decided += least == most
        if not least <= (times := left[key].pop(id_, 0)) <= most:
            why = "was removed" if removed else f"had the outcome {pair.outcome}"
            problems.append(f"{key} has {id_} {times} times, which {why} (entry {pair.invoked.index})")
    problems += [f"{key} has {id_}, which no client has entered" for key, ids in left.items() for id_ in ids]
    doubts = [f"{key} was never read" for key in DRAFTS if key not in left]
    summary = f"{len(entries):,} entries in drafts, of which {decided:,} had to be there or had to be gone"
    return judge("drafts", problems, len(left), summary, doubts=doubts)


def _precedes(first: Pair, second: Pair) -> bool:
    """Whether an operation was acknowledged before another began."""
    return (
        first.outcome == "ok" and first.completed is not None and first.completed.index < second.invoked.index
    )


def _is_over(removal: Pair, removals: Sequence[Pair], entry: Pair) -> bool:
    """Whether a removal cannot have hit the draft of an entry. One that has given up can only hit the draft that it had found."""
    ended = removal.completed
    later = [one for one in removals if ended is not None and ended.index < one.invoked.index]
    return any(_precedes(one, entry) for one in (removal, *later))


def check_chores(history: History) -> list[Verdict]:
    """Return the verdict on the jobs that go wrong, if any has run."""
    deadly, tardy = history.notes("deadly"), history.notes("tardy")
    problems = [
        f"a run of a job began before the one that had timed out was over (entry {op.index})"
        for op in tardy
        if op.value["overlaps"]
    ]
    if len(deadly) > ATTEMPTS:
        problems.append(f"a run that ends its singleton had {len(deadly)} attempts, not {ATTEMPTS}")
    summary = (
        f"{len(tardy):,} runs of a job timed out one after the other, and {len(deadly)} ended their singleton"
    )
    return [judge("chores", problems, len(deadly) + len(tardy), summary)] if deadly or tardy else []
