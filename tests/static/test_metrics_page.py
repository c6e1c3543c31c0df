"""`docs/metrics.md` is current, and names the labels that a scrape has."""

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector, _pool_samples, _reported_names, _singleton_samples
from quorate.pools.status import PoolStatus
from website import metrics


class Ledger(quorate.Singleton[None]):
    pass


class Broken(quorate.Singleton[None]):
    def take_over(self, state: None) -> None:
        raise OSError("on purpose")


@quorate.every(1, name="tick")
async def tick() -> None:
    pass


def test_the_page_of_metrics_is_current() -> None:
    assert metrics.PAGE.read_text() == metrics.page(), "run `python -m website.metrics`"


@pytest.mark.long
def test_the_page_names_the_labels_that_a_scrape_has() -> None:
    async def main() -> None:
        async with Simulation(store="raft", exports=[Ledger, Broken, tick]) as sim:
            for name in (quorate.Name(Ledger, "ledger"), quorate.Name(Broken, "broken")):
                await sim.start("n1", sim.node("n1").singleton(name))
            await sim.run_for(30)
            samples = [*_pool_samples(PoolStatus("video"))]
            for node in map(sim.node, sim.names):
                samples += NodeCollector(node)._samples() + _singleton_samples(node, _reported_names(node))
            sim.isolate("n3")
            await sim.run_for(30)
            samples += NodeCollector(sim.node("n3"))._samples()  # which reports its cut links
        assert {(one.metric, frozenset(one.labels)) for one in samples} == {
            (name, frozenset(metrics.labels_of(name))) for name in metrics.HELP
        }

    simulate(main)
