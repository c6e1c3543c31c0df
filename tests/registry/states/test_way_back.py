"""An upgrade can be rolled back until the state changes."""

from dataclasses import dataclass
from itertools import count

import pytest

import quorate
from quorate.registry.transactions.parts import FORMER

from .support import Database, cluster, find
from .test_durable import deploy, simulate

pytestmark = [pytest.mark.long, pytest.mark.parametrize("model", [True, False])]


@dataclass
class Sums:
    price: int = 0
    drawn: int = 0
    paid: int = 0


def release(model, version, upgrade=None):
    class Order(quorate.Durable[Sums] if model else quorate.Durable, name="order"):
        state_version = version
        idle_after_s = 1

        def put(self, *, fails=False, **values):
            (vars(self.state) if model else self.state).update(values)
            assert not fails

        def read(self):
            return [(vars(self.state) if model else self.state).get(name, 0) for name in vars(Sums())]

    if upgrade:
        Order.upgrade = upgrade
    return Order


def test_an_upgrade_runs_once_and_is_taken_back_by_a_change_after_the_rollback(model):
    numbers = count(1)

    def upgrade(self, old):
        old.state.update(price=old.state["price"] * 100, drawn=next(numbers))

    old, new = release(model, 0), release(model, 1, upgrade)

    async def main():
        async with cluster(old, states=(database := Database())) as sim:
            ref = await find(sim, old, entity=True)
            await ref.call(old.put, price=2)
            for kind, expected in [(new, [200, 1, 0]), (old, [2, 0, 0])] * 2:
                await deploy(sim, exports=[kind])
                with pytest.raises(quorate.QuorateError):
                    await ref.call(old.put, price=9, fails=True)
                assert await ref.once(str(len(database.written))).call(old.read) == expected
            await ref.call(old.put, paid=1)
            for kind in (new, release(model, 1)):
                await deploy(sim, exports=[kind])
                assert await ref.call(old.read) == [200, 2, 1]
            assert not any(FORMER in parts for parts in database.parts.values())

    simulate(main)


@pytest.mark.parametrize("why", ["change", "change by 0.4.0", "cast", "after_save", "async"])
def test_a_change_or_an_effect_makes_an_upgrade_final(model, why):
    def upgrade(self, state):
        state.state["price"] *= 100
        if why in ("cast", "after_save"):
            getattr(self.node.entity(type(self), "other"), why)(old.read)

    async def awaiting(self, state):
        upgrade(self, state)

    old, new = release(model, 0), release(model, 1, awaiting if why == "async" else upgrade)

    async def main():
        async with cluster(old, states=(database := Database())) as sim:
            ref = await find(sim, old, entity=True)
            await ref.call(old.put, price=2)
            await deploy(sim, exports=[new])
            await ref.call(old.put, **({"paid": 1} if why == "change" else {}))
            [parts] = [parts for parts in database.parts.values() if b"price" in parts]
            assert (FORMER in parts) == (why == "change by 0.4.0")
            parts[b"paid"] = parts[b"price"]
            await deploy(sim, exports=[old])
            with pytest.raises(quorate.DoesNotStart, match="has version 1"):
                await ref.call(old.read)

    simulate(main)
