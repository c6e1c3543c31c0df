"""Finds the bug in `bank.py`. Run `pytest test_bank.py` in this directory; `docs/testing.md` explains the output."""

from bank import BANK, Bank

import quorate


async def deposit(node, payment):
    bank = await node.singleton(BANK)
    return await bank.call(Bank.deposit, payment, 10)


async def balance(node):
    bank = await node.singleton(BANK)
    return await bank.call(Bank.balance)


@quorate.sim_test(seeds=10, nodes=3, faults="all", exports=[Bank], shrink_s=3)
async def test_each_payment_counts_once(clients, nemesis):
    await clients.repeat(lambda: clients.call(deposit, clients.random.below(50)))
    await nemesis.heal_all()
    for payment in range(50):
        await clients.insist(deposit, payment)
    assert await clients.insist(balance) == 500
