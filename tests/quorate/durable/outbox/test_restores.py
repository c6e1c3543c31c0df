"""A database that goes back in time keeps both halves of a transfer or neither, and what is due in it runs without a call."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from random import Random

import pytest

import quorate
from quorate.durable.outbox import control, receiver
from quorate.durable.stores.checked import LOWEST, Adapted
from quorate.durable.stores.port import stale
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.durable.stores.support import Database

pytestmark = pytest.mark.long
stores = pytest.mark.parametrize("store", ["tables", "separate", "history", "files"])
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

    def pay_till(self, cents):
        self.node.entity(Till, "t").after_save(Till.take, cents)

    def pay_each(self, to, amounts):
        for cents in amounts:
            self.pay(to, cents)

    def pay_slowly(self, to, cents):
        self.state.cents -= cents
        to.after_save(Wallet.work, 40, cents)

    async def work(self, seconds, cents=0):
        await asyncio.sleep(seconds)
        self.state.cents += cents

    async def pull(self, source, cents, seconds=20):
        await self.node.entity(Wallet, source).call(Wallet.credit, -cents)
        await self.work(seconds, cents)

    @quorate.idempotent
    def fill(self, cents):
        self.state.cents = cents

    def add_later(self, cents, after_s):
        self.set_reminder(self.credit, cents, after_s=after_s)


class Till(quorate.Singleton, name="till"):
    def __init__(self, bank):
        self.bank = bank

    async def take(self, cents):
        await asyncio.sleep(1)
        self.bank.taken.append(cents)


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


class DatabaseWithHistory(Database):
    losses = 0

    def snapshot(self):
        go_back = super().snapshot()

        def restore():
            go_back()
            self.losses += 1

        return restore

    async def write_in(self, history, owner, key, fence, changes, since):
        await self._reach()
        follows = history == self.history() and self.fences.get(owner, LOWEST) >= since
        if not ((follows or since == LOWEST) and self._write(owner, key, fence, changes)):
            raise stale(self, fence)

    def history(self):
        return b"%6d" % self.losses


class DatabaseOnOlderFiles(DatabaseWithHistory):
    def history(self):
        return b"always"


class Client(Adapted):
    """Each node has its own, so one may know of a new history before the other."""

    def __init__(self, database):
        super().__init__(database)
        self.database = database

    async def fence(self, owner):
        last, self.history = await super().fence(owner), self.database.history()
        return last

    async def write(self, *write):
        await self.database.write_in(self.history, *write)


class Bank:
    """`held` are the wallets whose credits wait."""

    def __init__(self, database, kind):
        self.database, self.kind, self.held, self.taken = database, kind, set(), []

    async def call(self, key, method, *args):
        await self.sim.node("n1").entity(self.kind, key).within(30).call(getattr(self.kind, method), *args)

    async def show(self, key):
        return await self.sim.node("n1").entities(self.kind).show(key)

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
        found = await asyncio.gather(*map(self.show, keys))
        return [one.state["cents"] for one in found]


def play(scene, store, kind=Wallet, database=Database, seed=1):
    async def main():
        histories = {"history": DatabaseWithHistory(), "files": DatabaseOnOlderFiles()}
        bank = Bank({"tables": None, "separate": database(), **histories}[store], kind)
        exports = [quorate.factory(kind, bank), quorate.factory(Till, bank)]
        async with Simulation(seed=seed, nodes=2, store="sql", exports=exports, start=False) as bank.sim:
            for name in bank.sim.names:
                bank.sim.configure(
                    name, states=Client(bank.database) if store in histories else bank.database
                )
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


@pytest.mark.parametrize("store", ["tables", "separate"])
def test_a_restored_message_runs_again_in_a_class_without_state(store):
    async def scene(bank):
        await bank.call("a", "pay_till", 30)
        await bank.sim.run_for(0.5)
        restore = await bank.dump()
        await bank.sim.run_for(3)
        restore()
        await bank.sim.run_for(SETTLED_S)
        assert bank.taken == [30, 30]

    play(scene, store)


def test_a_known_loss_ends_the_claims_that_have_lost_nothing():
    async def scene(bank):
        restore = await bank.dump()
        bank.sim.node("n1").entity(Wallet, "a").cast(Wallet.pull, "b", 30)
        await bank.sim.run_for(1)
        restore()
        assert await bank.settled("ab") == [100, 100]

    play(scene, "separate")


def test_a_history_ends_all_claims_before_the_loss_is_known():
    async def scene(bank):
        restore = await bank.dump()
        bank.sim.node("n1").entity(Wallet, "a").cast(Wallet.pull, "b", 30, 0.2)
        await bank.sim.run_for(0.15)
        restore()
        assert await bank.settled("ab") == [100, 100]

    play(scene, "history")


@pytest.mark.parametrize("caller", ["n1", "n2"])
def test_a_refused_save_interrupts_its_call(caller):
    async def scene(bank):
        a, b = (bank.sim.node(caller).entity(Wallet, key) for key in "ab")
        (await bank.dump())()
        error, filled = await asyncio.gather(
            a.call(Wallet.credit, 1), b.call(Wallet.fill, 7), return_exceptions=True
        )
        assert {quorate.OutcomeUnknown, quorate.RemoteError} <= set(type(error).__mro__)
        assert error.type_name.endswith(".StaleFence") and filled is None
        assert await bank.settled("ab") == [100, 7]

    play(scene, "history")


def test_a_loss_that_is_found_again_ends_no_later_claim():
    async def scene(bank):
        restore = await bank.dump()
        await bank.call("b", "credit", 1)
        await bank.sim.run_for(5)
        restore()
        await bank.sim.run_for(11)
        await asyncio.gather(bank.call("a", "work", 7, 5), bank.call("b", "credit", 1))

    play(scene, "separate", IdleWallet)


def test_a_transfer_to_a_partition_that_the_dump_lacks_runs_after_the_named_command(caplog):
    async def scene(bank):
        await bank.call("a", "pay", "z", 30)
        restore = await bank.dump()
        await bank.sim.run_for(1)
        restore()
        await bank.sim.run_for(15)
        assert "If you have restored an older dump, run `quorate accept-states`" in caplog.text
        await bank.sim.node("n1").singletons.accept_state_store()
        assert await bank.settled("az") == [70, 30]

    play(scene, "separate")


def test_a_message_waits_in_the_mailbox_of_a_busy_receiver_only_once():
    async def work(bank):
        for _ in range(25):
            await bank.call("b", "work", 0.1)

    async def scene(bank):
        await bank.call("a", "pay", "b", 1)
        working = asyncio.gather(*(work(bank) for _ in range(5)))
        for _ in range(15):
            await bank.call("a", "pay", "b", 1)
            await bank.sim.run_for(0.7)
        assert (await bank.show("b")).state["cents"] == 116
        await working

    play(scene, "separate")


def test_waiting_messages_share_their_touches():
    async def scene(bank):
        bank.database.written.clear()
        await bank.call("a", "pay_each", "b", [1] * 50)
        await bank.sim.run_for(2)
        assert (await bank.show("b")).state["cents"] == 150 and len(bank.database.written) < 60

    play(scene, "separate")


def test_an_anchored_attempt_goes_on_while_its_sender_is_stopped():
    async def scene(bank):
        node, name = bank.sim.node("n1"), quorate.Name(IdleWallet, "paused")
        to = await node.singleton(name)
        await node.singletons.pause(name)
        await bank.call("a", "pay_slowly", to, 30)
        await bank.sim.run_for(35)
        assert not (await bank.show("a")).running
        await node.singletons.resume(name)
        await bank.sim.run_for(20)
        assert not (await bank.show("a")).running
        await bank.sim.run_for(30)
        assert await control.unsent(node.entity(IdleWallet, "a")) == []

    play(scene, "separate", IdleWallet)


@pytest.mark.parametrize(("store", "seed"), [("separate", 1), ("separate", 2), ("history", 2)])
def test_the_sum_outlasts_many_short_losses(store, seed, monkeypatch):
    """Receivers forget their marks as soon as they may. The seed is also the number of messages in a payment."""
    monkeypatch.setattr(receiver, "MARKS_LIMIT", 0)
    random = Random(seed)

    async def pay(bank, sender, to):
        with suppress(quorate.CallError):
            await bank.call(sender, "pay_each", to, random.sample(range(1, 1000), seed))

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

    play(scene, store, database=AtomicDatabase, seed=seed)
