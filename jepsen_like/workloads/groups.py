"""The groups workload: processes on all nodes join groups and take available names, while clients publish and call them.

What must hold:

- After the heal, every node and every watch shows exactly the live members of each group, and one owner for each name.
- A member gets the messages of one publisher in order, each at most once. After the heal it gets all of them.
- What an owner has acknowledged survives conflicts: it is lost only with a process that was ended on purpose, or with its node.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from quorate.core import Exit, GenServer, NoProcess, NotConnected, Ref
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Changes, Claim, ClaimLost, Entry, GroupMember, NameTaken, NotLocal

from .base import (
    PlannedOp,
    Skipped,
    Workload,
    check_views,
    no_surprises,
    note_views,
    note_wrong,
    on_all,
    planned,
)
from .context import Outcome, RunContext

GROUPS = tuple(f"group/{number}" for number in range(3))
NAMES = tuple(f"name/{number}" for number in range(4))
SETTLE_S = 10.0  # after the heal, for all nodes to agree

MERGE_S = 0.5  # so that faults strike in the middle of a merge
QUITS = 0.5  # the share of the merges in which the winner ends
ARRIVE_S = 1.0  # for the last messages
LAST = 10**9  # the number of the messages that are published after the heal

View = dict[str, tuple[str, int]]  # for `note_views`


class Collector(GenServer):
    """Keeps the items that it is given. It records them, and the messages that it gets."""

    def __init__(self, context: RunContext, collectors: "list[Collector]") -> None:
        self.context = context
        self.items: set[str] = set()
        self.last_heard: Counter[str] = Counter()  # the messages with the number `LAST`, by group
        self.groups: dict[str, int] = {}  # that it is in, with its metadata there
        self.claim: Claim | None = None
        collectors.append(self)

    def add(self, items: list[str]) -> None:
        """Keep these items."""
        self.items.update(items)
        self.context.note("witness", "kept", None, {"by": str(self.pid), "items": items})

    def read(self) -> list[str]:
        """Return all items."""
        return sorted(self.items)

    def quit(self) -> None:
        """Exit without a reply."""
        raise Exit("as planned")

    def handle_info(self, message: Any) -> None:
        if isinstance(message, tuple):
            group, publisher, number = message
            self.last_heard[group] += number == LAST
            self.context.note(
                "witness", "heard", group, {"by": str(self.pid), "from": publisher, "n": number}
            )


async def merge(context: RunContext, loser: Ref[Collector], winner: Ref[Collector]) -> None:
    """Give the loser's items to the winner, unless that is ended on purpose first."""
    items = await loser.call(Collector.read)
    if context.stream.chance(QUITS):
        await winner.call(Collector.quit)
    await context.sleep(MERGE_S)
    await winner.call(Collector.add, items)


def higher_metadata(name: object, a: Entry, b: Entry) -> Entry:
    """Resolve a conflict in another order than the default one."""
    return max(a, b, key=lambda entry: str(entry.metadata))


@dataclass(slots=True)
class _Seat:
    """One start of a node, its processes, and what its watches have reported."""

    node: Node
    collectors: list[Collector] = field(default_factory=list)
    watched: View = field(default_factory=dict)
    number: int = 0  # of its last item, message or metadata

    def living(self) -> list[Collector]:
        return [one for one in self.collectors if not self.node.lowlevel.kernel.has_ended(one.pid)]


class GroupsWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "groups"
    doc = "groups, publications and available names, whose conflicts are merged"
    leaves = "nothing"
    moments = ("names: an available name is lost in a conflict",)

    def __init__(self) -> None:
        self._seats: dict[str, _Seat] = {}

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        kinds = ("join",) * 3 + ("leave", "exit") + ("publish", "register", "add") * 4

        def draw(stream: Stream) -> tuple[str, str, Any]:
            kind = stream.choice(kinds)
            return kind, stream.choice(NAMES if kind in ("register", "add") else GROUPS), stream.below(1000)

        return planned(stream, nodes, time_s, rate, draw)

    def enter(self, context: RunContext, node: str) -> None:
        self._seats[node] = _Seat(context.node(node))
        watching = asyncio.ensure_future(context.on(node, self._watch))
        watching.add_done_callback(lambda ended: ended.cancelled() or ended.exception())

    async def _watch(self, context: RunContext, node: str) -> None:
        seat = self._seats[node]
        follow = partial(self._follow, context, seat)
        await asyncio.gather(
            follow(seat.node.registry.watch("name/", scope="available"), _owner),
            *(follow(seat.node.groups.watch(group), partial(_member, group)) for group in GROUPS),
        )

    async def _follow(
        self, context: RunContext, seat: _Seat, changes: Changes[Any], shown: Callable[[Any], View]
    ) -> None:
        async with changes:
            async for change in changes:
                for key, value in ({} if change.before is None else shown(change.before)).items():
                    if seat.watched.pop(key, None) != value or change.before == change.now:
                        note_wrong(
                            context, f"a watch on {seat.node.name} has a gap or a repeat before {change}"
                        )
                seat.watched |= {} if change.now is None else shown(change.now)

    # -- clients -------------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        seat = self._seats[node]
        seat.number = number = seat.number + 1
        living = seat.living()
        if op.f in ("leave", "exit") and not living:
            raise Skipped
        chosen = living[op.value % len(living)] if living else None

        async def action() -> Outcome:
            match op.f:
                case "register":
                    return await self._register(context, seat, op.key, op.value)
                case "add":
                    return await self._add(seat, op.key, f"{node}#{seat.node.lowlevel.creation}/{number}")
                case "publish":
                    return "ok", seat.node.groups.publish(op.key, (op.key, str(seat.node.pid), number))
                case "join":
                    member = chosen if chosen is not None and op.value % 3 else await _start(context, seat)
                    seat.node.groups.join(op.key, member.pid, metadata=number)
                    member.groups[op.key] = number
                case "leave" if chosen is not None:
                    seat.node.groups.leave(op.key, chosen.pid)
                    chosen.groups.pop(op.key, None)
                case _ if chosen is not None:
                    seat.node.exit(chosen.pid, "as planned")
            return "ok", None

        return await context.operation(process, op.f, op.key, number, action)

    async def _register(self, context: RunContext, seat: _Seat, name: str, metadata: int) -> Outcome:
        collector = await _start(context, seat)

        def lost(reason: ClaimLost) -> None:
            context.note("witness", "merged", name, str(collector.pid))
            seat.node.exit(collector.pid, reason)

        try:
            collector.claim = await seat.node.registry.register(
                name,
                collector.pid,
                scope="available",
                metadata=metadata,
                on_lost=lost,
                resolve_conflict=higher_metadata if name in NAMES[::2] else None,
                merge=partial(merge, context),
            )
        except (NameTaken, NotLocal) as error:
            seat.node.exit(collector.pid, "not needed")
            return "fail", {"error": type(error).__name__}
        return "ok", str(collector.pid)

    async def _add(self, seat: _Seat, name: str, item: str) -> Outcome:
        try:
            await seat.node.registry.named(name, scope="available").within(0.5).call(Collector.add, [item])
        except (NoProcess, NotConnected) as error:
            return "fail", {"error": type(error).__name__}
        return "ok", item

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Wait until all views are right, read them, and publish from every node."""
        await on_all(context, self._join_last)  # so that no run ends with nothing to compare
        await context.sleep(SETTLE_S)
        truth: View = {}
        views: dict[str, View] = {}
        states = await on_all(context, self._state)
        for node, (own, view, watched) in states.items():
            for name in sorted(own.keys() & truth.keys()):
                note_wrong(context, f"the conflict of {own[name][0]} about {name} was not resolved")
            truth |= own
            views |= {node: view, f"the watches of {node}": watched}
        note_views(context, views, truth)
        for node in states:
            await context.on(node, self._publish_last, context.new_process())
        await context.sleep(ARRIVE_S)
        await on_all(context, self._count_last, len(states))

    async def _join_last(self, context: RunContext, node: str) -> None:
        seat = self._seats[node]
        collector = await _start(context, seat)
        seat.node.groups.join(GROUPS[0], collector.pid, metadata=0)
        collector.groups[GROUPS[0]] = 0

    async def _state(self, context: RunContext, node: str) -> tuple[View, View, View]:
        """Return what is true of the node's own processes, what the node knows, and what its watches have reported."""
        seat = self._seats[node]
        own: View = {}
        for collector in seat.living():
            for group, metadata in collector.groups.items():
                own |= _member(group, GroupMember(collector.pid, metadata))
            if collector.claim is not None:
                name = str(collector.claim.name)
                if name in own or not collector.claim.valid():
                    note_wrong(context, f"the conflict of {collector.pid} about {name} was not resolved")
                own[name] = str(collector.pid), 0
        return own, _view(seat.node), seat.watched

    async def _publish_last(self, context: RunContext, node: str, process: int) -> None:
        here = context.node(node)
        invoked = context.invoke(process, "publish", "all groups")
        for group in GROUPS:
            here.groups.publish(group, (group, str(here.pid), LAST))
        context.complete(invoked, "ok")

    async def _count_last(self, context: RunContext, node: str, published: int) -> None:
        for collector in self._seats[node].living():
            for group in collector.groups:
                if (heard := collector.last_heard[group]) != published:
                    note_wrong(
                        context, f"{collector.pid} got {heard} of the last {published} messages to {group}"
                    )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [check_views(history), _check_messages(history), _check_merges(history)]
        return [*verdicts, no_surprises(context, len(history))], []

    def check_so_far(self, history: History) -> list[Verdict]:
        return [_check_messages(history)]


def _check_messages(history: History) -> Verdict:
    problems, heard = [op.value for op in history.notes("wrong")], history.notes("heard")
    last: dict[tuple[object, ...], int] = {}
    for op in heard:
        member, number = op.value["by"], op.value["n"]
        stream = member, op.key, op.value["from"]
        if number <= last.get(stream, 0):
            problems.append(f"{member} got message {number} to {op.key} late, or twice (entry {op.index})")
        last[stream] = number
    summary = f"{len(heard):,} messages in order, no gap in a watch, no open conflict"
    return judge("groups", problems, len(heard), summary)


def _check_merges(history: History) -> Verdict:
    """A process that has not lost a conflict either still has its items, or has ended for another reason."""
    merged = {op.value for op in history.notes("merged")}
    kept = {
        item for op in history.notes("kept") if op.value["by"] not in merged for item in op.value["items"]
    }
    added = [op for op in history if (op.f, op.type) == ("add", "ok")]
    problems = [
        f"item {op.value} of {op.key} was lost in a conflict (entry {op.index})"
        for op in added
        if op.value not in kept
    ]
    summary = f"{len(added):,} items acknowledged, {len(merged):,} conflicts merged"
    return judge("merges", problems, len(added), summary)


async def _start(context: RunContext, seat: _Seat) -> Collector:
    ref = await seat.node.start(Collector, context, seat.collectors)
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
