"""Calls, one-way messages and streams, between two nodes and within one, beside Erlang's `gen_server`."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

import quorate
from benchmarks.harness import Figure, Round, Row, Setup, Target
from benchmarks.peers import erlang, raw
from benchmarks.site import Site, Voters, Worker
from benchmarks.worker import LIMIT_S, Host, latencies_s, median_us, rate

MIB = 1 << 20
SMALL = bytes(range(64))
WINDOW = (
    20_000  # small one-way messages, after which the server confirms their number; `bench.erl` has the same
)
BURST = 200  # operations that do not wait, in one turn of the loop
REST_S = 0.001

Workload = Callable[[Host, float], Awaitable[float]]
"""Takes the seconds of a round. Its server is `host.kept["server"]`."""


class Server(quorate.GenServer):
    taken = 0

    def echo(self, payload: bytes) -> bytes:
        return payload

    async def echo_async(self, payload: bytes) -> bytes:
        return payload

    def take(self, payload: bytes) -> None:
        self.taken += 1

    def handle_info(self, message: Any) -> None:
        self.taken += 1

    def count(self) -> int:
        taken, self.taken = self.taken, 0
        return taken


class Source(quorate.GenServer):
    async def items(self, count: int) -> AsyncIterator[bytes]:
        for _ in range(count):
            yield SMALL


class Cell(quorate.Singleton[None], name="cell"):
    def echo(self, payload: bytes) -> bytes:
        return payload


async def start_server(host: Host, where: str) -> None:
    node = host.node
    host.kept["server"] = await (node.start(Server) if where == node.name else node.start_on(where, Server))


async def call_us(host: Host, seconds: float) -> float:
    ref = host.kept["server"]
    return await median_us(lambda: ref.call(Server.echo, SMALL), seconds)


async def singleton_call_us(host: Host, seconds: float) -> float:
    ref = await host.node.singleton(quorate.Name(Cell, "cell"))
    return await median_us(lambda: ref.call(Cell.echo, SMALL), seconds)


async def entity_call_us(host: Host, seconds: float) -> float:
    ref = host.node.entity(Cell, "key")
    return await median_us(lambda: ref.call(Cell.echo, SMALL), seconds)


async def concurrent_calls(host: Host, seconds: float) -> float:
    return await rate([partial(host.kept["server"].call, Server.echo, SMALL)] * 200, seconds)


async def local_calls(host: Host, seconds: float) -> float:
    return await _in_bursts(host.kept["server"], Server.echo, seconds)


async def local_async_calls(host: Host, seconds: float) -> float:
    return await _in_bursts(host.kept["server"], Server.echo_async, seconds)


async def local_singleton_calls(host: Host, seconds: float) -> float:
    return await _in_bursts(await host.node.singleton(quorate.Name(Cell, "cell")), Cell.echo, seconds)


async def _in_bursts(ref: Any, method: object, seconds: float) -> float:
    async def burst() -> None:
        for _ in range(BURST):
            await ref.call(method, SMALL)
        await asyncio.sleep(0)

    return BURST * await rate([burst], seconds)


async def casts(host: Host, seconds: float) -> float:
    ref = host.kept["server"]
    return await _one_way(ref, partial(ref.cast, Server.take, SMALL), seconds)


async def sends(host: Host, seconds: float) -> float:
    ref = host.kept["server"]
    return await _one_way(ref, partial(host.node.send, ref.pid, SMALL), seconds)


async def _one_way(ref: quorate.Ref[Server], send: Callable[[], object], seconds: float) -> float:
    async def window() -> None:
        for _ in range(WINDOW // BURST):
            for _ in range(BURST):
                send()
            await asyncio.sleep(0)
        assert await ref.within(LIMIT_S).call(Server.count) == WINDOW

    return WINDOW * await rate([window], seconds)


async def megabytes(host: Host, seconds: float) -> float:
    return await _transfer(host, host.kept["server"], os.urandom(MIB), 64, seconds)


async def call_beside_transfers_ms(host: Host, seconds: float) -> float:
    ref, large = host.kept["server"], os.urandom(MIB) * 64
    host.skip_turn()
    sink = await host.node.start_on(ref.pid.node, Server)
    found, _ = await asyncio.gather(
        latencies_s(partial(ref.call, Server.echo, SMALL), seconds, REST_S),
        _transfer(host, sink, large, 1, seconds),
    )
    return 1000 * found[len(found) * 99 // 100]


async def _transfer(
    host: Host, ref: quorate.Ref[Server], payload: bytes, count: int, seconds: float
) -> float:
    async def window() -> None:
        for _ in range(count):
            await host.node.send_patiently(ref.pid, payload)
            await asyncio.sleep(0)
        assert await ref.within(LIMIT_S).call(Server.count) == count

    return count * len(payload) / 1e6 * await rate([window], seconds)


async def stream_items(host: Host, seconds: float) -> float:
    ref = await host.node.start_on(host.kept["server"].pid.node, Source)

    async def read() -> None:
        async for _ in ref.stream(Source.items, WINDOW):
            pass

    return WINDOW * await rate([read], seconds)


async def short_stream_us(host: Host, seconds: float) -> float:
    ref = await host.node.start_on(host.kept["server"].pid.node, Source)

    async def read() -> None:
        async for _ in ref.stream(Source.items, 1):
            pass

    return await median_us(read, seconds)


async def _one_node(site: Site) -> Worker:
    node = await site.node([Cell])
    await node.run(start_server, node.name)
    return node


async def _two_nodes(site: Site) -> Worker:
    client, server = await asyncio.gather(site.node([Server, Source]), site.node([Server, Source]))
    await client.run(start_server, server.name)
    return client


async def _member(site: Site) -> Worker:
    voters = Voters(site, [Server, Cell])
    await voters.start()
    member = await site.node([Server], cluster=voters.names, weight=0)
    await member.run(start_server, voters.names[0])
    return member


def _on(nodes: Callable[[Site], Awaitable[Worker]], work: Workload) -> Setup:
    async def setup(site: Site) -> Round:
        return (await site.shared(nodes)).bind(work, site.size.round_s)

    return setup


def remote_rows() -> list[Row]:
    ours, erlangs = partial(_on, _two_nodes), partial(erlang.workload, nodes=2)
    return [
        Row(
            "call",
            [Figure("Remote call to a pid, median", "µs", Target(most=1.25))],
            "Two nodes. `ref.call` in sequence, to a `def` method that returns its 64 bytes; `gen_server:call` in Erlang. "
            "Raw uvloop is the floor: it echoes msgpack over one connection, and does nothing else.",
            ours(call_us),
            {"Erlang": erlangs("call_us"), "raw uvloop": raw.calls},
        ),
        Row(
            "cast",
            [Figure("`ref.cast` to another node", "/s", Target(least=1.5))],
            "Two nodes, and 64 bytes. After each 20,000 messages, a call confirms that the server has handled them all.",
            ours(casts),
            {"Erlang `gen_server:cast`": erlangs("casts")},
        ),
        Row(
            "mebibyte",
            [Figure("Remote messages of 1 MiB", "MB/s", Target(least=0.7))],
            "Two nodes. `node.send_patiently` to a server, and `!` in Erlang. A call confirms each 64 messages.",
            ours(megabytes),
            {"Erlang": erlangs("megabytes")},
        ),
        Row(
            "send",
            [Figure("`node.send` to another node", "/s")],
            "As `cast`, to the server's `handle_info`.",
            ours(sends),
            {"Erlang": erlangs("sends")},
        ),
        Row(
            "concurrent-calls",
            [Figure("Remote calls, 200 at a time", "/s")],
            "As `call`, by 200 tasks or Erlang processes.",
            ours(concurrent_calls),
            {"Erlang": erlangs("concurrent_calls")},
        ),
        Row(
            "call-beside-transfers",
            [Figure("Remote call during transfers of 64 MiB, 99th percentile", "ms", Target(most=0.2))],
            "As `call`, while large messages go to another server on the same node. A call starts 1 ms after the previous reply.",
            ours(call_beside_transfers_ms),
            {"Erlang": erlangs("call_beside_transfers_ms")},
        ),
        Row(
            "singleton-call",
            [Figure("Call to a singleton on another node, median", "µs", Target(most=1.5))],
            "The median of calls in sequence, from a member to one of three voters. The method returns its 64 bytes, and writes nothing. "
            "The first peer is Quorate's own call to a plain process.",
            _on(_member, singleton_call_us),
            {"to a pid": _on(_member, call_us), "Erlang `global`": erlangs("named_call_us")},
        ),
        Row(
            "entity-call",
            [Figure("Call to an entity on another node, median", "µs", Target(most=1.5))],
            "As `singleton-call`.",
            _on(_member, entity_call_us),
            {"to a pid": _on(_member, call_us)},
        ),
        Row(
            "stream",
            [Figure("Small items of a stream between nodes", "/s")],
            "Two nodes. `ref.stream` reads 20,000 items of 64 bytes from a server.",
            ours(stream_items),
            {"`ref.cast`": ours(casts)},
        ),
        Row(
            "short-stream",
            [Figure("A stream of one item between nodes, median", "µs")],
            "As `stream`, from the request until the end of the stream.",
            ours(short_stream_us),
            {"`ref.call`": ours(call_us)},
        ),
    ]


def local_rows() -> list[Row]:
    ours, erlangs = partial(_on, _one_node), partial(erlang.workload, nodes=1)
    return [
        Row(
            "local-call",
            [Figure("Local calls in sequence, `def` method", "/s")],
            "One node. Quorate runs a `def` method of an idle server in the caller's turn. The caller yields after 200 calls.",
            ours(local_calls),
            {"Erlang": erlangs("calls")},
        ),
        Row(
            "local-async-call",
            [Figure("Local calls in sequence, `async def` method", "/s")],
            "As `local-call`.",
            ours(local_async_calls),
            {"Erlang": erlangs("calls")},
        ),
        Row(
            "local-singleton-call",
            [Figure("Local calls in sequence, to a singleton", "/s", Target(least=0.4))],
            "As `local-call`. Erlang calls a pid.",
            ours(local_singleton_calls),
            {"Erlang": erlangs("calls")},
        ),
        Row(
            "local-send",
            [Figure("Local one-way messages", "/s")],
            "`node.send` of 64 bytes to a server. After each 20,000 messages, a call confirms that it has handled them all.",
            ours(sends),
            {"Erlang": erlangs("sends")},
        ),
    ]
