"""A node with a short cookie runs, and says how much is at stake."""

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.support import run


def levels(caplog):
    return [record.levelname for record in caplog.records if "cookie" in record.getMessage()]


def test_on_loopback_it_is_a_warning(caplog):
    async def main():
        async with quorate.Node("a@127.0.0.1", cookie="s3cret") as node:
            await node.ready()

    run(main())
    assert levels(caplog) == ["WARNING"]


def test_beyond_loopback_it_is_an_error_and_the_cluster_works(caplog, monkeypatch):
    monkeypatch.setattr("quorate.jepsen_like.simulation.simulation.COOKIE", "s3cret")

    async def main():
        async with Simulation(nodes=3) as sim:
            await sim.node("n1").ready()
            await sim.run_for(1)
            return len(sim.node("n1").nodes())

    assert simulate(main) == 2
    assert sorted(levels(caplog)) == ["ERROR"] * 3 + ["WARNING"] * 3
    assert "listens on n1 with a short cookie" in caplog.text
