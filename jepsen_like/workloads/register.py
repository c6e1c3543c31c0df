"""The register and store workloads: clients read, write, and compare-and-set a few keys of the store.

What must hold: each key behaves as a linearizable register, and after the heal every node serves writes. This is the
smallest test of consensus: no acknowledged write is lost, and no read is stale.
"""

import itertools
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from quorate.consensus import Compare, Put
from quorate.jepsen_like.checkers import check_liveness
from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict

from .base import (
    CLIENTS_PER_NODE,
    LIVE_S,
    PlannedOp,
    Workload,
    no_surprises,
    on_all,
    planned,
    probe,
)
from .context import Outcome, RunContext

KEYS = 3
NOTHING = -1
"""Stands for an absent key. Jepsen's rules accept any read of null, since they know no unwritten register."""
EPOCH_S = 5.0  # for how long `StoreWorkload` uses the same keys
VALUES = 5  # few, so that some compare-and-sets succeed


class RegisterWorkload(Workload):
    """The workload of this module. One client on each node only reads, so that it never waits behind a write."""

    name = "register"
    doc = "reads, writes and compare-and-sets of keys in the store"
    leaves = "planned keys"
    excuses_losses = True

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        writes = itertools.count(VALUES)

        def draw(stream: Stream) -> tuple[str, str, Any]:
            f, key = stream.choice(("read", "read", "write", "cas", "cas")), f"r{stream.below(KEYS)}"
            if f == "read":
                return f, key, None
            if f == "cas":
                return f, key, [stream.below(VALUES), stream.below(VALUES)]
            return f, key, stream.below(VALUES) if stream.chance(0.7) else next(writes)

        readers = CLIENTS_PER_NODE * len(nodes)
        return tuple(
            replace(op, client=readers + op.client % len(nodes)) if op.f == "read" else op
            for op in planned(stream, nodes, time_s, rate, draw)
        )

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        store = context.node(node).store
        key = f"w/{op.key}".encode()

        async def read() -> Outcome:
            item = await store.get(key)
            return "ok", NOTHING if item is None else int(item.value)

        async def write() -> Outcome:
            await store.txn([], [Put(key, b"%d" % op.value)])
            return "ok", op.value

        async def cas() -> Outcome:
            old, new = op.value
            result = await store.txn([Compare(key, "value", "==", b"%d" % old)], [Put(key, b"%d" % new)])
            return ("ok" if result.succeeded else "fail"), op.value

        action = {"read": read, "write": write, "cas": cas}[op.f]
        return await context.operation(process, op.f, op.key, op.value, action)

    async def settle(self, context: RunContext) -> None:
        await on_all(context, self._probe)

    async def _probe(self, context: RunContext, node: str) -> None:
        store, put = context.node(node).store, Put(f"p/{node}".encode(), b"")
        await probe(context, node, f"probe/{node}", LIVE_S, lambda: store.txn([], [put], timeout_s=2.0))

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        linear = check_linearizable(context.history, "cas-register", initial=NOTHING)
        verdicts = [
            linear.verdict,
            check_liveness(context.history, limit_s=LIVE_S),
            no_surprises(context, len(context.history)),
        ]
        return verdicts, list(linear.windows)

    def check_so_far(self, history: History) -> list[Verdict]:
        return [check_linearizable(history, "cas-register", initial=NOTHING, max_steps=100_000).verdict]


class StoreWorkload(RegisterWorkload):
    """The register workload for long runs: clients move on to new keys, and all keys are read at the end.

    So a lost write stays lost until it is seen, and no key collects more unknown outcomes than the checker can try.
    """

    name = "store"
    doc = "as register, but with new keys every few seconds, which are all read at the end"

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ops = super().plan(stream, nodes, time_s, rate)
        return tuple(replace(op, key=f"{op.key}.{op.at_s // EPOCH_S:.0f}") for op in ops)

    async def settle(self, context: RunContext) -> None:
        await super().settle(context)
        ready = [name for name in context.nodes if context.ready(name)]
        keys = sorted({str(op.key) for op in context.history if op.f in ("write", "cas")})
        for key, node in zip(keys, itertools.cycle(ready)):
            await context.on(
                node, self._perform, context.new_process(), PlannedOp(0, 0, "read", key).as_json()
            )
