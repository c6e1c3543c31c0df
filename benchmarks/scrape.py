"""The cost of one scrape of the metrics, on a node that owns no singletons, and on one that owns 10,000.

A thread scrapes and formats the metrics, as `prometheus_client.start_http_server` does. Times are processor times, so
that other programs on the machine matter little. The longest visit is the longest that the scrape occupies the loop.
"""

import asyncio
import logging
from collections.abc import Callable
from time import process_time, thread_time
from typing import TypeVar

from prometheus_client import CollectorRegistry, generate_latest

import quorate
from quorate.metrics import NodeCollector

from .table import Row, measured

SINGLETONS = 10_000
CALLERS = 100
ROUNDS = 9

T = TypeVar("T")


class Idle(quorate.Singleton[None]):
    def ping(self) -> None:
        pass


class Timed(NodeCollector):
    """Records the processor time of each visit to the event loop."""

    visits_s: list[float]

    def _on_loop(self, read: Callable[[], T]) -> T:
        def timed() -> T:
            began = thread_time()
            found = read()
            self.visits_s.append(thread_time() - began)
            return found

        return super()._on_loop(timed)


async def _scrapes(node: quorate.Node, case: str, *, per_singleton: bool) -> list[Row]:
    registry = CollectorRegistry()
    total, on_loop, longest, text = [], [], [], b""
    with Timed(node, registry, per_singleton=per_singleton) as collector:
        for _ in range(ROUNDS):
            collector.visits_s, began = [], process_time()
            text = await asyncio.to_thread(generate_latest, registry)
            total.append(1000 * (process_time() - began))
            on_loop.append(1000 * sum(collector.visits_s))
            longest.append(1000 * max(collector.visits_s))
    return [
        measured("a scrape: processor time", case, "ms", total, f"{len(text):,} bytes"),
        measured("a scrape: of that, on the event loop", case, "ms", on_loop),
        measured("a scrape: longest visit to the event loop", case, "ms", longest),
    ]


async def _measure(count: int) -> list[Row]:
    async with quorate.Node(
        "a@127.0.0.1", cookie="only for a benchmark", exports=[Idle], preset="wan"
    ) as node:
        await node.ready()
        rows = await _scrapes(node, "no singletons", per_singleton=False)

        async def start(first: int) -> None:
            for number in range(first, count, CALLERS):
                idle = await node.singleton(quorate.Name(Idle, f"account/{number}"), timeout_s=60.0)
                await idle.within(60.0).call(Idle.ping)

        await asyncio.gather(*map(start, range(CALLERS)))
        rows += await _scrapes(node, f"{count:,} singletons", per_singleton=False)
        return rows + await _scrapes(node, f"{count:,} singletons, with names", per_singleton=True)


def run(count: int = SINGLETONS) -> list[Row]:
    logging.disable(logging.WARNING)  # about that many singletons
    try:
        return quorate.run(_measure(count))
    finally:
        logging.disable(logging.NOTSET)
