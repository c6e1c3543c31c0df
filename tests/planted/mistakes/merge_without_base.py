"""`reconcile` adds the whole parked count, although its base is counted already."""

import quorate
from quorate.jepsen_like import Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch


class Visits(quorate.Singleton[int], name="visits"):
    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def reconcile(self, parked: quorate.Parked[int]) -> None:
        counted = (parked.base or 0) if Switch.mended else 0
        self.count += parked.state - counted

    async def import_old(self) -> None:
        self.count = 1000
        await self.checkpoint()

    def visit(self) -> int:
        self.count += 1
        return self.count


EXPORTS = [Visits]
VISITS = quorate.Name(Visits, "visits")


async def import_old(node: quorate.Node) -> None:
    visits = await node.singleton(VISITS)
    await visits.call(Visits.import_old)


async def visit(node: quorate.Node) -> int:
    visits = await node.singleton(VISITS)
    return await visits.call(Visits.visit)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    await clients.insist(import_old)
    await clients.repeat(lambda: clients.call(visit))
    assert await clients.insist(visit) < 2000
