"""The round trips to a distant database that a first call waits for."""

import asyncio
import itertools
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from statistics import median
from urllib.parse import urlsplit

import quorate
from benchmarks import worker
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site
from benchmarks.worker import LIMIT_S, Host
from quorate.registry.records.keys import encode_name, partition_of

WORKERS = 3
TRIP_S = 0.04  # many times what the nodes and the server compute for a statement
CALLS = 9  # of each kind in a round


@dataclass
class Count:
    n: int = 0


class Counter(quorate.Durable[Count]):
    def add(self) -> None:
        self.state.n += 1


class Distance:
    """A proxy that holds each reply of a server back for `delay_s`."""

    def __init__(self, port: int) -> None:
        self.delay_s = 0.0
        self._port = port

    async def serve(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with closing(client), suppress(OSError, asyncio.CancelledError):
            replies, server = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(self._copy(requests, server, 0), self._copy(replies, client, 1))

    async def _copy(self, source: asyncio.StreamReader, target: asyncio.StreamWriter, share: int) -> None:
        async def send(data: bytes, before: asyncio.Task[None] | None) -> None:
            await asyncio.sleep(share * self.delay_s)
            if before is not None:
                await before
            if not target.is_closing():
                target.write(data)

        last = None
        with closing(target):
            while data := await source.read(1 << 16):
                last = asyncio.create_task(send(data, last))


def _pairs() -> Iterator[list[int]]:
    """Two keys of each partition."""
    found: dict[int, list[int]] = {}
    for key in itertools.count():
        keys = found.setdefault(partition_of("", encode_name(key)).number, [])
        keys.append(key)
        if len(keys) == 2:
            yield keys


async def call_s(host: Host, key: int, rest_s: float) -> float:
    await asyncio.sleep(rest_s)  # until the other nodes have read what the last call has written
    began = time.perf_counter()
    await host.node.entity(Counter, key).within(LIMIT_S).call(Counter.add)
    return time.perf_counter() - began


async def _round_trips(site: Site) -> Round:
    url = await postgres.start(site)
    distance = Distance(port := urlsplit(url).port or 0)
    proxy = await asyncio.start_server(distance.serve, "127.0.0.1", 0)
    site.stack.callback(proxy.close)
    url = url.replace(f":{port}/", f":{proxy.sockets[0].getsockname()[1]}/")
    nodes = await asyncio.gather(
        *(site.node([Counter], store=url, preset=site.size.preset) for _ in range(WORKERS))
    )
    pairs, callers = _pairs(), itertools.cycle(nodes)
    for node in nodes:
        await node.run(worker.leader, WORKERS)
        for key, _ in itertools.islice(pairs, CALLS):  # links, logins and prepared statements
            await node.run(call_s, key, 0)
    distance.delay_s = TRIP_S

    async def one_round() -> list[float]:
        partitions, entities = list[float](), list[float]()
        for first, second in itertools.islice(pairs, site.size.of(CALLS)):
            partitions.append(await (node := next(callers)).run(call_s, first, 3 * TRIP_S))
            entities.append(await node.run(call_s, second, 0))
        return [median(entities) // TRIP_S, median(partitions) // TRIP_S]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "first-call",
            [
                Figure("first write to an entity", "trips", Target(most=2, absolute=True)),
                Figure("first write to a partition", "trips", Target(most=6, absolute=True)),
            ],
            f"Three workers reach PostgreSQL through a proxy that adds {1000 * TRIP_S:g} ms to each round trip. They take turns to "
            "call an entity in a new partition, and then a new entity in the same partition. Each figure is the number of whole "
            "round trips in the median time of a call.",
            _round_trips,
            rounds=3,
        )
    ]
