"""The side of a `Registry` that faces the rest of the library."""

from collections.abc import Callable
from dataclasses import dataclass

from quorate.consensus import Store
from quorate.core import BackgroundTasks
from quorate.core.values.codec import Codec
from quorate.registry.groups.groups import Groups
from quorate.registry.groups.replicator import Replicator

from .available import AvailableNames
from .claim import ClaimCounts
from .name_ref import NameRouter
from .registration import Scope
from .singleton_names import SingletonNames
from .strong import StrongNames


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class RegistryLowLevel[R]:
    """`node.registry.lowlevel`: what the node and its monitoring need, and applications do not. All namespaces share it.

    `in_namespace(name)` returns the `Registry` of a namespace, whose type is `R`.
    """

    store: Store
    codec: Codec
    strong: StrongNames
    available: AvailableNames
    singletons: SingletonNames
    router: NameRouter
    groups: Groups
    replicator: Replicator
    tasks: BackgroundTasks
    in_namespace: Callable[[str], R]

    def lost_count(self) -> int:
        """For the harness: how many strong claims this node has lost."""
        return self.strong.lost_count

    def claim_counts(self) -> dict[Scope, ClaimCounts]:
        """For metrics: this node's claims in all namespaces, with its locks. It examines none of them."""
        return {"strong": self.strong.claim_counts(), "available": self.available.claim_counts()}

    def row_count(self) -> int:
        """How many memberships and available names this node keeps, its own and copies."""
        return self.replicator.own.size() + sum(rows.size() for rows in self.replicator.copies())

    async def close(self) -> None:
        """Stop the registry. Its claims end now; strong names disappear with the session, the others with the links."""
        await self.router.close()
        self.strong.close()
        self.singletons.close()
        self.available.close()
        self.groups.close()
        await self.replicator.far.finish()
        self.replicator.close()
        await self.tasks.close()
