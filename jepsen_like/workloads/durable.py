"""The durable workload: that of the singletons, with ledgers that keep their ids in a stored state and set reminders.

Some ledgers are singletons, and the others entities. An id counts only when its reminder has run. So at the end, a lost write and a
lost reminder both show as a lost id. One ledger makes its changes in `run`. One has a job that enters each of its times, and none
may be missing.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from typing import ClassVar

from quorate.core import Ref, reentrant
from quorate.durable import Durable, Table, commit, transaction
from quorate.durable.objects.runtime import DurableRuntime
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import SingletonStatus, every
from quorate.registry.objects.runtime import runtime_of

from .context import RunContext
from .entities import KEYS, EntityWithoutHandOver
from .lulls import SLEEPER
from .singletons import MIDWAY_S, Ledger, SingletonsWorkload

SINGLETONS = ("ledger/0", "ledger/1", "ledger/3")
LOOK_S = 0.1
PERIOD_S = 1


@dataclass
class Entries:
    """The place of each id, the ids whose reminder has run, and the times of the job."""

    places: Table[int, int]
    confirmed: Table[int, bool]
    times: Table[int, bool]


class DurableLedger(EntityWithoutHandOver, Durable[Entries]):
    """A ledger that makes no checkpoints. Like `LedgerInHalves`, it enters the negative of an id first."""

    def take_over(self, state: list[int] | None) -> None:
        places = dict(self.state.places)
        super().take_over(sorted(places, key=places.__getitem__))

    async def keep(self, ids: list[int]) -> None:
        await self._remind(ids[-1])
        self.state.places[-ids[-1]] = len(ids)
        await self.context.sleep(MIDWAY_S)
        self.state.places[ids[-1]] = self.state.places.pop(-ids[-1])

    async def confirm(self, id_: int) -> None:
        """Commits its successor before it makes its change, so it may be interrupted in between."""
        await self.set_reminder(self.look_back, id_, after_s=0, name=str(id_))
        await commit()
        await self.context.sleep(MIDWAY_S)
        self.state.confirmed[id_] = True

    def look_back(self, id_: int) -> None:
        self._tell(f"reminder of {id_}")

    @reentrant
    async def read(self) -> list[int]:  # type: ignore[override]  # callers see no difference
        while await self._has_reminders_to_run():
            await self.context.sleep(LOOK_S)
        return [id_ for id_ in self._ids if id_ < 0 or id_ in self.state.confirmed]

    async def _has_reminders_to_run(self) -> bool:
        """`list_reminders` would leave out an interrupted `confirm` that has set its successor, although it is repeated."""
        runtime = runtime_of(self)
        assert isinstance(runtime, DurableRuntime)
        return any(not one.given_up for one in await runtime.state_reminders().all())

    async def _remind(self, id_: int) -> None:
        await self.set_reminder(self.confirm, id_, after_s=id_ % 4, name=str(id_))


class LedgerThatRuns(DurableLedger):
    """Its calls leave their changes to `run`."""

    def __init__(self) -> None:
        super().__init__()
        self._asked: asyncio.Queue[list[int]] = asyncio.Queue()
        self._in_turn = asyncio.Lock()

    @reentrant
    async def enter(self, id_: int) -> int:
        """Any other method would keep the turn from `run`."""
        async with self._in_turn:
            return await super().enter(id_)

    async def keep(self, ids: list[int]) -> None:
        self._asked.put_nowait(ids)
        await self._asked.join()

    async def run(self) -> None:
        while True:
            ids = await self._asked.get()
            async with transaction():
                await self._remind(ids[-1])
                self.state.places[ids[-1]] = len(ids)
            self._asked.task_done()


class LedgerWithAJob(DurableLedger):
    """Its job enters each of its times."""

    @every(PERIOD_S, missed="all")
    async def bill(self, at: datetime) -> None:
        async with transaction():
            self.state.times[round(at.timestamp())] = True

    @reentrant
    async def read(self) -> list[int]:  # type: ignore[override]  # callers see no difference
        self.context.note("world", "times", str(self.name), sorted(self.state.times))
        return await super().read()


class DurableWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "durable"
    doc = "as singletons and entities, but with stored states and reminders"
    moves_states = True
    has_bursts = True
    ledger: ClassVar[type[Ledger]] = DurableLedger
    keys: ClassVar[tuple[str, ...]] = ("ledger/0", *KEYS[:3], SLEEPER)
    others: ClassVar[Mapping[str, type[Ledger]]] = {"ledger/1": LedgerThatRuns, "ledger/3": LedgerWithAJob}

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        if key in SINGLETONS:
            return await super().find(node, key, timeout_s)
        return node.entity(self._kinds[key], key)

    def owned_as(self, node: Node, key: str) -> object:
        return key if key in SINGLETONS else node.singletons.partition_of(self._kinds[key], key)

    def statuses(self, node: Node) -> list[SingletonStatus]:
        return [*node.singletons.status(), *node.singletons.partitions()]

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        last = {op.key: op.value for op in context.history.notes("times")}
        problems = [
            f"{key}: the change of the job's run for the time {earlier + PERIOD_S} is lost"
            for key, times in last.items()
            for earlier, later in pairwise(times)
            if later != earlier + PERIOD_S
        ]
        runs = sum(map(len, last.values()))
        return [*verdicts, judge("jobs", problems, runs, f"{runs:,} runs of a job are in its state")], windows
