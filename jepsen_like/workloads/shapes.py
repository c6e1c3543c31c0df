"""The shapes workload: the seed also draws the classes of the singletons and entities (`shape.py`).

Clients call their methods, alone or in quick succession, with a key or without. Some time out or are cancelled. Objects are also
moved, paused and deleted from outside.

What must hold, for each class that the manual allows:

* What is saved is in each later state, unless the object was deleted. A checkpoint or a `save` that has returned is saved. So are
  the changes of a `Durable` that has replied, and those of a run of its job that is recorded as done.
* No state has half of a change, a change twice, or one that was deleted.
* A call that is not meant to be repeated begins at most once, and never if its error says so.
* One instance of an object acts at a time, and each has a higher fence than all before it.
* After the heal, every node reaches every object.
"""

import asyncio
import itertools
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, ClassVar

from quorate.core import CallError, Ref, RemoteError
from quorate.jepsen_like.checkers import check_effects, check_fences, check_liveness, check_states
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.registry import Name, SingletonError
from quorate.registry.records.keys import encode_name, partition_of

from .base import PlannedOp, Skipped, Workload, no_surprises, on_all, planned, probe
from .context import Outcome, RunContext
from .shape import METHODS, MOMENTS_S, draw_shape, method_name
from .shaped_classes import Shaped, Witness, class_of

CLASSES = tuple(f"Shape{letter}" for letter in "ABCDEFGH")
SECOND, RARE = 0.3, 0.15  # the shares of the calls that go to a class's second object, and to its rare method
OTHERS = {"read": 0.08, "move": 0.05, "pause": 0.02, "delete": 0.01}  # their shares of the operations
FOLLOWED = 0.5  # the share of the operations that another call to the same object follows
PATIENCES_S = (0.001, 0.05, 1.0, 1.0, 1.0, 5.0)
CALL_S, PAUSE_S = 2.0, 0.3
READY_S = 40.0  # after the heal, until an object can be read; failed starts are retried after up to 30 s


@cache
def keys_of(kind: str) -> tuple[str, str]:
    """The names of a class's two objects. They are in the same partition, if it has partitions."""
    keys = (f"{kind}/{number}" for number in itertools.count())
    first = next(keys)
    shared = partition_of(kind, encode_name(first))
    return first, next(key for key in keys if partition_of(kind, encode_name(key)) == shared)


class ShapesWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "shapes"
    doc = "singletons and entities whose classes the seed draws: their hooks, awaits, saves and ends"
    simulated_only = True
    moments: ClassVar[tuple[str, ...]] = ("shapes: a checkpoint begins", "shapes: a save begins")

    def __init__(self) -> None:
        self._witness = Witness()
        self._kinds: dict[str, type[Shaped]] = {}  # by key

    def choose(self, stream: Stream) -> None:
        self.exports = tuple(class_of(draw_shape(stream), name, self._witness) for name in CLASSES)
        self._kinds = {key: kind for kind in self.exports for key in keys_of(kind.__name__)}

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids = itertools.count(1)

        def call() -> dict[str, Any]:
            return {
                "id": next(ids),
                "method": METHODS - 1 if stream.chance(RARE) else stream.below(METHODS - 1),
                "within_s": stream.choice(PATIENCES_S),
                "how": stream.choice(("timeout", "timeout", "cancel", "key")),
            }

        def draw(stream: Stream) -> tuple[str, str, Any]:
            key = keys_of(stream.choice(CLASSES))[stream.chance(SECOND)]
            for f, share in OTHERS.items():
                if stream.chance(share):
                    return f, key, stream.choice([*nodes, None]) if f == "move" else None
            return "call", key, call()

        ops: list[PlannedOp] = []
        for op in planned(stream, nodes, time_s, rate * (1 - FOLLOWED), draw):
            ops.append(op)
            while stream.chance(FOLLOWED):
                ops.append(replace(op, f="call", value=call() | {"after_s": stream.choice(MOMENTS_S[:3])}))
        return tuple(ops)

    def enter(self, context: RunContext, node: str) -> None:
        self._witness.context = context

    async def begin(self, context: RunContext) -> None:
        for kind in self.exports:
            context.note("witness", "shape", kind.__name__, str(kind.shape))

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here, shape, f = context.node(node), self._kinds[op.key].shape, op.f
        if f == "pause" and shape.kind == "entity":
            raise Skipped
        if f == "call":
            await context.sleep(op.value.get("after_s", 0))
            if self._has_key(op) or shape.methods[op.value["method"]].idempotent:
                f = "repeatable call"
        action = getattr(self, f"_{op.f}")

        async def attempt() -> Outcome:
            try:
                return "ok", await action(context, here, op)
            except (CallError, SingletonError, TimeoutError) as error:
                if _is_unexpected(error):
                    context.surprise(f"{f} {op.key}", error)
                known = isinstance(error, CallError) and error.outcome == "no"
                return "fail" if known else "info", {"error": type(error).__name__}
            except RuntimeError as error:
                if f"{here.name} is stopping" not in str(error):
                    raise
                return "info", {"error": "the client's node is stopping"}

        return await context.operation(process, f, op.key, op.value, attempt)

    def _has_key(self, op: PlannedOp) -> bool:
        """A call with a key cannot retire."""
        shape = self._kinds[op.key].shape
        return op.value["how"] == "key" and shape.durable and not shape.methods[op.value["method"]].retires

    async def _find(self, node: Node, key: str) -> Ref[Shaped]:
        kind = self._kinds[key]
        if kind.shape.kind == "entity":
            return node.entity(kind, key)
        return await node.singleton(Name(kind, key), timeout_s=CALL_S)

    async def _call(self, context: RunContext, node: Node, op: PlannedOp) -> dict[str, int]:
        kind, id_, within_s = self._kinds[op.key], op.value["id"], op.value["within_s"]
        method, ref = getattr(kind, method_name(op.value["method"])), await self._find(node, op.key)
        reported = None if kind.shape.methods[op.value["method"]].idempotent else id_
        if self._has_key(op):
            change = await ref.once(id_).within(within_s).call(method, None)
        elif op.value["how"] == "cancel":
            async with asyncio.timeout(within_s):
                change = await ref.call(method, reported)
        else:
            change = await ref.within(within_s).call(method, reported)
        if kind.shape.durable:
            context.note("witness", "saved", op.key, [change])
        return {"id": id_, "change": change}

    async def _read(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        kind, ref = self._kinds[op.key], await self._find(node, op.key)
        changes = await ref.within(CALL_S).call(kind.read)
        if kind.shape.durable and not self._witness.calm:
            context.note("witness", "saved", op.key, changes)

    async def _move(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        kind, singletons = self._kinds[op.key], node.singletons
        name = singletons.partition_of(kind, op.key) if kind.shape.kind == "entity" else op.key
        await singletons.move(name, None if op.value is None else context.full(op.value))

    async def _pause(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        await node.singletons.pause(op.key)
        await context.sleep(PAUSE_S)
        await node.singletons.resume(op.key)

    async def _delete(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        kind = self._kinds[op.key]
        if kind.shape.kind == "entity":
            await node.entities(kind, timeout_s=CALL_S).delete(op.key)
        else:
            await node.singletons.remove(op.key, timeout_s=CALL_S)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Read each object from every node. Then let the owners that were cut off hand in their states, and read again."""
        self._witness.calm = True
        keys = sorted({str(op.key) for op in context.history if op.key in self._kinds})
        reader, *_ = await on_all(context, self._probe, keys)
        await context.sleep(CALL_S)
        await context.on(reader, self._probe, keys, "again ")

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str], again: str = "") -> None:
        here = context.node(node)

        async def read(key: str) -> None:
            if (status := here.singletons.status_of(key)) is not None and status.paused:
                await here.singletons.resume(key, timeout_s=CALL_S)
            await self._read(context, here, PlannedOp(0.0, 0, "read", key))

        await asyncio.gather(
            *(probe(context, node, f"{key} {again}from {node}", READY_S, partial(read, key)) for key in keys)
        )

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        verdicts = [
            check_states(history),
            check_effects(history, f="call"),
            check_fences(history),
            check_liveness(history, limit_s=READY_S),
            no_surprises(context, len(history)),
        ]
        return [_with_shapes(verdict, history) for verdict in verdicts], []


def _is_unexpected(error: Exception) -> bool:
    """Whether a method has raised what neither its shape nor the library explains."""
    return isinstance(error, RemoteError) and error.outcome == "yes" and "Failure" not in str(error)


def _with_shapes(verdict: Verdict, history: History) -> Verdict:
    """Add the shapes of the classes that its problems name."""
    named = [op for op in history.notes("shape") if any(f"{op.key}/" in text for text in verdict.problems)]
    return replace(verdict, problems=(*verdict.problems, *(f"{op.key} is: {op.value}" for op in named)))
