"""Measures casty or xoscar for `singletons.py`, where they do the same, and prints the figures as a line of JSON.

It does not import Quorate, so that it can run on another Python: `PEERS_PYTHON=/path/to/python python -m benchmarks singletons`.
"""

import asyncio
import importlib
import json
import os
import platform
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

ENTITIES = 20_000  # activated in each round
CALLS = 3_000  # in each round
ROUNDS = 3
CLIENTS = 200

Figures = dict[str, list[float]]


async def call_us(call: Callable[[], Awaitable[object]]) -> list[float]:
    """The microseconds that one call takes, in each round."""
    await call()
    rounds: list[float] = []
    for _ in range(ROUNDS):
        began = time.perf_counter()
        for _ in range(CALLS):
            await call()
        rounds.append(1e6 * (time.perf_counter() - began) / CALLS)
    return rounds


async def activations(first_call: Callable[[str], Awaitable[object]]) -> list[float]:
    """How many new keys answer their first call per second, in each round."""

    async def client(name: str) -> None:
        for number in range(ENTITIES // CLIENTS):
            await first_call(f"{name}/{number}")

    rounds: list[float] = []
    for turn in range(ROUNDS):
        began = time.perf_counter()
        await asyncio.gather(*(client(f"{turn}/{number}") for number in range(CLIENTS)))
        rounds.append(ENTITIES / (time.perf_counter() - began))
    return rounds


def free_address() -> str:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{probe.getsockname()[1]}"


class Casty:
    """Virtual actors, whose counters are in memory."""

    def __init__(self) -> None:
        casty: Any = importlib.import_module("casty")

        @dataclass(frozen=True)
        class Add(casty.Askable[int]):  # type: ignore[misc]  # casty may not be installed
            pass

        async def cell(context: Any) -> None:
            count = 0
            async for message in context.inbox:
                count += 1
                message.reply_to.tell(count)

        cell.__annotations__["context"] = casty.Context[int, Add]
        for thing in (Add, cell):  # casty finds them by their names
            thing.__qualname__ = thing.__name__
        self._casty, self._add, self._cell = casty, Add, casty.actor(initial=0)(cell)
        globals().update(Add=Add, cell=self._cell)

    async def serve(self, address: str) -> None:
        async with self._casty.ActorSystem(cluster=self._casty.Cluster(bind=address)):
            await ready()

    async def figures(self, address: str) -> Figures:
        async with self._casty.Client(seeds=(address,)) as client:
            there = client.ref(self._cell, "cell")
            remote = await call_us(lambda: there.ask(self._add()))
        async with self._casty.ActorSystem() as system:
            here = system.ref(self._cell, "cell")
            local = await call_us(lambda: here.ask(self._add()))
            rates = await activations(lambda key: system.ref(self._cell, key).ask(self._add()))
        return {"local": local, "remote": remote, "activations": rates}


class Xoscar:
    """Actors with a name on a fixed node. They do not move, and no message starts them, so activations are not measured."""

    def __init__(self) -> None:
        xoscar: Any = importlib.import_module("xoscar")

        class Cell(xoscar.Actor):  # type: ignore[misc]  # xoscar may not be installed
            count = 0

            def add(self) -> int:
                self.count += 1
                return self.count

        self._xoscar, self._cell = xoscar, Cell

    async def _start(self, address: str) -> Any:
        pool = await self._xoscar.create_actor_pool(address, n_process=0)
        await pool.start()
        return await self._xoscar.create_actor(self._cell, address=address, uid="cell")

    async def serve(self, address: str) -> None:
        await self._start(address)
        await ready()

    async def figures(self, address: str) -> Figures:
        there = await self._xoscar.actor_ref(address=address, uid="cell")
        here = await self._start(free_address())
        return {"local": await call_us(lambda: here.add()), "remote": await call_us(lambda: there.add())}


SYSTEMS: dict[str, Callable[[], Casty | Xoscar]] = {"casty": Casty, "xoscar": Xoscar}


async def ready() -> None:
    """Tell the parent that this node runs, and wait until it has exited."""
    print(flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def main(name: str, address: str | None = None) -> None:
    """Measure a system. With an `address`, be the other node for that."""
    system = SYSTEMS[name]()
    if address is not None:
        await system.serve(address)
    else:
        address, pipe = free_address(), asyncio.subprocess.PIPE
        other = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "benchmarks.peers", name, address, stdin=pipe, stdout=pipe
        )
        try:
            assert other.stdout is not None
            await other.stdout.readline()
            print(json.dumps([platform.python_version(), await system.figures(address)]), flush=True)
        finally:
            other.kill()
    os._exit(0)  # do not wait for all those actors


if __name__ == "__main__":
    importlib.import_module("uvloop").run(main(*sys.argv[1:]))
