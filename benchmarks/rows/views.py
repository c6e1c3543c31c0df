"""Queries on the views of `quorate states views`."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from statistics import median
from typing import Any

import asyncpg

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site
from benchmarks.worker import COOKIE, LIMIT_S, Host

ENTITIES, FEWER = 100_000, 10_000
CALLERS, LOOKUPS = 128, 100


@dataclass
class Placed:
    customer: int = 0
    cents: int = 0
    status: str = ""
    seats: list[str] = field(default_factory=list)


class Order(quorate.Durable[Placed], name="orders"):
    def place(self, number: int) -> None:
        self.state = Placed(number % 100, number, "paid", [f"S{number}"])


async def fill(host: Host, count: int) -> None:
    numbers = iter(range(count))

    async def caller() -> None:
        for number in numbers:
            await host.node.entity(Order, f"o{number}").within(LIMIT_S).call(Order.place, number)

    await asyncio.gather(*(caller() for _ in range(CALLERS)))


async def _output(site: Site, *arguments: object) -> str:
    child = await site.python("-m", "quorate", *arguments)
    printed, _ = await child.process.communicate()
    if child.process.returncode:
        raise child.failure("failed")
    return printed.decode()


async def _orders(site: Site, count: int = ENTITIES) -> tuple[str, Any]:
    """Returns the name of the node, and a connection to its database."""
    url = await postgres.start(site)
    node = await site.node([Order], store=url)
    await node.run(fill, site.size.of(count))
    database = await asyncpg.connect(url)
    site.stack.push_async_callback(database.close)
    await database.execute(await _output(site, "states", "views", f"{__name__}:Order") + "ANALYZE")
    return node.name, database


async def _sum(site: Site, *, exported: bool) -> Callable[[], Awaitable[float]]:
    node, database = await site.shared(_orders)
    count, cookie = site.size.of(ENTITIES), site.folder() / "cookie"
    cookie.touch(0o600)
    cookie.write_text(COOKIE)

    async def one_round() -> float:
        began = time.perf_counter()
        if exported:
            text = await _output(
                site, "entities", "orders", "--export", "--node", node, "--cookie-file", cookie
            )
            total = sum(json.loads(line)["state"]["cents"] for line in text.splitlines())
        else:
            total = await database.fetchval("SELECT sum(cents) FROM orders")
        assert total == sum(range(count))
        return count / (time.perf_counter() - began)

    return one_round


async def _queries(site: Site, *, peer: bool = False) -> Round:
    summed = await _sum(site, exported=peer)
    _, database = await (_orders(site, FEWER) if peer else site.shared(_orders))

    async def lookup_ms(number: int) -> float:
        began = time.perf_counter()
        row = await database.fetchrow("SELECT * FROM orders WHERE key_hash = quorate_hash($1)", f"o{number}")
        assert row["cents"] == number
        return 1000 * (time.perf_counter() - began)

    async def one_round() -> list[float]:
        return [await summed(), median([await lookup_ms(number) for number in range(site.size.of(LOOKUPS))])]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "view-queries",
            [
                Figure("sum over a field in a view", "entities/s", Target(least=10)),
                Figure("one entity in a view", "ms", Target(most=2)),
            ],
            f"PostgreSQL sums one of four fields of {ENTITIES:,} entities, and selects one entity by `key_hash`, with no added index. "
            f"The peer sums the lines of `quorate entities --export`, and selects among {FEWER:,} entities.",
            _queries,
            {f"export, or among {FEWER:,}": partial(_queries, peer=True)},
            rounds=1,
        )
    ]
