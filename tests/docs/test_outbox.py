"""The shop of `docs/outbox.md` mails each order, although the mail server fails, and one address is bad."""

from dataclasses import dataclass

import quorate
from quorate.jepsen_like import Simulation, simulate

from .pages import DOCS, blocks


class BadAddress(Exception):
    pass


@dataclass
class Order:
    id: int


@dataclass
class Orders:
    orders: quorate.Table[int, Order]


def test_each_mail_is_repeated_with_its_own_key():
    attempts = []

    async def send_mail(order, idempotency_key):
        if order.id < 0:
            raise BadAddress
        attempts.append((order.id, idempotency_key))
        if len(attempts) % 2:
            raise OSError("the mail server is down")

    names = globals() | {"send_mail": send_mail}
    (code,) = blocks((DOCS / "outbox.md").read_text().split("## A mail\n")[1], "python")
    exec(code, names)  # noqa: S102 -- our own text
    shop = names["Shop"]

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[shop]) as sim:
            for number in range(-1, 3):
                await sim.node("n1").entity(shop, "tea").call(shop.order, Order(number))
            await sim.run_for(10)

    simulate(main)
    assert [number for number, _ in attempts] == [0, 0, 1, 1, 2, 2]
    assert attempts[::2] == attempts[1::2]
    assert len({key for _, key in attempts}) == 3
