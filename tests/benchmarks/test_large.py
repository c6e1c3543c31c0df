"""The means by which the large rows get their entities."""

import pytest

from benchmarks.copies import ORIGINALS, Copier
from benchmarks.fleet import keys_by_partition
from benchmarks.rows.million import DUE_S, Subscription
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import encode_name, partition_of


@pytest.mark.parametrize(("count", "expected"), [(2, [[0], [1]]), (7, [[0, 0, 0], [1, 1], [2, 2]])])
def test_keys_are_spread_evenly(count, expected):
    found = keys_by_partition(3, count)

    assert [[partition_of("any", encode_name(key)).number for key in keys] for keys in found] == expected


@pytest.mark.long
def test_copies_are_woken_for_their_reminders_like_their_originals():
    (keys,), rung = keys_by_partition(1, ORIGINALS + 5), []

    class Noted(Subscription, name="noted"):
        def use(self):
            rung.append((self.name, super().use()))

    async def main():
        async with Simulation(exports=[Noted], store="sql") as sim:
            node, at = sim.node("n1"), int(sim.clock_of("n1").wall()) + DUE_S
            for key in keys[:ORIGINALS]:
                await node.entity(Noted, key).call(Noted.create, at)
            await Copier(node, "noted").copy(keys[0], keys[ORIGINALS:])
            for name in sim.names:
                sim.jump(name, DUE_S)
            await sim.run_for(70)

    simulate(main)

    assert sorted(rung) == [(key, 1) for key in keys]
