"""Workloads whose real runs must not be valid, a slow one, and one for another program than a node."""

import asyncio
import os
import time
import urllib.request
from collections.abc import Sequence
from typing import Any

from quorate.consensus import Delete
from quorate.jepsen_like.real.agent import WRITES
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import Outcome, PlannedOp, RunContext, StoreWorkload, Workload, planned
from quorate.jepsen_like.workloads.register import NOTHING
from quorate.jepsen_like.workloads.singletons import Ledger, SingletonsWorkload


class StaleReads(StoreWorkload):
    """Reads from the node's own copy, also while the node is cut off."""

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        async def read() -> Outcome:
            item = context.node(node).store.peek(f"w/{op.key}".encode()).value
            return "ok", NOTHING if item is None else int(item.value)

        if op.f == "read":
            return await context.operation(process, op.f, op.key, None, read)
        return await super().act(context, node, process, op)


class SlowToRecover(StoreWorkload):
    """Valid, but a node serves no client in its first seconds."""

    first_s: float | None = None

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        self.first_s = self.first_s or context.now
        return context.now < self.first_s + 4 or await super().act(context, node, process, op)


class Destructive(StoreWorkload):
    """Lets one node exit without a fault, and deletes an acknowledged background write."""

    async def begin(self, context: RunContext) -> None:
        await context.on("n2", self._exit_soon)

    async def _exit_soon(self, context: RunContext, node: str) -> None:
        context.clock.call_later(0.1, os._exit, 7)

    async def settle(self, context: RunContext) -> None:
        await super().settle(context)
        await context.on("n1", self._delete)

    async def _delete(self, context: RunContext, node: str) -> None:
        store = context.node(node).store
        await store.txn([], [Delete(item.key) for item in await store.range(WRITES + b"n3/")])


class Pages(Workload):
    """Fetches a page from the web server of the next machine."""

    name = "pages"
    doc = "requests to a web server"
    needs_node = False

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        return planned(stream, nodes, time_s, rate, lambda stream: ("get", stream.choice(nodes), None))

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        def get() -> Any:
            direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with direct.open(f"http://{context.address(op.key, 2)}/", timeout=1.0) as response:
                return response.status

        async def action() -> Outcome:
            try:
                return "ok", await asyncio.to_thread(get)
            except OSError as error:
                return "fail", {"error": type(error).__name__}

        return await context.operation(process, op.f, op.key, None, action)

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        served = sum(pair.outcome == "ok" for pair in context.history.pairs("get"))
        return [judge("pages", [], served, f"{served} pages")], []


class BrokenChecker(StoreWorkload):
    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        raise SystemExit("no balance")


class AssertingChecker(StoreWorkload):
    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        raise AssertionError("no balance")


class StallingLedger(Ledger):
    """On n1, once, the process stands still between two steps of a call, for longer than its lease."""

    stalled = False

    def _tell(self, what: str) -> None:
        super()._tell(what)
        late = self.context.now > Stalling.entered_s + 3.0
        if (
            what.startswith("step 2")
            and late
            and self.context.short(self.pid.node) == "n1"
            and not StallingLedger.stalled
        ):
            StallingLedger.stalled = True
            asyncio.get_running_loop().call_soon(time.sleep, 10.0)


class Stalling(SingletonsWorkload):
    ledger = StallingLedger
    keys = tuple(f"ledger/{number}" for number in range(24))
    entered_s = 0.0

    def enter(self, context: RunContext, node: str) -> None:
        Stalling.entered_s = context.now
        super().enter(context, node)
