"""`sys.exit()` in the code of a singleton or an entity is an error of that code. The node goes on."""

import asyncio
import sys
from contextlib import suppress

import pytest

import quorate
from quorate import Name, QuorateError, Singleton
from quorate.jepsen_like import Simulation, simulate

HOOKS = ["__init__", "take_over", "hand_over", "terminate", "call", "cast", "task", "reminder"]


def leaving_once(place, asynchronous, left):
    """A class that calls `sys.exit()` the first time that it comes to `place`."""

    def at(here):
        if here == place and not left:
            left.append(here)
            sys.exit(0)

    async def later(here):
        await asyncio.sleep(0.01)
        at(here)

    def hook(here):
        async def awaiting(self, *_):
            await later(here)

        return awaiting if asynchronous else lambda self, *_: at(here)

    class Script(Singleton[None], name="script"):
        take_over, terminate = hook("take_over"), hook("terminate")

        def __init__(self):
            at("__init__")

        def hand_over(self):
            at("hand_over")

        def exit_at(self, here):
            return later(here) if asynchronous else at(here)

        async def start_task(self):
            await asyncio.create_task(later("task"))

        async def remind(self):
            await self.set_reminder(Script.exit_at, "reminder", after_s=0.5)

        def ping(self):
            return "pong"

        if place == "run":

            async def run(self):
                await later("run")

        if place == "job":

            @quorate.every(1)
            async def job(self):
                await later("job")

    return Script


@pytest.mark.parametrize("asynchronous", [False, True], ids=["def", "async def"])
@pytest.mark.parametrize(
    ("kind", "place"),
    [pytest.param(kind, place, marks=pytest.mark.long) for kind in ("singleton", "entity") for place in HOOKS]
    + [("singleton", "run"), ("singleton", "job")],
)
def test_sys_exit_does_not_end_the_node(kind, place, asynchronous):
    left = []
    script = leaving_once(place, asynchronous, left)

    async def main():
        async with Simulation(seed=1, nodes=2, exports=[script]) as sim:
            await sim.run_for(2)
            node = sim.node("n1")
            ref = node.entity(script, "x") if kind == "entity" else await node.singleton(Name(script, "x"))
            ref.cast(script.exit_at, "cast")
            for call in ((script.exit_at, "call"), (script.start_task,), (script.remind,)):
                with suppress(QuorateError):
                    await ref.within(20).call(*call)
            await sim.run_for(3)
            for name in sim.names:
                sim.node(name).singletons.draining = True
                await sim.run_for(3)
                sim.node(name).singletons.draining = False
            assert left == [place]
            assert await ref.within(20).call(script.ping) == "pong"

    simulate(main)
