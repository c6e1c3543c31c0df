"""Bugs in the outbox, a context manager each, and for each a probe that returns whether the library is right."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from types import SimpleNamespace
from unittest.mock import patch

from quorate.core import CallError, reentrant
from quorate.durable import Durable, transaction
from quorate.durable.outbox.receiver import MarkedDelivery, Receiver
from quorate.durable.outbox.sender import Sender


def sent_before_the_commit():
    """A message counts as saved as soon as it is added."""
    add = Sender.add

    def hasty(self, *args):
        with patch.object(type(self._journal), "after_commit", lambda _, then: then()):
            add(self, *args)

    return patch.object(Sender, "add", hasty)


def receiver_forgets_at_a_start():
    """A receiver ignores the marks that it has loaded."""
    start, mark = Receiver.__init__, Receiver._mark

    def starting(self, *args):
        start(self, *args)
        self.loaded = {mark(self, stream) for stream in self._unasked}

    def forgetting(self, stream):
        return None if (found := mark(self, stream)) in self.loaded else found

    return patch.multiple(Receiver, __init__=starting, _mark=forgetting)


def outbox_without_a_hint():
    """The outbox does not tell the agenda of its messages."""
    start = Sender.__init__
    deaf = SimpleNamespace(watch=lambda *_: None, need=lambda *_: None)

    def starting(self, journal, post, _agenda, *args, **options):
        start(self, journal, post, deaf, *args, **options)

    return patch.object(Sender, "__init__", starting)


def mark_after_the_last_block():
    """A last block commits without a mark, which follows when the method returns."""

    def unmarked(self):
        self.message.before_write = None

    return patch.object(MarkedDelivery, "complete", unmarked)


@dataclass
class AccountState:
    credits: int = 0


class Account(Durable[AccountState]):
    async def pay(self, paying_s, crediting_s):
        self.node.entity(type(self), "b").after_save(type(self).credit, crediting_s)
        await asyncio.sleep(paying_s)

    async def credit(self, crediting_s):
        await asyncio.sleep(crediting_s)
        self.state.credits = self.credits() + 1

    def credits(self):
        return self.state.credits


@dataclass
class Credits:
    count: int = 0


class LingeringAccount(Durable[Credits]):
    """Its `credit` goes on after its commit."""

    pay = Account.pay

    @reentrant
    async def credit(self, crediting_s):
        async with transaction(last=True):
            self.state.count += 1
        await asyncio.sleep(crediting_s)

    def credits(self):
        return self.state.count


def _credits_after_a_kill(paying_s, crediting_s, kind=Account):
    """The node dies 0.2 s after a payment has begun. Nobody calls the sender afterwards."""
    from quorate.jepsen_like import Simulation, simulate

    async def call(sim, key, within_s, *args):
        return await sim.node("n1").entity(kind, key).within(within_s).call(*args)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[kind]) as sim:
            for key in "ab":
                await sim.start("n1", call(sim, key, 30, kind.credits))
            with suppress(CallError):
                await sim.start("n1", call(sim, "a", 0.1, kind.pay, paying_s, crediting_s))
            await sim.run_for(0.1)
            sim.kill("n1")
            sim.restart("n1")
            await sim.run_for(10)
            return await sim.start("n1", call(sim, "b", 30, kind.credits))

    return simulate(main)


def an_unsaved_message_has_no_effect():
    return _credits_after_a_kill(1, 0) == 0


def a_repeated_message_has_one_effect():
    return _credits_after_a_kill(0, 0) == 1


def a_last_block_has_one_effect():
    return _credits_after_a_kill(0, 1, LingeringAccount) == 1


def a_sender_is_started_for_its_message():
    return _credits_after_a_kill(0, 1) == 1
