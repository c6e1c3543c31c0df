"""The durable workload reads a ledger only when none of its reminders is left to run."""

import asyncio
from types import SimpleNamespace

import pytest

from quorate import Name
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.workloads.durable import DurableLedger

KEY = "ledger/0"


@pytest.mark.parametrize("entity", [False, True])
def test_a_read_waits_for_an_interrupted_reminder_whose_successor_has_run(monkeypatch, entity):
    monkeypatch.setattr("quorate.durable.reminders.reminder.REPEAT_AFTER_S", (5.0, 5.0, 5.0, 5.0))
    midway, looked_back = asyncio.Event(), asyncio.Event()

    class Interrupted(DurableLedger, name="interrupted"):
        async def confirm(self, id_):
            if not midway.is_set():
                await self.set_reminder(self.look_back, id_, after_s=0, name=str(id_))
                midway.set()
                await asyncio.Event().wait()
            await super().confirm(id_)

        def look_back(self, id_):
            looked_back.set()

        def _tell(self, what):
            pass

    async def call(node, method, *args):
        ref = node.entity(Interrupted, KEY) if entity else await node.singleton(Name(Interrupted, KEY))
        return await ref.within(30).call(method, *args)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Interrupted]) as sim:
            Interrupted.context = SimpleNamespace(sleep=asyncio.sleep, real=False)
            await sim.start("n1", call(sim.node("n1"), Interrupted.enter, 5))
            await midway.wait()
            sim.kill("n1")
            sim.restart("n1")
            node = await sim.up("n1")
            await looked_back.wait()
            return await sim.start("n1", call(node, Interrupted.read))

    assert simulate(main) == [5]
