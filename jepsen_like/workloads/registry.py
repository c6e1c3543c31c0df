"""The registry workload: clients on all nodes register, unregister and look up a few names, and end their owners.

What must hold:

- The history is linearizable as a registry. A name has one owner, and each owner's fence is higher than all before. A
  name becomes free only when it is unregistered, its owner dies, or its node may have lost its session.
- No two owners hold a name at the same time, as observed on their own nodes.
- After the heal every node can register names, and all nodes agree on the owners.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from quorate.consensus import NoQuorum
from quorate.core import Pid, Process
from quorate.jepsen_like.checkers import check_claims, check_convergence, check_liveness
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.registry import Claim, ClaimLost, NameTaken, NotLocal, Registry
from quorate.registry.names.registration import key_of

from .base import (
    LIVE_S,
    WITNESS_S,
    Outcome,
    PlannedOp,
    RunContext,
    Skipped,
    Workload,
    no_surprises,
    planned,
    probe,
)

NAMES = 4
SETTLE_S = 30.0


async def owner(self: Process) -> None:
    """A process that owns a name. It runs until it gets an exit signal."""
    while True:
        await self.receive()


async def _register_in_bulk(registry: Registry, name: str, pid: Pid) -> Claim:
    (result,) = await registry.register_many([(name, pid)])
    if isinstance(result, Exception):
        raise result
    return result


@dataclass(slots=True)
class _Seat:
    """One start of a node, and the holder of its session. `epoch` counts the sessions that it has lost."""

    node: Node
    name: str
    epoch: int = 0
    gone: bool = False
    paused_until: float | None = None  # when its session ends, by its own clock, if the pause lasts that long
    dying: set[Pid] = field(default_factory=set)  # processes that were sent an exit signal

    @property
    def holder(self) -> str:
        return f"{self.name}#{self.node.creation}.{self.epoch}"


@dataclass(slots=True)
class _Seen:
    """A claim as the witness observed it."""

    key: str
    fence: int
    owner: str
    last_s: float


class RegistryWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "registry"
    doc = "registrations and lookups of names, whose owners and nodes die"

    def __init__(self) -> None:
        self._seats: dict[str, _Seat] = {}
        self._owners: dict[Pid, str] = {}
        self._held: dict[tuple[str, int, str], _Seen] = {}
        self._views: dict[str, dict[str, tuple[str, int]] | None] = {}
        self._truth: dict[str, tuple[str, int]] = {}
        self._settled_s = 0.0

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("register",) * 5 + ("whereis",) * 4 + ("unregister",) * 3 + ("exit",)
        names = [f"name/{number}" for number in range(NAMES)]
        return planned(
            stream, nodes, time_s, rate, lambda stream: (stream.choice(kinds), stream.choice(names), None)
        )

    async def begin(self, context: RunContext) -> None:
        for name in context.sim.names:
            self._take_seat(context, name)

    # -- clients -------------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        seat = self._seats[node]
        match op.f:
            case "register":
                return await self._register(context, seat, process, op.key)
            case "unregister":
                return await self._unregister(context, seat, process, op.key)
            case "exit":
                return self._exit(context, seat, op.key)
            case _:
                return await context.operation(
                    process, "whereis", op.key, None, lambda: self._whereis(context, seat, op.key)
                )

    async def _register(self, context: RunContext, seat: _Seat, process: int, key: str) -> bool:
        pid = seat.node.spawn(owner)
        label = self._owners[pid] = f"{seat.holder}:{pid.serial}"

        async def action() -> Outcome:
            try:
                claim = await (_register_in_bulk if pid.serial % 3 == 0 else Registry.register)(
                    seat.node.registry, key, pid
                )
            except NameTaken as taken:
                seat.node.exit(pid, "not needed")
                return "fail", {
                    "error": "taken",
                    "owner": self._label(context, taken.owner),
                    "fence": taken.fence,
                }
            except NoQuorum:
                seat.node.exit(pid, "not needed")
                raise
            except ClaimLost as lost:
                return "info", {"error": "ClaimLost", "fence": lost.fence}
            except NotLocal:
                return "info", {"error": "NotLocal"}  # the process lost its claim during the call
            return "ok", {"owner": label, "fence": claim.fence}

        return await context.operation(process, "register", key, {"owner": label}, action)

    async def _unregister(self, context: RunContext, seat: _Seat, process: int, key: str) -> bool:
        claim = self._claim(seat, key)

        async def action() -> Outcome:
            done = await seat.node.registry.unregister(claim)
            seat.node.exit(claim.pid, "not needed")
            return ("ok", {"released": True}) if done else ("info", {"released": False})

        value = {"owner": self._label(context, claim.pid), "fence": claim.fence}
        return await context.operation(process, "unregister", key, value, action)

    def _exit(self, context: RunContext, seat: _Seat, key: str) -> bool:
        """End the owner. From now on its name may become free at any time."""
        claim = self._claim(seat, key)
        label = self._label(context, claim.pid)
        context.invoke(f"exit/{label}", "unregister", key, {"owner": label, "fence": None})
        seat.dying.add(claim.pid)
        seat.node.exit(claim.pid, "as planned")
        return True

    async def _whereis(self, context: RunContext, seat: _Seat, key: str) -> Outcome:
        entry = await seat.node.registry.lookup(key)
        if entry is None:
            if seat.node.store.peek(key_of(key)).value is not None:
                # The node knows that the owner is dead and hides it, but the name is not free yet.
                return "info", {"error": "the owner is dead"}
            return "ok", None
        return "ok", {"owner": self._label(context, entry.pid), "fence": entry.fence}

    def _claim(self, seat: _Seat, key: str) -> Claim:
        for claim in seat.node.registry.claims():
            if claim.name == key and claim.pid not in seat.dying:
                return claim
        raise Skipped

    def _label(self, context: RunContext, pid: Pid) -> str:
        label = self._owners.get(pid)
        if label is None:
            context.surprise("registry", LookupError(f"{pid} owns a name, but was never registered"))
            return str(pid)
        return label

    # -- sessions and deaths -------------------------------------------------------------------------------

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "ready":
            self._take_seat(context, event.node)
        elif event.kind == "paused" and context.sim.ready(event.node):
            seat = self._seats[event.node]
            left_s = seat.node.store.session.valid_for_s()
            if left_s > 0:
                seat.paused_until = context.sim.clock_of(event.node).monotonic() + left_s
        elif event.kind == "resumed" and event.node in self._seats:
            self._seats[event.node].paused_until = None
        elif event.kind in ("killed", "crashed", "failed", "refused", "stopped"):
            lost = self._seats.get(event.node)
            if lost is not None and not lost.gone:
                lost.gone = True
                self._expire(context, lost)

    def _take_seat(self, context: RunContext, name: str) -> None:
        node = context.sim.node(name)
        if name in self._seats and self._seats[name].node is node:
            return
        seat = self._seats[name] = _Seat(node, name)

        def changed(session: int, opened: bool) -> None:
            if not opened:
                self._expire(context, seat)

        node.store.session.subscribe(changed)

        def act() -> None:
            """Observe as an owner would act. After a pause, this timer is the first callback to run."""
            if not seat.gone:
                for claim in node.registry.claims():
                    self._sees(context, name, claim)
                node.runtime.clock.call_later(WITNESS_S, act)

        node.runtime.clock.call_later(WITNESS_S, act)

    def _expire(self, context: RunContext, seat: _Seat) -> None:
        """Record that the session may be over from now on, and with it all names registered under it."""
        context.invoke(f"session/{seat.holder}", "expire", None, {"holder": seat.holder})
        seat.epoch += 1

    # -- witness -------------------------------------------------------------------------------------------

    def witness(self, context: RunContext) -> None:
        for name, seat in self._seats.items():
            if seat.gone or not context.sim.ready(name):
                continue
            if context.sim.paused(name):
                self._watch_paused(context, name, seat)
                continue
            for claim in seat.node.registry.claims():
                self._sees(context, name, claim)

    def _sees(self, context: RunContext, name: str, claim: Claim) -> None:
        """Record that the owner could act now."""
        key, label = str(claim.name), self._label(context, claim.pid)
        place = (key, claim.fence, label)
        seen = self._held.get(place)
        if seen is None:
            self._held[place] = _Seen(key, claim.fence, label, context.now)
            context.note(name, "held", key, {"fence": claim.fence, "owner": label})
        else:
            seen.last_s = context.now

    def _watch_paused(self, context: RunContext, name: str, seat: _Seat) -> None:
        """Expire the session of a paused node by its clock, since the node cannot report it. Looking ahead is safe."""
        ahead_s = context.sim.clock_of(name).monotonic() + 2 * WITNESS_S
        if seat.paused_until is not None and ahead_s >= seat.paused_until:
            seat.paused_until = None
            self._expire(context, seat)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Probe each node, wait until all views are stable, and read them and the store."""
        sim = context.sim
        ready = [name for name in sim.names if sim.ready(name)]
        await asyncio.gather(*(self._probe(context, name) for name in ready))
        until_s = context.now + SETTLE_S
        while True:
            self._truth = await sim.start(ready[0], self._read_truth(context, ready[0]))
            self._views = {name: self._view(context, name) for name in ready}
            if all(view == self._truth for view in self._views.values()) or context.now > until_s:
                break
            await sim.run_for(0.5)
        await sim.run_for(3 * WITNESS_S)  # so that the witnesses observe the latest releases
        self._settled_s = context.now
        for seen in self._held.values():
            if seen.last_s < context.now - 2 * WITNESS_S:
                context.history.note(
                    seen.last_s, "witness", "released", seen.key, {"fence": seen.fence, "owner": seen.owner}
                )

    async def _probe(self, context: RunContext, name: str) -> None:
        node = context.sim.node(name)
        pid = node.spawn(owner)
        self._owners[pid] = f"{self._seats[name].holder}:{pid.serial}"
        await probe(
            context,
            name,
            f"probe/{name}",
            LIVE_S,
            lambda: node.registry.register(f"probe/{name}", pid, timeout_s=2.0),
        )

    async def _read_truth(self, context: RunContext, name: str) -> dict[str, tuple[str, int]]:
        for _ in range(20):
            try:
                entries = await context.sim.node(name).registry.names("")
            except NoQuorum:
                continue
            return {str(entry.name): (self._label(context, entry.pid), entry.fence) for entry in entries}
        raise TimeoutError("no quorum to read the names from, long after the heal")

    def _view(self, context: RunContext, name: str) -> dict[str, tuple[str, int]]:
        entries = context.sim.node(name).registry.peek_names("").value
        return {str(entry.name): (self._label(context, entry.pid), entry.fence) for entry in entries}

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        linear = check_linearizable(context.history, "registry")
        claims = check_claims(context.history)
        verdicts = [
            linear.verdict,
            claims,
            check_liveness(context.history, limit_s=LIVE_S, until_s=self._settled_s),
            check_convergence(self._views, self._truth),
            no_surprises(context, len(context.history)),
        ]
        return verdicts, list(linear.windows)
