"""The groups workload: processes on all nodes join groups and take available names, while clients publish and call them.

What must hold:

- After the heal, every node and every watch shows exactly the live members of each group, and one owner for each name.
- A member gets the messages of one publisher in order, each at most once. After the heal it gets all of them.
- What an owner has acknowledged survives conflicts: it is lost only with a process that was ended on purpose, or with its node.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from quorate.core import GenServer, NoProcess, NotConnected, Ref
from quorate.jepsen_like.checkers import check_convergence
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Changes, Claim, ClaimLost, Entry, GroupMember, NameTaken, NotLocal

from .base import Outcome, PlannedOp, RunContext, Skipped, Workload, no_surprises, planned

GROUPS = tuple(f"group/{number}" for number in range(3))
NAMES = tuple(f"name/{number}" for number in range(4))
SETTLE_S = 10.0  # after the heal, for all nodes to agree

View = dict[str, tuple[str, int]]  # for `check_convergence`


class Collector(GenServer):
    """Keeps the items that it is given, and the messages that it gets."""

    def __init__(self, collectors: "list[Collector]") -> None:
        self.items: set[int] = set()
        self.heard: list[tuple[str, str, int]] = []  # group, publisher, number
        self.groups: dict[str, int] = {}  # that it is in, with its metadata there
        self.claim: Claim | None = None
        self.merged = False  # it has lost a conflict
        collectors.append(self)

    def add(self, items: list[int]) -> None:
        """Keep these items."""
        self.items.update(items)

    def read(self) -> list[int]:
        """Return all items."""
        return sorted(self.items)

    def handle_info(self, message: Any) -> None:
        if isinstance(message, tuple):
            self.heard.append(message)


async def merge(loser: Ref[Collector], winner: Ref[Collector]) -> None:
    """Give the loser's items to the winner."""
    await winner.call(Collector.add, await loser.call(Collector.read))


def higher_metadata(name: object, a: Entry, b: Entry) -> Entry:
    """Resolve a conflict in another order than the default one."""
    return max(a, b, key=lambda entry: str(entry.metadata))


@dataclass(slots=True)
class _Seat:
    """One start of a node, its processes, and what its watches have reported."""

    node: Node
    collectors: list[Collector] = field(default_factory=list)
    watched: View = field(default_factory=dict)

    def living(self) -> list[Collector]:
        return [one for one in self.collectors if not self.node.kernel.has_ended(one.pid)]


class GroupsWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "groups"
    doc = "groups, publications and available names, whose conflicts are merged"

    def __init__(self) -> None:
        self._seats: dict[str, _Seat] = {}
        self._all_seats: list[_Seat] = []
        self._number = 0  # of the last item, message or metadata
        self._acknowledged: list[tuple[str, int]] = []
        self._views: dict[str, View | None] = {}
        self._truth: View = {}
        self._survivors: list[Collector] = []
        self._problems: list[str] = []  # of watches, and of the last publications

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("join",) * 3 + ("leave", "exit") + ("publish", "register", "add") * 4

        def draw(stream: Stream) -> tuple[str, str, Any]:
            kind = stream.choice(kinds)
            return kind, stream.choice(NAMES if kind in ("register", "add") else GROUPS), stream.below(1000)

        return planned(stream, nodes, time_s, rate, draw)

    async def begin(self, context: RunContext) -> None:
        for name in context.sim.names:
            self._take_seat(context, name)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "ready":
            self._take_seat(context, event.node)

    def _take_seat(self, context: RunContext, name: str) -> None:
        node = context.sim.node(name)
        if name in self._seats and self._seats[name].node is node:
            return
        seat = self._seats[name] = _Seat(node)
        self._all_seats.append(seat)

        async def watch() -> None:
            await asyncio.gather(
                self._follow(seat, node.registry.watch("name/", scope="available"), _owner),
                *(self._follow(seat, node.groups.watch(group), partial(_member, group)) for group in GROUPS),
            )

        context.sim.start(name, watch()).add_done_callback(
            lambda ended: ended.cancelled() or ended.exception()
        )

    async def _follow(self, seat: _Seat, changes: Changes[Any], shown: Callable[[Any], View]) -> None:
        async with changes:
            async for change in changes:
                for key, value in ({} if change.before is None else shown(change.before)).items():
                    if seat.watched.pop(key, None) != value or change.before == change.now:
                        self._problems.append(
                            f"a watch on {seat.node.name} has a gap or a repeat before {change}"
                        )
                seat.watched |= {} if change.now is None else shown(change.now)

    # -- clients -------------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        seat = self._seats[node]
        self._number = number = self._number + 1
        living = seat.living()
        if op.f in ("leave", "exit") and not living:
            raise Skipped
        chosen = living[op.value % len(living)] if living else None

        async def action() -> Outcome:
            match op.f:
                case "register":
                    return await self._register(seat, op.key, op.value)
                case "add":
                    return await self._add(seat, op.key, number)
                case "publish":
                    return "ok", seat.node.groups.publish(op.key, (op.key, str(seat.node.pid), number))
                case "join":
                    member = chosen if chosen is not None and op.value % 3 else await _start(seat)
                    seat.node.groups.join(op.key, member.pid, metadata=number)
                    member.groups[op.key] = number
                case "leave" if chosen is not None:
                    seat.node.groups.leave(op.key, chosen.pid)
                    chosen.groups.pop(op.key, None)
                case _ if chosen is not None:
                    seat.node.exit(chosen.pid, "as planned")
            return "ok", None

        return await context.operation(process, op.f, op.key, number, action)

    async def _register(self, seat: _Seat, name: str, metadata: int) -> Outcome:
        collector = await _start(seat)

        def lost(reason: ClaimLost) -> None:
            collector.merged = True
            seat.node.exit(collector.pid, reason)

        try:
            collector.claim = await seat.node.registry.register(
                name,
                collector.pid,
                scope="available",
                metadata=metadata,
                on_lost=lost,
                resolve_conflict=higher_metadata if name in NAMES[::2] else None,
                merge=merge,
            )
        except (NameTaken, NotLocal) as error:
            seat.node.exit(collector.pid, "not needed")
            return "fail", {"error": type(error).__name__}
        return "ok", str(collector.pid)

    async def _add(self, seat: _Seat, name: str, item: int) -> Outcome:
        try:
            await seat.node.registry.named(name, scope="available").within(0.5).call(Collector.add, [item])
        except (NoProcess, NotConnected) as error:
            return "fail", {"error": type(error).__name__}
        self._acknowledged.append((name, item))
        return "ok", None

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Wait until all views are right, read them, and publish from every node."""
        sim = context.sim
        seats = {name: self._seats[name] for name in sim.names if sim.ready(name)}
        for name, seat in seats.items():  # so that no run ends with nothing to compare
            await sim.start(name, self._join_last(seat))
        await sim.run_for(SETTLE_S)
        self._survivors = [collector for seat in seats.values() for collector in seat.living()]
        for collector in self._survivors:
            for group, metadata in collector.groups.items():
                self._truth |= _member(group, GroupMember(collector.pid, metadata))
            if collector.claim is not None:
                name = str(collector.claim.name)
                if name in self._truth or not collector.claim.valid():
                    self._problems.append(f"the conflict of {collector.pid} about {name} was not resolved")
                self._truth[name] = str(collector.pid), 0
        for name, seat in seats.items():
            self._views[name], self._views[f"the watches of {name}"] = _view(seat.node), seat.watched
            await sim.start(name, self._publish_last(context, seat))
        await sim.run_for(1.0)
        for collector in self._survivors:
            for group in collector.groups:
                heard = sum(
                    (message[0], message[2]) == (group, self._number + 1) for message in collector.heard
                )
                if heard != len(seats):
                    self._problems.append(
                        f"{collector.pid} got {heard} of the last {len(seats)} messages to {group}"
                    )

    async def _join_last(self, seat: _Seat) -> None:
        collector = await _start(seat)
        seat.node.groups.join(GROUPS[0], collector.pid, metadata=0)
        collector.groups[GROUPS[0]] = 0

    async def _publish_last(self, context: RunContext, seat: _Seat) -> None:
        invoked = context.invoke(context.history.new_process(), "publish", "all groups")
        for group in GROUPS:
            seat.node.groups.publish(group, (group, str(seat.node.pid), self._number + 1))
        context.complete(invoked, "ok")

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        collectors = [collector for seat in self._all_seats for collector in seat.collectors]
        return [
            check_convergence(self._views, self._truth),
            self._check_messages(collectors),
            self._check_merges(collectors),
            no_surprises(context, len(context.history)),
        ], []

    def _check_messages(self, collectors: list[Collector]) -> Verdict:
        problems, count = list(self._problems), 0
        for collector in collectors:
            last: dict[tuple[str, str], int] = {}
            for group, publisher, number in collector.heard:
                if number <= last.get((group, publisher), 0):
                    problems.append(f"{collector.pid} got message {number} to {group} late, or twice")
                last[group, publisher], count = number, count + 1
        return judge(
            "groups", problems, count, f"{count:,} messages in order, no gap in a watch, no open conflict"
        )

    def _check_merges(self, collectors: list[Collector]) -> Verdict:
        """A process that has not lost a conflict either still has its items, or has ended for another reason."""
        kept = {item for collector in collectors if not collector.merged for item in collector.items}
        problems = [
            f"item {item} of {name} was lost in a conflict"
            for name, item in self._acknowledged
            if item not in kept
        ]
        conflicts = sum(collector.merged for collector in collectors)
        summary = f"{len(self._acknowledged):,} items acknowledged, {conflicts:,} conflicts merged"
        return judge("merges", problems, len(self._acknowledged), summary)


async def _start(seat: _Seat) -> Collector:
    ref = await seat.node.start(Collector, seat.collectors)
    return next(one for one in reversed(seat.collectors) if one.pid == ref.pid)


def _owner(entry: Entry) -> View:
    return {str(entry.name): (str(entry.pid), 0)}


def _member(group: str, member: GroupMember) -> View:
    return {f"{group} {member.pid}": (f"a member with the metadata {member.metadata}", 0)}


def _view(node: Node) -> View:
    view: View = {}
    for entry in node.registry.peek_names("name/", scope="available").value:
        view |= _owner(entry)
    for group in GROUPS:
        for member in node.groups.members(group):
            view |= _member(group, member)
    return view
