"""A `Durable` with a model, on PostgreSQL: what the model, a large `Table` and the outbox cost."""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable
from functools import partial

from pydantic import BaseModel, Field

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import outbox, postgres
from benchmarks.site import Site, Worker, spread
from benchmarks.worker import LIMIT_S, Host, for_each, rate

from . import writes

CLIENTS = outbox.WALLETS
ITEMS = 10
FILLED_TOGETHER = 100  # rows in one message
LONGER = 5  # than a usual round, so that the wait for the last credits is a small part
LOOK_S = 0.005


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


class Counts(BaseModel):
    rows: quorate.Table[int, int]


class Stock(quorate.Durable[Counts], name="stock"):
    def fill(self, first: int, end: int) -> None:
        for row in range(first, end):
            self.state.rows[row] = 0

    def add(self, row: int) -> int:
        self.state.rows[row] += 1
        return self.state.rows[row]


class NoFunds(Exception):
    pass


class Purse(BaseModel):
    cents: int = outbox.FUNDS


class Wallet(quorate.Durable[Purse], name="wallet"):
    @quorate.raises(NoFunds)
    def pay(self, to: int, cents: int) -> None:
        self.state.cents -= cents
        self.node.entity(Wallet, to).after_save(Wallet.credit, cents)
        if self.state.cents < 0:
            raise NoFunds

    def credit(self, cents: int) -> None:
        self.state.cents += cents

    def balance(self) -> int:
        return self.state.cents


async def open_carts(host: Host, own: list[int]) -> None:
    def add(key: int) -> Awaitable[int]:
        return host.node.entity(Cart, key).call(Cart.add, random.randrange(ITEMS))

    await asyncio.gather(*(host.node.entity(Cart, key).within(LIMIT_S).call(Cart.add, 0) for key in own))
    host.kept["carts"] = [partial(add, key) for key in own]


async def open_stocks(host: Host, own: list[int], rows: int) -> None:
    async def fill(key: int) -> None:
        stock = host.node.entity(Stock, key).within(LIMIT_S)
        for first in range(0, rows, FILLED_TOGETHER):
            await stock.call(Stock.fill, first, min(rows, first + FILLED_TOGETHER))

    def add(key: int) -> Awaitable[int]:
        return host.node.entity(Stock, key).call(Stock.add, random.randrange(rows))

    keys = [CLIENTS * rows + one for one in own]
    await for_each(fill, keys, 2)
    host.kept[f"stocks of {rows}"] = [partial(add, key) for key in keys]


async def open_wallets(host: Host, own: list[int]) -> None:
    def pay(key: int) -> Awaitable[None]:
        return host.node.entity(Wallet, key).call(Wallet.pay, outbox.other_than(key), 1)

    async def total() -> int:
        wallets = [host.node.entity(Wallet, key).within(LIMIT_S) for key in range(CLIENTS)]
        return sum(await asyncio.gather(*(wallet.call(Wallet.balance) for wallet in wallets)))

    await total()
    host.kept.update(clients=[partial(pay, key) for key in own], total=total)


async def repeat(host: Host, clients: str, seconds: float) -> float:
    return await rate(host.kept[clients], seconds)


async def count_payments(host: Host, seconds: float) -> int:
    done = 0

    async def counted(pay: Callable[[], Awaitable[object]]) -> None:
        nonlocal done
        await pay()
        done += 1

    await rate([partial(counted, pay) for pay in host.kept["clients"]], seconds)
    return done


async def await_credits(host: Host) -> None:
    """Wait until the wallets have all the money again."""
    async with asyncio.timeout(LIMIT_S):
        while await host.kept["total"]() != CLIENTS * outbox.FUNDS:  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(LOOK_S)


async def _cluster(site: Site) -> list[Worker]:
    return await writes.without_voters(site, postgres.start, [writes.Account, Cart, Stock, Wallet])


async def _one_at_a_time(site: Site) -> asyncio.Lock:
    """The systems of a row are set up concurrently, but a worker takes one request at a time."""
    return asyncio.Lock()


async def _opened(site: Site, prepare: Callable[..., Awaitable[None]], *args: int) -> list[Worker]:
    nodes = await site.shared(_cluster)
    async with await site.shared(_one_at_a_time):
        await asyncio.gather(*(node.run(prepare, own, *args) for node, own in spread(nodes, CLIENTS)))
    return nodes


def _writers(site: Site, nodes: list[Worker], clients: str) -> Round:
    async def total() -> float:
        return sum(await asyncio.gather(*(node.run(repeat, clients, site.size.round_s) for node in nodes)))

    return total


async def _carts(site: Site) -> Round:
    return _writers(site, await _opened(site, open_carts), "carts")


async def _accounts(site: Site) -> Round:
    return writes.writers(site, await site.shared(_cluster), CLIENTS)


async def _stocks(site: Site, rows: int) -> Round:
    rows = site.size.of(rows)
    return _writers(site, await _opened(site, open_stocks, rows), f"stocks of {rows}")


async def _transfer_rate(site: Site, workers: list[Worker]) -> float:
    began = time.perf_counter()
    counts = await asyncio.gather(*(one.run(count_payments, LONGER * site.size.round_s) for one in workers))
    await workers[0].run(await_credits)
    return sum(counts) / (time.perf_counter() - began)


async def _transfers(site: Site) -> Round:
    return partial(_transfer_rate, site, await _opened(site, open_wallets))


async def _transfers_by_hand(site: Site) -> Round:
    url = await site.shared(postgres.start)
    await postgres.execute(url, outbox.TABLES)
    relay, *workers = [await site.worker() for _ in range(4)]
    for one, own in spread(workers, CLIENTS):
        await one.run(outbox.connect, url, own)

    async def relayed() -> float:
        await postgres.execute(url, "VACUUM outbox, wallets")
        await relay.run(outbox.start_relay, url)
        found = await _transfer_rate(site, workers)
        await relay.run(outbox.stop_relay)
        return found

    return relayed


def rows() -> list[Row]:
    return [
        Row(
            "model-writes",
            [Figure("PostgreSQL: writes to a model with ten items, 64 clients", "/s", Target(least=0.8))],
            "As `postgres-writes`. Each call changes one of ten pydantic models in a list. The peer is the class of that row, whose "
            "state is one number, on the same nodes.",
            _carts,
            {"without a model": _accounts},
        ),
        Row(
            "table-writes",
            [Figure("PostgreSQL: writes to a `Table` of 10,000 rows, 64 clients", "/s", Target(least=0.9))],
            "As `postgres-writes`. Each entity has a `Table[int, int]`, and each call changes a random row. The peer's entities "
            "run on the same nodes.",
            partial(_stocks, rows=10_000),
            {"1,000 rows": partial(_stocks, rows=1_000)},
        ),
        Row(
            "transfers",
            [Figure("PostgreSQL: transfers until the credit is saved, 64 clients", "/s", Target(least=1))],
            "As `postgres-writes`. Each client pays from its own wallet to a random other one by `after_save`, and goes on when the "
            "debit is saved. A round ends when all credits are saved. The peer is [an outbox table](../benchmarks/peers/outbox.py) with "
            f"asyncpg: one statement for each debit, and a relay process that credits up to {outbox.BATCH:,} transfers in one statement.",
            _transfers,
            {"outbox table": _transfers_by_hand},
        ),
    ]
