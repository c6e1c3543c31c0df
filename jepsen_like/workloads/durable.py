"""The durable workload: that of the singletons, with ledgers that keep their ids in a stored state and set reminders.

Two ledgers are singletons, and the others entities of one partition. An id counts only when its reminder has run. So at the end,
a lost write and a lost reminder both show as a lost id.
"""

from typing import ClassVar

from quorate.core import Ref, reentrant
from quorate.node import Node
from quorate.registry import Durable, SingletonStatus

from .entities import KEYS, EntityLedger
from .singletons import Ledger, SingletonsWorkload

SINGLETONS = ("ledger/0", "ledger/1")
LOOK_S = 0.1


class DurableLedger(EntityLedger, Durable):
    """A ledger that makes no checkpoints."""

    def take_over(self, state: list[int] | None) -> None:
        places = dict(self.state["places"])
        super().take_over(sorted(places, key=places.__getitem__))

    def hand_over(self) -> list[int]:
        return []

    async def keep(self, ids: list[int]) -> None:
        await self.set_reminder(self.confirm, ids[-1], after_s=ids[-1] % 4, name=str(ids[-1]))
        self.state["places"][ids[-1]] = len(ids)

    def confirm(self, id_: int) -> None:
        self._tell(f"reminder of {id_}")
        self.state["confirmed"][id_] = True

    @reentrant
    async def read(self) -> list[int]:  # type: ignore[override]  # callers see no difference
        while await self.list_reminders():
            await self.context.sleep(LOOK_S)
        return [id_ for id_ in self._ids if id_ in self.state["confirmed"]]


class DurableWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "durable"
    doc = "as singletons and entities, but with stored states and reminders"
    ledger: ClassVar[type[Ledger]] = DurableLedger
    keys: ClassVar[tuple[str, ...]] = (*SINGLETONS, *KEYS[:3])

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        return (
            await super().find(node, key, timeout_s) if key in SINGLETONS else node.entity(self._ledger, key)
        )

    def owned_as(self, node: Node, key: str) -> object:
        return key if key in SINGLETONS else node.singletons.partition_of(self._ledger, key)

    def statuses(self, node: Node) -> list[SingletonStatus]:
        return [*node.singletons.status(), *node.singletons.partitions()]
