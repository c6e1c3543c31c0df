"""A node sets its log aside and joins again: after it has founded a second cluster, or if the log is damaged."""

from dataclasses import dataclass

import pytest

import quorate
from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate


class Tally(quorate.Singleton[int]):
    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    async def add(self, amount):
        self.count += amount
        await self.checkpoint(self.count)
        return self.count

    def add_in_memory(self, amount):
        self.count += amount


TALLY = quorate.Name(Tally, "tally")


async def add(sim, at, amount=0, method=Tally.add):
    async def work():
        return await (await sim.node(at).singleton(TALLY, timeout_s=30)).within(30).call(method, amount)

    return await sim.start(at, work())


async def start(sim, *names):
    for name in names:
        sim.restart(name)
    await sim.run_for(8)


def with_founder(sim, voters=3, **settings):
    for name in sim.names:
        sim.configure(name, voters=voters, cluster=[sim.full("n1")], **settings)


def voters_at(sim, name):
    return [sim.short(voter) for voter in sim.node(name).store.status().voters]


def set_aside(sim):
    return [name for name in sim.names if sim.disk(name).exists("set-aside-1")]


def cut(sim, one_side, other_side):
    for a in one_side:
        for b in other_side:
            sim.cut(a, b)


async def comes_back_empty(sim, name, *apart_from):
    sim.kill(name)
    sim.replace_disk(name)
    cut(sim, [name], apart_from)
    await start(sim, name)


def as_only_voter(sim, name="n1"):
    """Only then does it found a cluster alone."""
    sim.configure(name, voters=1)


# A second cluster


def test_one_of_three_voters_founds_no_second_cluster():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            with_founder(sim)
            await start(sim, *sim.names)
            await add(sim, "n2", 100)
            await comes_back_empty(sim, "n1", "n2", "n3")
            await sim.run_for(20)
            assert not sim.node("n1").store.cluster_id
            sim.heal()
            assert await add(sim, "n1") == 100 and set_aside(sim) == []

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("founded_by", ["this version", "an earlier version"])
def test_a_second_cluster_ends_with_the_fault_and_its_nodes_join_the_first(founded_by, monkeypatch):
    async def main():
        async with Simulation(seed=1, nodes=5, members=1, exports=[Tally], start=False) as sim:
            with_founder(sim)
            with monkeypatch.context() as patch:
                if founded_by == "an earlier version":
                    patch.setattr(
                        "quorate.consensus.engines.raft.voters.new_cluster_id", lambda *given: given[-1]
                    )
                await start(sim, "n1", "n2", "n3")
            await add(sim, "n2", 100)
            cut(sim, ["n4", "n5"], ["n2", "n3"])
            as_only_voter(sim)
            await comes_back_empty(sim, "n1", "n2", "n3")
            await start(sim, "n4", "n5")  # a learner and a member of the second cluster
            assert await add(sim, "n5", 1) == 1
            sim.heal()
            await sim.run_for(20)
            assert [await add(sim, name) for name in sim.names] == [100] * 5
            assert voters_at(sim, "n1") == ["n1", "n2", "n3"]
            assert set_aside(sim) == ["n1", "n4"]
            assert sim.disk("n1").list("set-aside-1/log")
            assert sim.boot("n2") == sim.boot("n3") == 1

    simulate(main)


def test_the_first_cluster_goes_on_if_it_has_only_one_voter():
    async def main():
        async with Simulation(seed=1, nodes=2, exports=[Tally], start=False) as sim:
            with_founder(sim, voters=1)
            await start(sim, "n1", "n2")
            await add(sim, "n2", 100)
            await sim.stop("n1")  # its vote goes to n2
            sim.replace_disk("n1")
            sim.isolate("n1")
            await start(sim, "n1")
            assert await add(sim, "n1", 1) == 1
            sim.heal()
            await sim.run_for(20)
            assert [await add(sim, name) for name in sim.names] == [100, 100]
            assert sim.boot("n2") == 1 and set_aside(sim) == ["n1"]

    simulate(main)


def test_a_founder_that_has_its_directory_back_does_not_yield_to_what_it_founded_without_it():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            as_only_voter(sim)
            sim.configure("n1", cluster=[sim.full("n1")])
            await start(sim, "n1")
            await add(sim, "n1", 100)
            await sim.stop("n1")
            with_founder(sim)
            volume = sim.disk("n1")
            sim.replace_disk("n1")
            await start(sim, "n1", "n2", "n3")
            assert voters_at(sim, "n2") == ["n1", "n2", "n3"]
            sim.kill("n1")
            sim.replace_disk("n1", volume)
            await start(sim, "n1")
            assert sim.node("n2").health().ready
            assert await add(sim, "n1") == 100
            assert set_aside(sim) == []

    simulate(main)


def test_a_learner_keeps_its_log_if_the_founder_starts_on_the_directory_of_an_older_cluster():
    async def main():
        async with Simulation(seed=1, nodes=2, exports=[Tally], start=False) as sim:
            with_founder(sim, voters=1)
            await start(sim, "n1")
            await sim.stop("n1")
            outdated = sim.disk("n1")
            sim.replace_disk("n1")
            await start(sim, "n1", "n2")
            await add(sim, "n2", 100)
            sim.kill("n1")
            sim.replace_disk("n1", outdated)
            await start(sim, "n1")
            assert sim.boot("n2") == 1 and set_aside(sim) == []

    simulate(main)


@pytest.mark.long
def test_a_new_beginning_does_not_yield_to_a_remainder_without_a_leader():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            with_founder(sim)
            await start(sim, *sim.names)
            sim.kill("n2")
            as_only_voter(sim)
            await comes_back_empty(sim, "n1", "n3")
            await add(sim, "n1", 1)
            sim.heal()
            await sim.run_for(10)
            assert await add(sim, "n1") == 1 and set_aside(sim) == []

    simulate(main)


def test_a_node_does_not_yield_to_an_unrelated_cluster_that_dials_it():
    async def main():
        async with Simulation(seed=1, nodes=2, exports=[Tally], start=False) as sim:
            sim.configure("n1", voters=(), cluster=(), seeds=[sim.full("n2")])
            sim.configure("n2", voters=(), cluster=())
            sim.isolate("n1")
            await start(sim, "n1")
            await start(sim, "n2")
            await add(sim, "n2", 100)
            sim.heal()
            await sim.run_for(10)
            assert await add(sim, "n2") == 100 and set_aside(sim) == []

    simulate(main)


# Joining only


def test_a_node_that_only_joins_waits_for_its_cluster():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            with_founder(sim)
            await start(sim, *sim.names)
            await add(sim, "n2", 100)
            with_founder(sim, join_only=True)
            await comes_back_empty(sim, "n1", "n2", "n3")
            health = sim.node("n1").health()
            assert not health.ready and "--join-only" in health.why
            sim.heal()
            await sim.run_for(10)
            assert await add(sim, "n1") == 100
            assert voters_at(sim, "n1") == ["n1", "n2", "n3"] and set_aside(sim) == []

    simulate(main)


@pytest.mark.parametrize("joining", [["n1"], ["n3"], ["n1", "n2", "n3"]])
def test_a_founder_that_only_joins_prevents_the_first_start_and_says_so(joining):
    async def main():
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            for name in joining:
                sim.configure(name, join_only=True)
            await start(sim, *sim.names)
            assert sim.leader() is None
            assert "--join-only" in sim.node(joining[0]).health().why

    simulate(main)


def test_nodes_that_only_join_start_again_on_their_directories():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await add(sim, "n1", 100)
            for name in sim.names:
                sim.crash(name)
                sim.configure(name, join_only=True)
            await start(sim, *sim.names)
            assert await add(sim, "n1") == 100

    simulate(main)


def test_a_node_that_only_joins_needs_no_list_of_founders():
    async def main():
        async with Simulation(seed=1, nodes=2, spares=1, exports=[Tally], start=False) as sim:
            sim.configure("n2", voters=(), cluster=(), seeds=[sim.full("n1")], join_only=True)
            await start(sim, "n2")
            await start(sim, "n1")
            await add(sim, "n1", 100)
            assert await add(sim, "n2") == 100

    simulate(main)


def test_joining_only_needs_a_cluster_or_a_directory():
    with pytest.raises(quorate.ConfigError, match="has none to join"):
        quorate.Node("a@127.0.0.1", cookie="only-for-this-test", join_only=True)


# A damaged log


async def write(sim, at, count=40):
    for number in range(count):
        await sim.start(at, sim.node(at).store.txn([], [Put(b"key %d" % number, b"x" * 100)]))


def damage(sim, name):
    disk = sim.disk(name)
    path = f"log/{disk.list('log')[0]}"
    disk.flip(path, 1000)
    return path, disk.content(path)


@pytest.mark.long
def test_a_voter_with_a_damaged_log_heals_itself_and_keeps_its_parked_states():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await sim.start("n3", sim.node("n3").singletons.get(TALLY, pin=sim.full("n3")))
            await write(sim, "n1")
            await add(sim, "n3", 100, Tally.add_in_memory)
            sim.isolate("n3")
            await sim.stop("n3", drain_s=5)
            sim.heal()
            path, damaged = damage(sim, "n3")
            await start(sim, "n3")
            assert sim.disk("n3").content(f"set-aside-1/{path}") == damaged
            assert await add(sim, "n1") == 100
            sim.kill("n2")
            await sim.run_for(5)
            await write(sim, "n3", 1)  # needs its vote

    simulate(main)


@pytest.mark.long
def test_a_healed_node_knows_the_groups_of_the_others():
    class Idle(quorate.GenServer):
        pass

    async def join(node):
        node.groups.join("idle", await node.start(Idle))

    async def members(node):
        return len(node.groups.members("idle"))

    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            await write(sim, "n1")
            await sim.start("n1", join(sim.node("n1")))
            sim.kill("n3")
            damage(sim, "n3")
            await start(sim, "n3")
            await sim.start("n3", join(sim.node("n3")))
            await sim.run_for(2)
            assert [await sim.start(name, members(sim.node(name))) for name in ("n1", "n3")] == [2, 2]

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("other", ["down", "damaged too"])
def test_without_an_intact_majority_a_damaged_log_is_left_as_it_is(other):
    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            await write(sim, "n1")
            events = []
            sim.on_event(events.append)
            sim.kill("n2")
            sim.kill("n3")
            path, damaged = damage(sim, "n3")
            if other == "damaged too":
                damage(sim, "n2")
                sim.restart("n2")
            await start(sim, "n3")
            (refusal,) = [event for event in events if (event.node, event.kind) == ("n3", "refused")]
            assert "no majority of the voters answered" in refusal.detail
            assert sim.disk("n3").content(path) == damaged and set_aside(sim) == []

    simulate(main)


@pytest.mark.long
def test_a_healed_node_does_not_help_to_elect_a_leader_that_lacks_its_write():
    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await write(sim, "n1")
            await add(sim, "n1", 1)
            sim.kill("n2")
            await sim.run_for(8)
            await add(sim, "n1", 100)  # only n1 and n3 have this
            sim.kill("n3")
            damage(sim, "n3")
            sim.cut("n1", "n2")
            sim.restart("n2")
            sim.restart("n3")
            await sim.up("n3")
            sim.crash("n1")
            assert set_aside(sim) == ["n3"]
            await sim.run_for(15)
            assert sim.leader() is None
            sim.heal()
            await start(sim, "n1")
            assert await add(sim, "n2") == 101

    simulate(main)


@dataclass
class AccountState:
    balance: int = 0


class Account(quorate.Durable[AccountState]):
    def deposit(self, amount):
        self.state.balance += amount
        return self.state.balance


@pytest.mark.long
def test_a_healed_node_serves_the_states_on_the_voters():
    async def deposit(sim, at):
        async def work():
            return await sim.node(at).entity(Account, 1).within(30).call(Account.deposit, 100)

        return await sim.start(at, work())

    async def main():
        async with Simulation(seed=1, nodes=3, exports=[Account], start=False) as sim:
            for name in sim.names:
                sim.configure(name, states="voters")
            await start(sim, *sim.names)
            await write(sim, "n1")
            await deposit(sim, "n1")
            sim.kill("n3")
            damage(sim, "n3")
            await start(sim, "n3")
            assert sim.node("n3").health().ready
            sim.kill("n1")
            await sim.run_for(8)
            assert await deposit(sim, "n3") == 200

    simulate(main)
