"""Which runner a caller gets, and how callers wait."""

import asyncio

from quorate.pools.slots import Slots

from .test_pools import events, long, nap, scene


@long
@scene(min=2, max=2)
async def test_a_caller_that_cannot_reach_one_runner_gets_another(s):
    await s.until(lambda: len(s.runners.running()) == 2)
    await s.sim.run_for(3)
    s.sim.cut((await s.status()).runners[0].id, s.name("caller"))
    assert await s.run(nap, 0) == 0
    began = s.sim.now
    for label in range(3):
        await s.sim.run_for(0.1)
        assert await s.run(nap, label) == label
    assert s.sim.now - began < 1


@long
@scene(max=3, max_concurrency=4)
async def test_a_pool_shrinks_under_a_small_load(s):
    async def steady():
        for _ in range(8):
            await s.run(nap, "steady", 1)

    await asyncio.gather(*(s.run(nap, "spike", 3) for _ in range(12)))
    assert len(s.runners.running()) == 3
    await asyncio.gather(*(steady() for _ in range(3)))
    assert len(s.runners.running()) == 1


@long
def test_waiting_callers_send_nothing_until_there_is_a_manager_again(monkeypatch):
    asked = []

    def ask(self, *args, ask=Slots._ask):
        asked.append(args)
        return ask(self, *args)

    monkeypatch.setattr(Slots, "_ask", ask)

    @scene(voters=3, max=1)
    async def check(s):
        calls = [s.run(nap, label, 0.1 if label else 10) for label in range(50)]
        await s.until(lambda: events)
        asked.clear()
        s.sim.kill(await s.manager())
        await s.sim.run_for(1)
        assert not asked
        assert await asyncio.gather(*calls) == list(range(50))
        assert len(asked) == 49

    check()


@long
@scene(max=1, wait_s=12)
async def test_all_waiting_callers_hear_that_no_node_can_manage_the_pool(s):
    await s.on(lambda pool: pool.detach(nap, "holds", 100))
    calls = [s.run(nap, label) for label in range(200)]
    await s.sim.run_for(0.5)
    await s.restart("n1", exports=[])
    errors = await asyncio.gather(*calls, return_exceptions=True)
    assert all("has no manager" in str(error) for error in errors)
