"""The writer for `test_gaining_a_model.py`. It runs on release 0.7.0, whose `Durable` needs no model."""

import asyncio
import sys
from collections import deque

from carts import ODD, RECENT, ROWS, TAGS, VALUES, Item, Size, carts, serve

import quorate


class Cart(quorate.Durable, name="cart"):
    state_types = (Item, Size)
    idle_after_s = 1

    async def fill(self, recent: deque[Item] = RECENT):
        self.state.update(values=VALUES, best=Item("best"), size=Size.SMALL, recent=recent, tags=TAGS)
        self.state["rows"], self.state["prices"] = ROWS, {"tea": 3}
        await self.set_reminder(self.ring, Item("daily"), after_s=86400, name="daily")
        await self.set_reminder(self.ring, Item("often"), every_s=1, name="often")
        for number in range(3):
            quorate.Ref.of(self).after_save(Cart.receive, Item(str(number)))

    def add(self):
        self.state["count"] = self.state.get("count", 0) + 1
        return Item(str(self.state["count"]))

    def ring(self, item):
        pass

    def receive(self, item):
        raise quorate.Retry("it stays in the outbox")


class Odd(quorate.Durable, name="odd"):
    state_types = (Item, Size)

    def fill(self):
        self.state.update(ODD)


class FormerTill(quorate.Singleton[int], name="till"):
    def take_over(self, state):
        pass

    async def put(self, cents):
        await self.checkpoint(cents)


class Till(quorate.Durable, name="till"):
    def take_over(self, state):
        self.add(state or 0)

    def add(self, cents):
        self.state["cents"] = self.state.get("cents", 0) + cents


async def make_checkpoints(node):
    for key in ("copied", "not copied"):
        await node.entity(FormerTill, key).within(60).call(FormerTill.put, 100)


async def fill(node):
    for cart in await carts(node, Cart):
        await cart.call(Cart.fill)
        await cart.once("first").call(Cart.add)
        await cart.call(Cart.add)
    for odd in await carts(node, Odd):
        await odd.call(Odd.fill)
    await node.entity(Till, "copied").within(60).call(Till.add, 1)


exports = [FormerTill] if "former" in sys.argv else [Cart, Odd, Till]
asyncio.run(serve(exports, {"make checkpoints": make_checkpoints, "fill": fill}))
