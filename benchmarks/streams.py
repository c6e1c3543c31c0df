"""Streamed replies between two processes, beside `cast` and `call`: `python -m benchmarks streams`.

The server runs on one of three voters, and this process reads. The things that are compared take turns. For a short run:
`python -m benchmarks.streams 10`, which divides the counts by 10.
"""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from importlib import import_module
from typing import Any

from rich.console import Console

import quorate

from .singletons import LIMIT_S, cluster
from .table import Row, measured, median, show

MODULE = "benchmarks.streams"
ROUNDS = 5
ITEMS = 100_000  # in each round
FIRSTS = 1000  # streams and calls in each round
REST_S = 0.001  # after each of them, so that its end is not counted for the next one
TOKEN = "token"


class Source(quorate.Singleton[None], name="source"):
    heard = 0

    async def tokens(self, count: int) -> AsyncIterator[str]:
        for _ in range(count):
            yield TOKEN

    async def token(self) -> str:
        return TOKEN

    def hear(self, token: str) -> None:
        self.heard += 1


class PlainSource(quorate.GenServer):
    heard = 0
    tokens, token, hear = Source.tokens, Source.token, Source.hear


async def streamed(ref: quorate.Ref[Any], count: int) -> float:
    """Items a second."""
    began = time.perf_counter()
    async for _ in ref.stream(Source.tokens, count):
        pass
    return count / (time.perf_counter() - began)


async def cast(ref: quorate.Ref[Any], count: int) -> float:
    began = time.perf_counter()
    for number in range(count):
        ref.cast(Source.hear, TOKEN)
        if not number % 1000:
            await asyncio.sleep(0)
    await ref.call(Source.token)
    return count / (time.perf_counter() - began)


async def first_item(ref: quorate.Ref[Any]) -> float:
    """Microseconds."""
    began = time.perf_counter()
    stream = ref.stream(Source.tokens, 10)
    await anext(stream)
    took_s = time.perf_counter() - began
    async for _ in stream:
        pass
    return took_s * 1e6


async def call(ref: quorate.Ref[Any]) -> float:
    began = time.perf_counter()
    await ref.call(Source.token)
    return (time.perf_counter() - began) * 1e6


async def by_turns(
    systems: dict[str, Callable[[], Awaitable[float]]], turns: int, rest_s: float
) -> dict[str, list[float]]:
    """For each round, the median of so many turns. A first round warms up."""
    rounds: dict[str, list[float]] = {system: [] for system in systems}
    for _ in range(1 + ROUNDS):
        figures: dict[str, list[float]] = {system: [] for system in systems}
        for _ in range(turns):
            for system, measure in systems.items():
                figures[system].append(await measure())
                await asyncio.sleep(rest_s)
        for system, some in figures.items():
            rounds[system].append(median(some))
    return {system: some[1:] for system, some in rounds.items()}


async def rows(share: int) -> list[Row]:
    found = []
    async with cluster(f"--export={MODULE}:Source", f"--export={MODULE}:PlainSource") as made:
        node, count = made.node, ITEMS // share
        node.export(PlainSource)
        refs: dict[str, quorate.Ref[Any]] = {
            "a server": await node.start_on(made.voters[0], PlainSource),
            "an entity": node.entity(Source, "source"),
        }
        for what, one in refs.items():
            ref = one.within(LIMIT_S)
            await ref.call(Source.token)
            rates = await by_turns(
                {"quorate": partial(streamed, ref, count), "cast": partial(cast, ref, count)}, 1, 0
            )
            found += [
                measured(f"small items from {what}", system, "/s", some) for system, some in rates.items()
            ]
            times = await by_turns(
                {"quorate": partial(first_item, ref), "call": partial(call, ref)}, FIRSTS // share, REST_S
            )
            found += [
                measured(f"the first item from {what}", system, "µs", some) for system, some in times.items()
            ]
    return found


def run(share: int = 1) -> list[Row]:
    return quorate.run(rows(share)) or []


if __name__ == "__main__":  # imported again, so that the classes have the names that the other nodes know
    show(import_module(MODULE).run(*map(int, sys.argv[1:2])), Console())
