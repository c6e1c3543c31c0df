"""A database that goes back in time keeps both halves of a transfer or neither, and what is due in it runs without a call."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.outbox import receiver
from quorate.registry.states.port import stale
from tests.registry.states.support import Database

pytestmark = pytest.mark.long
stores = pytest.mark.parametrize("store", ["tables", "separate"])
SETTLED_S = 25


@dataclass
class Purse:
    cents: int = 0


class Wallet(quorate.Durable[Purse], name="wallet"):
    def __init__(self, bank):
        self.bank = bank

    def pay(self, to, cents):
        self.state.cents -= cents
        self.node.entity(type(self), to).after_save(type(self).credit, cents)

    async def credit(self, cents):
        while self.name in self.bank.held:  # noqa: ASYNC110 -- simulated time
            await asyncio.sleep(0.05)
        self.state.cents += cents

    def add_later(self, cents, after_s):
        self.set_reminder(self.credit, cents, after_s=after_s)


class IdleWallet(Wallet, name="idle-wallet"):
    idle_after_s = 0.001


class AtomicDatabase(Database):
    async def save_since(self, owner, key, fence, changes, since):
        await self._reach()
        if (
            owner not in self.fences
            or self.fences[owner] < since
            or not self._write(owner, key, fence, changes)
        ):
            raise stale(self, fence)


class Bank:
    """`held` are the wallets whose credits wait."""

    def __init__(self, database, kind):
        self.database, self.kind, self.held = database, kind, set()

    async def call(self, key, method, *args):
        await self.sim.node("n1").entity(self.kind, key).within(30).call(getattr(self.kind, method), *args)

    async def dump(self):
        """Returns the function that restores it."""
        if self.database is not None:
            return self.database.snapshot()
        now, at = self.sim.clock.monotonic, self.sim.clock.monotonic()
        return lambda: self.sim.database.fail_over(lost_s=now() - at)

    async def settled(self, keys):
        """The stored balances. No entity is started for them."""
        await self.sim.run_for(SETTLED_S)
        self.held.update(keys)
        found = await asyncio.gather(*map(self.sim.node("n1").entities(self.kind).show, keys))
        return [one.state["cents"] for one in found]


def play(scene, store, kind=Wallet, database=Database, seed=1):
    async def main():
        bank = Bank(None if store == "tables" else database(), kind)
        exports = [quorate.factory(kind, bank)]
        async with Simulation(seed=seed, nodes=2, store="sql", exports=exports, start=False) as bank.sim:
            for name in bank.sim.names:
                bank.sim.configure(name, states=bank.database)
                bank.sim.restart(name)
            await asyncio.gather(*map(bank.sim.up, bank.sim.names))
            await bank.sim.run_for(2)
            await asyncio.gather(*(bank.call(key, "credit", 100) for key in "abcd"))
            await scene(bank)

    simulate(main)


@stores
def test_the_credit_of_a_lost_debit_is_not_stored(store):
    async def scene(bank):
        restore = await bank.dump()
        bank.held.add("b")
        await bank.call("a", "pay", "b", 30)
        await bank.sim.run_for(0.2)
        restore()
        bank.held.clear()
        assert await bank.settled("ab") == [100, 100]

    play(scene, store)


@stores
def test_a_lost_message_that_waits_in_a_mailbox_does_not_run(store):
    async def scene(bank):
        await bank.call("a", "pay", "b", 1)
        await bank.sim.run_for(0.2)
        restore = await bank.dump()
        bank.held.add("b")
        bank.sim.node("n1").entity(Wallet, "b").cast(Wallet.credit, 0)
        await bank.call("a", "pay", "b", 30)
        await bank.sim.run_for(0.2)
        restore()
        await bank.sim.run_for(5)
        bank.held.clear()
        assert await bank.settled("ab") == [99, 101]

    play(scene, store)


@pytest.mark.parametrize(("kind", "age_s"), [(Wallet, 0.3), (IdleWallet, 30)], ids=["running", "released"])
def test_restored_messages_and_reminders_run_without_a_call(kind, age_s):
    async def scene(bank):
        bank.held.add("b")
        await bank.call("a", "pay", "b", 30)
        await bank.call("c", "add_later", 5, 0.1)
        restore = await bank.dump()
        bank.held.clear()
        await bank.sim.run_for(age_s)
        restore()
        assert await bank.settled("abc") == [70, 130, 105]

    play(scene, "separate", kind)


@pytest.mark.parametrize("seed", [1, 2])
def test_the_sum_outlasts_many_short_losses(seed, monkeypatch):
    """Receivers forget their marks as soon as they may."""
    monkeypatch.setattr(receiver, "MARKS_LIMIT", 0)
    random = Random(seed)

    async def pay(bank, sender, to):
        with suppress(quorate.CallError):
            await bank.call(sender, "pay", to, random.randrange(1, 1000))

    async def scene(bank):
        for _ in range(40):
            paying = asyncio.gather(*(pay(bank, *random.sample("abcd", 2)) for _ in range(2)))
            await bank.sim.run_for(random.uniform(0, 0.02))
            restore = await bank.dump()
            await bank.sim.run_for(random.uniform(0, 0.005))
            restore()
            await paying
            await bank.sim.run_for(0.2)
        assert sum(await bank.settled("abcd")) == 400

    play(scene, "separate", database=AtomicDatabase, seed=seed)
