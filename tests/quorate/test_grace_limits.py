"""The time limits that a program gives to Quorate do not count the time in which their code waits for the store."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import simulate

from .test_store_outages import GRACE, Tally, cluster, outage

LIMIT_S, OUTAGE_S = 10, 15
POOL = quorate.Pool("p", quorate.pools.Subprocess("app:node"), wait_s=LIMIT_S)


async def answer():
    return 42


async def forever():
    await asyncio.Event().wait()


class Silent(quorate.GenServer):
    async def never(self):
        await forever()


class Waiter(Tally, name="waiter"):
    """Each wait ends only by its limit."""

    async def wait(self, how):
        registry = self.node.registry
        try:
            match how:
                case "lock":
                    async with registry.lock("taken", wait_s=LIMIT_S):
                        pass
                case "wait_for":
                    await registry.wait_for("free", timeout_s=LIMIT_S)
                case "named":
                    await registry.named("free").within(LIMIT_S).call(Silent.never)
                case "task":
                    await (await self.node.tasks.run(forever)).result(LIMIT_S)
                case "group":
                    await self.node.groups.multi_call("silent", Silent.never, timeout_s=LIMIT_S)
        except TimeoutError, quorate.NameTaken, quorate.NoProcess:
            pass

    async def use_pool(self):
        return await self.node.pool(POOL).run(answer)


@pytest.mark.parametrize("how", ["lock", "wait_for", "named", "task", "group"])
def test_a_limit_runs_only_while_its_caller_does(how):
    async def main():
        async with cluster(1, exports=[Waiter], **GRACE) as sim:
            node = sim.node("n1")
            silent = await sim.start("n1", node.start(Silent))
            await sim.start("n1", node.registry.register("taken", silent, on_lost="pause"))
            node.groups.join("silent", silent)
            ref = await node.singleton(quorate.Name(Waiter, "waiter"))
            waiting = asyncio.ensure_future(ref.within(60).call(Waiter.wait, how))
            await sim.run_for(5)
            await outage(sim, OUTAGE_S)
            await sim.run_for(4)
            assert not waiting.done()
            await sim.run_for(3)
            waiting.result()

    simulate(main)


def test_the_limit_of_code_without_a_gate_keeps_running():
    async def main():
        async with cluster(1, **GRACE) as sim:
            waiting = sim.start("n1", sim.node("n1").registry.wait_for("free", timeout_s=LIMIT_S))
            with sim.database.trouble("refusing"):
                await sim.run_for(LIMIT_S + 1)
                assert isinstance(waiting.exception(), TimeoutError)

    simulate(main)


@pytest.mark.long
def test_a_run_of_a_job_outlasts_an_outage_that_is_longer_than_its_timeout():
    runs = []

    @quorate.every(60, name="invoices", timeout_s=LIMIT_S)
    async def invoices():
        runs.append("begun")
        for _ in range(10):
            await asyncio.sleep(0.5)
        runs.append("ended")

    async def main():
        async with cluster(1, exports=[invoices], **GRACE) as sim:
            while not runs:
                await sim.run_for(0.5)
            await outage(sim, OUTAGE_S)
            await sim.run_for(10)
            assert runs == ["begun", "ended"]

    simulate(main)


def test_a_caller_of_a_pool_gets_its_slot_after_the_outage():
    async def main():
        async with cluster(1, exports=[Waiter, POOL, answer], **GRACE) as sim:
            ref = await sim.node("n1").singleton(quorate.Name(Waiter, "waiter"))
            await sim.run_for(1)
            using = asyncio.ensure_future(ref.within(60).call(Waiter.use_pool))
            await outage(sim, OUTAGE_S)
            assert await using == 42

    simulate(main)
