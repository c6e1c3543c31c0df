"""How evenly singletons and entities are placed, and how often they move. These are counts in the simulation."""

import asyncio
import logging
import platform
import random
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import ClassVar

import quorate
from benchmarks.harness import Figure, Round, Row, Setup, Target
from benchmarks.peers import release
from benchmarks.rows.deaths import count_kills
from benchmarks.rows.mistakes import MISTAKES, rehearse_mistakes
from benchmarks.site import Site
from benchmarks.worker import Host
from quorate.jepsen_like import Simulation, simulate

RELEASE = "7c7612ce"
ENTITIES = 300
ROUNDS = 3  # of calls to each entity, beside a canary
SEEDS = 20
CALM_S = 7.0  # without a start, after which the next change may follow
REST_S = 300.0  # for which a singleton stays after a move
FIRST, SECOND = [f"a{number}" for number in range(5)], [f"b{number}" for number in range(5)]


class Starts:
    """Where each singleton has started last. `peak` is the most that a node has had."""

    def __init__(self) -> None:
        self.nodes: dict[str, str] = {}
        self.loads: Counter[str] = Counter()
        self.moves = self.peak = 0

    def add(self, name: str, node: str) -> None:
        if name in self.nodes:
            self.loads[self.nodes[name]] -= 1
            self.moves += 1
        self.nodes[name] = node
        self.loads[node] += 1
        self.peak = max(self.peak, self.loads[node])


class Room(quorate.Singleton[int], name="placed room"):
    starts: ClassVar[Starts]

    def take_over(self, state: int | None) -> None:
        self.starts.add(self.name, self.pid.node)


@dataclass
class Basket:
    items: int = 0


class Cart(quorate.Durable[Basket], name="placed cart"):
    idle_after_s = 10

    def add(self) -> str:
        self.state.items += 1
        return self.pid.node


async def _boot(sim: Simulation, names: Sequence[str], version: str = "") -> None:
    for name in names:
        sim.configure(name, version=version)
        sim.restart(name)
    for name in names:
        await sim.start(name, (await sim.up(name)).ready())


async def _calm(sim: Simulation) -> None:
    moves = -1
    while moves != Room.starts.moves:
        moves = Room.starts.moves
        await sim.run_for(CALM_S)


async def _settle(sim: Simulation) -> None:
    """Wait for the moves that were put off."""
    await sim.run_for(REST_S)
    await _calm(sim)


@asynccontextmanager
async def _rooms(count: int, names: Sequence[str], version: str = "") -> AsyncIterator[Simulation]:
    async def create(node: quorate.Node) -> None:
        for number in range(count):
            await node.singleton(quorate.Name(Room, f"room/{number}"))

    Room.starts = Starts()
    async with Simulation(seed=1, nodes=FIRST + SECOND, store="sql", exports=[Room], start=False) as sim:
        await _boot(sim, names, version)
        await sim.run_for(2)
        await sim.start(names[0], create(sim.node(names[0])))
        await _calm(sim)
        yield sim


async def _deploy(count: int, before: str, after: str, *, in_place: bool = False) -> list[float]:
    async with _rooms(count, FIRST, before) as sim:
        for leaving, coming in zip(FIRST, SECOND, strict=True):
            if in_place:
                await sim.stop(leaving)
                await _boot(sim, [leaving], after)
            else:
                await _boot(sim, [coming], after)
                await sim.stop(leaving)
            await _calm(sim)
        await _settle(sim)
    return [Room.starts.peak * len(FIRST) / count, Room.starts.moves / count]


async def _scale(count: int, *, together: bool) -> list[float]:
    """Returns the load after the creation, and the load and the moves after each of the two changes."""
    staying, others = FIRST[:3], FIRST[3:] + SECOND
    steps = [others] if together else [[name] for name in others]

    def load(nodes: int) -> float:
        return max(Room.starts.loads.values()) * nodes / count

    async with _rooms(count, staying) as sim:
        starts, figures = Room.starts, [load(3)]
        for names in steps:
            await _boot(sim, names)
            await _calm(sim)
        await _settle(sim)
        figures += [load(10), starts.moves / (0.7 * count)]
        starts.moves = 0
        for names in steps:
            await asyncio.gather(*map(sim.stop, names))
            await _calm(sim)
        await _settle(sim)
        return [*figures, load(3), starts.moves / (0.7 * count)]


async def _rollback(count: int) -> list[float]:
    return await _deploy(count, "2", "1")


async def _forward(count: int) -> list[float]:
    return [
        *await _scale(count, together=True),
        *(await _scale(count, together=False))[1:],
        *await _deploy(count, "1", "2"),
        *await _deploy(count, "1", "2", in_place=True),
        *await _deploy(count, "", "", in_place=True),
    ]


async def _canary(count: int, callers: Sequence[str]) -> list[float]:
    """Returns the canary's load over its share, after the first round of calls and after the last."""
    *old, canary = FIRST
    draw = random.Random(1)

    async def add(node: quorate.Node, key: int) -> str:
        return await node.entity(Cart, key).call(Cart.add)

    async def use(names: Sequence[str]) -> list[str]:
        calls = [(draw.choice(names), key) for key in range(count)]
        return list(await asyncio.gather(*(sim.start(name, add(sim.node(name), key)) for name, key in calls)))

    async with Simulation(seed=1, nodes=FIRST, store="sql", exports=[Cart], start=False) as sim:
        await _boot(sim, old, "1")
        await use(old[:1])
        await _boot(sim, [canary], "2")
        loads = []
        for _ in range(ROUNDS):
            await sim.run_for(40)
            loads.append((await use(callers)).count(sim.node(canary).name) * len(FIRST) / count)
        return [loads[0], loads[-1]]


SCENES: dict[str, Callable[[int], list[float]]] = {
    "rollback": lambda count: simulate(partial(_rollback, count)),
    "canary": lambda count: simulate(partial(_canary, count, FIRST[:1]))[1:],
    "calling canary": lambda count: simulate(partial(_canary, count, FIRST)),
    "forward": lambda count: simulate(partial(_forward, count)),
    "deaths": lambda seconds: [count_kills(seconds=seconds)],
    "mistakes": rehearse_mistakes,
}


async def play(host: Host, scene: str, count: int) -> list[float]:
    logging.disable(logging.CRITICAL)
    return await asyncio.to_thread(SCENES[scene], count)  # a simulation has a loop of its own


def _setup(scene: str, count: int) -> Setup:
    async def setup(site: Site) -> Round:
        worker = await site.worker()
        return lambda: worker.run(play, scene, site.size.of(count))

    return setup


def _row(name: str, figures: Sequence[Figure], method: str, scene: str, count: int) -> Row:
    setup, method = _setup(scene, count), f"{method} {SIMULATED}, one seed."
    return Row(name, figures, method, setup, release.of(RELEASE, setup), rounds=1, stands_alone=True)


SIMULATED = f"Simulated on Python {platform.python_version()}"  # because a seed depends on it
CHANGES = (
    "from 3 to 10 nodes, together",
    "back to 3, together",
    "from 3 to 10, one by one",
    "back to 3, one by one",
    "a deploy, new node first",
    "a deploy in place",
    "a deploy in place, without `version`",
)
FORWARD = (
    "created on 3 nodes: largest load over the mean",
    *(
        f"{one}: {what}"
        for one in CHANGES
        for what in ("largest load over the mean", "moves over the minimum")
    ),
)
SIZES = (10, 100, 3000)


def rows() -> list[Row]:
    return [
        _row(
            "rollback",
            [
                Figure("The fullest node, over its share", "", Target(most=1.5, absolute=True)),
                Figure("Moves of each singleton", ""),
            ],
            "Five nodes with 3,000 singletons are replaced by nodes of a lower version, each new one first.",
            "rollback",
            3000,
        ),
        _row(
            "canary",
            [Figure("The canary's entities, over its share", "", Target(most=2, absolute=True))],
            f"One node of a higher version joins four. An older node calls {ENTITIES} entities, which have been idle three times since.",
            "canary",
            ENTITIES,
        ),
        _row(
            "calling-canary",
            [
                Figure("The canary's entities, over its share, after one round", ""),
                Figure("The same after three rounds", "", Target(most=2, absolute=True)),
            ],
            "As `canary`, but each call comes from any of the five nodes, as behind a load balancer. "
            "A round calls each entity once, after all have been idle.",
            "calling canary",
            ENTITIES,
        ),
        _row(
            "deaths",
            [Figure("Nodes that one singleton kills in 90 s", "", Target(most=7, absolute=True))],
            "Each start of one singleton ends its process. There are four nodes, and a dead one restarts after 5 s.",
            "deaths",
            90,
        ),
        Row(
            "deploy-mistakes",
            [
                *(
                    Figure(f"Seeds that find {what}", "", Target(least=10, absolute=True))
                    for what in MISTAKES.values()
                ),
                Figure("False alarms", "", Target(most=0, absolute=True)),
            ],
            "`sim_test(upgrade_to=...)` on three nodes with Raft, for each application of `tests/planted/deploys`. "
            f"A false alarm is a seed that fails the corrected application. {SIMULATED}, seeds 1 to {SEEDS}.",
            _setup("mistakes", SEEDS),
            rounds=1,
            stands_alone=True,
        ),
        *(
            _row(
                f"balance-{count}",
                [Figure(title.capitalize(), "", Target(most=1.05)) for title in FORWARD],
                f"{count:,} singletons. A deploy replaces five nodes; its load is the peak, and its minimum one move for each singleton.",
                "forward",
                count,
            )
            for count in SIZES
        ),
    ]
