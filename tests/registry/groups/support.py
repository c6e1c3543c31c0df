"""Servers and helpers for tests of names and groups in the simulation."""

import asyncio
import gc
import inspect
from collections import deque
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

from quorate import Exit, GenServer, Node, Ref, idempotent
from quorate.core import NodeName
from quorate.jepsen_like import Simulation, simulate

P = ParamSpec("P")
T = TypeVar("T")


class Box(GenServer):
    """Keeps what it is given, and its plain messages."""

    def __init__(self) -> None:
        self.items: list[object] = []

    def add(self, item: object) -> int:
        self.items.append(item)
        return len(self.items)

    def add_twice(self, item: object) -> None:
        self.items += [item, item]

    def add_new(self, items: list[object]) -> None:
        self.items += [item for item in items if item not in self.items]

    def read(self) -> list[object]:
        return list(self.items)

    def place(self) -> str:
        return NodeName.parse(self.pid.node).host

    async def nap(self, seconds: float) -> str:
        await asyncio.sleep(seconds)
        return self.place()

    @idempotent
    async def nap_again(self, seconds: float) -> str:
        return await self.nap(seconds)

    def quit(self) -> None:
        raise Exit("as asked")

    def handle_info(self, message: object) -> None:
        self.items.append(message)


async def merge(loser: Ref[Box], winner: Ref[Box]) -> None:
    await winner.call(Box.add_new, await loser.call(Box.read))


def simulated(
    **settings: Any,
) -> Callable[[Callable[Concatenate[Simulation, P], Coroutine[Any, Any, None]]], Callable[P, None]]:
    """Make a test of `async def test(sim, ...)`. By default, the simulation has three nodes."""

    settings = {"seed": 1, "nodes": 3} | settings

    def decorate(body: Callable[Concatenate[Simulation, P], Coroutine[Any, Any, None]]) -> Callable[P, None]:
        @wraps(body)
        def test(*args: P.args, **kwargs: P.kwargs) -> None:
            async def main() -> None:
                async with Simulation(**settings) as sim:
                    for name in sim.names:
                        await sim.start(name, sim.node(name).ready())
                    await sim.run_for(0.5)  # until all are in the table of members
                    await body(sim, *args, **kwargs)

            simulate(main)

        signature = inspect.signature(body)
        vars(test)["__signature__"] = signature.replace(parameters=list(signature.parameters.values())[1:])
        return test

    return decorate


async def on(sim: Simulation, name: str, act: Callable[[Node], T]) -> T:
    """Call a plain function as part of a node's process."""

    async def run() -> T:
        return act(sim.node(name))

    return await sim.start(name, run())


async def box(sim: Simulation, name: str) -> Ref[Box]:
    return await sim.start(name, sim.node(name).start(Box))


async def member(sim: Simulation, name: str, group: Any = "g", **options: Any) -> Ref[Box]:
    ref = await box(sim, name)
    await on(sim, name, lambda node: node.groups.join(group, ref, **options))
    return ref


async def owner(sim: Simulation, name: str, key: object, **options: Any) -> Ref[Box]:
    ref = await box(sim, name)
    await sim.start(name, sim.node(name).registry.register(key, ref, **options))
    return ref


def alive(sim: Simulation, ref: Ref[Any]) -> bool:
    return sim.node(sim.short(ref.pid.node)).process_info(ref.pid) is not None


def entries_in(root: object) -> int:
    """Count the entries of all collections that belong to the registry, and can be reached from this part of it."""
    seen: set[int] = set()
    count, rest = 0, [root]
    while rest:
        part = rest.pop()
        if id(part) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, dict | list | tuple | set | deque):
            count += len(part)
        elif not type(part).__module__.startswith("quorate.registry"):
            continue
        rest += gc.get_referents(part)
    return count
