"""A database for simulated nodes, and a cluster that uses it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from quorate import Fence, Name, Node, Ref
from quorate.durable.stores.port import Changes, stale
from quorate.durable.stores.voters import VoterStates
from quorate.jepsen_like import Simulation

both = pytest.mark.parametrize("entity", [False, True], ids=["singleton", "entity"])


class Database:
    """A `StateStore` in memory. While it is `down`, loads and writes fail, but writes are kept, so that they can `arrive` late."""

    name = "test"

    def __init__(self) -> None:
        self.fences: dict[bytes, Fence] = {}
        self.parts: dict[tuple[bytes, bytes], dict[bytes, bytes]] = {}
        self.down = False
        self.delayed: list[tuple[bytes, bytes, Fence, Changes]] = []
        self.written: list[Changes] = []

    async def fence(self, owner: bytes) -> Fence | None:
        await asyncio.sleep(0.001)
        return self.fences.get(owner)

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        await self._reach()
        return dict(self.parts.get((owner, key), {}))

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        if self.down:
            self.delayed.append((owner, key, fence, changes))
        await self._reach()
        if not self._write(owner, key, fence, changes):
            raise stale(self, fence)

    async def delete(self, owner: bytes, fence: Fence) -> None:
        await self.save(owner, b"", fence, {})
        self.parts = {at: parts for at, parts in self.parts.items() if at[0] != owner}

    async def close(self) -> None:
        raise AssertionError("a node does not close a store that it was given")

    def arrive(self) -> None:
        assert self.delayed
        while self.delayed:
            self._write(*self.delayed.pop())

    def snapshot(self) -> Callable[[], None]:
        """Returns a function that takes the database back to this moment."""
        fences, parts = dict(self.fences), dict(self.parts)

        def go_back() -> None:
            self.fences, self.parts = dict(fences), dict(parts)

        return go_back

    def is_empty(self) -> bool:
        return not any(self.parts.values())

    async def _reach(self) -> None:
        if self.down:
            raise ConnectionRefusedError("the database is down")
        await asyncio.sleep(0.001)

    def _write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> bool:
        if self.fences.get(owner, fence) > fence or (changes and owner not in self.fences):
            return False
        self.fences[owner] = fence
        self.written += [changes] if changes else []
        parts = {**self.parts.get((owner, key), {}), **changes}
        self.parts[owner, key] = {part: value for part, value in parts.items() if value is not None}
        return True


@asynccontextmanager
async def cluster(
    *kinds: type, states: Database | None = None, nodes: int = 3, seed: int = 1
) -> AsyncIterator[Simulation]:
    """Nodes of which n1 runs no singletons."""
    async with Simulation(seed=seed, nodes=nodes, exports=kinds, start=False) as sim:
        for short in sim.names:
            sim.configure(short, states=states, weight=float(short != "n1"))
            sim.restart(short)
        await asyncio.gather(*map(sim.up, sim.names))
        await sim.run_for(3)
        yield sim


async def find(sim: Simulation, kind: type[Any], *, entity: bool, key: str = "x") -> Ref[Any]:
    node = sim.node("n1")
    return (node.entity(kind, key) if entity else await node.singleton(Name(kind, key))).within(30)


def owner(sim: Simulation) -> str:
    """The node of the only singleton or partition."""
    singletons = sim.node("n1").singletons
    [status] = [*singletons.status(), *singletons.partitions()]
    assert status.owner is not None
    return sim.short(status.owner)


async def kill_owner(sim: Simulation) -> None:
    """Kill the node, and start it again when the other one has taken over."""
    sim.crash(short := owner(sim))
    await sim.run_for(6)
    sim.restart(short)
    await sim.up(short)
    await sim.run_for(2)


async def move(sim: Simulation) -> None:
    singletons = sim.node(before := owner(sim)).singletons
    singletons.draining = True
    await sim.run_for(2)
    singletons.draining = False
    released = not (singletons.status() or singletons.partitions())  # a partition without work does not move
    assert released or owner(sim) != before


def voter(name: str, data_dir: Path, **settings: Any) -> Node:
    """A real node with `states="voters"`."""
    settings |= {"cookie": "a cookie for tests", "states": "voters", "preset": "local", "tune_gc": False}
    return Node(name, data_dir=data_dir, **settings)


def states_of(node: Node) -> VoterStates:
    assert isinstance(node._on_voters, VoterStates)
    return node._on_voters
