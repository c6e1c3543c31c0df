"""Short scripts of a release that cannot start a released partition."""

import asyncio

import pytest

import quorate
from quorate.registry.singletons import old_clients

from .test_released import HINTED_S, Cart, call, owners, run


@pytest.mark.long
@pytest.mark.parametrize("is_old", [True, False])
def test_partitions_run_for_a_while_if_short_clients_keep_coming(is_old, monkeypatch, caplog):
    async def steps(sim):
        await sim.stop("n3")
        await call(sim, "n1", Cart.add, 1)
        for name in ("n1", "n2"):  # so that they have never seen the third as a member
            await sim.stop(name)
            sim.restart(name)
            await sim.run_for(2)
        await sim.run_for(HINTED_S + 6)
        sim.configure("n3", topology=quorate.Topology.hidden(), weight=0)
        for _ in range(2):
            assert owners(sim) == []
            sim.restart("n3")
            await sim.run_for(5)
            await sim.stop("n3")
            await sim.run_for(20)
            assert ("calls to idle entities time out" in caplog.text) == is_old
        assert any(owners(sim)) == is_old
        await sim.run_for(40)
        assert owners(sim) == []

    monkeypatch.setattr(old_clients, "REMEMBER_S", 40.0)
    if is_old:
        monkeypatch.setattr(old_clients.OldClients, "_announce", lambda *_: asyncio.sleep(0))
    run(steps)
