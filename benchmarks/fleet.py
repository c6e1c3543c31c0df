"""Three workers that are killed, stopped and replaced, and a node that owns nothing and calls them meanwhile."""

import asyncio
import itertools
import pkgutil
import sys
import time
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, Literal

from quorate import Node, QuorateError
from quorate.registry.records.keys import PARTITIONS, encode_name, partition_of
lazy from quorate.durable.stores import replica

from .harness import Figure, Target
from .peers import postgres
from .site import Site, Size, Worker, free_ports
from .worker import COOKIE, LIMIT_S, Host, TurnMeter, leader, longest_turn_ms, resident_bytes, until

WORKERS = 3
DRAIN_S = 10.0  # as in `quorate.start`
CLIENTS = 128  # that prepare a row
FEWEST_PARTITIONS = 16
NONE = Target(most=0, absolute=True)

StoreName = Literal["postgres", "sqlite", "voters"]
Call = Callable[[], Awaitable[object]]


def partitions_at(size: Size) -> int:
    return max(FEWEST_PARTITIONS, size.of(PARTITIONS))


def keys_by_partition(partitions: int, count: int) -> list[list[int]]:
    """Return `count` keys, spread evenly over the first partitions."""
    found: list[list[int]] = [[] for _ in range(partitions)]
    room = {number: len(range(number, count, partitions)) for number in range(min(partitions, count))}
    keys = itertools.count()
    while room:
        key = next(keys)
        if (number := partition_of("", encode_name(key)).number) in room:
            found[number].append(key)
            if len(found[number]) == room[number]:
                del room[number]
    return found[:count]


async def join(host: Host, exports: str, count: int, options: dict[str, Any]) -> tuple[str, float]:
    """Returns the node's name, and the processor time until it was ready."""
    kinds, began = pkgutil.resolve_name(exports)[:count], time.process_time()
    host.node = Node(exports=kinds, **options)
    await host.node.open()
    host.meter = TurnMeter()
    await host.node.ready(timeout_s=LIMIT_S)
    return host.node.name, time.process_time() - began


async def await_health(host: Host) -> None:
    try:
        await until(lambda: host.node.health().ready)
    except TimeoutError:
        raise RuntimeError(f"{host.node.name} is not ready: {host.node.health().why}") from None


async def leave(host: Host) -> float:
    began = time.perf_counter()
    await host.node.drain(DRAIN_S)
    host.kept["losses"] = host.node.store.session.losses
    await host.node.close()
    return time.perf_counter() - began


async def lost_sessions(host: Host) -> int:
    return int(host.kept["losses"]) if "losses" in host.kept else host.node.store.session.losses


async def forget_turns(host: Host) -> None:
    assert host.meter is not None
    host.meter.skip()
    host.meter.longest_s = 0.0


async def begin_calls(host: Host, per_s: float) -> None:
    """Make the calls of `host.kept["calls"]` in turn, without waiting for their replies."""
    calls: Sequence[Call] = host.kept["calls"]
    times_s, errors, ended = list[float](), Counter[str](), asyncio.Event()

    async def make(call: Call, due: float) -> None:
        try:
            await call()
        except QuorateError as error:
            errors[type(error).__name__] += 1
        times_s.append(time.monotonic() - due)

    async def offer() -> tuple[Counter[str], float]:
        due, left = time.monotonic(), itertools.cycle(calls)
        async with asyncio.TaskGroup() as group:
            while not (times_s and ended.is_set()):
                group.create_task(make(next(left), due))
                due += 1 / per_s
                await asyncio.sleep(due - time.monotonic())
        return errors, max(times_s)

    host.kept.update(offer=asyncio.create_task(offer()), ended=ended)


async def end_calls(host: Host) -> tuple[dict[str, int], float]:
    host.kept["ended"].set()
    found: tuple[dict[str, int], float] = await host.kept["offer"]
    return found


class Fleet:
    """The nodes export the first `count` classes of the list that `exports` names, as `module:name`."""

    caller: Worker

    def __init__(self, site: Site, store: StoreName, exports: str, count: int = 1) -> None:
        self.workers: list[Worker] = []
        self._site, self._store, self._exports = site, store, (exports, count)
        self._folder = site.folder()
        self.postgres_url = ""
        self._voters = [f"voter{port}@127.0.0.1:{port}" for port in free_ports(WORKERS)]
        self._losses, self._turn_ms = 0, 0.0

    async def prepare(self) -> None:
        """Start the database. Call this in a row's setup, where a missing program has to show."""
        if self._store == "postgres":
            self.postgres_url = await postgres.start(self._site)

    async def start(self) -> None:
        self.workers = [one for one, _ in await asyncio.gather(*map(self._join, range(WORKERS)))]
        self.caller, _ = await self._join(None, weight=0)
        for one in self.workers:
            await one.run(leader, WORKERS)

    def replicas(self) -> list[str]:
        """The files in which voters keep the states."""
        folders = range(WORKERS if self._store == "voters" else 0)
        return [str(self._folder / str(number) / replica.FILE) for number in folders]

    async def leader(self) -> int:
        """The number of the worker that leads. Its end costs the most."""
        name = await self.caller.run(leader, WORKERS)
        return next((number for number, one in enumerate(self.workers) if one.name == name), 0)

    async def try_new_worker(self) -> tuple[float, float]:
        """Start one more worker, and stop it. Returns its processor time and its megabytes when it was ready."""
        one, processor_s = await self._join(None)
        megabytes = await one.run(resident_bytes) / 1e6
        await one.run(leave)
        await self._end(one)
        return processor_s, megabytes

    async def kill(self, number: int) -> float:
        """Returns the monotonic time of the signal."""
        return await self._end(self.workers[number])

    async def stop(self, number: int) -> float:
        """Returns the seconds for draining and closing the node."""
        took_s = await self.workers[number].run(leave)
        await self._end(self.workers[number])
        return took_s

    async def replace(self, number: int) -> None:
        """Start a worker in the place of one that has ended, and wait until it is healthy. A voter keeps its disk."""
        self.workers[number], _ = await self._join(number)
        await self.workers[number].run(await_health)

    async def deploy(self) -> list[float]:
        """Restart one worker at a time. Returns the seconds of each stop."""
        stops_s: list[float] = []
        for number in range(WORKERS):
            stops_s.append(await self.stop(number))
            await self.replace(number)
        return stops_s

    @asynccontextmanager
    async def calling(self, per_s: float) -> AsyncGenerator[list[float]]:
        """See `begin_calls`. At the end, the list gets the number of failed calls, and the seconds of the slowest call."""
        found: list[float] = []
        await self.caller.run(begin_calls, per_s)
        yield found
        errors, slowest_s = await self.caller.run(end_calls)
        if errors:
            print(f"Failed calls: {errors}", file=sys.stderr)
        found += [sum(errors.values()), slowest_s]

    async def largest_mb(self) -> float:
        return max([await one.run(resident_bytes) for one in self.workers]) / 1e6

    async def forget_troubles(self) -> None:
        """Leave out the turns and the lost sessions so far, because the harness has caused them."""
        for one in (*self.workers, self.caller):
            await one.run(forget_turns)
            self._losses -= await one.run(lost_sessions)

    async def finish(self) -> list[float]:
        """End all nodes, and return the values of `troubles`."""
        running = [one for one in (*self.workers, self.caller) if one.process.returncode is None]
        for one in running:
            await self._note_troubles(one)
        for one in running:
            await one.end()
        return [self._losses, self._turn_ms]

    async def _join(self, number: int | None, **options: Any) -> tuple[Worker, float]:
        one = await self._site.worker()
        options = {"preset": self._site.size.preset, **self._options(number), **options}
        one.name, processor_s = await one.run(join, *self._exports, options)
        return one, processor_s

    def _options(self, number: int | None) -> dict[str, Any]:
        if self._store != "voters":
            return {"store": self.postgres_url or f"sqlite://{self._folder}/store.db"}
        shared = {"cookie": COOKIE, "states": "voters"}
        if number is None:
            return {**shared, "name": f"member{time.monotonic_ns()}@127.0.0.1", "cluster": self._voters}
        folder = str(self._folder / str(number))
        return {**shared, "name": self._voters[number], "voters": self._voters, "data_dir": folder}

    async def _note_troubles(self, one: Worker) -> None:
        self._losses += await one.run(lost_sessions)
        turn_ms = await one.run(longest_turn_ms)
        self._turn_ms = max(self._turn_ms, turn_ms or 0.0)
        await self._site.retire(one)

    async def _end(self, one: Worker) -> float:
        await self._note_troubles(one)
        at = time.monotonic()
        await one.end()
        return at


def troubles(title: str) -> list[Figure]:
    return [
        Figure(f"{title}: lost sessions", "", NONE),
        Figure(f"{title}: longest turn of a loop", "ms", Target(most=50, absolute=True)),
    ]
