"""A bank that credits each payment once, however often it is delivered. It has a bug, which `test_bank.py` finds."""

from dataclasses import dataclass, field

import quorate


@dataclass
class Books:
    balance: int = 0
    payments: list[int] = field(default_factory=list)  # those that were credited


class Bank(quorate.Singleton[Books]):
    def take_over(self, state: Books | None) -> None:
        quorate.sometimes(state is not None, "the bank continues from a checkpoint")
        self.books = state or Books()

    async def deposit(self, payment: int, amount: int) -> int:
        if payment in self.books.payments:
            quorate.reachable("a payment arrives twice")
            return self.books.balance
        books = Books(self.books.balance + amount, [*self.books.payments, payment])
        await self.checkpoint(Books(books.balance))  # the bug: it should be self.checkpoint(books)
        self.books = books
        return books.balance

    def balance(self) -> int:
        quorate.always(self.books.balance >= 0, "the balance is not negative")
        return self.books.balance


BANK = quorate.Name(Bank, "bank")
