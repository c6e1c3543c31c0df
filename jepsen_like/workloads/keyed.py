"""The keyed workload: that of the singletons, with `Durable` ledgers whose calls carry their id as a key.

A ledger enters an id each time that its method runs, and replies with the place of the id. Some ledgers are singletons, and the
others entities.

What must hold, besides all of the singletons workload: each key has one effect. Every reply to a key, also one long afterwards from
another owner, is the place of that effect. No call ends with an unknown outcome before its own deadline, unless
its own node stops. One ledger saves in the middle of its method, and may crash then: a call that is partly done has its effect.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar

from quorate.core import CallError, CallTimeout, Ref
from quorate.durable import Durable, Table, commit
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import PartlyDone, SingletonStatus

from .base import PlannedOp, on_all
from .context import Outcome, RunContext
from .entities import KEYS, EntityWithoutHandOver
from .lulls import SLEEPER
from .singletons import MIDWAY_S, Ledger, SingletonsWorkload

CRASH_EVERY = 13  # ids
CALL_S = 6.0  # long enough for a takeover, so that most calls are repeated to their end
ASKED_AGAIN = 40  # keys at the end, of all ages


@dataclass
class Ids:
    """`end` has one row, whose key is the number of ids."""

    ids: Table[int, int]
    end: Table[int, bool]


class KeyedLedger(EntityWithoutHandOver, Durable[Ids]):
    """Keeps its ids by their places, so an id that is entered twice shows. Each write moves the end, so a late one cuts ids off."""

    def take_over(self, state: list[int] | None) -> None:
        super().take_over(list(self.state.ids.values())[: min(self.state.end, default=None)])

    async def keep(self, ids: list[int]) -> None:
        self._append(len(ids), -ids[-1])
        await self.context.sleep(MIDWAY_S)
        self.state.ids[len(ids)] = ids[-1]

    def _append(self, place: int, id_: int) -> None:
        self.state.ids[place] = id_
        self.state.end.clear()
        self.state.end[place] = True


class LedgerThatSaves(KeyedLedger):
    """Saves each id before it replies, and crashes in between for some."""

    async def keep(self, ids: list[int]) -> None:
        self._append(len(ids), ids[-1])
        await commit()
        await self.context.sleep(MIDWAY_S)
        if ids[-1] % CRASH_EVERY == 0:
            self.node.exit(self.pid, "kill")
            await self.context.sleep(MIDWAY_S)


class KeyedWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "keyed"
    doc = "calls with a key to Durable objects; each key has one effect and one reply"
    moves_states = True
    has_bursts = True
    excuses_losses = False
    ledger: ClassVar[type[Ledger]] = KeyedLedger
    keys: ClassVar[tuple[str, ...]] = ("ledger/0", *KEYS[:3], SLEEPER)
    others: ClassVar[Mapping[str, type[Ledger]]] = {"ledger/4": LedgerThatSaves}
    singletons: ClassVar[tuple[str, ...]] = ("ledger/0",)  # the other ledgers are entities
    unkeyed: ClassVar[tuple[str, ...]] = ()  # ledgers whose calls have no key
    moves = 0.06

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        if key in self.singletons:
            return await super().find(node, key, timeout_s)
        return node.entity(self._kinds[key], key)

    def owned_as(self, node: Node, key: str) -> object:
        return key if key in self.singletons else node.singletons.partition_of(self._kinds[key], key)

    def statuses(self, node: Node) -> list[SingletonStatus]:
        return [*node.singletons.status(), *node.singletons.partitions()]

    async def _enter(self, node: Node, op: PlannedOp) -> Outcome:
        if op.key in self.unkeyed:
            return await super()._enter(node, op)
        ref, clock, id_ = await self.find(node, op.key, CALL_S), node.lowlevel.runtime.clock, op.value["id"]
        deadline = clock.monotonic() + CALL_S
        try:
            count = await ref.once(id_).within(CALL_S).call(self._kinds[op.key].enter, id_)
        except PartlyDone:
            return "info", {**op.value, "partly": True}
        except CallError as error:
            value = {**op.value, "error": type(error).__name__}
            if error.outcome == "no":
                return "fail", value
            in_time = isinstance(error, CallTimeout) and clock.monotonic() > deadline - 0.01
            stops = f"{node.name} is stopping" in str(error)
            return "info", value if in_time or stops else {**value, "early": str(error)}
        return "ok", {**op.value, "count": count}

    async def settle(self, context: RunContext) -> None:
        await super().settle(context)
        finals = [op for op in context.history.notes("final") if op.key not in self.unkeyed]
        entered = [[op.key, id_] for op in finals for id_ in op.value if id_ > 0]
        some = entered[:: 1 + len(entered) // ASKED_AGAIN]
        await on_all(context, self._ask_again, some)

    async def _ask_again(self, context: RunContext, node: str, entered: list[tuple[str, int]]) -> None:
        for key, id_ in entered[context.nodes.index(node) :: len(context.nodes)]:
            with suppress(CallTimeout, PartlyDone):
                ref = await self.find(context.node(node), key, CALL_S)
                count = await ref.once(id_).within(CALL_S).call(self._kinds[key].enter, id_)
                context.note("witness", "again", key, {"id": id_, "count": count})

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        history = context.history
        final = {op.key: op.value for op in history.notes("final")}
        ends = [op for op in history if op.f in ("act", "again") and isinstance(op.value, dict)]
        ends = [op for op in ends if op.key not in self.unkeyed]
        replies = [op for op in ends if "count" in op.value and op.key in final]
        problems = [
            f"{op.key}: the key {op.value['id']} got the reply {op.value['count']}, which is not the place of its effect (entry {op.index})"
            for op in replies
            if final[op.key][op.value["count"] - 1 : op.value["count"]] != [op.value["id"]]
        ]
        problems += [
            f"{op.key}: the key {op.value['id']} had an unknown outcome before its deadline: {op.value['early']} (entry {op.index})"
            for op in ends
            if "early" in op.value
        ]
        problems += [
            f"{op.key}: the key {op.value['id']} was called partly done, but has no effect (entry {op.index})"
            for op in ends
            if "partly" in op.value and op.key in final and op.value["id"] not in final[op.key]
        ]
        told = f"{len(replies):,} replies name the one effect of their key"
        return [*verdicts, judge("keys", problems, len(replies), told)], windows
