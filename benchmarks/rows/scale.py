"""What many objects cost, in memory and in speed. Most rows compare ten times the usual size with the usual size."""

import asyncio
import itertools
import time
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from functools import partial

from prometheus_client import CollectorRegistry, generate_latest

import quorate
from benchmarks.bank import Load
from benchmarks.harness import Figure, Round, Row, Target, tenfold
from benchmarks.peers import erlang
from benchmarks.site import Site, Voters, Worker
from benchmarks.worker import LIMIT_S, Host, for_each, median_us, resident_bytes
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector

from . import names, singletons, writes
from .messages import BURST, Cell

NAMES, ENTITIES, ROWS, MEMBERS, SINGLETONS = 10_000, 10_000, 1_000, 10, 1_000  # the usual sizes
IDLE_SERVERS = 100_000
MEMORY = Figure("The same: memory of the largest node", "MB")


@dataclass
class Amounts:
    rows: quorate.Table[str, int]


class Ledger(quorate.Durable[Amounts], name="ledger"):
    def put(self, first: int, end: int, amount: int) -> None:
        for number in range(first, end):
            self.state.rows[f"row/{number}"] = amount


async def hold_names(host: Host, count: int) -> None:
    async def some(first: int) -> None:
        numbers = range(first, min(first + BURST, count))
        wanted = [
            (f"{host.node.name}/held/{one}", (await host.node.start(names.Idle)).pid) for one in numbers
        ]
        claims = await host.node.registry.register_many(wanted, timeout_s=LIMIT_S)
        assert all(isinstance(claim, quorate.Claim) for claim in claims)

    await for_each(some, range(0, count, BURST), 2)


async def take_names_ms(host: Host, count: int, replace: bool) -> float:
    """Each node's first call takes the same names, and so does its second."""
    turn, wanted = next(host.kept.setdefault("turns", itertools.count())), []
    for number in range(count):
        wanted.append((f"device/{turn}/{number}", (await host.node.start(names.Idle)).pid))
        if number % 100 == 0:
            await asyncio.sleep(0)
    await host.node.registry.whereis(wanted[-1][0])  # this node's copy is up to date
    began = time.perf_counter()
    claims = await host.node.registry.register_many(wanted, replace=replace, timeout_s=LIMIT_S)
    took_s = time.perf_counter() - began
    assert all(isinstance(claim, quorate.Claim) for claim in claims)
    return 1000 * took_s


async def fill_ledger(host: Host, count: int) -> None:
    ref = host.node.entity(Ledger, "ledger").within(LIMIT_S)
    for first in range(0, count, BURST):
        await ref.call(Ledger.put, first, min(first + BURST, count), 0)


async def change_row_us(host: Host, count: int, seconds: float) -> float:
    ref, changes = host.node.entity(Ledger, "ledger"), host.kept.setdefault("changes", itertools.count(1))

    def change() -> Awaitable[None]:
        number = next(changes)
        return ref.call(Ledger.put, number % count, number % count + 1, number)

    return await median_us(change, seconds)


async def start_entities(host: Host, count: int) -> tuple[float, float]:
    def start(number: int) -> Awaitable[bytes]:
        return host.node.entity(Cell, first + number).within(LIMIT_S).call(Cell.echo, b"")

    first = next(host.kept.setdefault("firsts", itertools.count(0, count)))
    before, began = await resident_bytes(host), time.perf_counter()
    await for_each(start, range(count), 64)
    return count / (time.perf_counter() - began), (await resident_bytes(host) - before) / count


async def idle_bytes(host: Host, count: int) -> float:
    before = await resident_bytes(host)
    for number in range(count):
        await host.node.start(names.Idle)
        if number % BURST == 0:
            await asyncio.sleep(0)
    return (await resident_bytes(host) - before) / count


async def scrape_ms(host: Host) -> float:
    registry = CollectorRegistry()
    with NodeCollector(host.node, registry):
        began = time.process_time()
        await asyncio.to_thread(generate_latest, registry)
        return 1000 * (time.process_time() - began)


async def member_bytes_per_s(host: Host, members: int) -> float:
    async def traffic(count: int) -> float:
        async with Simulation(nodes=3 + count, members=count, start=False) as sim:
            for first in range(0, len(sim.names), 10):
                some = sim.names[first : first + 10]
                for name in some:
                    sim.restart(name)
                for name in some:
                    await (await sim.up(name)).ready()
            await sim.run_for(2.0)
            before = sim.stats().bytes
            await sim.run_for(4.0)
            return (sim.stats().bytes - before) / 4.0

    def per_member() -> float:
        return (simulate(partial(traffic, members)) - simulate(partial(traffic, 0))) / members

    return await asyncio.to_thread(per_member)  # the simulation has a loop of its own


async def database_rows_per_s(host: Host, members: int) -> float:
    async def rows() -> float:
        async with Simulation(nodes=members, store="sql", start=False) as sim:
            for name in sim.names:
                sim.restart(name)
                await sim.up(name)
            await sim.run_for(3.0)
            before = sim.database.statements + sim.database.beats_read
            await sim.run_for(2.0)
            assert all(map(sim.ready, sim.names))
            return (sim.database.statements + sim.database.beats_read - before) / 2.0 / members

    return await asyncio.to_thread(simulate, rows)


def _with_memory(nodes: Sequence[Worker], speed: Round) -> Round:
    """The memory is read before the first round, because rounds may add to it."""
    megabytes: list[float] = []

    async def both() -> list[float]:
        if not megabytes:
            megabytes.extend([await node.run(resident_bytes) / 1e6 for node in nodes])
        value = await speed()
        assert isinstance(value, float)
        return [value, max(megabytes)]

    return both


async def _names(site: Site, count: int) -> Round:
    nodes = await Voters(site).start()
    await asyncio.gather(*(node.run(hold_names, -(-count // len(nodes))) for node in nodes))
    return _with_memory(nodes, names.on_nodes(site, nodes, names.register, 64))


async def _taken_names(site: Site, replace: bool) -> Round:
    here, there, _ = await Voters(site).start()

    async def take() -> float:
        if replace:
            await there.run(take_names_ms, site.size.of(NAMES), False)
        return await here.run(take_names_ms, site.size.of(NAMES), replace)

    return take


async def _entities(site: Site, count: int) -> Round:
    nodes = await Voters(site, [writes.Account]).start()
    await asyncio.gather(
        *(node.run(writes.open_accounts, first, count, 3) for first, node in enumerate(nodes))
    )
    return _with_memory(nodes, await writes.writers(site, nodes, Load(min(64, count), count)))


async def _rows(site: Site, count: int) -> Round:
    nodes = await Voters(site, [Ledger]).start()
    await nodes[0].run(fill_ledger, count)
    return _with_memory(nodes, nodes[0].bind(change_row_us, count, site.size.round_s))


async def _scrapes(site: Site, count: int) -> Round:
    node = await site.node([singletons.Room], preset="wan")
    await singletons.visit_all(node, count)
    return node.bind(scrape_ms)


async def _members(site: Site, count: int) -> Round:
    return (await site.worker()).bind(member_bytes_per_s, count)


async def _database_members(site: Site, count: int) -> Round:
    return (await site.worker()).bind(database_rows_per_s, count)


async def _entity_starts(site: Site) -> Round:
    return (await site.node([Cell])).bind(start_entities, site.size.of(ENTITIES))


async def _idle_servers(site: Site) -> Round:
    return (await site.node()).bind(idle_bytes, site.size.of(IDLE_SERVERS))


async def _idle_erlang_servers(site: Site) -> Round:
    return partial((await erlang.start(site, 1)).ask, "idle_bytes here", float(site.size.of(IDLE_SERVERS)))


def rows() -> list[Row]:
    return [
        Row(
            "replace",
            [Figure("Replace 10,000 names from another node", "ms", Target(most=3))],
            "Three voters. One `register_many` with `replace=True` on a follower takes the names of 10,000 servers on the other "
            "follower, which exit. Beside it, the same call without `replace`, for free names.",
            partial(_taken_names, replace=True),
            {"registering them": partial(_taken_names, replace=False)},
            rounds=3,
        ),
        Row(
            "many-names",
            [Figure(f"Registrations among {10 * NAMES:,} names", "/s"), MEMORY],
            "As `register`, after each node has registered a third of the names, each for a server. Memory is resident memory.",
            *tenfold(_names, NAMES),
        ),
        Row(
            "many-entities",
            [Figure(f"`Durable` writes among {10 * ENTITIES:,} running entities", "/s"), MEMORY],
            "As `durable`, but each client calls its share of the entities in turn. All entities run. Memory is that of the largest node.",
            *tenfold(_entities, ENTITIES),
        ),
        Row(
            "many-rows",
            [Figure(f"Change one of {10 * ROWS:,} rows of a `Durable`, median", "µs"), MEMORY],
            "Three voters with the default store. One client on a follower changes one row of a table with each call.",
            *tenfold(_rows, ROWS),
        ),
        Row(
            "many-members",
            [Figure(f"Traffic for each of {10 * MEMBERS:,} idle members", "bytes/s")],
            "Simulated. The traffic of the cluster, less that of its three voters alone, divided by the members.",
            *tenfold(_members, MEMBERS),
            rounds=1,
        ),
        Row(
            "many-members-sql",
            [Figure("The database's work for each of 300 idle members", "/s", Target(most=1.5))],
            "Simulated. Each statement counts as one, and so does each beat that it reads.",
            *tenfold(_database_members, 30),
            rounds=1,
        ),
        Row(
            "scrape",
            [Figure(f"A scrape of the metrics with {10 * SINGLETONS:,} singletons, processor time", "ms")],
            "One node with its store in memory. A thread scrapes and formats, as `prometheus_client.start_http_server` does.",
            *tenfold(_scrapes, SINGLETONS),
        ),
        Row(
            "entity-starts",
            [
                Figure("Entities started", "/s"),
                Figure("Memory of a running entity", "bytes", Target(most=2000, absolute=True)),
            ],
            f"One node with its store in memory. In each round, 64 clients call {ENTITIES:,} new entities that write nothing.",
            _entity_starts,
        ),
        Row(
            "idle-server",
            [Figure("Memory of an idle server", "bytes", Target(most=1000, absolute=True))],
            f"The growth of resident memory for {IDLE_SERVERS:,} servers. Erlang reports the memory of its processes.",
            _idle_servers,
            {"Erlang": _idle_erlang_servers},
            rounds=1,
        ),
    ]
