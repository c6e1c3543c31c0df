"""A state that is larger than one write can be deleted, and leaves its outbox."""

from dataclasses import dataclass

import pytest

import quorate
from quorate.durable.outbox import control
from quorate.jepsen_like import Simulation, simulate


@dataclass
class Lines:
    lines: quorate.Table[str, int]


class Log(quorate.Durable[Lines]):
    def fill(self, step):
        for number in range(200):
            self.state.lines[f"{step}-{number:01000}"] = 1

    def send(self, size_bytes):
        self.node.entity(Log, "other").after_save(Log.receive, bytes(size_bytes))

    @quorate.raises(KeyError)
    def receive(self, data):
        raise KeyError

    def size(self):
        return sum(f"{step}-{0:01000}" in self.state.lines for step in range(6))

    async def close(self):
        await self.retire()


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, {"states": "voters"}], ids=str)
@pytest.mark.parametrize(
    ("retires", "steps", "message_bytes"), [(True, 6, 1), (False, 6, 1), (False, 1, 200_000)]
)
def test_a_large_state_or_outbox_prevents_no_deletion(options, retires, steps, message_bytes):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Log], start=False) as sim:
            sim.configure("n1", **options)
            sim.restart("n1")
            node = await sim.up("n1")
            log = node.entity(Log, "a").within(60)
            for step in range(steps):
                await log.call(Log.fill, step)
            for _ in range(6):
                await log.call(Log.send, message_bytes)
            await (log.call(Log.close) if retires else node.entities(Log).delete("a"))
            assert await node.entities(Log).show("a") is None
            await sim.run_for(10)  # the replica applies it
            sim.kill("n1")
            sim.restart("n1")
            log = (await sim.up("n1")).entity(Log, "a").within(60)
            assert len(await control.unsent(log)) == 6
            assert await log.call(Log.size) == 0

    simulate(main)
