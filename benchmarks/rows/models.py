"""What a larger model and a large `Table` cost a write, on PostgreSQL."""

import asyncio
import random
from collections.abc import Awaitable, Callable
from functools import partial

from pydantic import BaseModel, Field

import quorate
from benchmarks.bank import MANY, Bank, Clients
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site, spread
from benchmarks.worker import LIMIT_S, Host, for_each

from . import writes

ITEMS = 10
FILLED_TOGETHER = 100  # rows in one message


class Item(BaseModel):
    name: str
    count: int = 0


class Items(BaseModel):
    items: list[Item] = Field(default_factory=lambda: [Item(name=f"item {one}") for one in range(ITEMS)])


class Cart(quorate.Durable[Items], name="cart"):
    def add(self, place: int) -> int:
        item = self.state.items[place]
        item.count += 1
        return item.count

    def read(self) -> int:
        return sum(item.count for item in self.state.items)


class Counts(BaseModel):
    rows: quorate.Table[int, int]


class Stock(quorate.Durable[Counts], name="stock"):
    def fill(self, first: int, end: int) -> None:
        for row in range(first, end):
            self.state.rows[row] = 0

    def add(self, row: int) -> int:
        self.state.rows[row] += 1
        return self.state.rows[row]

    def read(self) -> int:
        return sum(self.state.rows.values())


async def open_carts(host: Host, own: list[int]) -> None:
    host.kept["bank"] = bank = Bank(
        read=lambda key: host.node.entity(Cart, key).within(LIMIT_S).call(Cart.read),
        add=lambda key: host.node.entity(Cart, key).call(Cart.add, random.randrange(ITEMS)),
    )
    await asyncio.gather(*map(bank.read, own))


async def open_stocks(host: Host, own: list[int], rows: int) -> None:
    async def fill(key: int) -> None:
        stock = host.node.entity(Stock, key).within(LIMIT_S)
        for first in range(0, rows, FILLED_TOGETHER):
            await stock.call(Stock.fill, first, min(rows, first + FILLED_TOGETHER))

    async def read(key: int) -> int:
        async with reading:  # several sums in one turn would block a node's loop
            return await host.node.entity(Stock, key).within(LIMIT_S).call(Stock.read)

    reading = asyncio.Lock()
    await for_each(fill, own, 2)
    host.kept["bank"] = Bank(
        read, lambda key: host.node.entity(Stock, key).call(Stock.add, random.randrange(rows))
    )


async def _writers(site: Site, prepare: Callable[..., Awaitable[None]], *args: int) -> Round:
    nodes = await writes.without_voters(site, await postgres.start(site), [writes.Account, Cart, Stock])
    await asyncio.gather(*(node.run(prepare, own, *args) for node, own in spread(nodes, MANY.clients)))
    return Clients(site, nodes, MANY)


async def _stocks(site: Site, rows: int) -> Round:
    return await _writers(site, open_stocks, site.size.of(rows))


def rows() -> list[Row]:
    return [
        Row(
            "model-writes",
            [Figure("PostgreSQL: writes to a model with ten items, 64 clients", "/s", Target(least=0.8))],
            "As `postgres-writes`. Each call changes one of ten pydantic models in a list.",
            partial(_writers, prepare=open_carts),
            {"two fields": partial(writes.on_postgres, load=MANY)},
        ),
        Row(
            "table-writes",
            [Figure("PostgreSQL: writes to a `Table` of 10,000 rows, 64 clients", "/s", Target(least=0.9))],
            "As `postgres-writes`. Each entity has a `Table[int, int]`, and each call changes a random row.",
            partial(_stocks, rows=10_000),
            {"1,000 rows": partial(_stocks, rows=1_000)},
        ),
    ]
