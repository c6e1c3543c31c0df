"""The partitioned workload: that of the jobs, with ledgers that share their owners, and are sometimes paused.

The seed decides whether their classes have 64 partitions or 1,024.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import ClassVar

from quorate.core import Ref
from quorate.jepsen_like.simulation import Stream
from quorate.node import Node
from quorate.registry import Name, SingletonError
from quorate.registry.records.keys import FEW_PARTITIONS

from .base import PlannedOp
from .context import Outcome, RunContext
from .entities import KEYS
from .jobs import JobLedger, JobsInHalves, JobsWithoutHandOver, JobsWorkload, ReentrantLedger
from .singletons import Ledger

PAUSE_S = 0.5


class PartitionedLedger(JobLedger):
    """A ledger in a partition."""

    partitioned = True


class PartitionedWithoutHandOver(JobsWithoutHandOver, PartitionedLedger):
    """See the base classes."""


class PartitionedInHalves(JobsInHalves, PartitionedLedger):
    """See the base classes."""


class PartitionedReentrant(ReentrantLedger, PartitionedLedger):
    """See the base classes."""


class PartitionedWorkload(JobsWorkload):
    """The workload that the module docstring describes."""

    name = "partitioned"
    doc = "as jobs, but with singletons that share partitions, and are paused and resumed"
    ledger: ClassVar[type[Ledger]] = PartitionedLedger
    keys: ClassVar[tuple[str, ...]] = KEYS[:3]
    others: ClassVar[Mapping[str, type[Ledger]]] = {
        "ledger/1": PartitionedReentrant,
        "ledger/2": PartitionedWithoutHandOver,
        "ledger/3": PartitionedInHalves,
    }
    _settling = False

    def choose(self, stream: Stream) -> None:
        super().choose(stream)
        partitioned = stream.choice((True, FEW_PARTITIONS))
        for kind in self._kinds.values():
            if kind.partitioned:
                kind.partitioned = partitioned

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        return tuple(
            replace(op, f="pause", value=None) if stream.chance(0.01) else op
            for op in super().plan(stream, nodes, time_s, rate)
        )

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        if op.f != "pause":
            return await super().act(context, node, process, op)
        singletons = context.node(node).singletons

        async def pause() -> Outcome:
            try:
                await singletons.pause(op.key)
            except SingletonError as error:  # the singleton does not exist yet
                return "fail", {"error": type(error).__name__}
            await context.sleep(PAUSE_S)
            await singletons.resume(op.key)
            return "ok", None

        return await context.operation(process, "pause", op.key, None, pause)

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        """After the heal, this also resumes a ledger whose `resume` has failed."""
        ref = await node.singleton(Name(self._kinds[key], key), timeout_s=timeout_s)
        if self._settling and (status := node.singletons.status_of(key)) is not None and status.paused:
            await node.singletons.resume(key, timeout_s=timeout_s)
        return ref

    def owned_as(self, node: Node, key: str) -> object:
        status = node.singletons.status_of(key)
        return key if status is None else status.partition

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str]) -> None:
        self._settling = True
        await super()._probe(context, node, keys)
