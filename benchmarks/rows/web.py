"""What a node costs the web worker in which it runs."""

import asyncio
from dataclasses import dataclass
from functools import partial

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Child, Site
from benchmarks.worker import LIMIT_S, for_each

REQUESTS, ENTITIES = 1_000, 30_000
AT_A_TURN = 10  # requests; a few collections happen in them
CLIENTS = 64


@dataclass
class Visits:
    visits: int = 0


class Visitor(quorate.Durable[Visits], name="visitor"):
    idle_after_s = None

    def come(self) -> None:
        self.state.visits = 1


def start_visitors(count: int) -> None:
    from quorate.django import cluster

    async def come(key: int) -> None:
        await cluster.entity(Visitor, key).within(LIMIT_S).acall(Visitor.come)

    cluster.ready()
    asyncio.run(for_each(come, range(count), CLIENTS))


async def _worker(site: Site, *entities: int) -> Child:
    return await site.python("-m", "benchmarks.web_app", site.folder() / "db", *entities)


async def _beside_plain(site: Site, entities: int) -> Round:
    workers = [await _worker(site, min(entities, site.size.of(entities))), await _worker(site)]

    async def figures() -> list[float]:
        before_mb = [(await one.ask(0))[1] for one in workers]
        most_mb, took_s = list(before_mb), [0.0, 0.0]
        for turn in range(site.size.of(REQUESTS // AT_A_TURN)):
            for side in (turn % 2, 1 - turn % 2):
                seconds, mb = await workers[side].ask(AT_A_TURN)
                took_s[side] += seconds
                most_mb[side] = max(most_mb[side], mb)
        more_mb = (most_mb[0] - before_mb[0]) - (most_mb[1] - before_mb[1])
        return [100 * more_mb / before_mb[0] if entities else more_mb, 100 * took_s[1] / took_s[0]]

    return figures


def _row(name: str, title: str, entities: int, unit: str, most: float, method: str) -> Row:
    figures = [
        Figure(f"{title}: growth, beyond that without Quorate", unit, Target(most=most, absolute=True)),
        Figure(f"{title}: requests a second, of those without Quorate", "%", Target(least=97, absolute=True)),
    ]
    return Row(name, figures, method, partial(_beside_plain, entities=entities), rounds=1)


def rows() -> list[Row]:
    return [
        _row(
            "web-worker",
            "A web worker",
            0,
            "MB",
            20,
            "Two Django sites on SQLite, one of them with `quorate.django`. Each has its WSGI application called "
            f"{REQUESTS:,} times, and the view loads 2,000 rows with `prefetch_related`. They take turns after {AT_A_TURN} requests, "
            "so that a change in the machine's speed affects both.",
        ),
        _row(
            "web-entities",
            f"A web worker with {ENTITIES:,} running entities",
            ENTITIES,
            "%",
            30,
            "As `web-worker`. The growth is a share of the worker's memory before its first request.",
        ),
    ]
