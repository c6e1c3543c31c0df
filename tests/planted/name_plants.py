"""Bugs in the order of claims: an earlier connection of a device keeps the name.

Each plant comes with a check that holds only without it, for `test_plants.py`.
"""

import asyncio
from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from quorate.consensus import KeyValue
from quorate.core import Process
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Claim, NameTaken
from quorate.registry.names.registration import RegistrationRequest
from quorate.registry.names.strong import StrongNames

Planted = AbstractContextManager[Any]


def older_replacement_wins() -> Planted:
    """A replacement takes the name from any owner. So the call that was delayed longest keeps it."""
    yields = StrongNames.yields

    def never(self: StrongNames, asked: RegistrationRequest, item: KeyValue) -> bool:
        return asked.start is None and yields(self, asked, item)

    return patch.object(StrongNames, "yields", never)


def regain_beats_later_claim() -> Planted:
    """Among processes that regain a name, the order is reversed: the earlier one takes it from the later one."""
    yields = StrongNames.yields

    def reversed_(self: StrongNames, asked: RegistrationRequest, item: KeyValue) -> bool:
        return yields(self, asked, item) != (asked.start is None)

    return patch.object(StrongNames, "yields", reversed_)


async def _connection(process: Process) -> None:
    while True:
        await process.receive()


async def _connect(sim: Simulation, name: str) -> Claim | None:
    async def register() -> Claim:
        node = sim.node(name)
        return await node.registry.register("device", node.spawn(_connection), replace=True, on_lost="regain")

    try:
        return await sim.start(name, register())
    except NameTaken:
        return None


def the_newer_replacement_keeps_the_name() -> bool:
    async def main() -> bool:
        async with Simulation(nodes=3, members=2) as sim:
            await sim.run_for(2)
            sim.hold("n2", "n1")
            older = asyncio.ensure_future(_connect(sim, "n2"))
            await sim.run_for(0.1)
            newer = await _connect(sim, "n3")
            sim.release("n2", "n1")
            await older
            return newer is not None and newer.valid()

    return simulate(main)


def the_later_claim_outlasts_a_regain() -> bool:
    async def main() -> bool:
        async with Simulation(nodes=3, members=2) as sim:
            await sim.run_for(2)
            await _connect(sim, "n2")
            sim.isolate("n2")
            later = await _connect(sim, "n3")
            sim.heal()
            await sim.run_for(5)
            return later is not None and later.valid()

    return simulate(main)
