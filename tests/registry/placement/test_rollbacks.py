"""What counts as a rollback of the application, and what older code gets in one."""

import asyncio
from collections import Counter

import pytest

import quorate
from quorate.jepsen_like import simulate
from quorate.registry.placement.deploy_end import AFTER_DRAIN_S
from tests.registry.placement.test_shares import Cart, Room, boot, cluster, places

KEYS = [str(number) for number in range(24)]


class Other(quorate.Singleton[None], name="other"):
    pass


async def fullest(sim, caller, kind=Room):
    return max(Counter((await places(sim, caller, kind, KEYS)).values()).values())


@pytest.mark.long
@pytest.mark.parametrize("returning", [["n1"], ["n4", "n5"]])
def test_older_nodes_that_return_and_one_drain_of_a_newer_node_are_no_rollback(returning):
    async def main():
        async with cluster(5, Room) as sim:
            await boot(sim, "n1", version="1")
            await boot(sim, "n2", "n3", version="2")
            await sim.stop("n1")
            await sim.run_for(AFTER_DRAIN_S + 5)
            await boot(sim, *returning, version="1")
            assert set((await places(sim, "n2", Room, KEYS)).values()) == {"n2", "n3"}
            await sim.stop("n3")
            assert set((await places(sim, "n2", Room, KEYS)).values()) == {"n2"}

    simulate(main)


@pytest.mark.long
def test_a_rollback_stays_balanced_although_the_newer_nodes_restart():
    async def main():
        async with cluster(5, Room) as sim:
            await boot(sim, "n1", "n2", "n3", version="2")
            await boot(sim, "n4", "n5", version="1")
            await sim.stop("n1")
            for name in ("n2", "n3"):
                sim.crash(name)
                await boot(sim, name)
                await sim.run_for(10)
            before = await fullest(sim, "n3")
            await sim.stop("n2")
            assert await fullest(sim, "n3") <= before < len(KEYS)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("shared", [[], [Cart]])
def test_an_older_node_that_lacks_a_class_does_not_prevent_its_rollback(shared):
    async def main():
        async with cluster(5, Room, Cart) as sim:
            await boot(sim, "n5", exports=[Other, *shared])
            await boot(sim, "n1", "n2", "n3", version="2")
            await places(sim, "n3", Room, KEYS)
            await boot(sim, "n4", version="1")
            await sim.stop("n1")
            await sim.stop("n2")
            assert await fullest(sim, "n3") == 12

    simulate(main)


@pytest.mark.long
def test_in_a_rollback_released_partitions_are_shared_but_new_singletons_stay_with_their_creator():
    async def main():
        async with cluster(4, Room, Cart) as sim:
            await boot(sim, "n1", "n2", "n3", version="2")
            await places(sim, "n3", Cart, KEYS)
            await boot(sim, "n4", version="1")
            await asyncio.gather(sim.stop("n1"), sim.stop("n2"))
            await sim.run_for(15)
            assert await fullest(sim, "n4", Cart) <= 14
            assert set((await places(sim, "n3", Room, KEYS)).values()) == {"n3"}

    simulate(main)


@pytest.mark.long
def test_the_drain_of_an_older_node_ends_a_rollback():
    async def main():
        async with cluster(5, Cart) as sim:
            await boot(sim, "n1", "n2", "n3", version="2")
            await places(sim, "n3", Cart, KEYS)
            await sim.run_for(15)
            await boot(sim, "n4", "n5", version="1")
            for name in ("n1", "n2", "n5"):
                await sim.stop(name)
            await sim.run_for(1)
            assert set((await places(sim, "n4", Cart, KEYS)).values()) == {"n3"}

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(
    ("keeps_running", "wait_s", "nodes"),
    [(False, 5, {"n3", "n4"}), (False, AFTER_DRAIN_S + 5, {"n3"}), (True, AFTER_DRAIN_S + 5, {"n3"})],
)
def test_one_drain_and_a_crash_are_a_rollback_only_within_a_minute(keeps_running, wait_s, nodes):
    async def main():
        async with cluster(5, Room) as sim:
            await boot(sim, "n1", "n2", "n3", version="2")
            await places(sim, "n3", Room, KEYS)
            await boot(sim, "n4", version="1")
            if keeps_running:
                sim.node("n1").singletons.draining = True
            else:
                await sim.stop("n1")
            await sim.run_for(wait_s)
            sim.crash("n2")
            await sim.run_for(20)
            assert set((await places(sim, "n3", Room, KEYS)).values()) == nodes

    simulate(main)
