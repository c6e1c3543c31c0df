"""The fault of an event loop that the application keeps busy.

A pause or a slow processor delays a node once, or a little. A busy web worker delays each of its steps by a whole turn, and its
store then works ahead of the loop (`core/host/hurry.py`). Simulated connections cannot be read ahead, so a simulated node
loses its session at shorter turns than a real one.
"""

import asyncio
from contextlib import suppress
from typing import ClassVar

from quorate.jepsen_like.simulation import NodeDied, NodeIsDown
from quorate.jepsen_like.simulation.loop import TURN_S, current_group

from .injector import LOOK_S, FaultInjector


class BusyLoop(FaultInjector):
    """Blocks the loops of nodes once in each turn, also after their restarts. The evidence is the number of those turns."""

    needs: ClassVar[str] = "loop"

    def inject(self) -> None:
        self._over = False
        self._tasks = [asyncio.create_task(self._load_each_boot(name)) for name in self.nodes]

    def observe(self) -> None:
        self.possible = self.evidence > 0  # only a process that is down or paused takes no turn
        self.detail = f"{self.evidence} long turns"

    def undo(self) -> None:
        self._over = True
        for task in self._tasks:
            task.cancel()

    async def _load_each_boot(self, name: str) -> None:
        while True:
            with suppress(NodeDied, NodeIsDown):
                await self.sim.start(name, self._load())
            await self.sim.run_for(LOOK_S)

    async def _load(self) -> None:
        group = current_group()
        assert group is not None
        while not self._over:
            self.sim.loop.occupy(group, max(TURN_S, self.fault.amount))
            self.evidence += 1
            await asyncio.sleep(0)
