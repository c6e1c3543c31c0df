"""Bugs in pools, a context manager each, and for each a probe that returns whether the library is right."""

import asyncio
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from quorate.pools import Pool, Subprocess
from quorate.pools.manager_machine import Boot, ManagerMachine, Stop
from quorate.pools.runner import _Life

Planted = AbstractContextManager[Any]

POOL = Pool("work", Subprocess("app:node"), max=1)


def started_before_its_record() -> Planted:
    """The manager does not wait for its checkpoint."""
    save = ManagerMachine._save

    def hasty(self: ManagerMachine) -> None:
        for runner in self._runners.values():
            if runner.step == "unsaved":
                runner.step = "boot"
                self.effects.append(Boot(runner.record, adopted=False))
        save(self)

    return patch.object(ManagerMachine, "_save", hasty)


def record_dropped_with_the_link() -> Planted:
    """A runner that the manager cannot reach counts as one whose session has ended."""
    return patch.object(ManagerMachine, "unlinked", ManagerMachine.vanished)


def work_after_the_session() -> Planted:
    """The gate of a runner stays open, so its work goes on until it has heard of the loss of its session."""
    return patch.object(_Life, "may_work", lambda self: True)


def _asked() -> ManagerMachine:
    machine = ManagerMachine(POOL, "n1", "", "work-")
    machine.ask("ticket", "", "n1", 0.0, 60.0)
    machine.decide(0.0)
    return machine


def a_start_waits_for_its_record() -> bool:
    return not any(isinstance(effect, Boot) for effect in _asked().effects)


def a_record_outlasts_the_link() -> bool:
    machine = _asked()
    machine.saved()
    machine.appeared("work-1", "runner")
    machine.reported("work-1", 1, ["ticket"], [], False)
    machine.boot_ended("work-1", "", 1.0)
    machine.unlinked("work-1")
    machine.decide(1.0)
    return not any(isinstance(effect, Stop) for effect in machine.effects)


def no_work_follows_a_long_pause() -> bool:
    from quorate.jepsen_like import Simulation, simulate

    steps: list[None] = []

    async def work() -> None:
        while True:
            steps.append(None)
            await asyncio.sleep(0.01)

    async def main() -> bool:
        async with Simulation(seed=1, nodes=1, exports=[POOL, work]) as sim:
            await sim.start("n1", sim.node("n1").pool(POOL).detach(work))
            await sim.run_for(0.1)
            sim.pause(sim.runners.running()[0], 6)
            before = len(steps)
            await sim.run_for(7)
            return len(steps) == before > 0

    return simulate(main)
