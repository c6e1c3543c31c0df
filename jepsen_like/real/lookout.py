"""Keeps asking the nodes of a real run who owns something, and what they have covered."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress

from quorate.jepsen_like.sightings import Sightings
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown

from .errors import CallFailed
from .layout import Layout
from .machine import Machine

LOOK_S = 0.5
PATIENCE_S = 2.0


class Lookout:
    """It asks the `machines` that it was told to `watch`."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self.sightings = Sightings()
        self._machines = machines
        self._nodes: dict[
            str, tuple[str, str]
        ] = {}  # by machine: the node of its objects, and that of its clients
        self._owners: set[str] = set()

    async def watch(self, name: str, layout: Layout) -> None:
        self._nodes[name] = layout.server(name), layout.full(name)
        while True:
            await asyncio.sleep(LOOK_S)
            await self._ask(name)

    async def refresh(self) -> None:
        """Ask all nodes now."""
        await asyncio.gather(*map(self._ask, self._nodes))

    def owners(self) -> list[str]:
        """Return the machines that owned an object or held a name when they last answered."""
        return sorted(self._owners)

    async def _ask(self, name: str) -> None:
        machine = self._machines[name]
        server, client = self._nodes[name]
        for start, counts in machine.last_counts.items():
            self.sightings.set_counts(server, start, counts)
        if machine.paused:
            return
        start = machine.boots
        with suppress(NodeDied, NodeIsDown, CallFailed, TimeoutError):
            async with asyncio.timeout(PATIENCE_S):
                seen = await machine.call("_sight", server)
            self.sightings.add_moves(seen["moves"])
            for node, counts in seen["counts"].items():
                self.sightings.set_counts(node, start, counts)
            if {server, client} & {*seen["owners"]}:
                self._owners.add(name)
            else:
                self._owners.discard(name)
