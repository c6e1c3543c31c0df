"""The streams workload: clients read streams of numbers from durable singletons and entities, which move and fail meanwhile.

A stream of n items has to yield 0, 1, 2 and so on: without gap or repeat, and ending only after the last one, or with an error.
Each item that a client has read has to be in the final state, unless its method has opted out. No generator may act beside
the next owner, or hold its object up after the faults. One entity is deleted now and then, and no stream may go on across that.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import Busy, CallError, NoProcess, NotCallable, Ref, reentrant, stream_position
from quorate.durable import Durable, Table, transaction, yields_unsaved
from quorate.jepsen_like.checkers import check_fences, check_liveness
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, SingletonError, idempotent

from .base import PlannedOp, Workload, no_surprises, on_all, planned, probe
from .context import Outcome, RunContext
from .singletons import READ_S, READY_S, LedgerWithoutHandOver

SINGLETONS = ("source/0", "source/1")
DOOMED = "source/5"
KEYS = (*SINGLETONS, "source/2", "source/3", "source/4", DOOMED)
METHODS = ("plain", "resumed", "replayed", "concurrent", "unsaved")
WAIT_S = 6.0  # for an item: longer than a failover
STEP_S = 0.03  # between two items, so that faults strike in the middle of streams
LONG = 1500  # items of a few unsaved streams: more than a window
MOVES, CLOSED = 0.05, 0.15  # their shares of the operations
DELETIONS = 0.3  # their share of the operations on `DOOMED`


@dataclass
class Progress:
    yielded: Table[int, int]


class Source(LedgerWithoutHandOver, Durable[Progress]):
    """Enters in its state how many items each stream has yielded."""

    idle_after_s: ClassVar[float | None] = 1.0

    def take_over(self, state: object) -> None:
        self._tell("take over")

    async def plain(self, id_: int, n: int) -> AsyncIterator[int]:
        for number in range(n):
            yield await self._make(id_, number)

    @idempotent
    async def resumed(self, id_: int, n: int) -> AsyncIterator[int]:
        for number in range(stream_position(), n):
            yield await self._make(id_, number)

    @idempotent
    async def replayed(self, id_: int, n: int) -> AsyncIterator[int]:
        for number in range(n):
            yield await self._make(id_, number)

    @idempotent
    @reentrant
    async def concurrent(self, id_: int, n: int) -> AsyncIterator[int]:
        for number in range(stream_position(), n):
            await self.context.sleep(STEP_S)
            async with transaction():
                self._enter(id_, number, saved=True)
            yield number

    @yields_unsaved
    async def unsaved(self, id_: int, n: int) -> AsyncIterator[int]:
        for number in range(n):
            if not number % 100:
                await self._make(id_, number, saved=False)
            yield number

    def counts(self) -> list[list[int]]:
        return [[id_, count] for id_, count in self.state.yielded.items()]

    async def _make(self, id_: int, number: int, *, saved: bool = True) -> int:
        await self.context.sleep(STEP_S)
        self._enter(id_, number, saved=saved)
        return number

    def _enter(self, id_: int, number: int, *, saved: bool) -> None:
        self._tell(f"item {number} of {id_}")
        made = self.state.yielded.get(id_, 0)
        if number and not made and self.name == DOOMED and saved:
            self.context.note("world", "revived", DOOMED, [id_, number])
        self.state.yielded[id_] = max(number + 1, made)


class StreamsWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "streams"
    doc = "streamed replies of durable singletons and entities, which move; some streams are closed early"

    def __init__(self) -> None:
        self._kind: type[Source] = type("Source", (Source,), {"__module__": Source.__module__})
        self.exports = (self._kind,)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids = itertools.count(1)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            key, method = stream.choice(KEYS), stream.choice(METHODS)
            if stream.chance(MOVES):
                return "move", key, stream.choice([*nodes, None])
            if key == DOOMED and stream.chance(DELETIONS):
                return "delete", key, None
            n = LONG if method == "unsaved" and stream.chance(0.2) else stream.below(9)
            most = 1 + stream.below(n) if n and stream.chance(CLOSED) else None
            return "stream", key, {"id": next(ids), "method": method, "n": n, "most": most}

        return planned(stream, nodes, time_s, rate, draw)

    def enter(self, context: RunContext, node: str) -> None:
        self._kind.context = context

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        action = {"move": self._move, "delete": self._delete, "stream": self._stream}[op.f]
        return await context.operation(
            process, op.f, op.key, op.value, partial(action, context, context.node(node), op)
        )

    async def _stream(self, context: RunContext, node: Node, op: PlannedOp) -> Outcome:
        """The result has the items as runs of consecutive numbers, each with its first and last one."""
        id_, method, n, most = (op.value[field] for field in ("id", "method", "n", "most"))
        runs: list[list[int]] = []
        result = {**op.value, "runs": runs}
        ref = await self._find(node, op.key, WAIT_S)
        try:
            async with ref.stream(getattr(self._kind, method), id_, n) as items:
                async for number in items:
                    if runs and runs[-1][1] + 1 == number:
                        runs[-1][1] = number
                    else:
                        runs.append([number, number])
                    if (
                        method != "unsaved" and op.key != DOOMED
                    ):  # now, because the client may die before the end
                        context.note("world", "item", op.key, [id_, number])
                    if items.position == most:
                        break
        except (NoProcess, NotCallable, Busy) as error:
            return "fail", {**result, "error": type(error).__name__}
        except CallError as error:
            return "info", {**result, "error": type(error).__name__}
        return "ok", result

    async def _move(self, context: RunContext, node: Node, op: PlannedOp) -> Outcome:
        owned = op.key if op.key in SINGLETONS else node.singletons.partition_of(self._kind, op.key)
        try:
            await node.singletons.move(owned, None if op.value is None else context.full(op.value))
        except SingletonError as error:  # it does not exist yet
            return "fail", {"error": type(error).__name__}
        return "ok", op.value

    async def _delete(self, context: RunContext, node: Node, op: PlannedOp) -> Outcome:
        try:
            return "ok", await node.entities(self._kind).delete(op.key)
        except (CallError, SingletonError) as error:
            return "info", {"error": type(error).__name__}

    async def _find(self, node: Node, key: str, timeout_s: float) -> Ref[Source]:
        if key in SINGLETONS:
            return (await node.singleton(Name(self._kind, key), timeout_s=timeout_s)).within(timeout_s)
        return node.entity(self._kind, key).within(timeout_s)

    async def settle(self, context: RunContext) -> None:
        """Probe every source from every node, which fails if a stream still holds it up. Then read their states."""
        keys = sorted({str(op.key) for op in context.history if op.f == "stream"})
        reader, *_ = await on_all(context, self._probe, keys)
        for key in keys:
            await context.on(reader, self._read, key)

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str]) -> None:
        read = partial(self._state, context.node(node))
        await asyncio.gather(
            *(probe(context, node, f"{key} from {node}", READY_S, partial(read, key)) for key in keys)
        )

    async def _read(self, context: RunContext, node: str, key: str) -> None:
        for _ in range(10):
            with suppress(NoQuorum, OutcomeUnknown, CallError):
                context.note("witness", "final", key, await self._state(context.node(node), key))
                return

    async def _state(self, node: Node, key: str) -> list[list[int]]:
        return await (await self._find(node, key, READ_S)).call(self._kind.counts)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [
            check_streams(history),
            check_saved(history),
            check_fences(history),
            check_liveness(history, limit_s=READY_S),
            no_surprises(context, len(history)),
        ]
        return verdicts, []

    def check_so_far(self, history: History) -> list[Verdict]:
        return [check_streams(history), check_fences(history)]


def check_streams(history: History) -> Verdict:
    """Check that no stream had a gap, a repeat or a silent end, outlived a deletion, or had items and said that nothing happened."""
    problems: list[str] = []
    streams = [
        op for op in history if op.f == "stream" and op.type != "invoke" and "runs" in (op.value or ())
    ]
    for op in streams:
        runs, name = op.value["runs"], f"{op.key}: stream {op.value['id']} (entry {op.index})"
        expected = 0
        for first, last in runs:
            if first != expected:
                problems.append(
                    f"{name} has a {'gap' if first > expected else 'repeat'}: item {first} came in place of {expected}"
                )
            expected = last + 1
        wanted = op.value["most"] or op.value["n"]
        if op.type == "ok" and expected != wanted:
            problems.append(f"{name} has ended without an error after {expected} of {wanted} items")
        if op.type == "fail" and runs:
            problems.append(f"{name} had items, but its {op.value['error']} says that nothing happened")
    problems += [
        f"{op.key}: stream {op.value[0]} went on after a deletion, at item {op.value[1]} (entry {op.index})"
        for op in history.notes("revived")
    ]
    broken = sum(op.type == "info" for op in streams)
    summary = f"{len(streams):,} streams without gap, repeat or silent end; {broken:,} broke with an error"
    return judge("streams", problems, len(streams), summary)


def check_saved(history: History) -> Verdict:
    """Check that each item that a client has read is in the final state of its source."""
    final = {op.key: dict(op.value) for op in history.notes("final")}
    items = history.notes("item")
    problems = [
        f"{op.key}: item {op.value[1]} of stream {op.value[0]} was read (entry {op.index}), but is not in the final state"
        for op in items
        if op.key in final and final[op.key].get(op.value[0], 0) <= op.value[1]
    ]
    doubts = [
        f"{key} could not be read at the end" for key in sorted({str(op.key) for op in items} - set(final))
    ]
    return judge(
        "saved", problems, len(items), f"{len(items):,} items were saved before they were read", doubts=doubts
    )
