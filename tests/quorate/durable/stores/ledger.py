"""The class whose states are in `9c7a5bea/`. It imports only `quorate`, so that the release could run `fill`."""

from dataclasses import dataclass

import quorate


@dataclass
class LedgerState:
    accounts: quorate.Table[str, int]


class Ledger(quorate.Durable[LedgerState], name="ledger"):
    def put(self, **rows):
        for account, amount in rows.items():
            self.state.accounts[account] = amount

    def move(self, source, target):
        accounts = self.state.accounts
        accounts[source], accounts[target] = 0, accounts[target] + accounts[source]

    def read(self):
        return dict(self.state.accounts)


async def ledgers(node):
    return [
        await node.singleton(quorate.Name(Ledger, "main")),
        node.entity(Ledger, "ada"),
        node.entity(Ledger, 7),
    ]


async def fill(node):
    for ledger in await ledgers(node):
        await ledger.call(Ledger.put, a=100, b=0, c=0)
        await ledger.call(Ledger.move, "a", "b")
