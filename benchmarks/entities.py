"""Lists the keys of stored entities: `python -m benchmarks entities`, or `python -m benchmarks.entities COUNT`.

One voter owns all partitions and lists them, so one event loop does all the work. The entities have stopped by then. The longest turn is
in processor time. Memory is the peak of what the listing allocates, for half of the entities and for all.
"""

import asyncio
import sys
import tempfile
import time
import tracemalloc

from rich.console import Console

import quorate
from benchmarks.etcd import free_ports

from .pauses import longest_turn_ms
from .sql import server
from .table import Row, measured, show

ENTITIES = 100_000
CALLERS = 200
ROUNDS = 3
LIMIT_S = 120.0


class Chat(quorate.Durable, name="chat"):
    idle_after_s = 1.0

    def say(self, text: str) -> None:
        self.state["lines"][0] = self.state["last"] = text


async def _fill(node: quorate.Node, numbers: range) -> None:
    async def add(first: int) -> None:
        for number in numbers[first::CALLERS]:
            await node.entity(Chat, f"user-{number}").within(LIMIT_S).call(Chat.say, "hello")

    before = len(node.processes())
    await asyncio.gather(*map(add, range(CALLERS)))
    while len(node.processes()) > before + 1024:  # noqa: ASYNC110 -- each partition has a proxy
        await asyncio.sleep(0.2)


async def _measure(system: str, folder: str, states: str | None, count: int) -> list[Row]:
    name = f"a@127.0.0.1:{free_ports(1)[0]}"
    async with quorate.Node(
        name,
        cookie="only for a benchmark",
        data_dir=folder,
        states=states,
        exports=[Chat],
        voters=[name],
        timing=quorate.Timing(session_ttl_s=30.0, request_s=30.0),
    ) as node:
        await node.ready()
        chats, stored, rows = node.entities(Chat), 0, []

        async def list_all() -> None:
            found = 0
            async for _ in chats.keys():
                found += 1
            assert found == stored, (found, stored)

        for size in (count // 2, count):
            await _fill(node, range(stored, size))
            stored = size
            tracemalloc.start()
            await list_all()
            peak_kib = tracemalloc.get_traced_memory()[1] / 1024
            tracemalloc.stop()
            rows.append(measured("a listing: memory", f"{system}, {size:,} keys", "KiB", [peak_kib]))
        for title, action in (("listed", list_all), ("counted", chats.count)):
            times_s = []
            for _ in range(ROUNDS):
                began = time.perf_counter()
                await action()
                times_s.append(time.perf_counter() - began)
            rows.append(measured(f"{count:,} keys {title}", system, "s", times_s))
        turns_ms = [await longest_turn_ms(list_all) for _ in range(ROUNDS)]
        return [*rows, measured("a listing: longest turn of the loop", system, "ms", turns_ms)]


def run(count: int = ENTITIES) -> list[Row]:
    with tempfile.TemporaryDirectory() as folder:
        rows = quorate.run(_measure("the default store", folder, None, count)) or []
    if (programs := server.programs()) is not None:
        with (
            tempfile.TemporaryDirectory() as folder,
            server.postgres(programs) as url,
        ):
            rows += quorate.run(_measure("PostgreSQL", folder, url, count)) or []
    return rows


def main() -> None:
    show(run(*map(int, sys.argv[1:2])), Console())


if __name__ == "__main__":
    main()
