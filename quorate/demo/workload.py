"""The application of the demo: singleton counters, a poll, and processes that have names.

Each node has an object of `Demo`, and so has the harness (see `RunContext`). All their processes read the same clock. A
claim is recorded as held once it is registered, and as released when its process exits, which is shortly after
`Claim.valid()` becomes false. So no claim is recorded as released too early.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Annotated, ClassVar, TypeVar

from quorate.consensus import NoQuorum, OutcomeUnknown, Overloaded
from quorate.core import CallError, ExitSignal, Process, Ref
from quorate.jepsen_like.checkers import check_claims, check_counter_replies, check_counters, check_fences
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.testing.outcomes import outcome_of
from quorate.jepsen_like.verdict import Verdict
from quorate.jepsen_like.workloads import PlannedOp, RunContext, Workload, no_surprises
from quorate.registry import Claim, Merge, Name, NameTaken, Parked, Singleton

T = TypeVar("T")

NAMES = [f"name/{number:04d}" for number in range(1000)]
KEYS = [f"counter/{number:02d}" for number in range(50)]
CLIENTS_PER_NODE = 4
CALL_S = 4.0  # after which a call without a reply counts as unknown
CONCURRENT = 64  # registrations, look-ups or reads of one node
RETRY_S = 0.02
EAGER = 3  # the names that a node tries to register even while it sees their owner


class Counter(Singleton[int]):
    """A counter. It has no `reconcile`, so each value is saved before its reply, and no acknowledged increment is lost."""

    context: ClassVar[RunContext]

    def take_over(self, state: int | None) -> None:
        self._value = state or 0

    def hand_over(self) -> int:
        return self._value

    def increment(self) -> int:
        """Add 1, write to a device outside of the cluster, and return the new value."""
        self._value += 1
        self.context.tell(Demo.write, str(self.name), self.fence, self.context.short(self.pid.node))
        return self._value

    def read(self) -> tuple[int, int, str]:
        """Return the value, the fence and the node."""
        return self._value, self.fence, self.context.short(self.pid.node)


type Votes = dict[str, Annotated[int, Merge.ADD]]  # by answer

merge_votes = Merge(Votes, first={})


class Poll(Singleton[Votes]):
    """Counts votes. It has `reconcile`, so it replies before it saves, and a new owner can lack the last votes until a merge."""

    movable = False

    def take_over(self, state: Votes | None) -> None:
        self._votes = state or {}

    def hand_over(self) -> Votes:
        return self._votes

    def reconcile(self, parked: Parked[Votes]) -> None:
        self._votes = merge_votes(self._votes, parked)

    def vote(self, answers: list[str]) -> None:
        for answer in answers:
            self._votes[answer] = self._votes.get(answer, 0) + 1

    def read(self) -> tuple[dict[str, int], str]:
        """Return the votes and the full name of the node."""
        return dict(self._votes), self.pid.node


POLL = Name(Poll, "poll")


class Demo(Workload):
    """The clients increment `keys` in turn. The steps of the demo call the other methods."""

    exports = (Counter, Poll)

    def __init__(self, keys: Sequence[str] = KEYS) -> None:
        self.keys = keys
        self._counters: dict[str, Ref[Counter]] = {}
        self._claims: dict[str, Claim] = {}
        # The others are those of the harness.
        self.held: defaultdict[str, dict[str, int]] = defaultdict(dict)  # by node and name: the fence
        self.held_s: dict[str, float] = {}  # by name: when its latest claim began
        self.released_s: dict[tuple[str, str], float] = {}  # by node and name
        self.released_while_valid = 0
        self.deaths_are_seen = False  # by the other nodes, and possibly before the harness sees them
        self.highest: dict[str, int] = {}  # by counter: the highest fence that the device has seen

    # -- counters, on a node -------------------------------------------------------------------------------

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        clients, keys = CLIENTS_PER_NODE * len(nodes), self.keys
        return tuple(
            PlannedOp(number / rate, number % clients, "increment", keys[number % len(keys)])
            for number in range(round(time_s * rate))
        )

    def enter(self, context: RunContext, node: str) -> None:
        Counter.context = context

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        async def increment() -> int:
            return await (await self._counter(context, node, op.key)).call(Counter.increment)

        return await context.operation(process, op.f, op.key, 1, lambda: outcome_of(increment()))

    async def read(
        self, context: RunContext, node: str, keys: list[str], not_on: str = ""
    ) -> dict[str, tuple[int, int, str]]:
        """Start these counters unless they run, and read them. Waits until they have left the node `not_on`."""

        async def read_one(key: str) -> tuple[int, int, str]:
            while True:
                with suppress(CallError, NoQuorum, OutcomeUnknown):
                    reading = await (await self._counter(context, node, key)).call(Counter.read)
                    if reading[2] != not_on:
                        return reading
                await context.sleep(RETRY_S)

        return await for_each(keys, read_one)

    async def move(self, context: RunContext, node: str, key: str, to: str | None) -> None:
        """Pin a counter to a node, or with None, unpin it."""
        await context.node(node).singletons.move(Name(Counter, key), to and context.full(to))

    async def _counter(self, context: RunContext, node: str, key: str) -> Ref[Counter]:
        if key not in self._counters:
            self._counters[key] = (await context.node(node).singleton(Name(Counter, key))).within(CALL_S)
        return self._counters[key]

    # -- the poll, on a node -------------------------------------------------------------------------------

    async def fetch_poll(self, context: RunContext, node: str) -> None:
        """Start the poll, and wait until it runs on this node."""
        here = context.node(node)
        await here.singleton(POLL)
        await here.singletons.move(POLL, here.name)
        while (await self.read_poll(context, node))[1] != node:
            await context.sleep(RETRY_S)
        await here.singletons.move(POLL, None)

    async def vote(self, context: RunContext, node: str, answers: list[str]) -> None:
        await (await context.node(node).singleton(POLL)).call(Poll.vote, answers)

    async def read_poll(self, context: RunContext, node: str) -> tuple[dict[str, int], str]:
        """Wait until the poll replies. Returns its votes and its node."""
        while True:
            with suppress(CallError, NoQuorum, OutcomeUnknown):
                poll = await context.node(node).singleton(POLL)
                votes, owner = await poll.within(CALL_S).call(Poll.read)
                return votes, context.short(owner)
            await context.sleep(RETRY_S)

    # -- names, on a node ----------------------------------------------------------------------------------

    async def take(self, context: RunContext, node: str, names: list[str]) -> tuple[dict[str, int], int]:
        """Register a process for each name, as soon as it is free. Returns the fences, and how many attempts were refused."""
        here, refused = context.node(node), 0

        async def take_one(name: str) -> int:
            nonlocal refused
            while name not in names[:EAGER] and here.registry.peek(name).value is not None:
                await context.sleep(RETRY_S)
            pid = here.spawn(self._hold, context, node, name)
            while True:
                try:
                    claim = await here.registry.register(name, pid)
                except (NameTaken, NoQuorum, OutcomeUnknown, Overloaded) as error:
                    refused += isinstance(error, NameTaken)
                    await context.sleep(RETRY_S)
                else:
                    if claim.valid():
                        self._claims[name] = claim
                        context.tell(self.hold, node, name, claim.fence, context.now)
                    return claim.fence

        return await for_each(names, take_one), refused

    async def _hold(self, process: Process, context: RunContext, node: str, name: str) -> None:
        """A process that has a name, and waits until it loses it."""
        process.trap_exits = True
        try:
            await process.receive(ExitSignal)
        finally:
            if (claim := self._claims.pop(name, None)) is not None:
                context.tell(self.release, node, name, context.now, claim.valid())

    async def look_up(self, context: RunContext, node: str) -> dict[str, tuple[str, int] | None]:
        """Look up all names linearizably. Returns the pid and the fence of each."""

        async def look_up_one(name: str) -> tuple[str, int] | None:
            entry = await context.node(node).registry.lookup(name)
            return None if entry is None else (str(entry.pid), entry.fence)

        return await for_each(NAMES, look_up_one)

    async def probe(self, context: RunContext, node: str) -> list[str]:
        """Try to register new names, until the result is certain. Returns the results."""
        here, results = context.node(node), list[str]()
        while not results or results[-1] == "OutcomeUnknown":
            name = f"probe/{len(results)}"
            try:
                await here.registry.register(name, here.spawn(self._hold, context, node, name), timeout_s=0.5)
                results.append("registered")
            except (NoQuorum, OutcomeUnknown) as error:
                results.append(type(error).__name__)
        return results

    async def relayed(self, context: RunContext, node: str) -> list[str]:
        """The peers that this node reaches only through another."""
        return [peer for peer, link in context.node(node).link_stats().items() if link.via]

    # -- in the harness ------------------------------------------------------------------------------------

    def hold(self, context: RunContext, node: str, name: str, fence: int, at_s: float) -> None:
        self.held[node][name], self.held_s[name] = fence, at_s
        context.note(node, "held", name, {"fence": fence, "owner": node}, at_s=at_s)

    def release(self, context: RunContext, node: str, name: str, at_s: float, valid: bool = False) -> None:
        self.released_s[node, name] = at_s
        self.released_while_valid += valid
        context.note(node, "released", name, {"fence": self.held[node].pop(name), "owner": node}, at_s=at_s)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        """The claims of a killed node end now, when its process is certainly gone; at the signal if `deaths_are_seen`."""
        if event.kind == "killed":
            for name in list(self.held[event.node]):
                self.release(context, event.node, name, event.at_s if self.deaths_are_seen else context.now)

    def write(self, context: RunContext, key: str, fence: int, node: str) -> bool:
        """The device outside of the cluster: refuses a write if it has seen a higher fence. Returns whether it accepts."""
        accepted = fence >= self.highest.get(key, 0)
        if accepted:
            self.highest[key] = fence
        context.note(
            "device", "effect", key, {"fence": fence, "owner": node}, type_="ok" if accepted else "fail"
        )
        return accepted

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        return [
            check_counters(history, {str(op.key): op.value for op in history.notes("final")}),
            check_counter_replies(history),
            check_fences(history),
            check_claims(history),
            no_surprises(context, len(history)),
        ], []


async def for_each(names: Iterable[str], handle: Callable[[str], Awaitable[T]]) -> dict[str, T]:
    """Return `handle(name)` for each name, with at most `CONCURRENT` calls in progress."""
    todo, results = iter(names), dict[str, T]()

    async def work() -> None:
        for name in todo:
            results[name] = await handle(name)

    await asyncio.gather(*(work() for _ in range(CONCURRENT)))
    return results
