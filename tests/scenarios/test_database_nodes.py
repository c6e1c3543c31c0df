"""Nodes without names and cookies, with and without ports, on a simulated database."""

import asyncio
import functools
import inspect

import pytest

import quorate
from quorate import Name, NoQuorum, NotConnected, Singleton
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.database import SimLog
from quorate.jepsen_like.simulation.hosts import SimNode
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.singletons.custody.inquiry import LINK_S
from tests.registry.conftest import no_bugs_in_the_log

__all__ = ["no_bugs_in_the_log"]

LINKED, NONE = "on-demand", "none"
WITHOUT_LINK = [(NONE, NONE), (NONE, LINKED), (LINKED, NONE)]


@pytest.fixture(autouse=True)
def with_a_stored_cookie(monkeypatch):
    """Only nodes on SQLite take their cookie from the database."""
    monkeypatch.setattr("quorate.jepsen_like.simulation.database.SimLog.engine", "sqlite")


class Text(Singleton[str]):
    copy_every_s = 5  # so its state may be too large for the store

    def take_over(self, state):
        self.text = state or ""

    def hand_over(self):
        return self.text

    def reconcile(self, parked):
        self.text += parked.state.removeprefix(parked.base or "")

    def add(self, more="!"):
        self.text += more
        return self.text

    async def keep(self, more):
        await self.checkpoint(self.add(more))

    async def remind(self):
        await self.set_reminder(self.add, after_s=2)


@quorate.only_one("loop")
async def loop(own):
    await asyncio.Event().wait()


class Cluster(Simulation):
    def _make_node(self, group, name, runtime):
        settings = {"exports": [Text]} | self._own_settings[name]
        store = self.database.connect(name, runtime.clock)
        return SimNode(group, settings.pop("called", None), store=store, runtime=runtime, **settings)

    async def boot(self, name, **settings):
        self.configure(name, **settings)
        self.restart(name)
        await self.up(name)
        return self.node(name)

    async def pair(self, first=LINKED, second=LINKED):
        """The singleton runs on n1, which leads."""
        a = await self.boot("n1", topology=first)
        await self.call("n1", Text.add, "a")
        b = await self.boot("n2", topology=second)
        await self.run_for(1)
        return a, b

    def call(self, name, method, *args):
        async def call():
            return await (await self.node(name).singleton(Name(Text, "text"))).call(method, *args)

        return self.start(name, call())

    async def move(self, to):
        await self.start(to, self.node(to).singletons.move("text", self.node(to).name))

    def runs(self, name, singleton="text"):
        return self.node(name).singletons.pid_of(singleton) is not None


def simulated(story):
    @functools.wraps(story)
    def test(**parameters):
        async def main():
            async with Cluster(store="sql", start=False) as sim:
                sim.database.notifies, sim.database.latency_s = True, 0.001
                await story(sim, **parameters)

        simulate(main, limit_s=None)

    test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
    return test


@pytest.mark.parametrize("trouble", ["refusing", "silent"])
@simulated
async def test_a_node_opens_while_the_database_is_away_and_joins_later(sim, trouble, caplog):
    a = await sim.boot("n1")
    await sim.call("n1", Text.add, "a")
    with sim.database.trouble(trouble, nodes=["n2", "n3"]):
        began = sim.now
        b = await sim.boot("n2", seeds=[a.name])
        await sim.boot("n3")
        await sim.stop("n3")
        assert sim.now - began < 0.1
        with pytest.raises(NoQuorum, match="database"):
            await b.ready(timeout_s=7)
        with pytest.raises(NotConnected):
            await sim.start("n1", a.connect(b.name, 1))
        assert "database" in b.health().why and "database" in caplog.text
        assert not any(word in caplog.text for word in ("voter", "majority", "same cookie"))
    await b.ready(timeout_s=15)
    assert await sim.call("n2", Text.add, "b") == "ab"


@simulated
async def test_an_explicit_cookie_wins_over_the_stored_one(sim):
    a, b = [await sim.boot(name, cookie="the cookie of these two") for name in ("n1", "n2")]
    c = await sim.boot("n3")
    await sim.start("n1", a.connect(b.name))
    with pytest.raises(NotConnected, match="cookie"):
        await sim.start("n3", c.connect(b.name))


@simulated
async def test_a_node_that_cannot_find_its_address_runs_without_a_port(sim, monkeypatch, caplog):
    async def own_host(self):
        raise DatabaseProblem("unknown host")

    monkeypatch.setattr(SimLog, "own_host", own_host)
    assert (await sim.boot("n1")).name.endswith(":0") and "listen_host" in caplog.text
    assert await sim.call("n1", Text.add, "a") == "a"
    assert not (await sim.boot("n2", listen_host="n2")).name.endswith(":0")


@simulated
async def test_workers_without_ports_may_be_given_one_name(sim):
    a, _ = [await sim.boot(name, called="web@host", topology=NONE) for name in ("n1", "n2")]
    await sim.run_for(1)
    assert len(a.members()) == 2


@pytest.mark.parametrize("topologies", [(LINKED, LINKED), *WITHOUT_LINK], ids="+".join)
@simulated
async def test_a_drain_hands_over_promptly_and_silently(sim, topologies, caplog):
    await sim.pair(*topologies)
    await sim.call("n1", Text.remind)
    stopping = asyncio.ensure_future(sim.stop("n1"))
    await sim.run_for(0.05)
    assert sim.runs("n2")
    await sim.run_for(3)
    assert stopping.done() and await sim.call("n2", Text.add, "b") == "a!b"
    began = sim.now
    await sim.stop("n2")
    assert sim.now - began < 0.1 and not caplog.text


@pytest.mark.parametrize("topology", [LINKED, NONE])
@pytest.mark.parametrize("later_s", [0, 0.004, 0.008])
@simulated
async def test_nodes_that_stop_together_do_not_wait_for_each_other(sim, topology, later_s, caplog):
    await sim.pair(topology, topology)
    began, first = sim.now, asyncio.ensure_future(sim.stop("n1"))
    await sim.run_for(later_s)
    await asyncio.gather(first, sim.stop("n2"))
    assert sim.now - began < 0.1
    await sim.boot("n3")
    assert await sim.call("n3", Text.add, "b") == "ab"
    assert all("it may be stopping" in text for text in caplog.messages)  # a dial can cross the other's stop


@pytest.mark.parametrize("topology", [LINKED, NONE])
@simulated
async def test_nothing_delays_the_first_start_or_the_takeover_from_a_dead_leader(sim, topology):
    a = await sim.boot("n1", topology=topology, exports=[Text, loop])
    await sim.run_for(0.05)
    assert sim.runs("n1", "loop")
    await sim.call("n1", Text.keep, "a")
    b = await sim.boot("n2", topology=topology, exports=[Text, loop])
    await sim.run_for(1)
    session = a.store.session.id
    sim.kill("n1")
    await sim.start("n2", b.store.close_session_of_dead(b.store.cluster_id, a.name, session))
    await sim.run_for(0.05)
    assert sim.runs("n2", "loop") and sim.runs("n2")


@simulated
async def test_a_start_waits_no_longer_for_a_silent_machine_than_a_link_may_take(sim):
    _, b = await sim.pair()
    sim.isolate("n1")
    while len(b.members()) > 1:
        await sim.run_for(0.01)
    await sim.run_for(LINK_S + 0.05)
    assert sim.runs("n2")


@pytest.mark.parametrize("topologies", WITHOUT_LINK, ids="+".join)
@simulated
async def test_a_call_to_another_node_says_why_it_fails(sim, topologies):
    a, b = await sim.pair(*topologies)
    began = sim.now
    for attempt in (
        lambda: sim.call("n2", Text.add),
        lambda: b.start_on(a.name, Text),
        lambda: b.connect(a.name),
    ):
        with pytest.raises(NotConnected, match=r'topology="none".* nothing was sent'):
            await attempt()
    assert await b.groups.sync() == [a.name]
    assert sim.now - began < 0.2 and sim.stats().connections == 0


@simulated
async def test_a_state_that_is_too_large_for_the_store_stays(sim):
    a, _ = await sim.pair(NONE, NONE)
    await sim.call("n1", Text.add, "x" * CHECKPOINT_BYTES)
    await sim.move("n2")
    await sim.run_for(1)
    assert sim.runs("n1") and "without a link" in a.singletons.status_of("text").cannot_move


@simulated
async def test_a_singleton_moves_between_nodes_that_cannot_reach_each_other(sim):
    await sim.pair()
    sim.cut("n1", "n2")
    await sim.move("n2")
    await sim.run_for(8)
    assert await sim.call("n2", Text.add, "b") == "ab"


@simulated
async def test_a_singleton_returns_to_a_parked_state_that_cannot_be_sent(sim):
    a, _ = await sim.pair(NONE, NONE)
    sim.isolate("n1")
    await sim.run_for(4)
    assert await sim.call("n2", Text.add, "b") == "b"
    sim.heal()
    await sim.run_for(20)
    assert await sim.call("n1" if sim.runs("n1") else "n2", Text.add, "") == "ba"
    assert a.singletons.parked() == 0


@simulated
async def test_an_assignment_that_has_gone_back_is_followed(sim):
    await sim.pair()
    await sim.move("n1")
    await sim.run_for(2)
    await sim.move("n2")
    await sim.run_for(1)
    await sim.stop("n2")
    sim.database.fail_over(lost_s=2)
    await sim.run_for(10)
    assert sim.runs("n1")


@simulated
async def test_an_exported_loop_runs_again_after_its_record_was_lost(sim):
    await sim.boot("n1", exports=[loop])
    await sim.run_for(1)
    sim.database.fail_over(lost_s=2)
    await sim.run_for(10)
    assert sim.runs("n1", "loop")


@pytest.mark.parametrize("used", [False, True])
@simulated
async def test_a_parked_state_whose_checkpoint_was_lost_counts_nothing_twice(sim, used):
    await sim.pair()
    await sim.call("n1", Text.keep, "b")
    await sim.run_for(2)
    await sim.call("n1", Text.keep, "c")
    await sim.call("n1", Text.add, "d")
    sim.database.fail_over(lost_s=1)
    if used:
        sim.isolate("n1")
        await sim.run_for(10)
        await sim.call("n2", Text.add, "e")
        sim.heal()
    await sim.run_for(20)
    assert await sim.call("n2", Text.add, "") == ("abed" if used else "abcd")


@simulated
async def test_nodes_that_have_left_are_forgotten(sim, monkeypatch):
    monkeypatch.setattr("quorate.registry.records.directory.FORGET_S", 5.0)
    a, _ = await sim.pair()
    await sim.stop("n2")
    await sim.run_for(7)
    directory = a.singletons._directory
    assert (list(directory.hosts), directory.left_at) == ([a.name], {})
