"""Gives a node's registry its way to `quorate/durable/`, without loading that."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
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
            loader = ThreadPoolExecutor(1, "quorate-loader")  # the program's own executor may be full
            loading = loader.submit(lazy.load, lazy.STORED_STATE)
            loader.shutdown(wait=False)
            await asyncio.wrap_future(loading)

    def detached(self, value: Any) -> Any:
        return detached(value)
