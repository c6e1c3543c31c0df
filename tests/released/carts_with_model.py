"""The reader for `test_gaining_a_model.py`: the classes of `carts_without_model.py`, after the upgrade step."""

import asyncio
from collections import deque
from dataclasses import dataclass, field
from typing import Any

from carts import RECENT, ROWS, TAGS, VALUES, Item, Size, carts, serve, until

import quorate


@dataclass
class Contents:
    rows: quorate.Table[Any, Item]
    prices: dict[str, int] = field(default_factory=dict)
    values: Any = None
    best: Item | None = None
    size: Size | None = None
    recent: deque[Item] = field(default_factory=deque)
    tags: frozenset[Item] = frozenset()
    count: int = 0
    rung: set[Item] = field(default_factory=set)
    received: list[Item] = field(default_factory=list)


class Cart(quorate.Durable[Contents], name="cart"):
    state_types = (Item, Size)  # for the reminders, the outbox and the kept replies

    def add(self):
        self.state.count += 1
        return Item(str(self.state.count))

    def ring(self, item):
        self.state.rung.add(item)

    def receive(self, item):
        self.state.received.append(item)

    def has_caught_up(self):
        return bool(self.state.rung) and len(self.state.received) >= 3

    async def read(self):
        return vars(self.state) | {"rows": dict(self.state.rows)}, sorted(await self.list_reminders())


@dataclass
class Renamed:
    by_day: quorate.Table[str, Item]
    last_run: int = 0
    class_: str = ""
    private: list[int] = field(default_factory=list)


class Odd(quorate.Durable[Renamed], name="odd"):
    state_version = 1

    def upgrade(self, old):
        names = {"last run": "last_run", "class": "class_", "_private": "private", "by-day": "by_day"}
        return {names[name]: value for name, value in old.state.items() if name != "by_day"}

    def read(self):
        return dict(self.state.by_day), self.state.last_run, self.state.class_, self.state.private


@dataclass
class Cents:
    cents: int = 0


class Till(quorate.Durable[Cents], name="till"):
    def take_over(self, state):
        self.state.cents += state or 0

    def read(self):
        return self.state.cents


async def meet(node):
    """Beside the old node, each object may run on either one."""
    for cart in await carts(node, Cart):
        assert await cart.once("first").call(Cart.add) == Item("1")


async def check(node):
    stored = Contents(ROWS, {"tea": 3}, VALUES, Item("best"), Size.SMALL, RECENT, TAGS, 2)
    stored.rung, stored.received = {Item("often")}, [Item(str(number)) for number in range(3)]
    await meet(node)
    for cart in await carts(node, Cart):
        await until(lambda cart=cart: cart.call(Cart.has_caught_up))
        found = await cart.call(Cart.read)
        assert found == (vars(stored), ["daily", "often"]), found
    for odd in await carts(node, Odd):
        assert await odd.call(Odd.read) == ({"monday": Item("tea")}, 5, "first", [1])
    for key, cents in {"copied": 101, "not copied": 100}.items():
        assert await node.entity(Till, key).within(60).call(Till.read) == cents


asyncio.run(serve([Cart, Odd, Till], {"meet": meet, "check": check}))
