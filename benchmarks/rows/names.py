"""Registrations and look-ups, beside etcd and Erlang's `global`."""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from functools import partial

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import erlang, etcd
from benchmarks.site import Site, Voters, Worker, spread
from benchmarks.worker import LIMIT_S, Host, longest_turn_ms, rate
from quorate.dashboard.overview import Overview
from quorate.dashboard.peers import Peers
from quorate.dashboard.query import Query
lazy from quorate.node import admin_client_of

KNOWN = "known"
SEARCHED = 100_000  # names
PEEKS = 1000  # in one turn of the loop

Workload = Callable[[Host, int, float], Awaitable[float]]
"""Takes the number of clients and the seconds, and returns the operations per second."""


class Idle(quorate.GenServer):
    """A server to be registered."""


async def register(host: Host, clients: int, seconds: float) -> float:
    node, numbers = host.node, host.kept.setdefault("numbers", itertools.count())

    async def one() -> None:
        await node.registry.register(f"{node.name}/{next(numbers)}", await node.start(Idle))

    return await rate([one] * clients, seconds)


async def lock(host: Host, clients: int, seconds: float) -> float:
    async def one() -> None:
        async with host.node.registry.lock("lock"):
            pass

    return await rate([one] * clients, seconds)


async def look_up(host: Host, clients: int, seconds: float) -> float:
    async def one() -> None:
        assert await host.node.registry.whereis(KNOWN)

    return await rate([one] * clients, seconds)


async def peek(host: Host, clients: int, seconds: float) -> float:
    async def many() -> None:
        find = host.node.registry.peek
        for _ in range(PEEKS):
            assert find(KNOWN).value
        await asyncio.sleep(0)

    await host.node.registry.wait_for(KNOWN)
    return PEEKS * await rate([many] * clients, seconds)


async def announce(host: Host) -> None:
    await host.node.registry.register(KNOWN, await host.node.start(Idle))


def on_nodes(site: Site, nodes: Sequence[Worker], work: Workload, clients: int) -> Round:
    async def total() -> float:
        rates = [node.run(work, len(own), site.size.round_s) for node, own in spread(nodes, clients)]
        return sum(await asyncio.gather(*rates))

    return total


async def _ours(site: Site, work: Workload, clients: int) -> Round:
    nodes = await Voters(site).start()
    await nodes[-1].run(announce)
    return on_nodes(site, nodes, work, clients)


async def fill(host: Host, count: int) -> None:
    server = await host.node.start(Idle)
    wanted = ((f"room/{number:06}", server) for number in range(count))
    await host.node.registry.register_many(wanted, timeout_s=LIMIT_S)


async def forget_turns(host: Host) -> None:
    await host.node.registry.whereis(KNOWN)  # until this node has all names
    assert host.meter is not None
    host.meter.skip()
    host.meter.longest_s = 0.0


async def search_ms(host: Host, count: int) -> float:
    node, name, began = host.node, f"room/{count - 1:06}", time.perf_counter()
    peers = Peers(node.lowlevel.runtime.clock, partial(admin_client_of, node), LIMIT_S)
    async with aclosing(Overview(peers, [node.name])) as overview:
        data = (await overview.read(Query("names", filter=name)))["data"]
    assert [row["name"] for row in data["rows"]] == [name] and data["counts"]["process"] == count
    return 1000 * (time.perf_counter() - began)


async def _search(site: Site) -> Round:
    nodes, count = await Voters(site).start(), site.size.of(SEARCHED)
    await nodes[0].run(fill, count)

    async def one_round() -> list[float]:
        await asyncio.gather(*(node.run(forget_turns) for node in nodes))
        took_ms = await nodes[-1].run(search_ms, count)
        turns_ms = await asyncio.gather(*(node.run(longest_turn_ms) for node in nodes))
        return [max(turn_ms or 0.0 for turn_ms in turns_ms), took_ms]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "register",
            [Figure("Start a server and register it, 64 clients", "/s", Target(least=3))],
            "Three voters. The clients are tasks on those nodes, a third on each. Each client starts a server and registers it. "
            "etcd has three members. Its clients run in one more "
            "process, a third of them on one connection to each member. These clients only create a key with a lease, if it is absent.",
            partial(_ours, work=register, clients=64),
            etcd.clients("register", 64),
        ),
        Row(
            "register-one",
            [Figure("Start a server and register it, 1 client", "/s", Target(least=1.25))],
            "As `register`. Both systems are asked through a follower. Erlang's `global` has three nodes, and is not durable.",
            partial(_ours, work=register, clients=1),
            etcd.clients("register", 1) | {"Erlang `global`": erlang.workload("registrations", nodes=3)},
        ),
        Row(
            "lock",
            [Figure("Handovers of one lock, 64 waiters", "/s", Target(least=1.5))],
            "`registry.lock` around an empty block, and etcd's `concurrency.Mutex`. The waiters are placed as in `register`.",
            partial(_ours, work=lock, clients=64),
            etcd.clients("lock", 64),
        ),
        Row(
            "look-up",
            [Figure("Linearizable look-ups, 100 clients", "/s")],
            "`registry.whereis` of one name, and etcd's `Get` of one key. The clients are placed as in `register`.",
            partial(_ours, work=look_up, clients=100),
            etcd.clients("look_up", 100),
        ),
        Row(
            "peek",
            [Figure("Look-ups in the node's own copy", "/s")],
            "`registry.peek` on a follower, and `global:whereis_name`.",
            partial(_ours, work=peek, clients=1),
            {"Erlang `global`": erlang.workload("peeks", nodes=3)},
        ),
        Row(
            "name-search",
            [
                Figure(
                    f"Search among {SEARCHED:,} names: longest turn of a loop",
                    "ms",
                    Target(most=20, absolute=True),
                ),
                Figure(f"Search among {SEARCHED:,} names: time to the answer", "ms"),
            ],
            "Three voters. One of them serves the operator's view of the names, with a filter that one name matches. "
            "The turn is the longest of any node during that search.",
            _search,
        ),
    ]
