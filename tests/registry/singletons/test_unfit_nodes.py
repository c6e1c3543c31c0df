"""What cannot work on a node leaves it."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.monitoring.troubles import list_troubles
from tests.contract.stage import KINDS

KEYS = range(15)


def model_class(kind, is_broken):
    class Model(quorate.Singleton, name="model"):
        partitioned = kind == "partitioned"

        def take_over(self, state):
            if is_broken(self.pid.node, self.name):
                raise OSError("the folder is not mounted")

        def where(self):
            return self.pid.node

    return Model


@dataclass
class Basket:
    items: int = 0


def cart_class(is_broken):
    class Cart(quorate.Durable[Basket], name="model"):
        idle_after_s = 1

        def take_over(self, state):
            self.state.items += 1
            if is_broken(self.pid.node, self.name):
                raise LookupError("no such customer")

        def where(self):
            return self.pid.node

    return Cart


def is_unknown(node, key):
    return isinstance(key, str)


def unknown_ids(count):
    return [f"unknown {number}" for number in range(count)]


@asynccontextmanager
async def cluster(cls, *versions, later=None):
    store = "raft" if later is None else "sql"  # a first start on Raft needs all voters
    async with Simulation(seed=1, nodes=3, store=store, exports=[cls], start=False) as sim:
        for name, version in zip(sim.names, versions or "111", strict=True):
            sim.configure(name, version=version)
        await boot(sim, [name for name in sim.names if name != later])
        yield sim


async def boot(sim, names):
    for name in names:
        sim.restart(name)
    for name in names:
        await (await sim.up(name)).ready()


async def ask(sim, cls, kind, keys=KEYS, via="n1"):
    """The node of each key, or None."""
    node = sim.node(via)

    async def where(key):
        ref = node.entity(cls, key) if kind == "entity" else await node.singleton(quorate.Name(cls, key))
        with suppress(quorate.DoesNotStart, TimeoutError):
            return sim.short(await ref.call(cls.where))

    return await asyncio.gather(*map(where, keys))


def unfit(sim):
    node = sim.node("n1")
    troubles = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
    return [(one["class"], *map(sim.short, one["nodes"])) for one in troubles if one["kind"] == "unfit"]


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_class_leaves_a_broken_node_which_is_not_ready_if_it_is_newer(kind, version):
    cls = model_class(kind, lambda node, key: node.startswith("sim@n3"))

    async def main():
        async with cluster(cls, "1", "1", version) as sim:
            await ask(sim, cls, kind)
            await sim.run_for(5)
            assert set(await ask(sim, cls, kind)) == {"n1", "n2"}
            assert unfit(sim) == [("model", "n3")] * (kind != "singleton")
            await sim.run_for(2)
            health = sim.node("n3").health()
            assert (health.ready, "older version '1'" in health.why) == (version == "1", version == "2")

    simulate(main)


@pytest.mark.parametrize("kind", ["partitioned", "entity"])
def test_one_bad_key_moves_nothing(kind):
    cls = model_class(kind, lambda node, key: key == 0)

    async def main():
        async with cluster(cls) as sim:
            before = await ask(sim, cls, kind)
            for _ in range(5):
                assert await ask(sim, cls, kind, [0]) == [None]
            await sim.run_for(1)
            assert (await ask(sim, cls, kind), unfit(sim)) == (before, [])

    simulate(main)


def test_unknown_ids_send_no_entity_to_older_code():
    cls = cart_class(is_unknown)

    async def main():
        async with cluster(cls, "1", "1", "2") as sim:
            await ask(sim, cls, "entity", range(100, 105))
            assert set(await ask(sim, cls, "entity", via="n3")) == {"n3"}
            await sim.run_for(4)
            await ask(sim, cls, "entity", unknown_ids(5), via="n3")
            await sim.run_for(3)
            assert (unfit(sim), sim.node("n3").health().ready) == ([], True)
            assert set(await ask(sim, cls, "entity", via="n3")) == {"n3"}

    simulate(main)


def test_a_canary_that_has_met_only_unknown_ids_is_ready():
    cls = cart_class(is_unknown)

    async def main():
        async with cluster(cls, "1", "1", "2", later="n3") as sim:
            await ask(sim, cls, "entity")
            await boot(sim, ["n3"])
            for _ in range(3):
                await ask(sim, cls, "entity", unknown_ids(5), via="n3")
                await sim.run_for(2)
                assert None not in await ask(sim, cls, "entity")
                assert sim.node("n3").health().ready

    simulate(main)


@pytest.mark.parametrize(("first", "nodes"), [([], 2), (KEYS, 3)])
def test_unknown_ids_do_not_gather_a_class_on_one_node(first, nodes):
    cls = cart_class(is_unknown)

    async def main():
        async with cluster(cls) as sim:
            await ask(sim, cls, "entity", first)
            await sim.run_for(4)
            await ask(sim, cls, "entity", unknown_ids(20))
            await sim.run_for(3)
            assert len(set(await ask(sim, cls, "entity"))) == nodes

    simulate(main)


@pytest.mark.parametrize("has_state", [False, True])
def test_a_class_leaves_a_node_on_which_it_has_worked(has_state):
    broken = []
    cls = (cart_class if has_state else lambda fails: model_class("entity", fails))(
        lambda node, key: node.startswith(tuple(broken))
    )
    cls.idle_after_s = 1

    async def main():
        async with cluster(cls) as sim:
            assert "n3" in await ask(sim, cls, "entity")
            await sim.run_for(4)
            broken.append("sim@n3")
            await ask(sim, cls, "entity")
            await sim.run_for(2)
            assert set(await ask(sim, cls, "entity")) == {"n1", "n2"}

    simulate(main)


@pytest.fixture
def short_verdicts(monkeypatch):
    """The first lasts 10 s, and "not ready" 5 s more."""
    monkeypatch.setattr("quorate.registry.singletons.shards.fitness.FIRST_S", 10.0)
    monkeypatch.setattr("quorate.registry.singletons.shards.fitness.CONFIRM_S", 5.0)
    monkeypatch.setattr("quorate.registry.placement.exclusions.FIRST_S", 10.0)


async def stop_the_deploy(sim, cls, kind, keys=KEYS):
    """Start the broken canary n3, and use the class until that is not ready."""
    await boot(sim, ["n3"])
    await sim.run_for(2)
    await ask(sim, cls, kind, keys)
    await sim.run_for(5)
    await ask(sim, cls, kind, keys)
    await sim.run_for(2)
    assert not sim.node("n3").health().ready


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
@pytest.mark.parametrize("end", ["it starts the class", "the older nodes go"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_broken_canary_is_not_ready_until(kind, end):
    broken = ["sim@n3"]
    cls = model_class(kind, lambda node, key: node.startswith(tuple(broken)))

    async def main():
        async with cluster(cls, "1", "1", "2", later="n3") as sim:
            await stop_the_deploy(sim, cls, kind)
            for _ in range(16):
                assert not sim.node("n3").health().ready
                await ask(sim, cls, kind)
                await sim.run_for(3)
            assert None not in await ask(sim, cls, kind)
            broken.clear()
            if end == "it starts the class":
                for _ in range(6):
                    await sim.run_for(5)
                    assert None not in await ask(sim, cls, kind)
            else:
                await sim.stop("n1")
                await sim.stop("n2")
            await sim.run_for(1)
            assert sim.node("n3").health().ready

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
def test_a_canary_stays_not_ready_while_each_try_fails_after_the_start(monkeypatch):
    monkeypatch.setattr(
        "quorate.registry.singletons.shards.fitness.CONFIRM_S", 15.0
    )  # a good start takes 10 s

    class Feed(quorate.Singleton, name="feed"):
        async def run(self):
            if self.pid.node.startswith("sim@n3"):
                raise ConnectionError("no route to the broker")
            await asyncio.Event().wait()

    async def main():
        async with cluster(Feed, "1", "1", "2") as sim:
            await sim.node("n3").singletons.ensure(quorate.Name(Feed, "feed"))
            await sim.run_for(15)
            for _ in range(25):
                assert not sim.node("n3").health().ready
                await sim.run_for(2)

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
def test_a_canary_is_ready_again_if_what_has_failed_on_it_is_removed(kind):
    cls = model_class(kind, lambda node, key: node.startswith("sim@n3"))

    async def main():
        async with cluster(cls, "1", "1", "2", later="n3") as sim:
            await stop_the_deploy(sim, cls, kind)
            for key in KEYS:
                await sim.node("n1").singletons.remove(quorate.Name(cls, key))
            await sim.run_for(15)
            assert sim.node("n3").health().ready

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
def test_all_newer_nodes_are_ready_again_after_a_brief_fault_of_one_singleton():
    broken = ["sim@n2", "sim@n3"]
    cls = model_class("singleton", lambda node, key: node.startswith(tuple(broken)))

    async def main():
        async with cluster(cls, "1", "2", "2") as sim:
            await ask(sim, cls, "singleton", [0], via="n2")
            await sim.run_for(5)
            assert [sim.node(name).health().ready for name in sim.names] == [True, False, False]
            broken.clear()
            await sim.run_for(20)
            assert [sim.node(name).health().ready for name in sim.names] == [True, True, True]

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
def test_unknown_ids_do_not_keep_a_canary_from_being_ready_again():
    broken = ["sim@n3"]
    cls = model_class("entity", lambda node, key: is_unknown(node, key) or node.startswith(tuple(broken)))

    async def main():
        async with cluster(cls, "1", "1", "2", later="n3") as sim:
            await stop_the_deploy(sim, cls, "entity")
            broken.clear()
            for _ in range(8):
                await ask(sim, cls, "entity", unknown_ids(20), via="n3")
                await sim.run_for(2)
            assert sim.node("n3").health().ready

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short_verdicts")
@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
def test_a_canary_with_another_state_version_takes_nothing_from_older_nodes_for_a_new_try(kind):
    starts = []

    def is_broken(node, key):
        starts.append((node, key))
        return node.startswith("sim@n3")

    old, new = cart_class(is_broken), cart_class(is_broken)
    old.partitioned = new.partitioned = kind == "partitioned"
    new.state_version = 1

    async def main():
        async with cluster(old, later="n3") as sim:
            await ask(sim, old, kind)
            sim.configure("n3", version="2", exports=[new])
            await boot(sim, ["n3"])
            await sim.stop("n2")
            await sim.run_for(6)
            assert not sim.node("n3").health().ready
            latest = {key: node for node, key in starts}
            working = {key for key in KEYS if latest[key].startswith("sim@n1")}
            starts.clear()
            await sim.run_for(20)
            assert working and not working & {key for _, key in starts}

    simulate(main)


def test_a_class_does_not_leave_for_nodes_with_another_state_version_but_the_deploy_stops():
    old, new = cart_class(is_unknown), cart_class(lambda node, key: key in KEYS)
    new.state_version = 1

    async def main():
        async with cluster(old, later="n1") as sim:
            await ask(sim, old, "entity", via="n2")
            await sim.run_for(4)
            sim.configure("n1", version="2", exports=[new])
            await boot(sim, ["n1"])
            await ask(sim, new, "entity")
            await sim.run_for(3)
            assert (unfit(sim), sim.node("n1").health().ready) == ([("model", "n1")], False)
            assert await ask(sim, new, "entity", ["good"]) == ["n1"]
            assert sim.node("n1").health().ready

    simulate(main)


def test_a_class_that_fails_everywhere_still_tells_its_callers_and_recovers():
    broken = [True]
    cls = model_class("entity", lambda node, key: broken[0])

    async def main():
        async with cluster(cls, "1", "1", "2") as sim:
            for _ in range(4):
                assert set(await ask(sim, cls, "entity")) == {None}
                await sim.run_for(1)
            assert sim.node("n3").health().ready
            broken[0] = False
            assert None not in await ask(sim, cls, "entity")

    simulate(main)


@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
@pytest.mark.parametrize("how", ["task", "continue", "call"])
def test_an_early_crash_counts_as_a_failed_start_unless_a_caller_has_caused_it(kind, how):
    class Feed(quorate.Singleton, name="feed"):
        partitioned = kind == "partitioned"

        async def take_over(self, state):
            if how == "task":
                await self.process.tasks.run(self._listen)
            elif how == "continue":
                self.continue_with(None)

        async def _listen(self):
            await asyncio.sleep(0.01)
            self.where()

        def handle_continue(self, info):
            self.where()

        def where(self):
            if self.pid.node.startswith("sim@n3"):
                raise ConnectionError("no route to the broker")
            return self.pid.node

    async def main():
        async with cluster(Feed) as sim:
            node = sim.node("n1")
            refs = [await node.singleton(quorate.Name(Feed, key)) for key in KEYS]
            for _ in range(5):
                for ref in refs * (how == "call"):
                    ref.cast(Feed.where)
                await sim.run_for(1)
            assigned = {sim.short(one.assigned) for one in node.singletons.status()}
            assert ("n3" in assigned) == (how == "call")

    simulate(main)
