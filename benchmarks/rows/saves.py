"""What the copy and the saves of a singleton's state cost its callers. `--against` compares them with another release."""

import asyncio
import itertools
import time
from dataclasses import dataclass
from functools import partial
from typing import Any

import quorate
from benchmarks.harness import MACHINE, Figure, Round, Row, Target
from benchmarks.rows.singletons import MANY, ROW_LIMIT_S, Room, RoomIn64, visit_all
from benchmarks.site import Site, Voters, Worker
from benchmarks.worker import LIMIT_S, Host, rate

CALLERS = 64
BURST = 200  # local calls in one turn of the loop
PERIOD_S = 5.0  # in which each of many singletons changes
TICK_S = 0.005  # between two groups of such changes
PERIODS = 3


class Counter(quorate.Singleton[int], name="counter"):
    def take_over(self, state: int | None) -> None:
        self.visits = state or 0

    def hand_over(self) -> int:
        return self.visits

    def visit(self) -> int:
        self.visits += 1
        return self.visits


@dataclass
class Visits:
    count: int = 0


class DurableCounter(quorate.Durable[Visits], name="durable-counter"):
    def visit(self) -> int:
        self.state.count += 1
        return self.state.count


KINDS: dict[str, Any] = {kind.__name__: kind for kind in (Room, Counter, DurableCounter)}


async def place(host: Host, kind: str, node: str) -> None:
    name = quorate.Name(KINDS[kind], kind)
    host.kept[kind] = ref = await host.node.singleton(name, timeout_s=LIMIT_S)
    await host.node.singletons.move(kind, node)
    await ref.within(LIMIT_S).call(KINDS[kind].visit)


async def calls(host: Host, kind: str, callers: int, seconds: float) -> float:
    return await rate([partial(host.kept[kind].call, KINDS[kind].visit)] * callers, seconds)


async def local_calls(host: Host, seconds: float) -> float:
    ref = host.kept[Room.__name__]

    async def burst() -> None:
        for _ in range(BURST):
            await ref.call(Room.visit)
        await asyncio.sleep(0)

    return BURST * await rate([burst], seconds)


async def change_all(host: Host, period_s: float) -> list[float]:
    """Call the rooms at a steady rate, whether or not earlier calls have ended. Returns the median and the 99th percentile in ms."""
    refs, times_s, now = host.kept["rooms"], list[float](), time.perf_counter

    async def visit(ref: quorate.Ref[Room]) -> None:
        called = now()
        await ref.within(LIMIT_S).call(Room.visit)
        times_s.append(now() - called)

    rooms, total, sent, began = itertools.cycle(refs.values()), PERIODS * len(refs), 0, now()
    async with asyncio.TaskGroup() as tasks:
        while sent < total:
            await asyncio.sleep(TICK_S)
            due = min(total, int(len(refs) * (now() - began) / period_s))
            for ref in itertools.islice(rooms, due - sent):
                tasks.create_task(visit(ref))
            sent = due
    times_s.sort()
    host.skip_turn()
    return [1000 * times_s[total * 99 // 100], 1000 * times_s[total // 2]]


async def _caller(site: Site, kind: type, *, is_local: bool = False) -> Worker:
    """The caller and the owner are followers."""
    caller, other, _ = await Voters(site, [kind]).start()
    await caller.run(place, kind.__name__, (caller if is_local else other).name)
    return caller


async def _remote(site: Site, kind: type, callers: int) -> Round:
    return (await _caller(site, kind)).bind(calls, kind.__name__, callers, site.size.round_s)


async def _local(site: Site) -> Round:
    return (await _caller(site, Room, is_local=True)).bind(local_calls, site.size.round_s)


async def _changing(site: Site) -> Round:
    """Each round has a cluster of its own, because its saves would go on beside the next system's round."""

    async def one_round() -> list[float]:
        nodes = await Voters(site, [RoomIn64]).start()
        await visit_all(nodes[0], site.size.of(MANY), 64)
        figures = await nodes[0].run(change_all, PERIOD_S / site.size.divisor)
        for node in nodes:
            await site.retire(node)
        await asyncio.gather(*(node.end() for node in nodes))
        return figures

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "merging-remote",
            [Figure("Calls of a singleton with `reconcile`, from another node", "/s")],
            f"Three voters. One client on a follower changes a number in a singleton on the other follower. {MACHINE}.",
            partial(_remote, kind=Room, callers=1),
            stands_alone=True,
        ),
        Row(
            "merging-local",
            [Figure("Calls of a singleton with `reconcile`, on its own node", "/s")],
            f"As `merging-remote`, on the singleton's node. {MACHINE}.",
            _local,
            stands_alone=True,
        ),
        Row(
            "saving-callers",
            [
                Figure(
                    f"Writes to a singleton without `reconcile`, {CALLERS} clients", "/s", Target(least=0.8)
                )
            ],
            f"As `merging-remote`, with {CALLERS} clients. Each reply waits for its save. {MACHINE}.",
            partial(_remote, kind=Counter, callers=CALLERS),
            {"a `Durable`": partial(_remote, kind=DurableCounter, callers=CALLERS)},
            stands_alone=True,
        ),
        Row(
            "many-changing",
            [
                Figure(
                    f"{MANY:,} singletons that each change every {PERIOD_S:g} s: 99th percentile of a call",
                    "ms",
                ),
                Figure("The same: median", "ms"),
            ],
            f"Three new voters in each round. The singletons have `reconcile` and `partitioned = 64`. A follower calls each of them "
            f"{PERIODS} times, at a steady rate, while they are saved in the background. {MACHINE}.",
            _changing,
            rounds=3,
            limit_s=ROW_LIMIT_S,
            stands_alone=True,
        ),
    ]
