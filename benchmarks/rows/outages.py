"""What a grace saves in an outage of the store, and what it costs at other times."""

import asyncio
import time
from dataclasses import replace

import asyncpg
import psutil

import quorate
from benchmarks import rooms
from benchmarks.harness import MACHINE, Figure, Round, Row, Setup, Target
from benchmarks.peers import postgres, release
from benchmarks.site import Site
from benchmarks.worker import LIMIT_S, Host, for_each, leader

from . import failover, messages, names, singletons
from .placement import RELEASE

GRACE_S, OUTAGE_S = 120.0, 60.0
NODES, SINGLETONS, NAMES = 3, 3_000, 100
NONE = Target(most=0, absolute=True)
PLAIN = "without a grace"


class Room(quorate.Singleton[None], name="room"):
    def owner(self) -> tuple[str, int]:
        return self.pid.node, self.fence


class Device(quorate.GenServer):
    pass


async def owners(host: Host, count: int) -> list[tuple[str, int]]:
    """The node and the fence of each room, which is started if it is new."""
    refs: dict[int, quorate.Ref[Room]] = host.kept.setdefault("rooms", {})
    found: dict[int, tuple[str, int]] = {}

    async def ask(number: int) -> None:
        if number not in refs:
            refs[number] = await host.node.singleton(quorate.Name(Room, number), timeout_s=LIMIT_S)
        found[number] = await refs[number].within(LIMIT_S).call(Room.owner)

    await for_each(ask, range(count), rooms.CLIENTS)
    return [found[number] for number in range(count)]


async def register_devices(host: Host) -> None:
    node = host.node
    host.kept["claims"] = [
        await node.registry.register(f"{node.name}/{number}", await node.start(Device), on_lost="pause")
        for number in range(NAMES)
    ]


async def lost_names(host: Host) -> int:
    return sum(not claim.valid() for claim in host.kept["claims"])


async def _server_of(url: str) -> psutil.Process:
    connection = await asyncpg.connect(url)
    try:
        server = psutil.Process(connection.get_server_pid()).parent()
    finally:
        await connection.close()
    assert server is not None
    return server


async def _freeze(server: psutil.Process, seconds: float) -> None:
    server.suspend()
    processes = [server, *server.children()]
    try:
        for process in processes:
            process.suspend()
        await asyncio.sleep(seconds)
    finally:
        for process in processes:
            process.resume()


async def _outage(site: Site) -> Round:
    url, count = await postgres.start(site), site.size.of(SINGLETONS)
    server = await _server_of(url)
    nodes = [await site.node([Room], store=url, grace_s=GRACE_S) for _ in range(NODES)]
    for node in nodes:
        await node.run(leader, NODES)
        await node.run(register_devices)
    await nodes[0].run(owners, count)

    async def figures() -> list[float]:
        before = await nodes[0].run(owners, count)
        while True:  # until they are balanced
            await asyncio.sleep(3 * site.size.round_s)
            earlier, before = before, await nodes[0].run(owners, count)
            if earlier == before:
                break
        await _freeze(server, OUTAGE_S / site.size.divisor)
        began = time.perf_counter()
        after = await nodes[0].run(owners, count)
        took_s = time.perf_counter() - began
        pairs = list(zip(before, after, strict=True))
        starts, moves = sum(old != new for old, new in pairs), sum(old[0] != new[0] for old, new in pairs)
        return [starts, moves, sum([await node.run(lost_names) for node in nodes]), took_s]

    return figures


def _with_grace(setup: Setup, grace_s: float) -> Setup:
    async def graced(site: Site) -> Round:
        return await setup(await site.stack.enter_async_context(Site(replace(site.size, grace_s=grace_s))))

    return graced


def _cost(name: str, target: Target, *, beside_release: bool = True) -> Row:
    """The first figure of another row, with a grace."""
    (row,) = [one for group in _GROUPS for one in group() if one.name == name]
    released = release.of(RELEASE, row.ours) if beside_release else {}
    return Row(
        f"{name}-grace",
        [replace(row.figures[0], title=f"{row.figures[0].title}, with a grace", target=target)],
        f"As `{name}`, with `grace_s={GRACE_S:g}`. {MACHINE}.",
        _with_grace(row.ours, GRACE_S),
        {**released, PLAIN: _with_grace(row.ours, 0)},
        rounds=row.rounds,
        stands_alone=True,
    )


_GROUPS = (failover.rows, messages.remote_rows, names.rows, singletons.rows)


def rows() -> list[Row]:
    return [
        Row(
            "outage",
            [
                Figure(f"Singletons that restart in an outage of {OUTAGE_S:g} s", "", NONE),
                Figure("Singletons that move", "", NONE),
                Figure("Names that are lost", "", NONE),
                Figure(
                    "From the store's return until all singletons answer", "s", Target(most=5, absolute=True)
                ),
            ],
            f"Three nodes with `grace_s={GRACE_S:g}` run {SINGLETONS:,} singletons, and hold {NODES * NAMES} names with "
            f'`on_lost="pause"`. All processes of their PostgreSQL are stopped for {OUTAGE_S:g} s. {MACHINE}, one round.',
            _outage,
            rounds=1,
            stands_alone=True,
        ),
        _cost("owner-lost", Target(most=1.1), beside_release=False),
        _cost("register", Target(least=0.95)),
        _cost("singleton-call", Target(most=1 / 0.95)),
        _cost("some-singletons", Target(least=0.95)),
    ]
