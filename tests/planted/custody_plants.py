"""Bugs that 0.6.0 had in the way of a parked state, a context manager each, and for each a probe that returns whether the library is right."""

import asyncio
from functools import partial
from unittest.mock import patch

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.singletons.custody.tenure import Tenure
from quorate.registry.singletons.shards import merge_message
from quorate.registry.singletons.shards.merge_message import MergeMessage
from quorate.registry.singletons.shards.shard import SAVED


def merge_ends_the_process():
    """An object with `terminate` is started again after it has merged."""
    merge = MergeMessage._merge_between_saves

    async def merge_and_end(self, one, copy, reconcile):
        await merge(self, one, copy, reconcile)
        if one.shard.description.terminates:
            one.end(SAVED)

    return patch.object(MergeMessage, "_merge_between_saves", merge_and_end)


def later_version_is_refused():
    """The version is checked only in the message that merges."""
    return patch.object(merge_message, "require_readable", lambda *_: None)


def deleted_state_comes_back():
    """An owner believes a node that has started without any state, and does not look for what it has left in the store."""

    def may_lack(self):
        nothing_before = self._keeper.histories._nothing_before
        return self._parks and any(one.fence >= nothing_before(one.node) for one in self.history().missing)

    return patch.object(Tenure, "may_lack", may_lack)


class Counter(quorate.Singleton[int], name="counter"):
    starts = 0  # of the process

    def take_over(self, state):
        self.count = state or 0
        self.starts += 1

    def hand_over(self):
        return self.count

    def reconcile(self, parked):
        self.count += parked.state - (parked.base or 0)

    def add(self, count):
        self.count += count
        return self.count, self.pid, self.starts


class Closing(Counter, name="counter"):
    def terminate(self, reason):
        pass


class Later(Counter, name="counter"):
    state_version = 1

    def upgrade(self, old):
        return old.state


async def _add(sim, count):
    node = sim.node("n1")
    ref = await node.singleton(quorate.Name(node.exports.servers()["counter"], "c"))
    return await ref.within(20).call(Counter.add, count)


def _after_a_cut(kind, *, cut_off=None):
    """Return the replies just before the heal and after it. The node that is cut off has the count 100, and the class `cut_off`."""

    async def main():
        async with Simulation(seed=1, nodes=5, exports=[kind], start=False) as sim:
            sim.configure("n1", weight=0)
            sim.configure("n5", exports=[cut_off or kind])
            for name in sim.names:
                sim.restart(name)
            for name in sim.names:
                node = await sim.up(name)
                await node.ready()
            singletons = sim.node("n1").singletons
            await singletons.get(quorate.Name(kind, "c"), pin=sim.full("n5"))
            await _add(sim, 100)
            await singletons.move("c", None)
            sim.isolate("n5")
            await sim.run_for(8)
            before = await _add(sim, 1)
            await singletons.move("c", before[1].node)
            sim.heal()
            await sim.run_for(20)
            return before, await _add(sim, 0)

    return simulate(main)


def a_later_version_leaves_the_owner_alone():
    before, after = _after_a_cut(Counter, cut_off=Later)
    return after == before


def a_merge_leaves_the_process_alone():
    (_, pid, starts), after = _after_a_cut(Closing)
    return after == (101, pid, starts)


def a_deletion_outlasts_a_stop_of_all_nodes():
    async def main(seed):
        async with Simulation(seed=seed, nodes=2, store="sql", exports=[Counter]) as sim:
            first = sim.short((await sim.node("n1").entity(Counter, "c").call(Counter.add, 100))[1].node)
            (second,) = {*sim.names} - {first}
            sim.isolate(first)
            await sim.run_for(10)
            await sim.node(second).entities(Counter).delete("c")
            stops = asyncio.gather(*map(sim.stop, sim.names))
            await sim.run_for(5)
            sim.heal()
            await stops
            for name in sim.names:
                sim.restart(name)
            await sim.run_for(15)
            return (await sim.node("n1").entity(Counter, "c").call(Counter.add, 0))[0]

    return not any(simulate(partial(main, seed)) for seed in range(1, 7))  # it is a race
