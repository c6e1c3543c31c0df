"""A campaign: checks that memory stays flat on real PostgreSQL, while keys, clients, nodes and sessions come and go.

All nodes have the default settings. Two live throughout, and so does a process that opens one client after another. These three
write to new entities. In each round, one of the two is paused until it loses its session, and a third node is stopped or killed,
and replaced. Each write is checked at the end of its round, and again at the end of the run.

The keys fall into few partitions, so that all of those are in use early. Memory is read after each round, and after a garbage collection.
The first third of the rounds is a warm-up. Memory is flat if the median of the last third is at most 2 MB, and 1 % of the blocks, above
that of the second. A node remembers a client for up to 20 minutes, so a run of less than an hour may still be warming up.
"""

import asyncio
import gc
import signal
import sys
import time
from collections import Counter, deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from statistics import median
from typing import Annotated, NamedTuple

import typer

import quorate

from .fleet import keys_by_partition
from .peers import postgres
from .site import Site, Size, Worker
from .worker import Host, for_each, resident_bytes

PARTITIONS = 32
CLIENTS, KEYS = 6, 20  # in a round; the keys are those of one client
PAUSE_S = 4.0  # longer than a session
SETTLE_S = 8.0  # until the entities have stopped, and their partitions are released
PATIENCE_S, AGAIN_S = 600.0, 0.5
READERS = 10
GROWTH_MB, GROWTH_BLOCKS = 2.0, 0.01  # that count as flat; the second is a share
LEAST_ROUNDS = 9  # for a verdict
SHOWN = 12  # of the types that have grown most


@dataclass
class Count:
    n: int = 0


class Tally(quorate.Durable[Count], name="tally"):
    idle_after_s = 3.0

    def add(self) -> None:
        self.state.n += 1

    def read(self) -> int:
        return self.state.n


@quorate.only_one("waiter")
async def waiter(own: object) -> None:
    await asyncio.Event().wait()


async def join(host: Host, url: str) -> None:
    while True:
        with suppress(quorate.NoQuorum):
            host.node = quorate.Node(store=url, exports=[Tally, waiter])
            await host.node.open()
            return


async def leave(host: Host) -> None:
    await host.node.close()


async def lost_sessions(host: Host) -> int:
    return host.node.store.session.losses


async def write(host: Host, keys: list[int]) -> list[str]:
    """Returns the outcome for each key."""
    return await asyncio.gather(*(_add(host.node, key) for key in keys))


async def write_as_client(host: Host, url: str, keys: list[int]) -> list[str]:
    while True:
        with suppress(quorate.NoQuorum):
            async with quorate.connect(store=url) as node:
                return await asyncio.gather(*(_add(node, key) for key in keys))


async def _add(node: quorate.Node, key: int) -> str:
    try:
        await node.entity(Tally, key).call(Tally.add)
    except quorate.QuorateError as error:
        return "no" if error.outcome == "no" else "unknown"
    return "yes"


async def read(host: Host, keys: list[int]) -> list[int]:
    found: dict[int, int] = {}

    async def one(key: int) -> None:
        while key not in found:
            try:
                found[key] = await host.node.entity(Tally, key).call(Tally.read)
            except quorate.QuorateError:
                await asyncio.sleep(AGAIN_S)

    await for_each(one, keys, READERS)
    return [found[key] for key in keys]


class Memory(NamedTuple):
    mb: float
    blocks: int  # that Python has allocated


async def memory(host: Host) -> tuple[float, int]:
    gc.collect()
    return await resident_bytes(host) / 1e6, sys.getallocatedblocks()


async def contents(host: Host) -> dict[str, int]:
    """Count the objects of each type, and the items in the containers of the library's objects. They tell where a leak is."""
    counts = Counter[str]()
    for one in gc.get_objects():
        counts[name := type(one).__name__] += 1
        if str(type(one).__module__).startswith("quorate"):
            parts = (part for part in gc.get_referents(one) if isinstance(part, dict | set | list | deque))
            counts[f"items of {name}"] += sum(map(len, parts))
    return dict(+counts)


def growth(series: Sequence[Memory]) -> Memory:
    """From the second third of the series to the last."""
    third = len(series) // 3
    before, after = series[-2 * third : -third], series[-third:]
    return Memory(
        median(one.mb for one in after) - median(one.mb for one in before),
        round(median(one.blocks for one in after) - median(one.blocks for one in before)),
    )


def is_flat(series: Sequence[Memory]) -> bool:
    grown = growth(series)
    return grown.mb <= GROWTH_MB and grown.blocks <= GROWTH_BLOCKS * series[0].blocks


class Soak:
    """The cluster, and the outcomes of all writes."""

    def __init__(self, site: Site, url: str, workers: Sequence[Worker]) -> None:
        self._site, self._url = site, url
        self.node, self.paused, self.clients, self._other = workers
        self.outcomes: dict[int, tuple[str, ...]] = {}

    async def start(self) -> None:
        for worker in (self.node, self.paused, self._other):
            await worker.run(join, self._url)

    async def round(self, number: int, keys: list[int], seconds: float) -> None:
        began = time.monotonic()
        for client in range(CLIENTS):
            await asyncio.sleep(began + (seconds - SETTLE_S) * client / CLIENTS - time.monotonic())
            async with asyncio.TaskGroup() as group:
                group.create_task(self._write(keys[client::CLIENTS]))
                if client == 1:
                    group.create_task(self._replace(kill=number % 2 == 1))
                elif client == 3:
                    group.create_task(self._pause())
        await self.check(keys)
        await asyncio.sleep(max(SETTLE_S, began + seconds - time.monotonic()))

    async def check(self, keys: list[int]) -> None:
        for key, count in zip(keys, await self.node.run(read, keys), strict=True):
            outcomes = self.outcomes[key]
            if not outcomes.count("yes") <= count <= len(outcomes) - outcomes.count("no"):
                raise AssertionError(f"entity {key} counts {count} writes, whose outcomes were {outcomes}")

    async def _write(self, keys: list[int]) -> None:
        found = await asyncio.gather(
            self.node.run(write, keys),
            self.paused.run(write, keys),
            self.clients.run(write_as_client, self._url, keys),
        )
        self.outcomes.update(zip(keys, zip(*found, strict=True), strict=True))

    async def _replace(self, *, kill: bool) -> None:
        if not kill:
            await self._other.run(leave)
        await self._other.end()
        self._other = await self._site.worker()
        await self._other.run(join, self._url)

    async def _pause(self) -> None:
        self.paused.process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(PAUSE_S)
        self.paused.process.send_signal(signal.SIGCONT)


async def run(rounds: int, round_s: float) -> bool:
    """Print the memory after each round. Returns whether it was flat."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)  # so that the children end
    keys = sorted(key for some in keys_by_partition(PARTITIONS, rounds * CLIENTS * KEYS) for key in some)
    async with Site(Size()) as site:
        soak = Soak(site, await postgres.start(site), [await site.worker() for _ in range(4)])
        async with asyncio.timeout(PATIENCE_S):
            await soak.start()
        watched = {"node": soak.node, "paused": soak.paused, "clients": soak.clients}
        series: dict[str, list[Memory]] = {name: [] for name in watched}
        warm: dict[str, Counter[str]] = {}
        began = time.monotonic()
        for number in range(rounds):
            async with asyncio.timeout(round_s + PATIENCE_S):
                await soak.round(number, keys[number::rounds], round_s)
                line = f"round {number + 1:3}, {time.monotonic() - began:5.0f} s"
                for name, worker in watched.items():
                    series[name].append(now := Memory(*await worker.run(memory)))
                    line += f" | {name} {now.mb:.1f} MB, {now.blocks:,} blocks"
                    if number == rounds // 3:
                        warm[name] = Counter(await worker.run(contents))
                lost = [await one.run(lost_sessions) for one in (soak.node, soak.paused)]
                print(f"{line} | lost sessions {lost[0]} and {lost[1]}", flush=True)
        for name, worker in watched.items():
            more = (Counter(await worker.run(contents)) - warm[name]).most_common(SHOWN)
            print(f"{name}, since the warm-up:", ", ".join(f"{count:+} {what}" for what, count in more))
        for number in range(rounds):
            async with asyncio.timeout(PATIENCE_S):
                await soak.check(keys[number::rounds])
    writes = Counter(outcome for some in soak.outcomes.values() for outcome in some)
    print(
        f"{len(keys):,} keys, {rounds * CLIENTS} clients, {rounds} restarts. All {writes['yes']:,} acknowledged writes are stored; "
        f"{writes['no']} others failed, and {writes['unknown']} had an unknown outcome."
    )
    if writes["yes"] <= writes.total() / 2:
        print("No verdict: too few writes were acknowledged.")
        return False
    for name, some in series.items():
        grown, verdict = growth(some), "flat" if is_flat(some) else "NOT FLAT"
        print(f"{name}: {verdict}, {grown.mb:+.1f} MB and {grown.blocks:+,} blocks in {rounds // 3} rounds")
    return all(map(is_flat, series.values()))


def main(
    rounds: Annotated[int, typer.Option(min=LEAST_ROUNDS)] = 60,
    round_s: Annotated[float, typer.Option(min=0, help="the least duration of a round")] = 60.0,
) -> None:
    """Exits with 1 if memory grows, or a write is lost."""
    raise typer.Exit(0 if asyncio.run(run(rounds, round_s)) else 1)


if __name__ == "__main__":
    from benchmarks import soak  # noqa: PLW0406 -- the workers find its functions by this name

    typer.run(soak.main)
