"""The method of the link benchmark: its payloads, its rounds, and how each figure is taken."""

import asyncio
import math
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol, TypeVar

T = TypeVar("T")

MIB = 1024 * 1024
SMALL_BYTES = 64
BATCH = 1_000  # small messages that a sender sends before it yields
IN_FLIGHT = 200
PING_S = 0.001  # between two pings
WARM_UP = 0.2  # the length of the first round, which is discarded, relative to the others


class Figure(StrEnum):
    CALL = "call"
    ONE_WAY = "one-way"
    IN_FLIGHT = "in-flight"
    BULK = "bulk"
    PING = "ping"


@dataclass(frozen=True, slots=True)
class Plan:
    """What to measure. A round has a fixed duration, so a slow system takes as long as a fast one."""

    figures: Sequence[str] = tuple(Figure)
    rounds: int = 3
    round_s: float = 1.2
    large_mib: int = 64  # of each message that competes with the pings
    profile: str | None = None  # a folder for the profiles of both OS processes


class Client(Protocol):
    """The sending side of a system, connected to a server in another OS process."""

    def call(self, payload: bytes) -> Awaitable[object]:
        """Send the payload to a server, which replies with it."""
        ...

    async def stream(self, payload: bytes, more: Callable[[], bool]) -> int:
        """Send one-way messages until `more()` is false. Wait until the receiver reports their number, and return it.

        Small messages are sent in batches of `BATCH`. At least one batch or one large message is sent.
        """
        ...

    def spawn(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        """Run `work` as a process, or as a task if the system has no processes."""
        ...


def percentile(values: Sequence[float], share: float) -> float:
    return sorted(values)[math.ceil(share * len(values)) - 1]


async def measure(client: Client, plan: Plan) -> dict[str, list[float]]:
    """Return the value of each figure in each round."""
    small, mebibyte, large = os.urandom(SMALL_BYTES), os.urandom(MIB), os.urandom(plan.large_mib * MIB)
    methods: dict[str, Callable[[float], Awaitable[float]]] = {
        Figure.CALL: lambda seconds: call_us(client, small, seconds),
        Figure.ONE_WAY: lambda seconds: messages_per_s(client, small, seconds),
        Figure.IN_FLIGHT: lambda seconds: calls_per_s(client, small, seconds),
        Figure.BULK: lambda seconds: megabytes_per_s(client, mebibyte, seconds),
        Figure.PING: lambda seconds: ping_ms(client, small, large, seconds),
    }
    figures: dict[str, list[float]] = {}
    for name in plan.figures:
        await methods[name](WARM_UP * plan.round_s)
        figures[name] = [await methods[name](plan.round_s) for _ in range(plan.rounds)]
    return figures


async def call_us(client: Client, payload: bytes, seconds: float) -> float:
    """Return the median latency of calls in sequence."""
    return 1e6 * percentile(await client.spawn(lambda: _latencies(client, payload, seconds)), 0.5)


async def calls_per_s(client: Client, payload: bytes, seconds: float) -> float:
    began = time.perf_counter()
    callers = [client.spawn(lambda: _latencies(client, payload, seconds)) for _ in range(IN_FLIGHT)]
    return sum(map(len, await asyncio.gather(*callers))) / (time.perf_counter() - began)


async def messages_per_s(client: Client, payload: bytes, seconds: float) -> float:
    began = time.perf_counter()
    received = await client.stream(payload, lambda: time.perf_counter() < began + seconds)
    return received / (time.perf_counter() - began)


async def megabytes_per_s(client: Client, payload: bytes, seconds: float) -> float:
    return await messages_per_s(client, payload, seconds) * len(payload) / 1e6


async def ping_ms(client: Client, small: bytes, large: bytes, seconds: float) -> float:
    """Return the p99 of paced calls during a stream of large messages.

    This is a closed loop: a call starts after the previous reply, and its latency counts from its start.
    """
    pings = asyncio.ensure_future(client.spawn(lambda: _latencies(client, small, seconds, paced=True)))
    await client.stream(large, lambda: not pings.done())
    return 1e3 * percentile(await pings, 0.99)


async def _latencies(client: Client, payload: bytes, seconds: float, *, paced: bool = False) -> list[float]:
    call, now = client.call, time.perf_counter
    latencies: list[float] = []
    deadline = now() + seconds
    while True:
        began = now()
        await call(payload)
        ended = now()
        latencies.append(ended - began)
        if ended >= deadline:
            return latencies
        if paced:
            await asyncio.sleep(PING_S)
