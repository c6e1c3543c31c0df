"""The shapes workload: the seed also draws the classes of the singletons and entities (`shape.py`).

A run has a class for each kind of object and each way to keep a state, and a few objects of each. Clients call them alone, in quick
succession or all together, with a key or without. Some calls time out or are cancelled. Objects are also shown, moved, paused and deleted
from outside. Some faults are aimed at the steps of their methods.

What must hold, for each class that the manual allows:

* What is saved is in each later state, unless the object was deleted. A checkpoint or a `save` that has returned is saved. So are
  the changes of a `Durable` that has replied, those of a run of its job that is recorded as done, and what a later owner has in the store.
  A reply also proves a save if the class has `hand_over`, but no `reconcile`.
* No state has half of a change, a change twice, or one that was deleted.
* A call that is not meant to be repeated begins at most once, and never if its error says so.
* One instance of an object acts at a time, and each has a higher fence than all before it.
* After the heal, every node reaches every class, and every object can be read.
"""

import asyncio
import itertools
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from string import ascii_uppercase
from typing import Any, get_args

from quorate.core import CallError, Ref, RemoteError, timeout
from quorate.jepsen_like.checkers import check_effects, check_fences, check_liveness, check_states
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.registry import Name, SingletonError

from .base import (
    CLIENTS_PER_NODE,
    PlannedOp,
    Workload,
    draw_request_s,
    no_surprises,
    on_all,
    planned,
    probe,
)
from .context import Outcome, RunContext
from .drawn_classes import neighbours, note_shapes, with_shapes
from .shape import METHODS, MOMENTS_S, RARE_METHODS, WRITES_S, Keeping, Kind, draw_shape, method_name
from .shaped_classes import AHEAD, MIDWAY, RETIRING, SAVING, Shaped, Witness, shaped_class

SORTS: list[tuple[Kind, Keeping]] = [
    *itertools.product(get_args(Kind), get_args(Keeping)),
    ("entity", "hand_over"),
    ("entity", "hand_over"),
]
"""Entities that hand over have the most ways to stop, so a run has three such classes."""
CLASSES = {f"Shape{letter}": sort for letter, sort in zip(ascii_uppercase, SORTS, strict=False)}
IN_PARTITION = 3  # objects of a class that has partitions; the others have one
RARE = 0.15  # the share of the calls that go to a method that raises or retires
VISITS = ((0.3, 0.2), (1.0, 0.7), (1.0, 0.7), (1.0, 0.8))
"""How a run's calls are spread: the chances that a visit includes each further object of its class, and that a call is followed by another.

With long visits, objects are left alone for longer than a takeover takes.
"""
OTHERS = ("show",) * 8 + ("move",) * 4 + ("read", "read", "pause", "pause", "delete")
OTHERS_SHARE = 0.25  # of the rate
PATIENCES_S = (0.001, 0.05, 1.0, 1.0, 1.0, 5.0)
CALL_S, SHOW_S, PAUSE_S = 2.0, 1.0, 0.3
READY_S = 40.0  # after the heal, until an object can be read; failed starts are retried after up to 30 s


@cache
def keys_of(name: str) -> tuple[str, ...]:
    """The names of a class's objects. If it has partitions, they are in the same one."""
    first = f"{name}/0"
    others = neighbours(name, first, prefix=name)
    return first, *itertools.islice(others, 0 if CLASSES[name][0] == "singleton" else IN_PARTITION - 1)


class ShapesWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "shapes"
    doc = "singletons and entities whose classes the seed draws: their hooks, awaits, saves and ends"
    simulated_only = True
    moments = (MIDWAY, MIDWAY, SAVING, RETIRING, *[AHEAD] * 8)  # the last is the rarest and the briefest

    def __init__(self) -> None:
        self._witness = Witness()
        self._kinds: dict[str, type[Shaped]] = {}  # by key

    def choose(self, stream: Stream) -> None:
        self.exports = tuple(
            shaped_class(draw_shape(stream, *both), name, self._witness) for name, both in CLASSES.items()
        )
        self._kinds = {key: kind for kind in self.exports for key in keys_of(kind.__name__)}
        self.request_s = draw_request_s(stream)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids, (together, followed) = itertools.count(1), stream.choice(VISITS)

        def call(after_s: float) -> dict[str, Any]:
            rare = stream.chance(RARE)
            return {
                "id": next(ids),
                "method": METHODS + stream.below(RARE_METHODS) if rare else stream.below(METHODS),
                "within_s": stream.choice(PATIENCES_S),
                "how": stream.choice(("timeout", "timeout", "cancel", "key")),
                "after_s": after_s,
            }

        def other(stream: Stream) -> tuple[str, str, Any]:
            f = stream.choice(OTHERS)
            names = [
                name
                for name, (kind, _) in CLASSES.items()
                if f in ("move", "read", "delete") or (kind == "entity") == (f == "show")
            ]
            key = stream.choice(keys_of(stream.choice(names)))
            return f, key, stream.choice([*nodes, None]) if f == "move" else None

        ops = list(planned(stream, nodes, time_s, rate * OTHERS_SHARE, other))
        objects = sum(1 + together * (len(keys_of(name)) - 1) for name in CLASSES) / len(CLASSES)
        visits = rate * (1 - followed) / objects
        for visit in planned(
            stream, nodes, time_s, visits, lambda _: ("call", stream.choice(list(CLASSES)), None)
        ):
            first, *more = stream.sample(keys_of(visit.key), len(keys_of(visit.key)))
            for place, key in enumerate([first, *(key for key in more if stream.chance(together))]):
                client = (visit.client + place) % (CLIENTS_PER_NODE * len(nodes))
                ops.append(
                    op := replace(
                        visit, client=client, key=key, value=call(round(stream.uniform(0.0, WRITES_S), 4))
                    )
                )
                while stream.chance(followed):
                    ops.append(replace(op, value=call(stream.choice(MOMENTS_S[:3]))))
        return tuple(sorted(ops, key=lambda op: op.at_s))

    def enter(self, context: RunContext, node: str) -> None:
        self._witness.context = context

    async def begin(self, context: RunContext) -> None:
        note_shapes(context, {kind.__name__: kind.shape for kind in self.exports})
        await context.on(context.nodes[0], self._start_entities)

    async def _start_entities(self, context: RunContext, node: str) -> None:
        """Have those entities run that work by themselves."""
        keys = [key for key, kind in self._kinds.items() if kind.shape.kind == "entity" and kind.shape.run]
        for key in keys:
            context.node(node).entity(self._kinds[key], key).cast(Shaped.read)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here, shape, f = context.node(node), self._kinds[op.key].shape, op.f
        if f == "call":
            await context.sleep(op.value["after_s"])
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
            async with timeout(node.lowlevel.runtime.clock, within_s):
                change = await ref.call(method, reported)
        else:
            change = await ref.within(within_s).call(method, reported)
        if kind.shape.saves_before_replies:
            context.note("witness", "saved", op.key, [change])
        return {"id": id_, "change": change}

    async def _read(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        kind, ref = self._kinds[op.key], await self._find(node, op.key)
        changes = await ref.within(CALL_S).call(kind.read)
        if kind.shape.saves_before_replies and not self._witness.calm:
            context.note("witness", "saved", op.key, changes)

    async def _show(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        """Look at the stored states of all entities that hand over, and of the one in `op`."""

        async def show(key: str) -> None:
            info = await node.entities(kind := self._kinds[key], timeout_s=SHOW_S).show(key)
            if info is not None and info.state and info.owner is not None:
                debits, makers = info.state["debits"], self._witness.makers
                changes = debits.values() if kind.shape.durable else debits
                # An owner may still replace a checkpoint of its own that has not returned.
                context.note("witness", "saved", key, [one for one in changes if makers[one] != info.owner])

        shapes = {key: kind.shape for key, kind in self._kinds.items()}
        keys = [
            key for key, one in shapes.items() if key == op.key or (one.kind == "entity" and one.hand_over)
        ]
        for error in await asyncio.gather(*map(show, keys), return_exceptions=True):
            if error is not None:
                raise error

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
        """Reach each class from every node. Then give cut-off owners time to hand in their states, and read all objects."""
        self._witness.calm = True
        keys = sorted({str(op.key) for op in context.history if op.key in self._kinds})
        await on_all(context, self._probe, list({self._kinds[key]: key for key in keys}.values()))
        # If the last read created an object, nothing would read what its job saves.
        started = {op.key for op in context.history.notes("state")}
        if new := [key for key in keys if key not in started]:
            await context.on(next(filter(context.ready, context.nodes)), self._probe, new, "at first ")
        await context.sleep(CALL_S)
        await context.on(next(filter(context.ready, context.nodes)), self._probe, keys, "at last ")

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str], when: str = "") -> None:
        here = context.node(node)

        async def read(key: str) -> None:
            if (status := here.singletons.status_of(key)) is not None and status.paused:
                await here.singletons.resume(key, timeout_s=CALL_S)
            await self._read(context, here, PlannedOp(0.0, 0, "read", key))

        await asyncio.gather(
            *(probe(context, node, f"{key} {when}from {node}", READY_S, partial(read, key)) for key in keys)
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
        return [with_shapes(verdict, history) for verdict in verdicts], []


def _is_unexpected(error: Exception) -> bool:
    """Whether a method has raised what neither its shape nor the library explains."""
    return isinstance(error, RemoteError) and error.outcome == "yes" and "Failure" not in str(error)
