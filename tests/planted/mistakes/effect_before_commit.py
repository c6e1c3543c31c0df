"""A method ships a parcel before its order is saved, and not from the outbox."""

import asyncio
from dataclasses import dataclass, field
from itertools import count

import quorate
from quorate.jepsen_like import Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch

SHIPPED: set[int] = set()


@dataclass
class Orders:
    numbers: list[int] = field(default_factory=list)


class Depot(quorate.Durable[Orders]):
    async def order(self, number: int) -> None:
        self.state.numbers.append(number)
        if Switch.mended:
            quorate.Ref.of(self).after_save(Depot.ship, number)
        else:
            await self.ship(number)

    async def ship(self, number: int) -> None:
        SHIPPED.add(number)
        await asyncio.sleep(0.03)

    def orders(self) -> list[int]:
        return self.state.numbers


EXPORTS = [Depot]


async def order(node: quorate.Node, number: int) -> None:
    await node.entity(Depot, "north").call(Depot.order, number)


async def orders(node: quorate.Node) -> list[int]:
    return await node.entity(Depot, "north").call(Depot.orders)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    SHIPPED.clear()
    numbers = count()
    await clients.repeat(lambda: clients.call(order, next(numbers)))
    assert SHIPPED.issubset(await clients.insist(orders))
