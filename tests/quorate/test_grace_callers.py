"""The calls, look-ups and work on pools of code that waits through an outage, and those of a node that has lost the store alone."""

import asyncio
import os
import sqlite3
from contextlib import AsyncExitStack, closing, contextmanager

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.support import run

from .test_store_outages import GRACE, Account, Tally, cluster, owners, starts, tally_on

POOL = quorate.Pool("p", quorate.pools.Subprocess("app:node"))
steps = []


@contextmanager
def locked(path):
    """A stall of SQLite."""
    with closing(sqlite3.connect(path, timeout=60)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        yield


async def work():
    while True:
        steps.append("work")
        await asyncio.sleep(0.25)


async def produce():
    while True:
        yield steps.append("item")
        await asyncio.sleep(0.25)


class Asker(Tally, name="asker"):
    waits_for_store = True

    async def run(self):
        node = self.node
        while True:
            match self.name:
                case "call":
                    await node.entity(Account, "a").call(Account.post, 1)
                case "keyed call":
                    await node.entity(Account, "b").once(f"key {self.n}").call(Account.post, 1)
                case "whereis":
                    await node.registry.whereis("x")
                case "names":
                    await node.registry.names()
                case "register":
                    await node.registry.register("y", self.pid)
                    await node.registry.unregister("y")
                case _:
                    await node.singleton(quorate.Name(Tally, f"new {self.n}"))
            self.n += 1
            await asyncio.sleep(0.5)


class Boss(Tally, name="boss"):
    async def use_pool(self, how):
        pool = self.node.pool(POOL)
        try:
            if how == "run":
                await pool.run(work)
            else:
                async for _ in pool.stream(produce):
                    pass
        except quorate.QuorateError as error:
            return type(error).__name__
        return "ended as if complete"


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("seconds", [4.5, 40])
@pytest.mark.parametrize(("store", "preset"), [("sql", "lan"), ("raft", "lan"), ("sql", "wan")])
def test_an_object_that_asks_others_outlasts_the_default_timeouts(store, preset, seconds):
    kinds = ["call", "keyed call", "whereis", "names", "register", "singleton"]

    async def main():
        exports = [Tally, Asker, Account]
        async with Simulation(seed=1, store=store, preset=preset, exports=exports, **GRACE) as sim:
            refs = [await sim.node("n1").singleton(quorate.Name(Asker, kind)) for kind in kinds]
            await sim.run_for(15)
            before = [one.fence for one in map(sim.node("n1").singletons.status_of, kinds)]
            if store == "sql":
                with sim.database.trouble("silent"):
                    await sim.run_for(seconds)
            else:
                for name in sim.names:
                    sim.disk(name).freeze()
                await sim.run_for(seconds)
                for name in sim.names:
                    sim.disk(name).thaw()
            await sim.run_for(20)
            assert [one.fence for one in map(sim.node("n1").singletons.status_of, kinds)] == before
            assert min([await ref.call(Tally.add, 0) for ref in refs]) > 30

    simulate(main)


def test_a_node_that_has_lost_the_store_alone_still_calls_the_others():
    async def main():
        async with cluster(**GRACE) as sim:
            ref = await tally_on(sim, "n2")
            with sim.database.trouble("refusing", nodes=["n1"]):
                for count in range(1, 20):
                    await sim.run_for(1)
                    assert await ref.call(Tally.add, 1) == count
                assert not sim.node("n1").store.session.valid()
            assert len(starts) == 1

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("how", ["run", "stream"])
@pytest.mark.parametrize(("alone", "later_s"), [(True, 0), *((False, tenths / 10) for tenths in range(4))])
def test_work_on_a_pool_ends_with_the_lease_of_the_object_that_waits_for_it(how, alone, later_s):
    async def main():
        async with cluster(exports=[Boss, POOL, work, produce], **GRACE) as sim:
            ref = await sim.node("n1").singletons.get(quorate.Name(Boss, "boss"), pin=sim.full("n2"))
            assert await owners(sim, [ref]) == ["n2"]
            using = asyncio.ensure_future(ref.within(60).call(Boss.use_pool, how))
            await sim.run_for(5 + later_s)
            assert steps
            with sim.database.trouble("refusing", nodes=["n2"] if alone else None):
                await sim.run_for(3)
                steps.clear()
                await sim.run_for(5)
                assert not steps
            if alone:
                using.cancel()
            else:
                assert await using == "RunnerLost"

    steps.clear()
    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("how", ["run", "start"])
def test_work_on_a_pool_ends_with_the_lease_of_a_process_that_pauses(how):
    class Device(quorate.GenServer):
        async def use_pool(self, pool):
            await (pool.run(work) if how == "run" else await pool.start(work))

    async def main():
        async with cluster(exports=[POOL, work], **GRACE) as sim:
            node = sim.node("n2")
            ref = await sim.start("n2", node.start(Device))
            await sim.start("n2", node.registry.register("device", ref, on_lost="pause"))
            ref.cast(Device.use_pool, node.pool(POOL))
            await sim.run_for(5)
            assert steps
            with sim.database.trouble("refusing", nodes=["n2"]):
                await sim.run_for(3)
                steps.clear()
                await sim.run_for(5)
                assert not steps

    steps.clear()
    simulate(main)


class Leaver(Tally, name="leaver"):
    async def take(self):
        await self.node.registry.register("x", self.pid)

    async def leave(self):
        return await self.node.registry.unregister("x")

    async def ask_in_vain(self, ref):
        with pytest.raises(quorate.CallTimeout):
            await ref.call(Silent.never)


class Silent(quorate.GenServer):
    async def never(self):
        await asyncio.Event().wait()


def test_an_unregistration_that_outlasts_an_outage_leaves_the_next_owner_alone():
    async def main():
        async with cluster(1, exports=[Leaver], **GRACE) as sim:
            node = sim.node("n1")
            ref = (await node.singleton(quorate.Name(Leaver, "leaver"))).within(60)
            await ref.call(Leaver.take)
            standby = sim.start("n1", node.registry.register("x", await node.start(Silent), wait=True))
            await sim.run_for(1)
            with sim.database.trouble("silent"):
                leaving = asyncio.ensure_future(ref.call(Leaver.leave))
                await sim.run_for(15)
            assert await leaving is True
            claim = await standby
            await sim.run_for(5)
            assert claim.valid()

    simulate(main)


def test_a_call_without_a_reply_times_out_after_the_outage():
    async def main():
        async with cluster(1, exports=[Leaver], **GRACE) as sim:
            node = sim.node("n1")
            ref = (await node.singleton(quorate.Name(Leaver, "leaver"))).within(60)
            asking = asyncio.ensure_future(ref.call(Leaver.ask_in_vain, await node.start(Silent)))
            await sim.run_for(2)
            with sim.database.trouble("silent"):
                await sim.run_for(15)
            await sim.run_for(1)
            assert not asking.done()
            await sim.run_for(5)
            asking.result()

    simulate(main)


@pytest.mark.long
@pytest.mark.skipif(os.name != "posix", reason="the subprocess is a shell's")
def test_the_subprocess_of_a_lost_lock_is_killed_although_its_process_waits(tmp_path):
    async def main():
        started, stack = asyncio.Queue(), AsyncExitStack()

        class Device(quorate.GenServer):
            async def flash(self):
                async with node.registry.lock("firmware"):
                    started.put_nowait(command := await asyncio.create_subprocess_exec("sleep", "600"))
                    await command.wait()

        url = f"sqlite://{tmp_path}/quorate.db"
        async with quorate.Node(store=url, topology="none", preset="local", grace_s=600) as node, stack:
            await node.ready()
            await node.registry.register("device", ref := await node.start(Device), on_lost="pause")
            ref.cast(Device.flash)
            command = await started.get()
            stack.enter_context(locked(tmp_path / "quorate.db"))
            async with asyncio.timeout(60):
                assert await command.wait() == -9
            assert not node.store.session.valid()

    run(main())
