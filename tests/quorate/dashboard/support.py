"""Looks at a simulated cluster as the operator's page does: by the admin protocol, from a node that runs no singletons."""

import asyncio
import json
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from typing import Any

from quorate import Name, Ref, Singleton
from quorate.dashboard.names import Names
from quorate.dashboard.overview import Document, Overview
from quorate.dashboard.peers import Peers
from quorate.dashboard.query import Query
from quorate.jepsen_like import Simulation, simulate
from quorate.node import admin_client_of

VOTERS = ("a", "b", "c")
VIEWER = "ops"


class Ledger(Singleton[int], name="Ledger"):
    def take_over(self, state: int | None) -> None:
        pass

    async def post(self) -> None:
        await self.checkpoint(1)

    async def post_tomorrow(self) -> None:
        await self.set_reminder(self.post, after_s=86_400)

    def crash(self) -> None:
        raise ValueError("as asked")

    async def nap(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class Device(Ledger, name="Device"):
    partitioned = True


class Broken(Singleton[int], name="Broken"):
    def take_over(self, state: int | None) -> None:
        raise ValueError("no database")


class Operator:
    def __init__(
        self,
        sim: Simulation,
        names: Names | None = None,
        *,
        seed: str = "a",
        viewer: str = VIEWER,
        states: bool = False,
    ) -> None:
        self.sim = sim
        self.viewer = viewer
        node = sim.node(viewer)
        self.peers = Peers(node.lowlevel.runtime.clock, partial(admin_client_of, node))
        self.overview = Overview(self.peers, [sim.full(seed)], names, states=states)

    async def read(self, view: str = "now", **settings: Any) -> Document:
        """Read a view half a second later, as the page would. The document went through JSON."""
        await self.sim.run_for(0.5)
        document = await self.sim.start(self.viewer, self.overview.read(Query(view, **settings).checked()))
        found: Document = json.loads(json.dumps(document, allow_nan=False))
        return found

    async def data(self, view: str = "now", **settings: Any) -> Any:
        return (await self.read(view, **settings))["data"]

    async def says(self) -> str:
        return str((await self.read())["status"]["text"])

    async def events(self) -> list[str]:
        return [f"{one['text']}: {one['reason']}" for one in (await self.data())["events"]]

    async def row(self, name: str) -> Any:
        """The details of a singleton."""
        (row,) = [row for row in (await self.data("singletons", filter=name))["rows"] if row["name"] == name]
        return (await self.data("singletons", filter=name, open=row["id"]))["open"]

    async def act(self, action: str, confirmed: str, **given: str) -> str:
        given = {"id": "", "node": "", "to": "", "who": "ada", "why": "ticket 7"} | given
        return await self.sim.start(self.viewer, self.overview.act(action, confirmed=confirmed, **given))

    async def start(
        self, name: str, kind: type[Singleton[int]] = Ledger, *, on: str | None = None
    ) -> Ref[Any]:
        pin = None if on is None else self.sim.full(on)
        return await self.sim.start(VIEWER, self.sim.node(VIEWER).singletons.get(Name(kind, name), pin=pin))

    async def start_many(self, count: int, kind: type[Singleton[int]] = Ledger) -> None:
        await asyncio.gather(*(self.start(f"ledger/{number:02d}", kind) for number in range(count)))
        await self.sim.run_for(1)


Test = Callable[[Simulation, Operator], Coroutine[Any, Any, None]]


def operating(*more: type) -> Callable[[Test], Callable[[], None]]:
    """Like `operated`, with further exports."""
    return lambda test: operated(test, *more)


def operated(test: Test, *more: type) -> Callable[[], None]:
    """Make a test of `async def test(sim, operator)`."""

    async def main() -> None:
        exports = [Ledger, Device, Broken, *more]
        async with Simulation(
            seed=1, nodes=[*VOTERS, VIEWER], members=1, exports=exports, start=False
        ) as sim:
            sim.configure(VIEWER, weight=0)
            for name in sim.names:
                sim.restart(name)
            for name in sim.names:
                await sim.start(name, (await sim.up(name)).ready())
            await sim.run_for(0.5)
            await test(sim, Operator(sim))

    @wraps(test, assigned=("__module__", "__name__", "__qualname__", "__doc__"))
    def run() -> None:
        simulate(main)

    del run.__wrapped__  # pytest would look for fixtures
    return run


def owners(sim: Simulation) -> dict[object, str]:
    """The node of each singleton that has one."""
    return {one.name: sim.short(one.owner) for one in sim.node(VIEWER).singletons.status() if one.owner}
