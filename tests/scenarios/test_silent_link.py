"""A link between the leader and one follower carries nothing, and neither end is told. A third voter reaches both."""

import pytest

from quorate.consensus.engines.raft.detours import Detours
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.presets import Preset


@pytest.mark.parametrize("preset", [Preset("lan"), pytest.param(Preset("local"), marks=pytest.mark.long)])
@pytest.mark.parametrize("way", ["both", "to the follower", "to the leader"])
@pytest.mark.parametrize("cut_s", [0.7, 4.0])
def test_all_sessions_last_and_nothing_is_relayed_before_or_after(
    preset: Preset, way: str, cut_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    relayed: list[object] = []
    pass_on = Detours.pass_on
    monkeypatch.setattr(Detours, "pass_on", lambda self, one: (relayed.append(one), pass_on(self, one)))

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, preset=preset) as sim:
            await sim.run_for(3.0)
            relayed.clear()
            await sim.run_for(1.0)
            assert not relayed
            leader = sim.leader()
            assert leader is not None
            follower = next(name for name in sim.names if name != leader)
            sessions = [sim.node(name).store.session.id for name in sim.names]
            ends = (follower, leader) if way == "to the leader" else (leader, follower)
            sim.cut(*ends, one_way=way != "both")
            await sim.run_for(cut_s)
            sim.heal()
            await sim.run_for(6.0)
            assert all(sessions) and sessions == [sim.node(name).store.session.id for name in sim.names]
            assert relayed and sim.leader() == leader
            relayed.clear()
            await sim.run_for(1.0)
            assert not relayed

    simulate(main)
