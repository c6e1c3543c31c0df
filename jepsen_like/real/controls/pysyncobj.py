"""The control `pysyncobj`: PySyncObj as published. When its leader is cut off, an acknowledged write must be lost.

Clients write each key once, so no later write hides a loss. At the end, all keys are read through the log, since reads of
the local copy are not meant to be current. Every reply but success counts as an unknown outcome, in favour of the library.
`pysyncobj_node.py` is the program, and tests/jepsen_like/real/controls/README.md explains the loss.
"""

import asyncio
import itertools
import json
import sys
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import Outcome, PlannedOp, RunContext, planned
from quorate.jepsen_like.workloads.register import NOTHING

from .control import PEER_PORT, TRY_S, NoAnswer, RaftControl, connected, outcome

PATIENCE_S = 45.0  # of a writer: longer than a partition and the reconnection after it
READERS = 48  # at the end
READS = 3  # tries for each key


class PySyncObjControl(RaftControl):
    """The workload of this module."""

    name = "pysyncobj"
    doc = "a control for `run` only: PySyncObj as published, which loses acknowledged writes under partitions"

    @classmethod
    def unavailable(cls) -> str | None:
        return (
            None
            if find_spec("pysyncobj")
            else "PySyncObj is not installed (pip install 'quorate[pysyncobj]')"
        )

    def command(self, context: RunContext, node: str) -> Sequence[str]:
        script = str(Path(__file__).with_name("pysyncobj_node.py"))
        addresses = [str(context.address(name, PEER_PORT)) for name in dict.fromkeys((node, *context.nodes))]
        # Without -P, the program would import this module in place of the library.
        return [sys.executable, "-P", script, "{data_dir}", "{listen_host}", "{port}", *addresses]

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        numbers = itertools.count()
        return planned(stream, nodes, time_s, rate, lambda _: ("write", f"r{next(numbers)}", 1))

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        async def read() -> Outcome:
            value = await _call(context, node, TRY_S, "read", op.key)
            return "ok", NOTHING if value is None else value

        async def write() -> Outcome:
            await _call(context, node, PATIENCE_S, "write", op.key, op.value)
            return "ok", op.value

        reads = op.f == "read"
        return await context.operation(
            process, op.f, op.key, op.value, lambda: outcome(read if reads else write, reads=reads)
        )

    async def serve(self, context: RunContext, node: str) -> None:
        await _call(context, node, TRY_S, "write", f"probe/{node}", 1)

    async def ask_led_term(self, context: RunContext, node: str) -> int:
        return int(await _call(context, node, TRY_S, "led_term"))

    async def settle(self, context: RunContext) -> None:
        await super().settle(context)

        async def read(node: str, keys: Sequence[str]) -> None:
            for key in keys:
                op = PlannedOp(0, 0, "read", key).as_json()
                await context.on(node, self._perform, context.new_process(), op)

        ready = [name for name in context.nodes if context.ready(name)]
        for _ in range(READS):
            keys = _unread(context.history)
            await asyncio.gather(*(read(ready[n % len(ready)], keys[n::READERS]) for n in range(READERS)))

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        linear = check_linearizable(context.history, "cas-register", initial=NOTHING)
        verdicts = [linear.verdict, *self.common_verdicts(context)]
        if unread := _unread(context.history):
            verdicts.append(judge("reads", [], 1, f"{len(unread):,} keys", doubts=["not all keys were read"]))
        return verdicts, list(linear.windows)


def _unread(history: History) -> list[str]:
    """Return the keys with an acknowledged write and no successful read."""

    def keys(f: str) -> set[str]:
        return {str(pair.invoked.key) for pair in history.pairs(f) if pair.outcome == "ok"}

    return sorted(keys("write") - keys("read"))


async def _call(context: RunContext, node: str, limit_s: float, *request: object) -> Any:
    async with connected(context, node, limit_s) as connection:
        result, reason = json.loads(await connection.ask(json.dumps(request)))
    if reason:
        raise NoAnswer(f"FAIL_REASON {reason}")
    return result
