"""The entities workload: that of the singletons, with ledgers that are entities.

Half of them have nothing to do between two calls, so they are stopped and started again many times in a run.
"""

from collections.abc import Mapping
from typing import ClassVar

from quorate.core import Ref
from quorate.node import Node
from quorate.registry import SingletonStatus

from .lulls import SLEEPER
from .singletons import Ledger, LedgerInHalves, LedgerWithoutHandOver, SingletonsWorkload

IDLE_S = 1.0
KEYS = ("ledger/106", "ledger/145", "ledger/254", "ledger/1")  # three of them are in the same partition


class EntityLedger(Ledger):
    """A ledger that is stopped when it is idle, unless its number is odd."""

    idle_after_s: ClassVar[float | None] = IDLE_S

    def take_over(self, state: list[int] | None) -> None:
        super().take_over(state)
        if int(str(self.name)[-1]) % 2 == 0:
            self._background.cancel()


class EntityWithoutHandOver(LedgerWithoutHandOver, EntityLedger):
    """See the base classes."""


class EntityInHalves(LedgerInHalves, EntityLedger):
    """See the base classes."""


class EntitiesWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "entities"
    doc = "as singletons, but with entities, which start with a message and stop when they are idle"
    moves_states = True
    has_bursts = True
    ledger: ClassVar[type[Ledger]] = EntityLedger
    keys: ClassVar[tuple[str, ...]] = (*KEYS, SLEEPER)
    others: ClassVar[Mapping[str, type[Ledger]]] = {
        "ledger/2": EntityWithoutHandOver,
        "ledger/3": EntityInHalves,
    }

    async def find(self, node: Node, key: str, timeout_s: float) -> Ref[Ledger]:
        return node.entity(self._kinds[key], key)

    def owned_as(self, node: Node, key: str) -> object:
        return node.singletons.partition_of(self._kinds[key], key)

    def statuses(self, node: Node) -> list[SingletonStatus]:
        return node.singletons.partitions()
