"""The base of all workloads: operations as data, and the clients that carry them out.

The operations of a run are planned beforehand, as a list, so that a failing run can be repeated with fewer of them. Each
client runs on one node, as part of its process. It is paused with the node, and if the node dies, the outcome of its
operation is unknown, as it would be for a real client.

Every operation that was invoked is in the history. An undocumented error makes the run invalid.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Literal, TypeVar

from quorate.consensus import OutcomeUnknown
from quorate.core import QuorateError
from quorate.jepsen_like.checkers import Holding, check_convergence
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.sightings import sight
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge

from .context import RunContext

T = TypeVar("T")

View = Mapping[str, Holding]

LATE_S = 2.0  # a client skips an operation that it would begin later than this
CLIENTS_PER_NODE = 2
LIVE_S = 10.0  # after the heal, for a node to serve a probe
WITNESS_S = 0.04  # between two observations of the witnesses


@dataclass(frozen=True, slots=True)
class PlannedOp:
    """One operation. `client` begins it `at_s` seconds after the start, or as soon as its previous one is done."""

    at_s: float
    client: int
    f: str
    key: str
    value: Any = None

    def as_json(self) -> dict[str, Any]:
        """The record that `from_json` reads."""
        record = {"at_s": self.at_s, "client": self.client, "f": self.f, "key": self.key}
        return record if self.value is None else record | {"value": self.value}

    @classmethod
    def from_json(cls, record: dict[str, Any]) -> "PlannedOp":
        """Raises `TypeError` for an invalid record."""
        return cls(**record)


class Skipped(Exception):
    """The operation has nothing to act on. Raise this from `Workload.act`, before the operation is invoked."""


class Workload(ABC):
    """What the clients do, what the witnesses observe, and what must hold. One object serves one run.

    `enter` and `act` run on the nodes, and the other methods in the harness: see `RunContext`. Plans leave out the groups
    and kinds of faults in `fatal`, which the workload cannot survive. Simulated plans also leave out those in `untouched`,
    which cannot affect it.
    """

    name: ClassVar[str]
    doc: ClassVar[str]
    exports: tuple[Any, ...] = ()
    fatal: ClassVar[tuple[str, ...]] = ()
    untouched: ClassVar[tuple[str, ...]] = ()
    excuses_losses: ClassVar[bool] = False
    """Whether `check` allows for a lost end of the log (`losses.py`). Only then does "all" simulate that fault."""
    moments: ClassVar[tuple[str, ...]] = ()
    """Names that code on the nodes passes to `reachable`. Simulated plans aim some faults at the node that does so."""
    long_cuts_at: ClassVar[str] = ""
    """Such a name. With it, simulated plans also have long cuts that overlap, and aim some at it: see `nemesis/cuts.py`."""
    request_s: float | None = None
    """`Timing.request_s` of simulated nodes, if not that of the preset. See `draw_request_s`."""
    moves_states: ClassVar[bool] = False
    """Whether simulated runs may move the states to another state store meanwhile."""
    has_bursts: ClassVar[bool] = False
    """Whether simulated runs may overload an entity meanwhile. A workload that changes a node's exports keeps `Bottleneck` among them."""
    simulated_only: ClassVar[bool] = False
    real_only: ClassVar[bool] = False
    needs_node: ClassVar[bool] = True
    """If False, clients on real processes get no `Node`. They talk to the program of `command` or `--node-command`."""
    leaves: ClassVar[Literal["nothing", "planned keys", "fixed keys"]] = "fixed keys"
    """What a run leaves in an attached cluster. "planned keys": only data under `PlannedOp.key`, which gets a prefix."""

    @abstractmethod
    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        """Return operations for `time_s` seconds, about `rate` of them per second. Pure."""

    def choose(self, stream: Stream) -> None:
        """Make the choices that follow from the seed, such as `exports`. Called in a simulated run, before its nodes start."""
        return

    def exports_at(self, context: RunContext, node: str, start: int) -> Sequence[Any]:
        """Return the exports of a real node at its `start`-th start, from 1 on. A simulated node has `Simulation.configure` for that."""
        return self.exports

    def version_at(self, context: RunContext, node: str, start: int) -> str:
        """Return `Node(version=...)` of a real node at that start."""
        return ""

    def command(self, context: RunContext, node: str) -> Sequence[str]:
        """Return the program that runs on a real machine, with the placeholders of `--node-command`. Empty: a `Node`."""
        return ()

    @classmethod
    def unavailable(cls) -> str | None:
        """Return why this computer cannot run the program of `command`, and what would help. None if it can."""
        return None

    def led_term(self, context: RunContext, node: str) -> int:
        """On a machine without a `Node`: return the term in which its program leads, or 0. Faults of the leader use it."""
        return 0

    def enter(self, context: RunContext, node: str) -> None:
        """Prepare a node for its clients, after each of its starts."""
        return

    async def begin(self, context: RunContext) -> None:
        """Prepare the run. All nodes are ready, and no fault has been injected yet."""
        return

    @abstractmethod
    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        """Carry out one operation in the node's process. Returns what `RunContext.operation` returns. Raises `Skipped`."""

    def witness(self, context: RunContext) -> None:
        """Observe the nodes of a simulation. Called every `WITNESS_S` seconds."""
        return

    def happened(self, context: RunContext, event: SimEvent) -> None:
        """Called when something happens to a node's process."""
        return

    async def settle(self, context: RunContext) -> None:
        """Probe the nodes, and record the final state. All faults are healed, and the clients are done."""
        return

    @abstractmethod
    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        """Return the verdicts, from `context.history` alone. Called after the run, and for kept histories."""

    def check_so_far(self, history: History) -> list[Verdict]:
        """Return the verdicts that need no complete history, for the live view of a real run."""
        return []

    async def _sight(self, context: RunContext, node: str, server: str) -> dict[str, Any]:
        """Answer the `Lookout` of a real run."""
        return await sight(context.node(node), server)

    async def _perform(self, context: RunContext, node: str, process: int, op: dict[str, Any]) -> bool | None:
        """Return whether the outcome of the operation is certain, or None if the operation was skipped."""
        try:
            return bool(await self.act(context, node, process, PlannedOp.from_json(op)))
        except Skipped:
            return None


def draw_request_s(stream: Stream) -> float | None:
    """Return a `Workload.request_s`, which is often short.

    With that of a preset, a session ends before a write times out. So only a short one lets an owner go on with a write in doubt.
    """
    return stream.choice((None, None, 0.4, 1.0))


def planned(
    stream: Stream,
    nodes: Sequence[str],
    time_s: float,
    rate: float,
    draw: Callable[[Stream], tuple[str, str, Any]],
) -> tuple[PlannedOp, ...]:
    """Return operations at random times, for two clients per node. `draw` returns (f, key, value)."""
    clients = CLIENTS_PER_NODE * len(nodes)
    ops: list[PlannedOp] = []
    at_s = 0.0
    while True:
        at_s += stream.uniform(0.0, 2.0 / rate)
        if at_s >= time_s:
            return tuple(ops)
        f, key, value = draw(stream)
        ops.append(PlannedOp(round(at_s, 4), stream.below(clients), f, key, value))


async def carry_out(context: RunContext, workload: Workload, ops: Sequence[PlannedOp]) -> None:
    """Run all clients concurrently. Each carries out its operations in sequence. Returns when all are done."""
    by_client: dict[int, list[PlannedOp]] = {}
    for op in ops:
        by_client.setdefault(op.client, []).append(op)
    await asyncio.gather(
        *(_client(context, workload, number, by_client[number]) for number in sorted(by_client))
    )


async def _client(context: RunContext, workload: Workload, number: int, ops: Sequence[PlannedOp]) -> None:
    node = context.nodes[number % len(context.nodes)]
    process = context.new_process()
    for op in ops:
        wait_s = context.started_s + op.at_s - context.now
        if wait_s > 0:
            await context.sleep(wait_s)
        if context.over:
            return
        if wait_s < -LATE_S or not context.ready(node):
            continue
        context.homes[process] = node
        try:
            certain = await context.on(node, workload._perform, process, op.as_json())
            if certain is None:
                continue
            context.acted = True
        except NodeDied, NodeIsDown:
            certain = False
        if not certain:
            process = context.new_process()


async def on_all(
    context: RunContext, method: Callable[..., Coroutine[Any, Any, T]], *args: Any
) -> dict[str, T]:
    """Run a method of the workload on all ready nodes concurrently, and return the results by node."""
    ready = [name for name in context.nodes if context.ready(name)]
    results = await asyncio.gather(*(context.on(name, method, *args) for name in ready))
    return dict(zip(ready, results, strict=True))


async def probe(
    context: RunContext,
    node: str,
    key: str,
    limit_s: float,
    action: Callable[[], Awaitable[Any]],
) -> None:
    """On a node: try `action` until it succeeds, for at most `limit_s` seconds. Each try is recorded with f "probe"."""
    until_s = context.now + limit_s
    while context.now < until_s:
        invoked = context.invoke(f"probe/{key}/{node}", "probe", key)
        try:
            await action()
        except OutcomeUnknown as error:
            context.complete(invoked, "info", {"error": type(error).__name__})
        except QuorateError as error:
            context.complete(invoked, "fail", {"error": type(error).__name__})
        else:
            context.complete(invoked, "ok")
            return
        await context.sleep(0.1)
    context.note("witness", "gave up", key)  # so that the history lasts until the limit


def note_wrong(context: RunContext, problem: str) -> None:
    """Record a problem that only the observer can see, with f "wrong"."""
    context.note("witness", "wrong", None, problem)


def note_views(context: RunContext, views: Mapping[str, View], truth: View) -> None:
    """Record what the nodes know at the end, and what is true, for `check_views`."""
    context.note("witness", "views", None, {"views": views, "truth": truth})


def check_views(history: History) -> Verdict:
    """Return the verdict of `check_convergence` on what `note_views` has recorded."""

    def holdings(view: Mapping[str, Any]) -> View:
        return {name: (owner, fence) for name, (owner, fence) in view.items()}

    notes = history.notes("views")
    last = notes[-1].value if notes else {"views": {}, "truth": {}}
    views = {node: holdings(view) for node, view in last["views"].items()}
    return check_convergence(views, holdings(last["truth"]))


def no_surprises(context: RunContext, checked: int) -> Verdict:
    """Valid if no operation raised an undocumented error."""
    return judge(
        "errors", context.surprises, checked, f"no undocumented error in {checked:,} history entries"
    )
