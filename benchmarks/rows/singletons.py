"""Starts, takeovers and drains of many singletons, beside Horde and Swarm."""

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from functools import partial

import quorate
from benchmarks import rooms
from benchmarks.harness import MACHINE, UNFINISHED, Figure, Round, Row, Target, tenfold
from benchmarks.peers import elixir
from benchmarks.site import Site, Voters, Worker
from benchmarks.worker import LIMIT_S, Host, for_each

USUAL = 3_000
MANY = 10 * USUAL
SLOWER = 1.1  # the target for each singleton's time among many, divided by its usual time
RETRY_S = 0.01  # as in rooms.exs
ROW_LIMIT_S = 1800.0  # allows for rounds that do not finish
PLAIN = "plain singletons"


class Room(quorate.Singleton[int], name="room"):
    def take_over(self, state: int | None) -> None:
        self.visits = state or 0

    def hand_over(self) -> int:
        return self.visits

    def reconcile(self, parked: quorate.Parked[int]) -> None:
        """With this, a room replies without waiting for a save, as those of the peers do."""
        self.visits += parked.state - (parked.base or 0)

    def visit(self) -> str:
        self.visits += 1
        return self.pid.node


class RoomIn64(Room, name="room-in-64"):
    partitioned = 64


class RoomIn1024(Room, name="room-in-1024"):
    partitioned = True


KINDS = {kind.partitioned: kind for kind in (Room, RoomIn64, RoomIn1024)}


async def visit_rooms(host: Host, count: int, partitioned: int) -> list[str] | None:
    """Call each room, and start it if it is new. Returns the owners, or `None` after `LIMIT_S`."""
    refs: dict[int, quorate.Ref[Room]] = host.kept.setdefault("rooms", {})
    owners = set[str]()

    async def visit(number: int) -> None:
        if number not in refs:
            name = quorate.Name(KINDS[partitioned], f"room/{number}")
            refs[number] = await host.node.singleton(name, timeout_s=LIMIT_S)
        while True:
            with suppress(quorate.QuorateError):  # the peers also repeat any failed call
                owners.add(await refs[number].call(Room.visit))
                return
            await asyncio.sleep(RETRY_S)

    with suppress(TimeoutError):
        await asyncio.wait_for(for_each(visit, range(count), rooms.CLIENTS), LIMIT_S)
        return sorted(owners)
    return None


async def drain_s(host: Host) -> float:
    began = time.perf_counter()
    report = await host.node.drain(LIMIT_S)
    return UNFINISHED if report.left else time.perf_counter() - began


async def session_of(host: Host) -> int:
    return host.node.store.session.id


async def visit_all(caller: Worker, count: int, partitioned: int = False) -> list[str]:
    owners = await caller.run(visit_rooms, count, partitioned)
    if owners is None:
        raise TimeoutError(f"not all of {count} singletons have answered in {LIMIT_S:g} s")
    return owners


@asynccontextmanager
async def _cluster(site: Site, count: int, partitioned: int) -> AsyncGenerator[rooms.Cluster]:
    """The first node is a follower without clients. The round fails if a node loses its session before its end."""
    nodes = await Voters(site, [KINDS[partitioned]]).start()
    victim, caller, _ = nodes
    sessions = {node: await node.run(session_of) for node in nodes}
    count = rooms.at_least_one_each(count)

    async def retire(node: Worker) -> None:
        if await node.run(session_of) != sessions[node]:
            raise RuntimeError(f"a node has lost its session among {count} singletons")
        await site.retire(node)

    async def kill() -> float:
        await retire(victim)
        return await victim.kill()

    step = partial(visit_all, caller, count, partitioned)
    with suppress(TimeoutError):  # an unfinished round also has to make room for the next
        yield rooms.Cluster(list(nodes), count, start_all=step, call_all=step, kill=kill)
    for node in nodes:
        if node.process.returncode is None:
            await retire(node)
    await asyncio.gather(*(node.end() for node in nodes))


async def _takeover(site: Site, count: int, partitioned: int = False) -> Round:
    return lambda: rooms.one_round(_cluster(site, count, partitioned))


async def _drain(site: Site, partitioned: int = False) -> Round:
    async def seconds() -> float:
        async with _cluster(site, site.size.of(MANY), partitioned) as cluster:
            await rooms.fill(cluster)
            follower = cluster.nodes[0]
            assert isinstance(follower, Worker)
            took_s = await follower.run(drain_s)
            if took_s != UNFINISHED:
                await rooms.call_all(cluster, rooms.NODES - 1)
                return took_s
        return UNFINISHED

    return seconds


def rows() -> list[Row]:
    return [*_plain_rows(), *_partitioned_rows()]


def _plain_rows() -> list[Row]:
    return [
        Row(
            "some-singletons",
            [
                Figure(f"Starts of {USUAL:,} singletons", "/s", Target(least=1.2)),
                Figure(
                    f"Takeover among {USUAL:,} singletons",
                    "s",
                    (Target(most=0.5), Target(most=1, peer="Swarm")),
                ),
            ],
            f"Three new voters in each round, with default settings. {rooms.CLIENTS} clients on a follower start each singleton "
            "and call it. The starts end when each has answered a second call. Then the other follower gets `SIGKILL`, and the "
            "takeover lasts until all have answered again. [Horde and Swarm](../benchmarks/peers/rooms.exs) have three nodes "
            f"and their default settings. A round is unfinished if one step takes {LIMIT_S:g} s.",
            lambda site: _takeover(site, site.size.of(USUAL)),
            elixir.peers(USUAL),
            rounds=3,
            limit_s=ROW_LIMIT_S,
        ),
        Row(
            "many-singletons",
            [
                Figure(f"Starts of {MANY:,} singletons", "/s", Target(least=1 / SLOWER)),
                Figure(f"Takeover among {MANY:,} singletons", "s", Target(most=10 * SLOWER)),
                Figure("The same: memory of the largest node", "MB", Target(most=220, absolute=True)),
            ],
            "As `some-singletons`. Memory is resident memory, before the kill.",
            *tenfold(_takeover, USUAL),
            rounds=3,
            limit_s=ROW_LIMIT_S,
        ),
        Row(
            "singletons-drain",
            [Figure(f"Drain of one node among {MANY:,} singletons", "s")],
            f"As `many-singletons`, but the other follower runs `node.drain({LIMIT_S:g})`, while the clients rest. "
            "Each of its singletons hands over one number.",
            _drain,
            rounds=1,
        ),
    ]


def _partitioned_rows() -> list[Row]:
    return [
        Row(
            "some-in-64",
            [
                Figure(f"Starts of {USUAL:,} singletons in 64 partitions", "/s", Target(least=1.2)),
                Figure("Takeover among them", "s", Target(most=1 / 1.5, peer="Swarm")),
            ],
            f"As `some-singletons`, with `partitioned = 64`. {MACHINE}.",
            lambda site: _takeover(site, site.size.of(USUAL), 64),
            elixir.peers(USUAL),
            rounds=3,
            limit_s=ROW_LIMIT_S,
            stands_alone=True,
        ),
        Row(
            "many-in-64",
            [
                Figure(f"Starts of {MANY:,} singletons in 64 partitions", "/s"),
                Figure("Takeover among them", "s"),
                Figure("The same: memory of the largest node", "MB", Target(most=120, absolute=True)),
            ],
            f"As `many-singletons`, with `partitioned = 64`. {MACHINE}.",
            lambda site: _takeover(site, site.size.of(MANY), 64),
            rounds=3,
            stands_alone=True,
        ),
        Row(
            "most-in-64",
            [
                Figure(f"Starts of {10 * MANY:,} singletons in 64 partitions", "/s", Target(least=1 / 1.25)),
                Figure("Takeover among them", "s", Target(most=10 * 1.25)),
                Figure("The same: memory of the largest node", "MB"),
            ],
            f"As `many-in-64`, with ten times as many. No node may lose its session. {MACHINE}, one round.",
            *tenfold(partial(_takeover, partitioned=64), MANY),
            rounds=1,
            limit_s=ROW_LIMIT_S,
            stands_alone=True,
        ),
        Row(
            "many-in-1024",
            [
                Figure(f"Starts of {MANY:,} singletons in 1,024 partitions", "/s", Target(least=1.5)),
                Figure("Takeover among them", "s", Target(most=1 / 3.3)),
                Figure("The same: memory of the largest node", "MB"),
            ],
            f"As `many-singletons`, with `partitioned = True`. {MACHINE}.",
            lambda site: _takeover(site, site.size.of(MANY), True),
            {PLAIN: lambda site: _takeover(site, site.size.of(MANY))},
            rounds=3,
            limit_s=ROW_LIMIT_S,
            stands_alone=True,
        ),
        Row(
            "drain-in-1024",
            [
                Figure(
                    f"Drain of one node among {MANY:,} singletons in 1,024 partitions",
                    "s",
                    Target(most=1 / 2.5),
                )
            ],
            f"As `singletons-drain`, with `partitioned = True`. {MACHINE}, one round.",
            partial(_drain, partitioned=True),
            {PLAIN: _drain},
            rounds=1,
            stands_alone=True,
        ),
    ]
