"""What the steps of the demo share: a `RealCluster` of three nodes, its clients, and the checks so far."""

import asyncio
from collections import Counter as Tally
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import AsyncExitStack
from typing import Any, NamedTuple, TypeVar, cast

from quorate.cluster_store import REPLICATED
from quorate.core import QuorateError
from quorate.jepsen_like.history import Op
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.workloads import carry_out, on_all

from .report import Check, Reporter, StepReport
from .workload import KEYS, NAMES, Demo

T = TypeVar("T")

RATE = 100.0  # increments per second
ROUND_S = 60.0  # for which increments are planned at a time
WAIT_S = 20.0
QUIET_S = 0.6  # without a move, after which the counters are in their places


class StepFailed(QuorateError):
    """A required event did not happen in time, so the following steps would be meaningless."""


class Reading(NamedTuple):
    """The value of a counter, with its fence and the node where it runs."""

    value: int
    fence: int
    node: str


def three_nodes(store: str = "raft", keys: Sequence[str] = KEYS) -> RealCluster:
    """Return the cluster of the demo, not yet started. Its network needs no privileges. Raises `ConfigError`."""
    spec = RealSpec("quorate.demo.workload:Demo", nodes=3, network="proxy")
    cluster = RealCluster(spec, arguments=[keys], store=store, apps=spec.names)
    cluster.writes = False
    return cluster


async def increment(cluster: RealCluster, rate: float) -> None:
    """Run the clients for `ROUND_S` seconds."""
    context, workload = cluster.context, cluster.workload
    context.started_s = context.now
    await carry_out(context, workload, workload.plan(context.stream, context.nodes, ROUND_S, rate))


class Scene:
    """Offers the steps methods to query the cluster, and to report. `stack` holds what has to end with the run."""

    def __init__(self, cluster: RealCluster, reporter: Reporter, stack: AsyncExitStack) -> None:
        self.cluster = cluster
        self.demo = cast(Demo, cluster.workload)
        self.demo.deaths_are_seen = cluster.store.proves_deaths
        self.nodes = cluster.spec.names
        self.fences: dict[str, int] = {}  # of every name, as its registration returned it
        self.blocked = 0  # pieces of traffic, by the cuts that have healed
        self.step = StepReport("")
        self._reporter = reporter
        self._stack = stack
        self._clients: asyncio.Task[None] | None = None

    @property
    def now(self) -> float:
        return self.cluster.context.now

    @property
    def replicated(self) -> bool:
        """Whether the nodes keep the log themselves, and so have elections and majorities."""
        return self.cluster.store.engine in REPLICATED

    async def start(self) -> None:
        await self._stack.enter_async_context(self.cluster)

    def meanwhile(self, work: Coroutine[Any, Any, T]) -> "asyncio.Task[T]":
        """Start a task that runs concurrently with the steps. It is cancelled at the end of the run."""
        task = asyncio.create_task(work)
        self._stack.push_async_callback(lambda: asyncio.gather(task, return_exceptions=True))
        self._stack.callback(task.cancel)
        return task

    def check(self, what: str, held: bool, found: str = "") -> None:
        """Record and show the result of a check."""
        self.step.checks.append(Check(what, held, found))
        self._reporter.check(self.step.checks[-1])

    def note(self, text: str) -> None:
        """Show what the step is doing now."""
        self.step.notes.append(text)
        self._reporter.note(text)

    async def until(self, what: str, condition: Callable[[], object], within_s: float = WAIT_S) -> float:
        """Wait until the condition is true, and return the seconds that it took. Raises `StepFailed`."""
        started_s = self.now
        if not await self.cluster.until(condition, within_s):
            raise StepFailed(f"this did not happen within {within_s:g} s: {what}")
        return self.now - started_s

    # -- nodes ---------------------------------------------------------------------------------------------

    def others(self, but: str) -> list[str]:
        return [node for node in self.nodes if node != but]

    async def leader(self, among: Collection[str] = ()) -> str:
        """Wait until these nodes, or all, have sessions and one of them leads. Returns that one."""
        cluster, nodes = self.cluster, among or self.nodes
        await self.until(
            "the nodes have a leader and sessions",
            lambda: cluster.leader() in nodes and all(map(cluster.serves, nodes)),
        )
        return str(cluster.leader())

    async def kill_all(self) -> None:
        await asyncio.gather(*(machine.kill() for machine in self.cluster.machines.values()))

    async def restart(self, *nodes: str) -> None:
        await asyncio.gather(*(self.cluster.machines[node].start() for node in nodes))
        await self.leader()

    # -- counters ------------------------------------------------------------------------------------------

    def start_clients(self) -> None:
        async def clients() -> None:
            while not self.cluster.context.over:
                await increment(self.cluster, RATE)

        self._clients = self.meanwhile(clients())

    async def stop_clients(self) -> None:
        assert self._clients is not None
        self.cluster.context.over = True
        await self._clients

    def increments(self, since_s: float = 0.0, via: Collection[str] = ()) -> list[Op]:
        """Return the invocations and completions since a time, through these nodes or through all."""
        context, since_ns, nodes = self.cluster.context, since_s * 1e9, via or self.nodes
        return [
            op for op in context.entries if op.time_ns >= since_ns and context.homes.get(op.process) in nodes
        ]

    def acknowledged(self, since_s: float = 0.0, via: Collection[str] = ()) -> "Tally[str | None]":
        """Count the acknowledged increments, by counter."""
        return Tally(op.key for op in self.increments(since_s, via) if op.type == "ok")

    async def at_work(self) -> float:
        """Wait until each counter has acknowledged another increment, and return the seconds that it took."""
        since_s = self.now
        return await self.until(
            "every counter acknowledges an increment", lambda: len(self.acknowledged(since_s)) == len(KEYS)
        )

    async def read(self, via: str, keys: Collection[str] = KEYS, not_on: str = "") -> dict[str, Reading]:
        """Ask the counters themselves, through a node. Waits until they have left the node `not_on`."""
        found = await self.cluster.context.on(via, self.demo.read, list(keys), not_on)
        return {key: Reading(*reading) for key, reading in found.items()}

    async def settled(self, quiet_s: float = QUIET_S) -> None:
        """Give every node its share of the counters, and wait until none has moved for a while.

        Balancing would take minutes for that after a fault.
        """
        self.note("spreading the counters over the nodes")
        via, before = self.nodes[0], dict[str, str]()
        while True:
            places = {key: one.node for key, one in (await self.read(via)).items()}
            if moves := _to_shares(places, self.nodes):
                await asyncio.gather(*(self._move(via, key, places[key], to) for key, to in moves.items()))
            elif places == before:
                return
            before = places | moves
            await self.cluster.context.sleep(quiet_s)

    async def _move(self, via: str, key: str, source: str, target: str) -> None:
        on = self.cluster.context.on
        await on(via, self.demo.move, key, target)
        await self.read(via, [key], not_on=source)
        await on(via, self.demo.move, key, None)

    # -- names ---------------------------------------------------------------------------------------------

    async def take(self, names: list[str], nodes: Sequence[str]) -> tuple[bool, str]:
        """Make the nodes register these names as soon as they are free.

        Returns whether each got a higher fence than before, and what was measured.
        """
        started_s, on = self.now, self.cluster.context.on
        answers = await asyncio.gather(
            *(on(node, self.demo.take, names[number :: len(nodes)]) for number, node in enumerate(nodes))
        )
        fences = {name: fence for taken, _ in answers for name, fence in taken.items()}
        higher = sum(fences[name] > self.fences.get(name, 0) for name in names)
        self.fences |= fences
        found = f"{higher:,} of {len(names):,} within {self.now - started_s:.2f} s"
        if refused := sum(count for _, count in answers):
            found += f"; {refused} earlier attempts were refused"
        return higher == len(names), found

    async def agree_on_names(self) -> tuple[bool, str]:
        """Return whether all nodes find the same process for each name, with the expected fence; and a summary."""
        views = await on_all(self.cluster.context, self.demo.look_up)
        for name in NAMES:
            first, *others = seen = [views[node][name] for node in self.nodes]
            if first is None or first[1] != self.fences[name] or any(other != first for other in others):
                return (
                    False,
                    f"{name} was registered with the fence {self.fences[name]}, but they find {seen}",
                )
        return True, f"{len(views) * len(NAMES):,} linearizable look-ups from {len(views)} nodes"


def _to_shares(places: dict[str, str], nodes: Sequence[str]) -> dict[str, str]:
    """The counters to move so that the loads are even, each with its target."""
    moved = dict(places)
    while True:
        loads = Tally(moved.values())
        emptiest, fullest = min(nodes, key=loads.__getitem__), max(nodes, key=loads.__getitem__)
        if loads[fullest] - loads[emptiest] <= 1:
            return {key: node for key, node in moved.items() if node != places[key]}
        moved[next(key for key, node in moved.items() if node == fullest)] = emptiest
