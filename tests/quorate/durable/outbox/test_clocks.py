"""An unsent message is due immediately, whatever the clock of its sender has said."""

import asyncio
from dataclasses import dataclass

import pytest

from quorate import Durable
from quorate.jepsen_like import Simulation, simulate


@dataclass
class AccountState:
    credits: int = 0


class Account(Durable[AccountState]):
    async def pay(self, retires):
        self.node.entity(Account, "b").after_save(Account.credit)
        if retires:
            await self.retire()

    async def credit(self):
        await asyncio.sleep(1)
        self.state.credits = self.credits() + 1

    def credits(self):
        return self.state.credits


@pytest.mark.parametrize("retires", [False, True])
def test_a_clock_that_was_ahead_does_not_delay_a_message(retires):
    async def call(sim, key, *args):
        return await sim.node("n1").entity(Account, key).within(30).call(*args)

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Account]) as sim:
            sim.jump("n1", 3600)
            await sim.start("n1", call(sim, "a", Account.pay, retires))
            sim.kill("n1")
            sim.jump("n1", -3600)
            sim.restart("n1")
            await sim.run_for(15)
            return await sim.start("n1", call(sim, "b", Account.credits))

    assert simulate(main) == 1
