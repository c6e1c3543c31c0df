"""A program that asks for the owner of an idle entity is told why there is none."""

from .test_released import RELEASED_S, Cart, call, owners, run


def test_a_list_of_partitions_warns_once_that_it_omits_idle_ones(caplog):
    async def steps(sim):
        await call(sim, "n1", Cart.add, 1)
        assert owners(sim) and "call the entity first" not in caplog.text
        await sim.run_for(RELEASED_S)
        assert owners(sim) == owners(sim) == []
        assert caplog.text.count("call the entity first") == 1

    run(steps)
