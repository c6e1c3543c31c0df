"""The messages workload: nodes send numbered messages to each other's processes, call and monitor them, and end them.

What must hold: messages from one node to a process arrive in order and at most once, and only the last ones may be
missing after a connection was lost. Each reply belongs to its call, even after earlier calls have timed out. At the
end each monitor of a dead process has exactly one DOWN. Some messages, calls and replies are so large that they are sent in
fragments, and must arrive whole. The store is not involved.
"""

import asyncio
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from quorate.core import CallError, Clock, Down, GenServer, NodeDown, NodeLost, Pid, Process, sleep
from quorate.jepsen_like.checkers import check_downs, check_liveness, check_order
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node

from .base import LIVE_S, PlannedOp, Workload, no_surprises, note_wrong, on_all, planned, probe
from .context import Outcome, RunContext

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
        return f"{self.name}#{self.node.lowlevel.creation}:0"


class MessagesWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "messages"
    doc = "numbered messages, calls and monitors between all nodes, and processes that exit"
    leaves = "nothing"
    untouched = ("disk", "rot")

    def __init__(self) -> None:
        self._places: dict[str, _Place] = {}
        self._questions = itertools.count(1)
        # The harness knows each node's creation, and the serials of its actor and its server (0: not started yet).
        self._serials: dict[str, tuple[int, int, int]] = {}

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("send",) * 8 + ("ask",) * 6 + ("monitor",) * 2 + ("exit",)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            return stream.choice(kinds), stream.choice(nodes), 1 + stream.below(BURST)

        return planned(stream, nodes, time_s, rate, draw)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        place = self._places[node]
        creation, *serials = await context.ask(self._serials_of, op.key)
        actor, server = (Pid(context.full(op.key), creation, serial) for serial in serials)

        async def send() -> Outcome:
            label = _label(context, actor)
            numbers = place.sent.setdefault(label, itertools.count(1))
            for _ in range(op.value):
                number = next(numbers)
                context.note(place.label, "sent", None, {"to": label, "n": number})
                place.node.send(actor, (place.label, number, _padding(number)))
            if actor.node not in (place.node.name, *place.node.nodes()):  # without a link, they were dropped
                context.note(f"link/{node}", "gap", None, {"between": [node, op.key]})
            return "ok", op.value

        async def ask() -> Outcome:
            if not server.serial:
                return "fail", {"error": "no server yet"}
            number = next(self._questions)
            echo = place.node.ref(server, Echo).within(ASK_S)
            try:
                answer, padding = await echo.call(Echo.echo, number, _padding(number), THINK_S * op.value)
            except CallError as error:
                return "info", {"error": type(error).__name__}
            if answer != number or padding != _padding(number):
                note_wrong(context, f"{node} called {op.key} with {number} and got the reply {answer}")
            return "ok", {"asked": number, "answered": answer}

        async def monitor() -> Outcome:
            return "ok", self._monitor(context, place, actor)

        async def leave() -> Outcome:
            _died(context, _label(context, place.actor))
            place.node.exit(place.actor, "as planned")
            place.actor = _spawn(context, place.node)
            self._announce(context, place)
            return "ok", None

        action = {"send": send, "ask": ask, "monitor": monitor, "exit": leave}[op.f]
        return await context.operation(process, f"do-{op.f}", op.key, op.value, action)

    def _monitor(self, context: RunContext, place: _Place, pid: Pid) -> str:
        ref = f"{place.label}/{next(place.refs)}"

        def hear(down: Down) -> None:
            context.note(place.label, "down", None, {"ref": ref, "reason": str(down.reason)})

        place.node.watch(pid, hear)
        context.note(place.label, "monitor", None, {"ref": ref, "target": _label(context, pid)})
        return ref

    # -- lives ---------------------------------------------------------------------------------------------

    def enter(self, context: RunContext, node: str) -> None:
        here = context.node(node)
        place = self._places[node] = _Place(node, here, _spawn(context, here))
        self._announce(context, place)

        async def begin(process: Process) -> None:
            place.echo = (await here.start(Echo, here.lowlevel.runtime.clock)).pid
            self._announce(context, place)

        here.spawn(begin)

        def changed(event: object) -> None:
            if isinstance(event, NodeLost):
                context.note(f"link/{node}", "gap", None, {"between": [node, context.short(event.node)]})

        here.on_nodes(changed)

    def _announce(self, context: RunContext, place: _Place) -> None:
        echo = place.echo.serial if place.echo else 0
        context.tell(self._announced, place.name, place.node.lowlevel.creation, place.actor.serial, echo)

    def _announced(self, context: RunContext, node: str, creation: int, actor: int, echo: int) -> None:
        self._serials[node] = creation, actor, echo

    def _serials_of(self, context: RunContext, node: str) -> tuple[int, int, int]:
        return self._serials[node]

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if (
            event.kind in ("killed", "crashed", "failed", "refused", "closing", "stopped")
            and event.node in self._serials
        ):
            creation, actor, _ = self._serials[event.node]
            for serial in (actor, 0):
                _died(context, f"{event.node}#{creation}:{serial}", event.at_s)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        ready = [name for name in context.nodes if context.ready(name)]
        await on_all(context, self._probe, ready)
        for name, other in itertools.pairwise([*ready, *ready[:1]]):
            await context.on(name, self._end_last, other, *await context.on(other, self._spawn_last))
        await context.sleep(QUIET_S)
        history = context.history
        dead = {op.value["target"] for op in history.notes("died")}
        for sender, receiver in dict.fromkeys((op.process, op.value["to"]) for op in history.notes("sent")):
            if sender in dead or receiver in dead:  # its last messages may be lost
                context.note(receiver, "gap", None, {"from": sender})
        context.note("witness", "quiet")

    async def _probe(self, context: RunContext, node: str, ready: Sequence[str]) -> None:
        here = context.node(node)

        async def reach(other: str) -> None:
            if not {node, other} <= {*context.keepers}:  # they are linked only when they need it
                await here.connect(context.full(other))
            if context.full(other) not in here.nodes():
                raise NodeDown(f"{node} has no link to {other}")

        others = [other for other in ready if other != node]
        await asyncio.gather(
            *(probe(context, node, f"{node} to {other}", LIVE_S, partial(reach, other)) for other in others)
        )

    async def _spawn_last(self, context: RunContext, node: str) -> tuple[int, int]:
        pid = _spawn(context, context.node(node))
        return pid.creation, pid.serial

    async def _end_last(self, context: RunContext, node: str, other: str, creation: int, serial: int) -> None:
        """Monitor a process and end it. So some DOWNs are due, even if all nodes with earlier monitors have died."""
        place, pid = self._places[node], Pid(context.full(other), creation, serial)
        self._monitor(context, place, pid)
        _died(context, _label(context, pid))
        place.node.exit(pid, "as planned")

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        answers = sum(pair.outcome == "ok" for pair in history.pairs("do-ask"))
        wrong = [op.value for op in history.notes("wrong")]
        verdicts = [
            check_order(history, complete=True, slack_s=SLACK_S),
            judge("answers", wrong, answers, f"{answers:,} replies, each to its own call"),
            check_downs(history, settle_s=QUIET_S),
            check_liveness(history, limit_s=LIVE_S),
            no_surprises(context, len(history)),
        ]
        return verdicts, []


def _spawn(context: RunContext, node: Node) -> Pid:
    async def actor(process: Process) -> None:
        label = _label(context, process.pid)
        while True:
            sender, number, padding = await process.receive()
            if padding != _padding(number):
                note_wrong(context, f"message {number} from {sender} to {label} has arrived damaged")
            context.note(label, "received", None, {"from": sender, "n": number})

    return node.spawn(actor)


def _label(context: RunContext, pid: Pid) -> str:
    return f"{context.short(pid.node)}#{pid.creation}:{pid.serial}"


def _died(context: RunContext, label: str, at_s: float | None = None) -> None:
    context.note("witness", "died", None, {"target": label}, at_s=at_s)
