"""Gives a node's registry its way to `quorate/durable/`, without loading that."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from quorate import lazy
from quorate.registry.singletons.parts import Parts
lazy from quorate.durable.hosting.node_storage import NodeStorage
lazy from quorate.durable.models.copies import detached


@dataclass(frozen=True, slots=True)
class DurableFloor:
    """The `UpperFloor`. `storage` makes the node's stored state. A simulated node has no threads."""

    storage: "Callable[[Parts], NodeStorage]"
    has_threads: bool

    async def load(self) -> None:
        if self.has_threads:
            await asyncio.to_thread(lazy.load, lazy.STORED_STATE)

    def detached(self, value: Any) -> Any:
        return detached(value)
