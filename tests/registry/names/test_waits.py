"""Standbys in a partition, floods of names that end, and owners that were killed while no node watched."""

import asyncio

import pytest

from quorate import GenServer
from quorate.consensus import OutcomeUnknown
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import ClaimLost, NameTaken
from tests.registry.names.test_overlaps import delayed, listener, lose_session
from tests.registry.names.test_registry import Names
from tests.registry.support import TIMING
from tests.support import run, turns


class Idle(GenServer):
    pass


async def take(node, name, **options):
    return await node.registry.register(name, await node.start(Idle), **options)


@pytest.mark.parametrize("on_lost", ["exit", "notify", "regain"])
@pytest.mark.parametrize("wait", [True, False])
def test_on_lost_does_not_apply_to_a_claim_that_was_lost_before_it_was_returned(on_lost, wait):
    async def main():
        async with Names() as names:
            pid = listener(names.nodes["c"], got := [])
            delayed(names, "c", after_s=2 * TIMING.session_ttl_s)
            call = asyncio.ensure_future(names["c"].register("x", pid, wait=wait, on_lost=on_lost))
            await turns()
            await lose_session(names, "c")
            names.heal("c")
            await names.clock.pass_time(3 * TIMING.session_ttl_s)
            if wait:
                assert call.result().valid()
            else:
                assert isinstance(call.exception(), ClaimLost)
                assert await names["a"].whereis("x") is None
            assert got == [] and not names.nodes["c"].lowlevel.kernel.has_ended(pid)

    run(main())


def test_a_standby_hears_only_of_the_loss_of_the_claim_that_it_got():
    async def main():
        async with Names() as names:
            delayed(names, "c", error=OutcomeUnknown("no reply"))
            lost = []
            call = asyncio.ensure_future(
                names["c"].register("x", names.sleeper("c"), wait=True, on_lost=lost.append)
            )
            await names.clock.pass_time(0.05)
            assert names["c"].claims() and not call.done()
            names.clock.skip(TIMING.session_ttl_s)
            await names.clock.pass_time(3 * TIMING.session_ttl_s)
            assert call.result().valid() and lost == []
            await lose_session(names, "c")
            assert [one.fence for one in lost] == [call.result().fence]

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("cut_s", [2, 2.5])
def test_standbys_wait_through_a_short_partition(cut_s):
    async def main():
        async with Simulation(seed=1) as sim:
            await sim.run_for(5)
            name = next(one for one in sim.keepers if one != sim.leader())
            sim.isolate(name)
            calls = [sim.start(name, take(sim.node(name), number, wait=True)) for number in range(5)]
            await sim.run_for(cut_s)
            sim.heal()
            assert [claim.name for claim in await asyncio.gather(*calls)] == list(range(5))

    simulate(main)


def test_concurrent_calls_of_unregister_share_transactions():
    async def main():
        async with Names() as names:
            pid, store = names.sleeper("a"), names.stores["a"]
            claims = await names["a"].register_many([(number, pid) for number in range(1000)])
            before = store.status().revision
            assert all(await asyncio.gather(*map(names["a"].unregister, claims)))
            assert await names["b"].names() == []
            assert store.status().revision - before < 20

    run(main())


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("how", ["unregister", "return", "exit signal"])
def test_a_flood_in_one_turn_costs_no_other_process_its_name(how):
    async def flood(node):
        async def connection(self, number):
            await self.receive()
            if how == "unregister":
                removed.append(await node.registry.unregister(number))

        removed, pids = [], []
        for first in range(0, 25_000, 250):
            some = [(number, node.spawn(connection, number)) for number in range(first, first + 250)]
            pids += [claim.pid for claim in await node.registry.register_many(some)]
        other = await take(node, "other")
        for pid in pids:
            (node.exit if how == "exit signal" else node.send)(pid, "closed")
        late = await take(node, "late")
        await asyncio.sleep(10)
        assert other.valid() and late.valid()
        assert {entry.name for entry in await node.registry.names()} == {"other", "late"}
        assert sum(removed) == (len(pids) if how == "unregister" else 0)

    async def main():
        async with Simulation(seed=1, nodes=1, preset="local") as sim:
            await sim.run_for(3)
            await sim.start("n1", flood(sim.node("n1")))

    simulate(main)


@pytest.mark.parametrize("killed", [True, False])
@pytest.mark.parametrize("looks_up", [True, False])
def test_a_new_node_believes_an_owner_only_if_that_renews_its_session(killed, looks_up):
    async def is_free(node):
        if looks_up:
            return await node.registry.whereis("backup") is None
        try:
            return (await take(node, "backup")).valid()
        except NameTaken:
            return False

    async def main():
        async with Simulation(seed=1, nodes=2, store="sql") as sim:
            await sim.stop("n2")
            claim = await sim.start("n1", take(await sim.up("n1"), "backup"))
            if killed:
                sim.kill("n1")
            await sim.run_for(10)
            sim.restart("n2")
            node = await sim.up("n2")
            assert await sim.start("n2", is_free(node)) == killed
            assert not node.store.awaits_renewal(claim.session_id)

    simulate(main)


def test_unregister_does_not_claim_a_name_that_the_database_has_lost():
    async def main():
        async with Simulation(seed=1, nodes=1, store="sql") as sim:
            await sim.run_for(5)
            node = sim.node("n1")
            claim = await sim.start("n1", take(node, "backup"))
            sim.database.fail_over(lost_s=1)
            assert await sim.start("n1", node.registry.unregister(claim, timeout_s=30)) is False

    simulate(main)
