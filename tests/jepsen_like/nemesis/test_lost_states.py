"""A failover can lose states without a row of the log. The history has that loss, and no other."""

import pytest

from quorate.consensus.engines.sql.port import Identity
from quorate.durable.stores.port import Fence, StateWrite
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import lost_ends
from quorate.jepsen_like.nemesis import Fault, Nemesis
from quorate.jepsen_like.simulation import Simulation, simulate

KEPT = {b"a": b"1", b"b": b"2"}
FIRST, NEXT = Fence(0, 1, 1), Fence(0, 1, 2)


def save(changes, fence=NEXT):
    return lambda tables: tables.store([StateWrite(b"owner", fence, FIRST, {b"key": changes})])


@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        pytest.param(save({b"a": None, b"b": b"3", b"c": b"4"}), [3], id="save"),
        pytest.param(lambda tables: tables.erase(b"owner", NEXT), [2], id="deletion"),
        pytest.param(save({}), [], id="only a fence"),
        pytest.param(save({b"a": b"3"}, Fence(0, 0, 1)), [], id="refused save"),
    ],
)
def test_a_failover_reports_the_states_that_it_loses(statement, rows):
    async def main():
        async with Simulation(store="sql", start=False) as sim:
            tables, history = sim.database.tables, History()
            tables.open(Identity(bytes(16), "cookie"), state_tables=True)
            tables.store([StateWrite(b"owner", FIRST, FIRST, {})], adds=True)
            save(KEPT, FIRST)(tables)
            history.note(sim.now, "world", "saved", None, None)
            await sim.run_for(2)
            statement(tables)
            await Nemesis(sim, [Fault(0.0, "database-failover", 0.1, amount=1.0)], history).run()
            assert tables.state(b"owner", b"key") == KEPT
            assert [loss.rows for loss in lost_ends(history)] == rows

    simulate(main)
