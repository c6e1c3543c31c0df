"""The shop of `docs/outbox.md` mails each order, although the mail server fails, and one address is bad."""

import asyncio
from dataclasses import dataclass

import pytest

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
    (code,) = blocks((DOCS / "outbox.md").read_text().split("## A mail\n")[1].split("\n## ")[0], "python")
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


@dataclass
class Charge:
    status: str = ""


def payment_with(charge_card):
    names = globals() | {"charge_card": charge_card}
    section = (DOCS / "outbox.md").read_text().split("## Call a provider")[1].split("\n## ")[0]
    (code,) = blocks(section, "python")
    exec(code + "\n    def status(self): return self.state.status", names)  # noqa: S102 -- our own text
    return names["Payment"]


@pytest.mark.parametrize(
    ("failures", "status"), [(2, "paid"), pytest.param(99, "unknown", marks=pytest.mark.long)]
)
def test_a_payment_is_retried_and_given_up(failures, status):
    async def charge_card(cents, idempotency_key):
        keys.append(idempotency_key)
        if len(keys) <= failures:
            raise OSError
        return "paid"

    keys, payment = [], payment_with(charge_card)
    with quorate.Sandbox(payment) as box:
        box.entity(payment, 1).call(payment.begin, 5)
        box.advance(5 * failures)
        assert box.entity(payment, 1).call(payment.status) == status
        assert keys == keys[:1] * min(failures + 1, 20)
        assert all("keeps trying" in line for line in box.problems(advice=True))


def test_a_kill_at_the_commit_of_a_payment_holds_up_no_later_one():
    async def charge_card(cents, idempotency_key):
        charged.append(cents)
        return await asyncio.sleep(1, "paid")

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[payment]) as sim:
            await sim.node("n1").entity(payment, 1).call(payment.begin, 5)
            await sim.run_for(0.8)
            with sim.database.trouble("lost-reply"):
                await sim.run_for(0.5)
                sim.kill("n1")
            sim.restart("n1")
            await (await sim.up("n1")).entity(payment, 1).within(30).call(payment.begin, 6)
            await sim.run_for(5)

    charged, payment = [], payment_with(charge_card)
    simulate(main)
    assert charged == [5, 6]
