"""A process that runs workloads for the harness, usually on a node. It also measures the turns of that node's loop.

Each line on the standard input is `module:function [args, kwargs]`. The answer is the function's result, as a line of JSON.
"""

import asyncio
import json
import pkgutil
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any
lazy from unittest.mock import patch

import psutil

import quorate

COOKIE = "only-for-the-benchmarks"
TICK_S, BUSY_TICK_S = 0.004, 0.001
LINE_BYTES = 1 << 24  # of a request or an answer
LIMIT_S = 120.0  # of an operation that prepares a row


class TurnMeter:
    """Bounds the longest turn of the running loop from above, by the processor time of its thread between two timers.

    A timer cannot fire during a turn, so the bound is never too low, and it is at most `tick_s` too high; on a busy loop, `BUSY_TICK_S`.
    The meter adds nothing to a message or a callback. Processor time leaves out that other processes had the core, and also that the thread was blocked.
    """

    def __init__(self, tick_s: float = TICK_S) -> None:
        self.longest_s = 0.0
        self._tick_s = tick_s
        self._loop = asyncio.get_running_loop()
        self.skip()
        self._tick()

    def skip(self) -> None:
        """Leave out the time since the last timer, because the harness has used it."""
        if asyncio.get_running_loop() is self._loop:
            self._used_s = time.thread_time()

    def _tick(self) -> None:
        before_s, self._used_s = self._used_s, time.thread_time()
        self.longest_s = max(self.longest_s, step_s := self._used_s - before_s)
        self._loop.call_later(BUSY_TICK_S if step_s > self._tick_s / 2 else self._tick_s, self._tick)


class Host:
    """The first argument of a workload. `kept` holds what one workload leaves for the next."""

    node: "quorate.Node"

    def __init__(self) -> None:
        self.kept: dict[str, Any] = {}
        self.meter: TurnMeter | None = None

    def skip_turn(self) -> None:
        if self.meter is not None:
            self.meter.skip()


async def encrypt_links(host: Host) -> None:
    """Let this process take each peer for one on another machine."""
    from quorate.core.authentication.route import EXPOSED  # earlier releases, which are peers, lack it

    patch("quorate.core.links.connection.route_of", return_value=EXPOSED).start()


async def open_node(host: Host, name: str, exports: list[str], options: dict[str, Any]) -> None:
    host.node = quorate.Node(name, cookie=COOKIE, exports=list(map(pkgutil.resolve_name, exports)), **options)
    await host.node.open()
    await host.node.ready()
    host.meter = TurnMeter()


async def leader(host: Host, members: int) -> str | None:
    """Return the leader, as soon as the node knows one, and so many members."""
    await until(lambda: len(host.node.members()) >= members and host.node.store.status().leader)
    return host.node.store.status().leader


async def longest_turn_ms(host: Host) -> float | None:
    await asyncio.sleep(2 * TICK_S)
    return 1000 * host.meter.longest_s if host.meter else None


async def resident_bytes(host: Host) -> int:
    return int(psutil.Process().memory_info().rss)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(LIMIT_S):
        while not condition():  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.01)


async def rate(clients: Iterable[Callable[[], Awaitable[object]]], seconds: float) -> float:
    """Return the operations per second of concurrent clients. Each repeats its operation when the last one has ended."""
    now, done = time.perf_counter, 0
    began = now()

    async def repeat(operation: Callable[[], Awaitable[object]]) -> None:
        nonlocal done
        while True:
            await operation()
            done += 1
            if now() >= began + seconds:
                return

    await asyncio.gather(*map(repeat, clients))
    return done / (now() - began)


async def latencies_s(
    operation: Callable[[], Awaitable[object]], seconds: float, rest_s: float = 0
) -> list[float]:
    """Return the sorted times of operations in sequence."""
    now, found = time.perf_counter, []
    deadline = now() + seconds
    while True:
        began = now()
        await operation()
        ended = now()
        found.append(ended - began)
        if ended >= deadline:
            return sorted(found)
        if rest_s:
            await asyncio.sleep(rest_s)


async def median_us(operation: Callable[[], Awaitable[object]], seconds: float) -> float:
    found = await latencies_s(operation, seconds)
    return 1e6 * found[len(found) // 2]


async def for_each(
    operation: Callable[[int], Awaitable[object]], numbers: Iterable[int], clients: int
) -> None:
    """Run the operation for each number, so many at a time."""
    left = iter(numbers)

    async def client() -> None:
        for number in left:
            await operation(number)

    await asyncio.gather(*(client() for _ in range(clients)))


async def _serve() -> None:
    host, lines = Host(), asyncio.StreamReader(LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        path, arguments = line.decode().split(" ", 1)
        if path.partition(":")[0] not in sys.modules:  # an import would block the node's loop
            await asyncio.to_thread(pkgutil.resolve_name, path)
        work, (args, kwargs) = pkgutil.resolve_name(path), json.loads(arguments)
        print(json.dumps(await work(host, *args, **kwargs)), flush=True)


def main() -> None:
    quorate.run(_serve())
