"""What removed singletons and lost nodes leave behind."""

import gc

import pytest

import quorate
from quorate.jepsen_like import simulate
from quorate.registry.records.keys import encode_name
from tests.registry.states.support import cluster, find, move


class Errand(quorate.Singleton[None]):
    def ping(self):
        return "pong"

    async def finish(self):
        await self.retire()


def tables_with(name):
    key = encode_name(name)
    gc.collect()
    return [one for one in gc.get_objects() if isinstance(one, dict | set) and key in one]


@pytest.mark.parametrize("how", ["remove", "retire"])
def test_a_removed_singleton_leaves_nothing_in_memory_and_its_references_stay_usable(how):
    async def main():
        async with cluster(Errand) as sim:
            node, key = sim.node("n1"), f"errand to {how}"
            before = [len(sim.node(short).processes()) for short in sim.names]
            ref = await find(sim, Errand, entity=False, key=key)
            known = {ref}
            assert await ref.call(Errand.ping) == "pong"
            await move(sim)
            await (node.singletons.remove(key) if how == "remove" else ref.call(Errand.finish))
            await sim.run_for(15)
            assert [len(sim.node(short).processes()) for short in sim.names] == before
            assert tables_with(key) == []
            with pytest.raises(quorate.NoProcess, match="was removed"):
                await ref.call(Errand.ping)
            await sim.run_for(15)
            assert await find(sim, Errand, entity=False, key=key) in known
            assert await ref.call(Errand.ping) == "pong"

    simulate(main)


class Crawler(quorate.Durable):
    partitioned = True

    def visit(self, pages):
        for page in pages:
            self.state["pages"][f"{page:01000}"] = 1
        return len(self.state["pages"])


class Visitor(Crawler):
    partitioned = False

    async def finish(self):
        await self.retire()


@pytest.mark.parametrize("entity", [False, True], ids=["partitioned", "entity"])
def test_a_state_whose_keys_fit_into_no_write_can_be_deleted(entity):
    kind = Visitor if entity else Crawler

    async def main():
        async with cluster(kind, states="voters") as sim:
            ref = await find(sim, kind, entity=entity)
            for first in (0, 400, 800):
                assert await ref.call(kind.visit, list(range(first, first + 400))) == first + 400
            await (ref.call(Visitor.finish) if entity else sim.node("n1").singletons.remove("x"))
            await sim.run_for(2)  # the replicas apply it
            again = await find(sim, kind, entity=entity)
            assert await again.call(kind.visit, [1]) == 1

    simulate(main)
