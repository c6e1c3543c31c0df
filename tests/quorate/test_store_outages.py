"""What an outage of the store does to placement, admission and the log, with and without a grace."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

import quorate
from quorate.consensus import session_keeper
from quorate.integrations.tenure import compete
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.placement import calm
from tests.models import Nothing
from tests.quorate.durable.stores.support import Database
from tests.support import run

GRACE = {"grace_s": 60, "lossless_store": True}
starts = []


class Tally(quorate.Singleton[int], name="tally"):
    def take_over(self, state):
        starts.append(self.pid.node)
        self.n = state or 0

    def hand_over(self):
        return self.n

    def add(self, amount):
        self.n += amount
        return self.n

    def where(self):
        return self.pid.node


class Brief(quorate.Durable[Nothing], name="brief"):
    idle_after_s = 5

    def ping(self):
        pass


@asynccontextmanager
async def cluster(nodes=3, *, store="sql", seed=1, exports=(Tally,), **options):
    starts.clear()
    async with Simulation(seed=seed, nodes=nodes, store=store, exports=exports, start=False) as sim:
        for name in sim.names:
            sim.configure(name, **options)
            sim.restart(name)
        for name in sim.names:
            await sim.start(name, (await sim.up(name)).ready())
        yield sim


async def outage(sim, seconds, *, restarts=False):
    with sim.database.trouble("refusing"):
        await sim.run_for(seconds)
        if restarts:
            sim.database.restart()


async def tallies(sim, count):
    return [await sim.node("n1").singleton(quorate.Name(Tally, f"t{one}")) for one in range(count)]


async def owners(sim, refs):
    return [sim.short(await ref.within(30).call(Tally.where)) for ref in refs]


async def tally_on(sim, name, key="t"):
    """A singleton that runs on this node, and is free to move."""
    await sim.run_for(0.5)
    ref = await sim.node("n1").singletons.get(quorate.Name(Tally, key), pin=sim.full(name))
    assert await owners(sim, [ref]) == [name]
    await sim.node("n1").singletons.move(key, None)
    return ref


def lines(caplog, text):
    return [one.getMessage() for one in caplog.records if text in one.getMessage()]


# Placement


def test_singletons_return_to_their_former_owners():
    async def main():
        async with cluster(grace_s=0) as sim:
            refs = await tallies(sim, 12)
            await sim.run_for(15)
            before = await owners(sim, refs)
            starts.clear()
            with sim.database.trouble("refusing", nodes=["n3"]):
                await outage(sim, 5)
                await sim.run_for(1.5)
            await sim.run_for(10)
            assert await owners(sim, refs) == before
            assert len(starts) == 12

    simulate(main)


def test_the_singletons_of_a_node_that_does_not_return_are_taken_over():
    async def main():
        async with cluster() as sim:
            ref = await tally_on(sim, "n3")
            sim.crash("n3")
            await outage(sim, 5)
            await sim.run_for(11)
            assert len(starts) == 2
            assert await owners(sim, [ref]) != ["n3"]

    simulate(main)


def test_the_takeover_from_one_lost_machine_waits_for_no_return():
    async def main():
        async with cluster() as sim:
            await tally_on(sim, "n3")
            sim.crash("n3")
            while len(sim.node("n1").members()) == 3:
                await sim.run_for(0.1)
            await sim.run_for(2)
            assert len(starts) == 2

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(("store", "options"), [("sql", {}), ("raft", {}), ("sql", GRACE), ("raft", GRACE)])
def test_an_outage_is_no_reason_to_balance(store, options):
    async def main():
        async with cluster(store=store, **options) as sim:
            await sim.run_for(8)
            places = ["n3", *["n1", "n2"] * 4]
            refs = [await tally_on(sim, name, f"t{number}") for number, name in enumerate(places)]
            await sim.run_for(12)
            before = await owners(sim, refs)
            assert before.count("n3") == 1
            if store == "sql":
                await outage(sim, 8)
            else:
                for name in sim.names:
                    sim.isolate(name)
                await sim.run_for(8)
                sim.heal()
            await sim.run_for(20)
            assert await owners(sim, refs) == before

    simulate(main)


@pytest.mark.long
def test_a_node_that_joined_just_before_an_outage_still_gets_its_share(monkeypatch):
    monkeypatch.setattr(calm, "REST_S", 20.0)

    async def main():
        async with cluster() as sim:
            await sim.stop("n3")
            refs = await tallies(sim, 12)
            await sim.run_for(12)
            sim.restart("n3")
            await (await sim.up("n3")).ready()
            await outage(sim, 8)
            await sim.run_for(calm.REST_S + 15)
            assert "n3" in await owners(sim, refs)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("options", [{}, GRACE])
def test_a_restart_of_a_slow_database_moves_no_class_that_has_two_names(options):
    async def main():
        async with cluster(**options) as sim:
            for name in sim.names:
                sim.node(name).export(Tally, formerly=["counter"])
            refs = await tallies(sim, 12)
            await sim.run_for(15)
            before = await owners(sim, refs)
            starts.clear()
            sim.database.latency_s = 0.02
            await outage(sim, 5, restarts=True)
            await sim.run_for(15)
            assert await owners(sim, refs) == before
            assert len(starts) == (0 if options else 12)

    simulate(main)


@pytest.mark.parametrize("seed", [0, 1, 7])
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_a_grace_does_not_delay_a_takeover_in_a_new_cluster(store, seed):
    class Idle(quorate.Singleton[None], name="idle"):
        pass

    async def takeover_s(**options):
        async with Simulation(seed=seed, nodes=3, store=store, exports=[Idle], **options) as sim:
            await sim.start("n1", sim.node("n1").singleton(quorate.Name(Idle, f"p{seed}")))

            def owner(name):
                return next((one.owner for one in sim.node(name).singletons.status()), None)

            while owner("n1") is None:
                await sim.run_for(0.01)
            first, began = owner("n1"), sim.now
            other = next(name for name in sim.names if name != sim.short(first))
            sim.isolate(sim.short(first))
            while owner(other) in (None, first):
                await sim.run_for(0.05)
            return sim.now - began

    assert simulate(takeover_s) <= 1.1 * simulate(lambda: takeover_s(grace_s=0))


def test_the_first_leader_of_a_cluster_excuses_no_session():
    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            leader = sim.leader()
            sim.kill(next(name for name in sim.names if name != leader))
            await sim.run_for(3.3)
            assert len(sim.node(leader).store.peek_sessions()) == 2

    simulate(main)


def test_a_waiting_node_hands_its_state_to_a_later_owner():
    async def main():
        async with cluster(**GRACE) as sim:
            ref = await tally_on(sim, "n3")
            await ref.call(Tally.add, 5)
            with sim.database.trouble("refusing", nodes=["n3"]):
                await sim.run_for(7)
                assert len(starts) == 2
                assert await ref.call(Tally.add, 0) == 5

    simulate(main)


@pytest.mark.long
def test_a_new_owner_asks_for_a_parked_state_again_after_an_outage(caplog):
    async def main():
        async with cluster(**GRACE) as sim:
            ref = await tally_on(sim, "n3")
            await ref.call(Tally.add, 5)
            sim.pause("n3", 40)
            while len(sim.node("n1").members()) == 3:
                await sim.run_for(0.01)
            await sim.run_for(0.2)
            assert len(starts) == 1
            await outage(sim, 45)
            assert await ref.within(30).call(Tally.add, 0) == 5

    simulate(main)
    assert not lines(caplog, "starts without the state")


@pytest.mark.long
def test_nodes_that_die_in_outages_hold_no_singleton_back(caplog):
    async def main():
        async with cluster(5, **GRACE) as sim:
            await tally_on(sim, "n2")
            for _ in range(4):
                count, owner = len(starts), sim.short(starts[-1])
                sim.kill(owner)
                await outage(sim, 3)
                while len(starts) == count:
                    await sim.run_for(0.2)

    simulate(main)
    assert not lines(caplog, "holding back")


def test_a_waiting_node_releases_no_partition():
    async def main():
        async with cluster(1, exports=[Brief], **GRACE) as sim:
            node = sim.node("n1")
            await node.entity(Brief, 1).call(Brief.ping)
            with sim.database.trouble("refusing"):
                await sim.run_for(50)
                assert node.singletons.running() == 1
            await sim.run_for(60)
            assert node.singletons.running() == 0

    simulate(main)


# Admission


def test_a_node_is_not_refused_because_its_dead_predecessor_has_a_grace():
    async def main():
        async with cluster(store="raft", quick_takeover=False, **GRACE) as sim:
            await sim.run_for(1)
            sim.crash("n2")
            sim.isolate("n1")
            await sim.run_for(12)
            sim.heal()
            await sim.run_for(1)
            sim.restart("n2")
            node = await sim.up("n2")
            await node.ready()
            assert node.health().ready

    simulate(main)


# The node


@pytest.mark.parametrize("restarts", [False, True])
def test_a_waiting_node_is_live_and_logs_how_its_wait_begins_and_ends(restarts, caplog):
    async def main():
        async with cluster(1, **GRACE) as sim:
            node = sim.node("n1")
            ref = await tally_on(sim, "n1")
            with sim.database.trouble("refusing"):
                await sim.run_for(10)
                assert (node.health().live, node.health().ready) == (True, False)
                ready = sim.start("n1", node.ready())
                if restarts:
                    sim.database.restart()
            await ready
            assert await ref.call(Tally.add, 1) == 1
            assert len(starts) == 1

    simulate(main)
    (began,), (ended,) = lines(caplog, "waits for the store"), lines(caplog, "has waited")
    assert "grace of 60 s" in began and "refuses connections" in began
    assert "has resumed" in ended


@pytest.mark.parametrize(
    ("options", "restarts", "why"),
    [
        ({"grace_s": 0}, False, "the store has not renewed it in time. With grace_s,"),
        ({"grace_s": 2}, False, "the grace of 2 s is over"),
        ({"grace_s": 60}, True, "only with lossless_store=True"),
    ],
)
def test_the_warning_says_what_would_have_kept_the_session(options, restarts, why, caplog):
    async def main():
        async with cluster(1, **options) as sim:
            await tally_on(sim, "n1")
            await outage(sim, 8, restarts=restarts)
            await sim.run_for(8)

    simulate(main)
    (ended,) = lines(caplog, "so its singletons stop")
    assert why in ended
    assert [why in one for one in lines(caplog, "has waited")] == [True] * bool(options["grace_s"])


def test_the_warning_names_a_node_of_the_last_release_that_voids_the_grace(monkeypatch, caplog):
    async def main():
        async with cluster(2, **GRACE) as sim:
            await tally_on(sim, "n1")
            await sim.stop("n2")
            monkeypatch.setattr(session_keeper, "pack_terms", lambda terms, nonce: b"")
            sim.configure("n2", grace_s=0, lossless_store=False)
            sim.restart("n2")
            await (await sim.up("n2")).ready()
            await sim.run_for(1)
            await outage(sim, 5)
            return sim.full("n2")

    old = simulate(main)
    assert f"0.7.0 uses the database, as {old} does" in lines(caplog, "so its singletons stop")[0]


@pytest.mark.parametrize("drain_s", [None, 5])
def test_a_node_that_stops_does_not_wait_for_the_store(drain_s, caplog):
    async def main():
        async with cluster(1, grace_s=600) as sim:
            await tally_on(sim, "n1")
            with sim.database.trouble("refusing"):
                await sim.run_for(5)
                async with asyncio.timeout(20):
                    await sim.stop("n1", drain_s=drain_s)

    simulate(main)
    assert len(lines(caplog, "has waited")) == 1
    assert "does not wait for the store" in lines(caplog, "so its singletons stop")[0]


def test_development_mode_keeps_the_grace(tmp_path):
    async def main():
        async with quorate.Node(store=f"sqlite://{tmp_path}/quorate.db", dev=True, grace_s=30) as node:
            await node.ready()
            assert node.store.session.grace_s == 30

    run(main())


# Pools, schedulers and state stores


@pytest.mark.long
def test_a_scheduler_starts_nothing_without_a_lease_and_has_an_owner_afterwards():
    tenures, at = [], datetime(2030, 1, 1, tzinfo=UTC)

    async def take_over(tenure):
        tenures.append(tenure)

    async def main():
        async with cluster(1, **GRACE) as sim:
            sim.start("n1", compete(sim.node("n1"), "jobs", take_over))
            await sim.run_for(1)
            with sim.database.trouble("refusing"):
                await sim.run_for(5)
                assert not tenures[0].claim.valid()
            await sim.run_for(5)
            assert [await sim.start("n1", one.record("job", at)) for one in tenures] == [False, True]

    simulate(main)


async def work(seconds):
    await asyncio.sleep(seconds)
    return seconds


@pytest.mark.long
def test_a_pools_manager_outlasts_a_restart_of_the_database_but_its_work_does_not():
    pool = quorate.Pool("p", quorate.pools.Subprocess("app:node"))

    async def main():
        async with cluster(2, exports=[pool, work], **GRACE) as sim:
            node = sim.node("n1")
            assert await node.pool(pool).run(work, 0) == 0
            running = sim.start("n1", node.pool(pool).run(work, 1000))
            await sim.run_for(1)
            before = [one.fence for one in node.singletons.status()]
            with sim.database.trouble("refusing"):
                await sim.run_for(10)
                assert isinstance(running.exception(), quorate.pools.RunnerLost)
                sim.database.restart()
            assert await node.pool(pool).run(work, 0) == 0
            assert [one.fence for one in node.singletons.status()] == before

    simulate(main)


@dataclass
class AccountState:
    balance: int = 0


class Account(quorate.Durable[AccountState], name="account"):
    def post(self, amount):
        self.state.balance += amount
        return self.state.balance


@pytest.mark.long
def test_a_separate_state_store_follows_a_session_into_a_new_era():
    async def main():
        async with cluster(2, exports=[Account], states=Database(), **GRACE) as sim:
            for total in (1, 2):
                assert await sim.node("n1").entity(Account, 1).within(30).call(Account.post, 1) == total
                await outage(sim, 5, restarts=True)
                await sim.run_for(8)
            sim.kill("n2")
            sim.restart("n2")
            await (await sim.up("n2")).ready()
            await sim.stop("n1")
            assert await sim.node("n2").entity(Account, 1).within(30).call(Account.post, 1) == 3

    simulate(main)
