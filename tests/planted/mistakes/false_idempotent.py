"""A method is marked `idempotent`, but each repeat has an effect."""

from dataclasses import dataclass, field
from itertools import count

import quorate
from quorate.jepsen_like import Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch


@dataclass
class Guests:
    numbers: list[int] = field(default_factory=list)


class Party(quorate.Durable[Guests], name="party"):
    @quorate.idempotent
    def invite(self, guest: int) -> list[int]:
        if not (Switch.mended and guest in self.state.numbers):
            self.state.numbers.append(guest)
        return self.state.numbers


EXPORTS = [Party]


async def invite(node: quorate.Node, guest: int) -> list[int]:
    return await node.entity(Party, "summer").call(Party.invite, guest)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    guests = count()
    await clients.repeat(lambda: clients.call(invite, next(guests)))
    invited = await clients.insist(invite, next(guests))
    assert sorted(invited) == sorted(set(invited))
