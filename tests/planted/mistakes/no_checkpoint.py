"""A counter of tickets has `reconcile`, so it replies before its save, and it makes no checkpoint."""

import quorate
from quorate.jepsen_like import Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch


class Tickets(quorate.Singleton[int]):
    def take_over(self, state: int | None) -> None:
        self.last = state or 0

    def hand_over(self) -> int:
        return self.last

    def reconcile(self, parked: quorate.Parked[int]) -> None:
        self.last = max(self.last, parked.state)

    async def draw(self) -> int:
        self.last += 1
        if Switch.mended:
            await self.checkpoint()
        return self.last


EXPORTS = [Tickets]


async def draw(node: quorate.Node) -> int:
    tickets = await node.singleton(quorate.Name(Tickets, "tickets"))
    return await tickets.call(Tickets.draw)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    drawn = []

    async def step() -> None:
        done = await clients.call(draw)
        if done.type == "ok":
            drawn.append(done.value)

    await clients.repeat(step)
    assert sorted(drawn) == sorted(set(drawn))
