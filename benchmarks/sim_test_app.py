"""The manual's bank and its fault test with default settings, which the row `sim-test` gives to pytest."""

from dataclasses import dataclass

import quorate
from quorate.jepsen_like import Clients, Nemesis

PAYMENTS, AMOUNT = 50, 10


@dataclass(frozen=True)
class Books:
    balance: int = 0
    credited: frozenset[int] = frozenset()


class Bank(quorate.Singleton[Books], name="bank"):
    def take_over(self, state: Books | None) -> None:
        self.books = state or Books()

    async def deposit(self, payment: int) -> None:
        if payment not in self.books.credited:
            books = Books(self.books.balance + AMOUNT, self.books.credited | {payment})
            await self.checkpoint(books)
            self.books = books

    def balance(self) -> int:
        return self.books.balance


BANK = quorate.Name(Bank, "bank")


async def deposit(node: quorate.Node, payment: int) -> None:
    await (await node.singleton(BANK)).call(Bank.deposit, payment)


async def balance(node: quorate.Node) -> int:
    return await (await node.singleton(BANK)).call(Bank.balance)


@quorate.sim_test(exports=[Bank])
async def test_each_payment_counts_once(clients: Clients, nemesis: Nemesis) -> None:
    await clients.repeat(lambda: clients.call(deposit, clients.random.below(PAYMENTS)))
    await nemesis.heal_all()
    for payment in range(PAYMENTS):
        await clients.insist(deposit, payment)
    assert await clients.insist(balance) == PAYMENTS * AMOUNT
