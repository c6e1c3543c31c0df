"""A node keeps its session in a database, but no other node can reach it. It gives up the objects that others call."""

import asyncio
import functools
import inspect
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations

import pytest

import quorate
from quorate import CallError, Name
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector
from quorate.registry.records.keys import COMPLAINTS
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from tests.models import Nothing
from tests.quorate.dashboard.support import Operator
from tests.registry.conftest import no_bugs_in_the_log

__all__ = ["no_bugs_in_the_log"]

WITHIN_S = 15  # to notice the cut, to complain, to search for a link, and to move


class Text(quorate.Singleton[str], name="isolated-text"):
    def take_over(self, state):
        self.text = state or ""

    def hand_over(self):
        return self.text

    def add(self, more=""):
        self.text += more
        return self.text[-10:]


class Rare(Text, name="isolated-rare"):
    pass


class Large(Text, name="isolated-large"):
    copy_every_s = 5  # so its state may be too large for the store

    def reconcile(self, parked):
        self.text += parked.state.removeprefix(parked.base or "")


@dataclass
class CounterState:
    n: int = 0


class Counter(quorate.Durable[CounterState], name="isolated-counter"):
    def add(self):
        self.state.n += 1
        return self.state.n, self.node.name


class Sweeper(quorate.Durable[Nothing], name="isolated-sweeper"):
    @quorate.every(3600)
    async def sweep(self):
        pass


@quorate.only_one("loop")
async def loop(own):
    await asyncio.Event().wait()


@quorate.every(3600, name="job")
async def job():
    pass


class Cluster(Simulation):
    async def boot(self, name, **settings):
        self.configure(name, **settings)
        self.restart(name)
        await (await self.up(name)).ready()

    async def boot_all(self, **settings):
        """n1 leads. Each node runs a `Text` of its own name, whose state is only in memory."""
        for name in self.names:
            await self.boot(name, **settings.get(name, {}))
        await self.run_for(1)
        for name in self.names:
            if settings.get(name, {}).get("weight", 1):
                await self.start(name, self.node(name).singleton(Name(Text, name)))
                await self.move(name, name)
                await self.call(name, name, name)

    async def move(self, name, to):
        singletons = self.node(to).singletons
        await self.start(to, singletons.move(name, self.node(to).name))
        await self.until(lambda: singletons.pid_of(name))

    def call(self, via, name, more="", kind=Text, within_s=WITHIN_S):
        async def call():
            ref = await self.node(via).singleton(Name(kind, name))
            return await ref.within(within_s).call(Text.add, more)

        return self.start(via, call())

    async def call_in_vain(self, via, name, kind=Text):
        with pytest.raises(CallError):
            await self.call(via, name, kind=kind, within_s=2 * WITHIN_S)

    async def cut_off(self, *names):
        for name in names:
            for other in self.names:
                if other != name:
                    self.cut(name, other)
        await self.run_for(4)  # until the links are down

    def owner(self, name):
        (node,) = [one for one in self.names if self.running(one) and self.node(one).singletons.pid_of(name)]
        return node

    def isolated(self):
        return [one for one in self.names if self.running(one) and self.node(one).singletons.isolated]

    def complaints(self):
        return self.node(self.names[0]).store.peek_range(COMPLAINTS).value

    async def until(self, condition, within_s=WITHIN_S):
        ends_at = self.now + within_s
        while not condition():
            assert self.now < ends_at
            await self.run_for(0.1)


def simulated(nodes):
    def decorate(story):
        @functools.wraps(story)
        def test(**parameters):
            async def main():
                async with Cluster(
                    seed=1, nodes=nodes, store="sql", exports=[Text, Counter], start=False
                ) as sim:
                    await story(sim, **parameters)

            simulate(main, limit_s=None)

        test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
        return test

    return decorate


@pytest.mark.long
@pytest.mark.parametrize("cut", ["n1", "n3"])
@simulated(3)
async def test_a_singleton_leaves_with_its_state_and_returns_after_the_heal(sim, cut, caplog):
    await sim.boot_all()
    session = sim.node(cut).store.session.id
    await sim.cut_off(cut)
    assert await sim.call("n2", cut, "!") == f"{cut}!"
    assert sim.isolated() == [cut] and sim.owner(cut) != cut
    health = sim.node(cut).health()
    assert health.live and not health.ready and "not the nodes that serve" in health.why
    assert [sim.short(one.node) for one in sim.node("n2").members() if one.isolated] == [cut]
    assert f"{sim.full(cut)} is isolated" in caplog.text
    assert 'topology="none"' in caplog.text and 'topology="none"' in health.why
    await sim.until(lambda: not sim.complaints())
    sim.heal()
    await sim.until(lambda: sim.node(cut).singletons.pid_of(cut), 2 * WITHIN_S)
    assert await sim.call("n2", cut, "?") == f"{cut}!?"
    assert sim.node(cut).health().ready and sim.node(cut).store.session.id == session


@simulated(3)
async def test_the_metrics_and_the_operators_page_show_an_isolated_node(sim):
    await sim.boot_all()
    await sim.cut_off("n3")
    await sim.call("n2", "n3")
    samples = [
        one
        for name in sim.names
        for family in NodeCollector(sim.node(name)).collect()
        for one in family.samples
    ]
    assert [one.value for one in samples if one.name == "quorate_isolated"] == [0, 0, 1]
    operator = Operator(sim, seed="n1", viewer="n2")
    assert "no other node reaches n3" in await operator.says()
    events = "\n".join(await operator.events())
    assert "n3 became isolated" in events and ": no other node can reach n3" in events


@pytest.mark.long
@simulated(3)
async def test_all_entities_leave_and_new_ones_start_elsewhere(sim):
    async def add(keys):
        refs = (sim.node("n2").entity(Counter, key).within(WITHIN_S) for key in keys)
        return await asyncio.gather(*(ref.call(Counter.add) for ref in refs))

    await sim.boot_all()
    assert (1, sim.full("n3")) in await sim.start("n2", add(range(200)))
    await sim.cut_off("n3")
    assert {count for count, _ in await sim.start("n2", add(range(200)))} == {2}
    assert (1, sim.full("n3")) not in await sim.start("n2", add(range(200, 230)))


@pytest.mark.long
@simulated(3)
async def test_loops_jobs_and_what_no_other_node_can_take_stay(sim):
    shared = [Text, Large, Sweeper, loop, job]
    await sim.boot("n3", exports=[*shared, Rare])
    await sim.start("n3", sim.node("n3").singleton(Name(Sweeper, "sweeper")))
    await sim.call("n3", "rare", kind=Rare)
    await sim.call("n3", "large", "x" * CHECKPOINT_BYTES, kind=Large)
    await sim.call("n3", "small")
    for name in ("n1", "n2"):
        await sim.boot(name, exports=shared)
    staying = ["loop", "job", "sweeper", "rare", "large"]
    for name in (*staying, "small"):
        await sim.move(name, "n3")
    await sim.cut_off("n3")
    await sim.call("n1", "small")
    await sim.run_for(WITHIN_S)
    assert {name: sim.owner(name) for name in staying} == dict.fromkeys(staying, "n3")
    assert await sim.call("n3", "large", "y", kind=Large) == "x" * 9 + "y"
    assert await sim.call("n3", "another rare one", "z", kind=Rare) == "z"


@pytest.mark.long
@simulated(3)
async def test_the_complaint_of_a_node_that_is_cut_off_itself_isolates_only_that_node(sim):
    await sim.boot_all()
    await sim.cut_off("n3")
    await asyncio.gather(sim.call_in_vain("n3", "n1"), sim.call_in_vain("n3", "n2"))
    assert sim.isolated() == ["n3"] and [sim.owner(name) for name in ("n1", "n2")] == ["n1", "n2"]


@simulated(2)
async def test_a_caller_that_reaches_nobody_and_runs_nothing_does_not_complain(sim):
    await sim.boot_all(n2={"weight": 0})
    await sim.cut_off("n2")
    await sim.call_in_vain("n2", "n1")
    assert not sim.complaints() and not sim.isolated()


@simulated(2)
async def test_a_client_that_reaches_nobody_does_not_complain(sim):
    await sim.boot_all(n2={"weight": 0, "topology": "hidden"})
    await sim.cut_off("n2")
    await sim.call_in_vain("n2", "n1")
    assert not sim.complaints() and not sim.isolated()


@simulated(3)
async def test_a_caller_that_runs_nothing_is_served_by_the_node_that_it_reaches(sim):
    await sim.boot_all(n2={"weight": 0, "topology": "hidden"})
    await sim.cut_off("n3")
    assert await sim.call("n2", "n3") == "n3" and sim.isolated() == ["n3"]


@pytest.mark.long
@pytest.mark.parametrize("nodes", [2, 4])
def test_if_no_node_reaches_another_one_of_them_keeps_taking_objects(nodes):
    @simulated(nodes)
    async def story(sim):
        await sim.boot_all()
        await sim.cut_off(*sim.names)

        async def call(via, name):
            with suppress(CallError):
                await sim.call(via, name, within_s=2 * WITHIN_S)

        pairs = list(combinations(sim.names, 2))
        await asyncio.gather(*(call(*pair) for pair in pairs), *(call(b, a) for a, b in pairs))
        (last,) = [name for name in sim.names if name not in sim.isolated()]
        for _ in range(5):
            assert [await sim.call(last, name) for name in sim.names] == list(sim.names)
            await sim.run_for(3)
            assert len(sim.isolated()) == nodes - 1 and last not in sim.isolated()

    story()


@simulated(2)
async def test_the_last_node_is_not_isolated(sim):
    await sim.boot_all()
    await sim.cut_off("n2")
    await sim.call("n1", "n2")
    await sim.stop("n1")
    await sim.until(lambda: sim.node("n2").health().ready)
    assert await sim.call("n2", "n1") == "n1"


@pytest.mark.long
@simulated(3)
async def test_a_short_cut_a_blocked_loop_and_a_restart_are_no_reason(sim, caplog):
    await sim.boot_all()
    await sim.cut_off("n3")
    calling = sim.call("n2", "n3")
    await sim.until(sim.complaints)
    for _ in range(3):  # the node has had no time to search for a link
        sim.pause("n3", 1.8)
        await sim.run_for(2.9)
    sim.heal()
    assert await calling == "n3" and sim.owner("n3") == "n3"
    sim.kill("n3")
    await sim.run_for(0.5)
    calling = sim.call("n2", "n3")
    await sim.boot("n3")
    await calling
    await sim.run_for(WITHIN_S)
    assert "is isolated" not in caplog.text and not sim.complaints()


@pytest.mark.long
@simulated(3)
async def test_a_node_whose_links_come_and_go_takes_nothing_back(sim):
    await sim.boot_all()
    await sim.cut_off("n3")
    await sim.call("n2", "n3")
    for _ in range(4):
        sim.heal()
        await sim.until(sim.node("n3").nodes)
        await sim.cut_off("n3")
        assert sim.isolated() == ["n3"] and sim.owner("n3") != "n3"


@simulated(3)
async def test_a_link_that_carries_nothing_ends_the_isolation(sim):
    await sim.boot_all(**{name: {"links": quorate.LinkConfig(idle_s=1, discovery_s=1)} for name in sim.names})
    await sim.cut_off("n3")
    await sim.call("n2", "n3")
    sim.heal()
    await sim.until(lambda: not sim.isolated())


@simulated(3)
async def test_a_node_that_can_only_dial_links_with_its_caller(sim):
    await sim.boot_all()
    sim.host("n3").deaf = True
    await sim.cut_off("n3")
    sim.heal()
    assert await sim.call("n2", "n3") == "n3" and sim.owner("n3") == "n3"


@simulated(3)
async def test_a_node_without_a_port_keeps_its_objects(sim):
    await sim.boot_all(n3={"topology": "none"})
    await sim.call_in_vain("n2", "n3")
    await sim.run_for(WITHIN_S)
    assert sim.owner("n3") == "n3" and not sim.isolated() and not sim.complaints()


@simulated(3)
async def test_a_singleton_that_starts_nowhere_else_returns_to_the_isolated_node(sim, monkeypatch):
    def take_over(self, state):
        if state == "n3" and self.node.name != sim.full("n3"):
            raise OSError("only n3 has the file")
        self.text = state or ""

    await sim.boot_all()
    monkeypatch.setattr(Text, "take_over", take_over)
    await sim.cut_off("n3")
    await sim.call_in_vain("n2", "n3")
    await sim.until(lambda: sim.node("n3").singletons.pid_of("n3"), 60)
    assert await sim.call("n3", "n3", "!") == "n3!"
    assert (sim.isolated(), sim.owner("n3")) == (["n3"], "n3")
