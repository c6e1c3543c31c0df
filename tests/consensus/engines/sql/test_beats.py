"""A session expires only after a whole lifetime between two reads."""

import pytest

from quorate.consensus import SessionInfo
from quorate.consensus.engines.sql.beats import WATCHERS, Beats
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.simulation.database import SimLog

SESSIONS = [SessionInfo(7, "a", 1, 3.0)]


def test_the_time_of_slow_reads_does_not_count():
    beats = Beats()
    assert beats.expired(SESSIONS, {7: 1}, 0, 10) == []
    assert beats.expired(SESSIONS, {7: 1}, 12.9, 20) == []
    assert beats.due == 13
    assert beats.expired(SESSIONS, {7: 1}, 20, 20) == [7]


def test_a_beat_or_a_longer_lifetime_extends_a_session():
    beats = Beats()
    beats.expired(SESSIONS, {}, 0, 0)
    assert beats.expired(SESSIONS, {7: 1}, 5, 5) == []
    assert beats.expired([SessionInfo(7, "a", 1, 4.0)], {7: 1}, 8.5, 8.5) == []


@pytest.mark.long
@pytest.mark.parametrize(("dead", "within_s"), [(slice(-1, None), 4), (slice(1, 9), 4), (slice(0, 12), 6.5)])
def test_few_nodes_read_all_beats_and_sessions_expire_whoever_dies(dead, within_s, monkeypatch):
    asked, read = [], SimLog.read
    monkeypatch.setattr(
        SimLog, "read", lambda self, n, some: (asked.append(len(some)), read(self, n, some))[1]
    )

    async def main():
        async with Simulation(seed=1, nodes=14, store="sql") as sim:
            await sim.run_for(2)
            asked.clear()
            await sim.run_for(1)
            assert set(asked) == {WATCHERS, 14} and asked.count(14) < asked.count(WATCHERS)
            oldest_first = [
                sim.short(one.holder) for one in await sim.start("n1", sim.node("n1").store.sessions())
            ]
            for name in oldest_first[dead]:
                sim.crash(name)
            await sim.run_for(within_s)
            living = [name for name in oldest_first if sim.running(name)]
            assert sorted(sim.short(one.node) for one in sim.node(living[0]).members()) == sorted(living)

    simulate(main)
