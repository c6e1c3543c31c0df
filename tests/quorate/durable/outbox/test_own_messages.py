"""Messages that outlive their sender's deletion, and methods that take their time."""

import asyncio
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

import quorate
from quorate.durable.outbox import attempts, control, delivery
from quorate.jepsen_like import Simulation, simulate


@dataclass
class Count:
    value: int = 0


class Mailer(quorate.Singleton):
    def __init__(self, provider):
        self.provider = provider

    @quorate.reentrant
    async def hang_once(self, number):
        self.provider.got.append(number)
        if len(self.provider.got) == 1:
            await asyncio.Event().wait()


class Order(quorate.Durable[Count]):
    def __init__(self, provider):
        self.provider = provider

    def send(self, method):
        self.state.value = 5
        quorate.Ref.of(self).after_save(getattr(Order, method))

    def mail(self, number):
        self.node.entity(Mailer, 1).after_save(Mailer.hang_once, number)

    def _charge(self):
        if self.provider.is_down:
            raise OSError
        self.provider.got.append(quorate.delivery_key())

    @quorate.reentrant
    async def charge_and_save(self):
        self._charge()
        async with quorate.transaction(last=True):
            self.state.value += 1

    @quorate.reentrant
    async def charge_and_call(self):
        self._charge()
        await quorate.Ref.of(self).call(Order.add)

    async def charge_and_cancel(self):
        self._charge()
        await self.cancel_reminder("add")

    def remind(self):
        self.set_reminder(self.add, after_s=15)

    def add(self):
        self.state.value += 1
        return self.state.value

    def start_task(self):
        async def work():
            await asyncio.sleep(1)
            async with quorate.transaction():
                self.state.value += 1

        self.task = asyncio.create_task(work())

    async def poll(self):
        await asyncio.wait([self.task], timeout=2)


def on_a_node(steps):
    async def main():
        provider = SimpleNamespace(is_down=True, got=[])
        exports = [quorate.factory(kind, provider) for kind in (Order, Mailer)]
        async with Simulation(seed=1, nodes=1, store="sql", exports=exports) as sim:
            node = sim.node("n1")
            await sim.start("n1", steps(node.entity(Order, 1), node.entities(Order), provider))

    simulate(main)


@pytest.mark.parametrize("method", ["charge_and_save", "charge_and_call"])
def test_a_message_of_a_deleted_entity_saves_nothing_and_keeps_its_key_for_a_retry(method):
    async def steps(order, orders, provider):
        await order.call(Order.send, method)
        await orders.delete(1)
        provider.is_down = False
        await asyncio.sleep(15)
        (key,) = provider.got
        assert await orders.show(1) is None
        await control.retry(order)
        await asyncio.sleep(10)
        assert provider.got == [key, key] and not await control.unsent(order)
        assert await order.call(Order.add) == 2

    on_a_node(steps)


def test_a_message_of_a_deleted_entity_cancels_no_reminder_of_its_next_life():
    async def steps(order, orders, provider):
        await order.call(Order.send, "charge_and_cancel")
        await orders.delete(1)
        await order.call(Order.remind)
        provider.is_down = False
        await asyncio.sleep(20)
        assert provider.got and await order.call(Order.add) == 2

    on_a_node(steps)


def test_a_singleton_whose_method_hangs_gets_the_message_again(monkeypatch):
    for side in attempts, delivery:
        monkeypatch.setattr(side, "MAX_TIMEOUT_S", 40)

    async def steps(order, _, provider):
        for number in (1, 2):
            await order.call(Order.mail, number)
        await asyncio.sleep(120)
        assert provider.got == [1, 1, 2]

    on_a_node(steps)


def test_a_block_outlasts_a_message_that_waits_for_its_task_with_a_timeout():
    async def steps(order, *_):
        await order.call(Order.start_task)
        await order.call(Order.poll)
        assert await order.call(Order.add) == 2

    on_a_node(steps)
