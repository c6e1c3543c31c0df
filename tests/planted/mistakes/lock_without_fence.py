"""The holder of a lock passes its fence when it reads, but not when it writes."""

from contextlib import suppress

import quorate
from quorate.jepsen_like import FencedTable, Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch

EXPORTS = ()
TABLE = FencedTable()


async def restock(node: quorate.Node, amount: int) -> None:
    with suppress(quorate.NameTaken, PermissionError):
        async with node.registry.lock("stock", wait_s=5) as claim:
            stock = await TABLE.aread("stock", "tea", fence=claim.fence) or 0
            await TABLE.awrite("stock", "tea", stock + amount, fence=claim.fence if Switch.mended else None)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    await clients.repeat(lambda: clients.call(restock, clients.random.below(100)))
