"""`quorate entities --import`, beside first calls that write the same states."""

import asyncio
import json
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import psutil

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site, Worker
from benchmarks.worker import COOKIE, LIMIT_S, Host

ENTITIES = 100_000
CALLERS = 200  # as many as the command has lines under way
LOOK_S = 0.05


@dataclass
class Sale:
    event: str = ""
    cents: int = 0


class Order(quorate.Durable[Sale], name="order"):
    def put(self, event: str, cents: int) -> None:
        self.state.event, self.state.cents = event, cents


async def write(host: Host, first: int, count: int) -> float:
    async def caller() -> None:
        for key in keys:
            await host.node.entity(Order, key).within(LIMIT_S).call(Order.put, "concert", key)

    keys, began = iter(range(first, first + count)), time.perf_counter()
    await asyncio.gather(*(caller() for _ in range(CALLERS)))
    return count / (time.perf_counter() - began)


async def sample(host: Host) -> Any:
    await write(host, -1, 1)
    return await host.node.entities(Order, timeout_s=LIMIT_S).export_state(-1)


async def _owner(site: Site) -> tuple[str, Worker]:
    url = await postgres.start(site)
    return url, await site.node([Order], store=url, preset=site.size.preset)


async def _calls(site: Site) -> Round:
    url, _ = await _owner(site)
    caller, count = await site.node(store=url, preset=site.size.preset), site.size.of(ENTITIES)
    await caller.run(write, count, count // 10)
    return caller.bind(write, 0, count)


async def _imports(site: Site) -> Round:
    url, owner = await _owner(site)
    line, file, entities = await owner.run(sample), site.folder() / "orders.jsonl", site.size.of(ENTITIES)
    (cookie := site.folder() / "cookie").touch(0o600)
    cookie.write_text(COOKIE)

    async def imported(first: int, count: int) -> tuple[float, int]:
        lines = (
            line | {"key": key, "state": {"event": "concert", "cents": key}}
            for key in range(first, first + count)
        )
        file.write_text("\n".join(map(json.dumps, lines)))
        began, peak_bytes = time.perf_counter(), 0
        options = "--store", url, "--cookie-file", cookie, "--create"
        command = await site.python("-m", "quorate", "entities", "order", "--import", file, *options)
        while command.process.returncode is None:
            with suppress(psutil.NoSuchProcess):
                peak_bytes = max(peak_bytes, psutil.Process(command.process.pid).memory_info().rss)
            await asyncio.sleep(LOOK_S)
        if command.process.returncode:
            raise command.failure("has not imported all")
        return count / (time.perf_counter() - began), peak_bytes

    async def one_round() -> list[float]:
        _, few_bytes = await imported(entities, entities // 10)
        rate, all_bytes = await imported(0, entities)
        return [rate, all_bytes / 2**20, all_bytes / few_bytes]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "state-import",
            [
                Figure("imported states", "/s", Target(least=0.8)),
                Figure("memory of the import command", "MiB"),
                Figure("that memory, by a tenth's", "times", Target(most=1.2, absolute=True)),
            ],
            f"The command creates {ENTITIES:,} entities on one worker with PostgreSQL, after a tenth as many. Its start counts. "
            f"Beside it, {CALLERS} callers on a second node write the same states with first calls.",
            _imports,
            {"first calls": _calls},
            rounds=1,
        )
    ]
