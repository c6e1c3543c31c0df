"""The messages workload: nodes send numbered messages to each other's processes, call and monitor them, and end them.

What must hold: messages from one node to a process arrive in order and at most once, and only the last ones may be
missing after a connection was lost. Each reply belongs to its call, even after earlier calls have timed out. At the
end each monitor of a dead process has exactly one DOWN. Some messages, calls and replies are so large that they are sent in
fragments, and must arrive whole. The store is not involved.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from quorate.core import CallError, Clock, Down, GenServer, NodeDown, NodeLost, Pid, Process, sleep
from quorate.jepsen_like.checkers import check_downs, check_liveness, check_order
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node

from .base import LIVE_S, Outcome, PlannedOp, RunContext, Workload, no_surprises, planned, probe

BURST = 5  # the most messages that one operation sends
QUIET_S = 8.0  # at the end, until the last messages and DOWNs have arrived and silent peers are given up
SLACK_S = 5.0  # a receiver may handle a message this long after the connection that brought it was lost
ASK_S = 0.15  # the timeout of a call
THINK_S = 0.04  # the delay of a reply, per unit of the operation's value
PADDING = {3: 70_000, 11: 270_000}  # bytes, by the number of a message modulo 16


def _padding(number: int) -> bytes:
    return bytes([number % 256]) * PADDING.get(number % 16, 0)


class Echo(GenServer):
    """Replies with its argument after a delay. Some callers have timed out by then."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    async def echo(self, number: int, padding: bytes, think_s: float) -> tuple[int, bytes]:
        await sleep(self._clock, think_s)
        return number, padding


@dataclass(slots=True)
class _Place:
    """One start of a node: its actor, its `Echo` server, and the number of messages sent to each receiver."""

    name: str
    node: Node
    actor: Pid
    echo: Pid | None = None
    sent: dict[str, Iterator[int]] = field(default_factory=dict)
    refs: Iterator[int] = field(default_factory=itertools.count)

    @property
    def label(self) -> str:
        """The sender's name for messages that are not sent by a process."""
        return f"{self.name}#{self.node.creation}:0"


class MessagesWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "messages"
    doc = "numbered messages, calls and monitors between all nodes, and processes that exit"
    untouched = ("disk", "rot")

    def __init__(self) -> None:
        self._places: dict[str, _Place] = {}
        self._questions = itertools.count(1)
        self._answers = 0
        self._wrong: list[str] = []
        self._quiet_s = 0.0

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("send",) * 8 + ("ask",) * 6 + ("monitor",) * 2 + ("exit",)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            return stream.choice(kinds), stream.choice(nodes), 1 + stream.below(BURST)

        return planned(stream, nodes, time_s, rate, draw)

    async def begin(self, context: RunContext) -> None:
        for name in context.sim.names:
            self._take_place(context, name)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        place = self._places[node]
        target = self._places[op.key]

        async def send() -> Outcome:
            label = _label(target, target.actor)
            numbers = place.sent.setdefault(label, itertools.count(1))
            for _ in range(op.value):
                number = next(numbers)
                context.note(place.label, "sent", None, {"to": label, "n": number})
                place.node.send(target.actor, (place.label, number, _padding(number)))
            if context.sim.full(op.key) not in (
                place.node.name,
                *place.node.nodes(),
            ):  # there was no link, so the message was dropped
                context.note(f"link/{node}", "gap", None, {"between": [node, op.key]})
            return "ok", op.value

        async def ask() -> Outcome:
            if target.echo is None:
                return "fail", {"error": "no server yet"}
            number = next(self._questions)
            echo = place.node.ref(target.echo, Echo)
            try:
                answer, padding = await echo.within(ASK_S).call(
                    Echo.echo, number, _padding(number), THINK_S * op.value
                )
            except CallError as error:
                return "info", {"error": type(error).__name__}
            self._answers += 1
            if answer != number or padding != _padding(number):
                self._wrong.append(f"{node} called {op.key} with {number} and got the reply {answer}")
            return "ok", {"asked": number, "answered": answer}

        async def monitor() -> Outcome:
            return "ok", self._monitor(context, place, target, target.actor)

        async def leave() -> Outcome:
            self._died(context, _label(place, place.actor))
            place.node.exit(place.actor, "as planned")
            place.actor = self._spawn(context, place.name, place.node)
            return "ok", None

        action = {"send": send, "ask": ask, "monitor": monitor, "exit": leave}[op.f]
        return await context.operation(process, f"do-{op.f}", op.key, op.value, action)

    # -- lives ---------------------------------------------------------------------------------------------

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "ready":
            self._take_place(context, event.node)
        elif event.kind in ("killed", "crashed", "failed", "refused", "stopped"):
            place = self._places.get(event.node)
            if place is not None:
                self._died(context, _label(place, place.actor))
                self._died(context, place.label)
                for other in self._places.values():  # its last messages may not have reached a link
                    context.note(_label(other, other.actor), "gap", None, {"from": place.label})

    def _died(self, context: RunContext, label: str) -> None:
        """Record a death. Messages on their way to the process are lost, and so are those sent before its death is known."""
        context.note("witness", "died", None, {"target": label})
        for place in self._places.values():
            context.note(label, "gap", None, {"from": place.label})

    def _take_place(self, context: RunContext, name: str) -> None:
        node = context.sim.node(name)
        known = self._places.get(name)
        if known is not None and known.node is node:
            return
        place = self._places[name] = _Place(name, node, self._spawn(context, name, node))

        async def begin(self: Process) -> None:
            place.echo = (await node.start(Echo, node.runtime.clock)).pid

        node.spawn(begin)

        def changed(event: object) -> None:
            if isinstance(event, NodeLost):
                context.note(f"link/{name}", "gap", None, {"between": [name, context.sim.short(event.node)]})

        node.on_nodes(changed)

    def _spawn(self, context: RunContext, name: str, node: Node) -> Pid:
        async def actor(process: Process) -> None:
            label = f"{name}#{process.pid.creation}:{process.pid.serial}"
            while True:
                sender, number, padding = await process.receive()
                if padding != _padding(number):
                    self._wrong.append(f"message {number} from {sender} to {label} has arrived damaged")
                context.note(label, "received", None, {"from": sender, "n": number})

        return node.spawn(actor)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        sim = context.sim
        ready = [name for name in sim.names if sim.ready(name)]

        def reach(name: str, other: str) -> Callable[[], Awaitable[None]]:
            async def reached() -> None:
                if not {name, other} <= {*sim.keepers}:  # they are linked only when they need it
                    await sim.start(name, sim.node(name).connect(sim.full(other)))
                if sim.full(other) not in sim.node(name).nodes():
                    raise NodeDown(f"{name} has no link to {other}")

            return reached

        await asyncio.gather(
            *(
                probe(context, name, f"{name} to {other}", LIVE_S, reach(name, other))
                for name in ready
                for other in ready
                if name != other
            )
        )
        for name, other in itertools.pairwise([*ready, *ready[:1]]):
            await sim.start(name, self._last_monitor(context, self._places[name], self._places[other]))
        await sim.run_for(QUIET_S)
        self._quiet_s = context.now

    async def _last_monitor(self, context: RunContext, place: _Place, target: _Place) -> None:
        """Monitor a process and end it. So some DOWNs are due, even if all nodes with earlier monitors have died."""
        pid = self._spawn(context, target.name, target.node)
        self._monitor(context, place, target, pid)
        context.note("witness", "died", None, {"target": _label(target, pid)})
        place.node.exit(pid, "as planned")

    def _monitor(self, context: RunContext, place: _Place, target: _Place, pid: Pid) -> str:
        ref = f"{place.label}/{next(place.refs)}"

        def hear(down: Down) -> None:
            context.note(place.label, "down", None, {"ref": ref, "reason": str(down.reason)})

        place.node.watch(pid, hear)
        context.note(place.label, "monitor", None, {"ref": ref, "target": _label(target, pid)})
        return ref

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [
            check_order(history, complete=True, slack_s=SLACK_S),
            judge("answers", self._wrong, self._answers, f"{self._answers:,} replies, each to its own call"),
            check_downs(history, settle_s=QUIET_S, until_s=self._quiet_s),
            check_liveness(history, limit_s=LIVE_S, until_s=self._quiet_s),
            no_surprises(context, len(history)),
        ]
        return verdicts, []


def _label(place: _Place, pid: Pid) -> str:
    return f"{place.name}#{pid.creation}:{pid.serial}"
