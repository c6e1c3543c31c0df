"""Checkpoints and handed-over states of earlier versions are upgraded, and those of later ones are left alone."""

from typing import Any

import pytest

from quorate import DoesNotStart, Parked, Singleton, Versioned
from quorate.jepsen_like import Simulation, simulate

from .support import both, cluster, find, kill_owner, owner


class Euros(Singleton[Any], name="account"):
    def take_over(self, state: int | None) -> None:
        self.amount = state or 0

    def hand_over(self) -> int:
        return self.amount

    def reconcile(self, parked: Parked[int]) -> None:
        self.amount += parked.state - (parked.base or 0)

    async def add(self, amount: int, *, durably: bool = True) -> int:
        self.amount += amount
        if durably:
            await self.checkpoint(self.amount)
        return self.amount


class Cents(Euros, name="account"):
    state_version = 1

    async def upgrade(self, old: Versioned[int]) -> int:
        assert old.version == 0
        return old.state * 100


async def install(sim: Simulation, short: str, kind: type) -> None:
    await sim.stop(short)
    sim.configure(short, exports=[kind])
    sim.restart(short)
    await sim.up(short)
    await sim.run_for(3)


def other(sim: Simulation) -> str:
    return "n2" if owner(sim) == "n3" else "n3"


@pytest.mark.long
@both
def test_a_state_is_upgraded_once(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Euros) as sim:
            ref = await find(sim, Euros, entity=entity)
            await ref.call(Euros.add, 2)
            for short in (other(sim), owner(sim)):
                await install(sim, short, Cents)
            assert await ref.call(Euros.add, 1) == 201
            await kill_owner(sim)
            assert await ref.call(Euros.add, 1, durably=False) == 202
            await install(sim, owner(sim), Cents)
            assert await ref.call(Euros.add, 0) == 202

    simulate(main)


@pytest.mark.long
@both
def test_an_older_class_does_not_get_a_later_state(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Cents) as sim:
            ref = await find(sim, Cents, entity=entity)
            await ref.call(Euros.add, 250)
            await install(sim, other(sim), Euros)
            singletons = sim.node(owner(sim)).singletons
            singletons.draining = True
            await sim.run_for(3)
            if entity:
                with pytest.raises(DoesNotStart, match="has version 1"):
                    await ref.call(Euros.add, 1)
                await install(sim, owner(sim), Cents)
                singletons.draining = False
                await sim.run_for(3)
            assert await ref.call(Euros.add, 1) == 251

    simulate(main)


@pytest.mark.long
def test_a_parked_state_is_upgraded_before_it_is_merged() -> None:
    async def main() -> None:
        async with cluster(Euros) as sim:
            ref = await find(sim, Euros, entity=False)
            await ref.call(Euros.add, 1)
            await install(sim, other(sim), Cents)
            await ref.call(Euros.add, 2, durably=False)
            sim.isolate(owner(sim))
            await sim.run_for(8)
            assert await ref.call(Euros.add, 5) == 105
            sim.heal()
            await sim.run_for(10)
            assert await ref.call(Euros.add, 0) == 305

    simulate(main)
