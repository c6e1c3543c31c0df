"""The crowd workload: the registry workload with thousands of additional names, session keys and singletons.

At the start each node puts `KEYS` keys under its session and registers `NAMES` names. `SINGLETONS` singletons run in the
cluster. So when a node dies, the other nodes have much to clean up, which takes simulated time (`simulation/costs.py`).
The invariants are those of the registry workload. In addition, no node may hold its event loop for so long that others
miss its heartbeats (the verdict `turns`).
"""

import asyncio

from quorate.consensus import Put
from quorate.registry import Claim, Name, Singleton

from .context import RunContext
from .registry import RegistryWorkload, Seat

KEYS = 15_000
BATCH = 100
CONCURRENT = 25  # batches. One at a time, each could cause a snapshot of all keys
NAMES = 20
SINGLETONS = 40
PREFIX = "crowd/"


class Idler(Singleton[int]):
    """A singleton that does nothing."""

    def hello(self) -> str:
        """Return a constant."""
        return "hello"


class CrowdWorkload(RegistryWorkload):
    """The workload that the module docstring describes."""

    name = "crowd"
    doc = "the registry workload among thousands of names, keys and singletons"
    exports = (*RegistryWorkload.exports, Idler)
    simulated_only = True

    async def begin(self, context: RunContext) -> None:
        await super().begin(context)
        sim = context.sim
        await asyncio.gather(*(context.on(name, self._fill) for name in sim.names))
        node = sim.node(sim.names[0])
        for first in range(0, SINGLETONS, 20):
            names = [Name(Idler, f"{PREFIX}{number}") for number in range(first, first + 20)]
            await asyncio.gather(*(node.singleton(name) for name in names))

    async def _fill(self, context: RunContext, name: str) -> None:
        """Put keys under the node's session and register names. No fault has been injected yet."""
        node = context.node(name)
        await node.ready()
        session = node.store.session.id
        assert session, "keys without a session would outlive their node"
        puts = [Put(f"{PREFIX}{name}/{key}".encode(), b"", session) for key in range(KEYS)]
        batches = [puts[first : first + BATCH] for first in range(0, KEYS, BATCH)]
        for first in range(0, len(batches), CONCURRENT):
            await asyncio.gather(
                *(node.store.txn([], batch) for batch in batches[first : first + CONCURRENT])
            )
        for number in range(NAMES):
            pid = self._spawn(context, self._seats[name])
            await node.registry.register(f"{PREFIX}{name}/{number}", pid)

    def _sees(self, context: RunContext, seat: Seat, claim: Claim) -> None:
        if not str(claim.name).startswith(PREFIX):
            super()._sees(context, seat, claim)
