"""The registry workload: clients on all nodes register, unregister and look up a few names, and end their owners.

What must hold:

- The history is linearizable as a registry. A name has one owner, and each owner's fence is higher than all before. A
  name becomes free only when it is unregistered, its owner dies, or its node may have lost its session.
- No two owners hold a name at the same time, as observed on their own nodes.
- After the heal every node can register names, and all nodes agree on the owners.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from quorate.consensus import NoQuorum
from quorate.core import Pid, Process
from quorate.jepsen_like.checkers import check_claims, check_liveness
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.registry import Claim, ClaimLost, Entry, NameTaken, NotLocal, Registry
from quorate.registry.names.registration import key_of

from .base import (
    LIVE_S,
    WITNESS_S,
    PlannedOp,
    Skipped,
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
class Seat:
    """One start of a node, and the holder of its session. `epoch` counts the sessions that it has lost."""

    node: Node
    name: str
    epoch: int = 0
    gone: bool = False
    paused_until: float | None = None  # when its session ends, by its own clock, if the pause lasts that long
    labels: dict[Pid, str] = field(default_factory=dict)  # of its processes, in the history
    dying: set[Pid] = field(default_factory=set)  # processes that were sent an exit signal

    @property
    def holder(self) -> str:
        return f"{self.name}#{self.node.creation}.{self.epoch}"


class RegistryWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "registry"
    doc = "registrations and lookups of names, whose owners and nodes die"
    leaves = "planned keys"
    excuses_losses = True

    def __init__(self) -> None:
        self._seats: dict[str, Seat] = {}
        # The others are those of the harness.
        self._labels: dict[str, str] = {}  # by pid
        self._leases: dict[
            str, tuple[str, float]
        ] = {}  # by node: the holder, and until when its session lasts
        self._over: set[str] = set()  # holders whose sessions may be over
        self._held: dict[tuple[str, int, str], float] = {}  # by key, fence and owner: when last seen

    def choose(self, stream: Stream) -> None:
        self.request_s = draw_request_s(stream)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("register",) * 5 + ("whereis",) * 4 + ("unregister",) * 3 + ("exit",)
        names = [f"name/{number}" for number in range(NAMES)]
        return planned(
            stream, nodes, time_s, rate, lambda stream: (stream.choice(kinds), stream.choice(names), None)
        )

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

    async def _register(self, context: RunContext, seat: Seat, process: int, key: str) -> bool:
        pid = self._spawn(context, seat)
        label = seat.labels[pid]

        async def action() -> Outcome:
            try:
                claim = await (_register_in_bulk if pid.serial % 3 == 0 else Registry.register)(
                    seat.node.registry, key, pid
                )
            except NameTaken as taken:
                seat.node.exit(pid, "not needed")
                return "fail", {
                    "error": "taken",
                    "owner": await context.ask(self._label, str(taken.owner)),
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

    async def _unregister(self, context: RunContext, seat: Seat, process: int, key: str) -> bool:
        claim = self._claim(seat, key)

        async def action() -> Outcome:
            done = await seat.node.registry.unregister(claim)
            seat.node.exit(claim.pid, "not needed")
            return ("ok", {"released": True}) if done else ("info", {"released": False})

        value = {"owner": seat.labels[claim.pid], "fence": claim.fence}
        return await context.operation(process, "unregister", key, value, action)

    def _exit(self, context: RunContext, seat: Seat, key: str) -> bool:
        """End the owner. From now on its name may become free at any time."""
        claim = self._claim(seat, key)
        label = seat.labels[claim.pid]
        context.invoke(f"exit/{label}", "unregister", key, {"owner": label, "fence": None})
        seat.dying.add(claim.pid)
        seat.node.exit(claim.pid, "as planned")
        return True

    async def _whereis(self, context: RunContext, seat: Seat, key: str) -> Outcome:
        entry = await seat.node.registry.lookup(key)
        if entry is None:
            if seat.node.store.peek(key_of(key)).value is not None:
                # The node knows that the owner is dead and hides it, but the name is not free yet.
                return "info", {"error": "the owner is dead"}
            return "ok", None
        return "ok", {"owner": await context.ask(self._label, str(entry.pid)), "fence": entry.fence}

    def _claim(self, seat: Seat, key: str) -> Claim:
        for claim in seat.node.registry.claims():
            if claim.name == key and claim.pid not in seat.dying:
                return claim
        raise Skipped

    def _spawn(self, context: RunContext, seat: Seat) -> Pid:
        pid = seat.node.spawn(owner)
        seat.labels[pid] = f"{seat.holder}:{pid.serial}"
        context.tell(self._spawned, str(pid), seat.labels[pid])
        return pid

    def _spawned(self, context: RunContext, pid: str, label: str) -> None:
        self._labels[pid] = label

    def _label(self, context: RunContext, pid: str) -> str:
        if pid not in self._labels:
            context.surprise("registry", LookupError(f"{pid} owns a name, but was never registered"))
        return self._labels.get(pid, pid)

    # -- sessions and deaths -------------------------------------------------------------------------------

    def enter(self, context: RunContext, node: str) -> None:
        here = context.node(node)
        seat = self._seats[node] = Seat(here, node)
        context.tell(self._leased, node, seat.holder, context.now)

        def changed(session: int, opened: bool) -> None:
            if not opened:
                self._expire(context, seat)

        here.store.session.subscribe(changed)

        def act() -> None:
            """Observe as an owner would act. After a pause, this timer is the first callback to run."""
            if seat.gone:
                return
            now_s = context.now
            if context.real and (left_s := here.store.session.valid_for_s()) > 0:
                context.tell(self._leased, node, seat.holder, now_s + left_s)
            for claim in here.registry.claims():
                self._sees(context, seat, claim)
            here.runtime.clock.call_later(WITNESS_S, act)

        here.runtime.clock.call_later(WITNESS_S, act)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        seat = self._seats.get(event.node)  # only a simulation has the seats here
        if event.kind in ("killed", "crashed", "failed", "refused", "stopped"):
            self._expired(context, event.node, event.at_s)
            if seat is not None:
                seat.gone = True
        elif seat is not None and event.kind == "paused" and context.ready(event.node):
            left_s = seat.node.store.session.valid_for_s()
            if left_s > 0:
                seat.paused_until = context.sim.clock_of(event.node).monotonic() + left_s
        elif seat is not None and event.kind == "resumed":
            seat.paused_until = None

    def _expire(self, context: RunContext, seat: Seat) -> None:
        context.tell(self._expired, seat.name, context.now)
        seat.epoch += 1
        context.tell(self._leased, seat.name, seat.holder, context.now)

    def _leased(self, context: RunContext, node: str, holder: str, until_s: float) -> None:
        if holder not in self._over:  # a node that is closing still reports
            self._leases[node] = holder, until_s

    def _expired(self, context: RunContext, node: str, at_s: float) -> None:
        """Record that the session may be over, and with it all names registered under it.

        A real process may notice that much later, for example after a pause. Then the last end that it reported counts.
        """
        if node in self._leases:
            holder, until_s = self._leases.pop(node)
            self._over.add(holder)
            since_s = min(at_s, until_s) if context.real else at_s
            context.invoke(f"session/{holder}", "expire", None, {"holder": holder}, at_s=since_s)

    # -- witness -------------------------------------------------------------------------------------------

    def witness(self, context: RunContext) -> None:
        for name, seat in self._seats.items():
            if seat.gone or not context.ready(name):
                continue
            if context.sim.paused(name):
                self._watch_paused(context, seat)
                continue
            for claim in seat.node.registry.claims():
                self._sees(context, seat, claim)

    def _sees(self, context: RunContext, seat: Seat, claim: Claim) -> None:
        """Report that the owner could act now. The claim was valid before the clock is read, and must be afterwards."""
        now_s = context.now
        if claim.valid():
            context.tell(self._seen, seat.name, str(claim.name), claim.fence, seat.labels[claim.pid], now_s)

    def _seen(self, context: RunContext, node: str, key: str, fence: int, label: str, at_s: float) -> None:
        if (key, fence, label) not in self._held:
            context.note(node, "held", key, {"fence": fence, "owner": label}, at_s=at_s)
        self._held[key, fence, label] = at_s

    def _watch_paused(self, context: RunContext, seat: Seat) -> None:
        """Expire the session of a paused node by its clock, since the node cannot report it. Looking ahead is safe."""
        ahead_s = context.sim.clock_of(seat.name).monotonic() + 2 * WITNESS_S
        if seat.paused_until is not None and ahead_s >= seat.paused_until:
            seat.paused_until = None
            self._expire(context, seat)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Probe each node, wait until all views are stable, and read them and the store."""
        reader, *_ = await on_all(context, self._probe)
        until_s = context.now + SETTLE_S
        while True:
            truth = await context.on(reader, self._read_truth)
            views = await on_all(context, self._view)
            if all(view == truth for view in views.values()) or context.now > until_s:
                break
            await context.sleep(0.5)
        note_views(context, views, truth)
        await context.sleep(3 * WITNESS_S)  # so that the witnesses observe the latest claims
        for (key, fence, label), last_s in self._held.items():
            context.note("witness", "released", key, {"fence": fence, "owner": label}, at_s=last_s)

    async def _probe(self, context: RunContext, node: str) -> None:
        seat, key = self._seats[node], f"probe/{node}"
        pid = self._spawn(context, seat)
        await probe(context, node, key, LIVE_S, lambda: seat.node.registry.register(key, pid, timeout_s=2.0))

    async def _read_truth(self, context: RunContext, node: str) -> View:
        for _ in range(20):
            with suppress(NoQuorum):
                return _view_of(await context.node(node).registry.names(""))
        raise TimeoutError("no quorum to read the names from, long after the heal")

    async def _view(self, context: RunContext, node: str) -> View:
        return _view_of(context.node(node).registry.peek_names("").value)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        linear = check_linearizable(context.history, "registry")
        verdicts = [
            linear.verdict,
            check_claims(context.history),
            check_liveness(context.history, limit_s=LIVE_S),
            check_views(context.history),
            no_surprises(context, len(context.history)),
        ]
        return verdicts, list(linear.windows)


def _view_of(entries: Iterable[Entry]) -> View:
    return {str(entry.name): (str(entry.pid), entry.fence) for entry in entries}
