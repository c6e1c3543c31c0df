"""The pools workload: clients run work of all kinds in one pool, in bursts, while runners and the manager fail.

The seed draws the settings of the pool, the kinds of calls, and whether the nodes get a new version meanwhile. The nemesis hits
the runners and the back end too (`nemesis/runners.py`). `checkers/pools.py` has what must hold. In addition, each node's calls
succeed after the heal.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, ClassVar

from quorate.consensus import Event, StoreError
from quorate.core import CallError, Exit, GenServer, Process, RemoteError, sleep, timeout
from quorate.core.goals import reachable
from quorate.jepsen_like.checkers import check_liveness
from quorate.jepsen_like.checkers.pools import check_pool
from quorate.jepsen_like.nemesis.runners import RECORDED
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Simulation, Stream
from quorate.jepsen_like.simulation.guard import running_program
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.pools import Launch, Pool
from quorate.registry import idempotent
from quorate.registry.records.keys import CHECKPOINTS, RUNNERS

from .base import CLIENTS_PER_NODE, PlannedOp, Workload, no_surprises, on_all, probe
from .context import Outcome, RunContext

STEP_S = 0.1  # between two effects of the work
BURST_S, GAP_S = (1.0, 5.0), (0.5, 4.0)
DEPLOYS = 0.5  # the share of the seeds
EVICTIONS = 0.02  # the share of the calls whose node may still hold a slot on a runner that drains
DRAIN_S = 2.0
READY_S = 60.0  # after the heal, for a call to succeed: failed boots have to time out, and their back-off has to pass
QUIET_S = 90.0  # after the last call, for the runners to go


class _Effects:
    """Records the steps of the work. All runners of one simulation share it."""

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._runs = itertools.count(1)

    def steps(self, id_: int, count: int | None) -> Iterator[int]:
        place, run = running_program().place(), next(self._runs)
        group = place.group
        assert group is not None
        if not place.child:
            reachable("a runner begins a piece of work")  # faults of runners wait for this
        version = self._context.sim.runners.versions.get(group.name)
        for step in itertools.count() if count is None else range(count):
            value = {"id": id_, "run": run, "step": step, "version": version}
            self._context.note("world", "work", group.name, value)
            yield step

    def evict(self) -> None:
        group = running_program().place().group
        assert group is not None
        self._context.sim.runners.terminate(group.name)


def _effects() -> _Effects:
    effects: _Effects = running_program().stand_ins[_Effects]
    return effects


def _steps(id_: int, count: int | None) -> Iterator[int]:
    return _effects().steps(id_, count)


async def _step() -> None:
    clock = running_program().place().clock
    assert clock is not None
    await sleep(clock, STEP_S)


async def awaiting(id_: int, count: int | None) -> int | None:
    for _ in _steps(id_, count):
        await _step()
    return count


def blocking(id_: int, count: int | None) -> int | None:
    for _ in _steps(id_, count):
        running_program().sleep(STEP_S)
    return count


@idempotent
async def awaiting_again(id_: int, count: int | None) -> int | None:
    return await awaiting(id_, count)


@idempotent
def blocking_again(id_: int, count: int | None) -> int | None:
    return blocking(id_, count)


async def awaiting_items(id_: int, count: int | None) -> AsyncIterator[int]:
    for step in _steps(id_, count):
        await _step()
        yield step


def blocking_items(id_: int, count: int | None) -> Iterator[int]:
    for step in _steps(id_, count):
        running_program().sleep(STEP_S)
        yield step


async def ping() -> None:
    """The probe."""


async def evict() -> None:
    """Have the platform send SIGTERM to the runner of this call."""
    _effects().evict()


class Ticker(GenServer):
    """A server that works for as long as it lives."""

    def __init__(self, id_: int) -> None:
        self._id = id_

    async def init(self) -> None:
        self._steps = _steps(self._id, None)
        self._tick()

    def stop(self) -> None:
        raise Exit

    def _tick(self) -> None:
        next(self._steps)
        self.process.send_after(STEP_S, self.process.pid, "tick")

    def handle_info(self, message: object) -> None:
        self._tick()


_FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "awaiting": awaiting,
    "blocking": blocking,
    "idempotent awaiting": awaiting_again,
    "idempotent blocking": blocking_again,
}
_GENERATORS: Mapping[str, Callable[..., Any]] = {"awaiting": awaiting_items, "blocking": blocking_items}
_ENDLESS = ("cancelled", "abandoned", "closed", "server")
KINDS = (
    *(f"{how} {what}" for how in ("run", "start") for what in _FUNCTIONS),
    *(f"{how} {what}" for how in ("detached", "cancelled", "abandoned", "stream", "closed") for what in _GENERATORS),
    "server stopped",
    "server abandoned",
)  # fmt: skip


class _Replaced:
    """The pool's own back end. A simulation never calls it."""

    async def start(self, launch: Launch) -> None:
        raise NotImplementedError

    async def stop(self, id: str) -> None:
        raise NotImplementedError

    async def list(self, group: str) -> Collection[str]:
        raise NotImplementedError


class PoolsWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "pools"
    doc = "bursts of work in an elastic pool, whose runners, back end and manager fail; some seeds deploy a new version"
    simulated_only: ClassVar[bool] = True
    moments: ClassVar[tuple[str, ...]] = ("pools:", RECORDED) * 4

    def __init__(self) -> None:
        self._pool = Pool("work", _Replaced())
        self._versions: dict[str, str] = {}  # of the process that runs on each node
        self._deployed: dict[str, str] = {}  # for its next start
        self._saved: set[bytes] = set()  # the checkpoints that any node has seen
        self._expelled: set[str] = set()

    def choose(self, stream: Stream) -> None:
        most = stream.choice((1, 2, 2, 3, 4))
        slots = stream.choice((1, 1, 2, 4) if most > 2 else (3, 4) if most == 1 else (1, 2, 2, 4))
        self._pool = Pool(
            "work",
            _Replaced(),
            min=stream.choice((0, 0, 0, 1, min(2, most))),
            max=most,
            max_concurrency=slots,
            idle_s=stream.choice((0.2, 1.0, 3.0)),
            boot_s=stream.choice((1.5, 2.0, 5.0)),
            wait_s=stream.choice((1.5, 4.0, 10.0)),
            max_waiting=stream.choice((3, 1000, 1000)),
        )
        self.exports = (self._pool, *_FUNCTIONS.values(), *_GENERATORS.values(), ping, evict, Ticker)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        clients, kinds = CLIENTS_PER_NODE * len(nodes), stream.sample(KINDS, 4 + stream.below(len(KINDS) - 3))
        ops: list[PlannedOp] = []
        long = stream.choice((0.05, 0.1, 0.25))  # the share of the calls that take seconds
        at_s, gap_at_s = 0.0, stream.uniform(*BURST_S)
        while (at_s := at_s + stream.uniform(0.0, 2.0 / rate)) < time_s:
            if at_s > gap_at_s:
                at_s += stream.uniform(*GAP_S)
                gap_at_s = at_s + stream.uniform(*BURST_S)
                continue
            kind, steps = stream.choice(kinds), 1 + stream.below(50 if stream.chance(long) else 5)
            if stream.chance(EVICTIONS):
                kind = "evicted awaiting"
            call = {"id": len(ops) + 1, "kind": kind, "steps": steps}
            if kind.startswith(_ENDLESS):
                call |= {"steps": None, "for_s": round(stream.uniform(0.0, steps * STEP_S), 4)}
            ops.append(PlannedOp(round(at_s, 4), stream.below(clients), "call", "work", call))
        if stream.chance(DEPLOYS):
            at_s = stream.uniform(1.0, time_s / 2.0)
            for number in range(len(nodes)):  # with clients of their own, which nothing delays
                ops.append(PlannedOp(round(at_s, 4), clients + number, "deploy", "work", "2"))
                at_s += stream.uniform(0.5, time_s / 2.0 / len(nodes))
        return tuple(sorted(ops, key=lambda op: op.at_s))

    def enter(self, context: RunContext, node: str) -> None:
        def changed(events: Sequence[Event]) -> None:
            self._saved.update(event.now.value for event in events if event.now is not None)

        def expelled(events: Sequence[Event]) -> None:
            for event in events:
                runner = event.key.decode().rpartition("/")[2]
                if event.now is None and runner not in self._expelled:
                    self._expelled.add(runner)
                    context.note("witness", "expelled", runner)

        context.node(node).store.watch(CHECKPOINTS, changed)
        context.node(node).store.watch(RUNNERS, expelled)

    async def begin(self, context: RunContext) -> None:
        pool = self._pool
        context.sim.program.stand_ins[_Effects] = _Effects(context)
        settings = {"min": pool.min, "max": pool.max, "max_concurrency": pool.max_concurrency}
        context.note("witness", "pool", pool.name, settings | {"idle_s": pool.idle_s, "boot_s": pool.boot_s})
        context.sim.runners.on_event(partial(_note_runner, context))
        context.sim.runners.on_start = partial(self._note_start, context)

    def _note_start(self, context: RunContext, launch: Launch) -> None:
        for node in filter(context.ready, context.nodes):
            self._saved.update(item.value for item in context.node(node).store.peek_range(CHECKPOINTS).value)
        recorded = any(launch.id.encode() in checkpoint for checkpoint in self._saved)
        context.note("witness", "start", launch.id, {"version": launch.version, "recorded": recorded})

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "started":
            self._versions[event.node] = self._deployed.get(event.node, "")
        elif not context.sim.running(event.node):
            context.note("witness", "gone", event.node)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        if op.f == "deploy":
            await self._deploy(context, node, op.value)
            return True
        call = op.value | {"node": node, "version": self._versions.get(node, "")}
        return await context.operation(
            process, op.f, op.key, call, partial(self._call, context.node(node), call)
        )

    async def _call(self, node: Node, call: dict[str, Any]) -> Outcome:
        try:
            result = await _Call(node, self._pool, call).make()
        except RemoteError:  # the work raises nothing
            raise
        except (CallError, StoreError) as error:
            return "fail" if error.outcome == "no" else "info", call | {"error": type(error).__name__}
        return "ok", call if result is None else call | {"result": result}

    async def _deploy(self, context: RunContext, node: str, version: str) -> None:
        sim = context.sim
        self._deployed[node] = version
        sim.configure(node, version=version)
        context.note("witness", "deploy", node, version)
        with suppress(StoreError):
            await context.node(node).drain(DRAIN_S)
        sim.loop.call_soon(_restart, sim, node, sim.boot(node), context=sim.network.world)

    async def settle(self, context: RunContext) -> None:
        """Probe the pool from every node, and give it work. Then leave it alone, and record which runners stay."""
        runners = context.sim.runners
        for number, node in enumerate(await on_all(context, self._probe), 1):
            last = PlannedOp(0.0, 0, "call", "work", {"id": -number, "kind": "run blocking", "steps": 1})
            await context.on(node, self.act, context.new_process(), last)
        until_s = context.now + QUIET_S
        while context.now < until_s and (runners.late or len(runners.existing()) != self._pool.min):
            await context.sleep(STEP_S)
        context.note("witness", "left", None, runners.existing())

    async def _probe(self, context: RunContext, node: str) -> None:
        await probe(
            context,
            node,
            f"work from {node}",
            READY_S,
            partial(context.node(node).pool(self._pool).run, ping),
        )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        liveness = check_liveness(history, limit_s=READY_S)
        return [*check_pool(history), liveness, no_surprises(context, len(history))], []


class _Call:
    """One call of a client. `make` returns its result, or None if it has none."""

    def __init__(self, node: Node, pool: Pool, call: Mapping[str, Any]) -> None:
        self._node, self._pool = node, node.pool(pool)
        self._how, self._what = call["kind"].split(" ", 1)
        self._id, self._for_s = call["id"], call.get("for_s", 0.0)
        self._args = call["id"], call["steps"]

    async def make(self) -> object:
        match self._how:
            case "run":
                return await self._pool.run(_FUNCTIONS[self._what], *self._args)
            case "evicted":
                with suppress(CallError):
                    await self._pool.run(evict)
                return await self._pool.run(_FUNCTIONS[self._what], *self._args)
            case "start":
                return await (await self._pool.start(_FUNCTIONS[self._what], *self._args))
            case "stream":
                return [item async for item in self._pool.stream(_GENERATORS[self._what], *self._args)]
            case "detached":
                await self._pool.detach(_FUNCTIONS[self._what], *self._args)
            case "cancelled":
                await self._cancel(self._pool.run(_FUNCTIONS[self._what], *self._args))
            case "closed":
                await self._close_stream()
            case "abandoned":
                await self._abandon(partial(self._pool.start, _FUNCTIONS[self._what], *self._args))
            case _ if self._what == "abandoned":
                await self._abandon(partial(self._pool.start_server, Ticker, self._id))
            case _:
                await self._abandon(self._use_server)
        return None

    async def _cancel(self, call: Awaitable[object]) -> None:
        """Give up after a time, whether the call waits for a slot or works."""
        with suppress(TimeoutError):
            async with timeout(self._node.lowlevel.runtime.clock, 4 * self._for_s):
                await call

    async def _close_stream(self) -> None:
        async with aclosing(self._pool.stream(_GENERATORS[self._what], *self._args)) as items:
            async for step in items:
                if step * STEP_S >= self._for_s:
                    return

    async def _use_server(self) -> None:
        ticker = await self._pool.start_server(Ticker, self._id)
        await sleep(self._node.lowlevel.runtime.clock, self._for_s)
        with suppress(CallError):  # its outcome is not that of the start
            await ticker.call(Ticker.stop)

    async def _abandon(self, start: Callable[[], Awaitable[object]]) -> None:
        """Start work from a process, which then exits."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        async def caller(process: Process) -> None:
            try:
                await start()
                await sleep(self._node.lowlevel.runtime.clock, self._for_s)
            except Exception as error:  # noqa: BLE001 -- the client judges it
                if not done.done():
                    done.set_exception(error)
            finally:
                if not done.done():
                    done.set_result(None)

        self._node.spawn(caller)
        await done


def _note_runner(context: RunContext, event: SimEvent) -> None:
    context.note("witness", "runner", event.node, f"{event.kind} {event.detail}".strip())


def _restart(sim: Simulation, node: str, boot: int) -> None:
    if sim.running(node) and sim.boot(node) == boot:
        sim.kill(node)
        sim.restart(node)
