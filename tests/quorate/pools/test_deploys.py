"""Two versions in one pool."""

import asyncio

import pytest

from quorate.pools import workers

from .test_pools import MANAGER, Echo, count, double, events, long, nap, nap_again, scene


@pytest.mark.parametrize(
    "kind", ["run", pytest.param("detach", marks=long), pytest.param("stream", marks=long)]
)
def test_a_runner_whose_child_has_another_version_refuses_the_work_and_leaves(monkeypatch, kind):
    work, versions, began = workers.work, ["2"], []

    def deployed(load, parent):
        version = versions.pop() if versions else ""
        work(lambda: (load()[0], version), parent)

    def encoded(self, value, what, encoded=workers._Calls._encoded):
        began.append(value)
        return encoded(self, value, what)

    monkeypatch.setattr(workers, "work", deployed)
    monkeypatch.setattr(workers._Calls, "_encoded", encoded)

    async def call(pool):
        if kind == "stream":
            await anext(items := pool.stream(count, 1))
            await items.aclose()
        else:
            await getattr(pool, kind)(double, 0)

    @scene(max=1, max_concurrency=2)
    async def check(s):
        other = s.run(nap, "other", 2)
        await s.until(lambda: events)
        await s.on(call)
        assert await other == "other"
        assert s.runners.running() == list(s.runners.versions)[1:] != []
        await s.sim.run_for(0.5)
        assert began == [0]

    check()


@pytest.mark.parametrize("holder", ["n1", pytest.param("caller", marks=long)])
def test_a_server_and_old_callers_do_not_starve_the_new_version(holder):
    async def load(pool):
        while True:
            await pool.run(nap, "old", 1)

    @scene(max=2, wait_s=20)
    async def check(s):
        await s.restart(s.name("caller"), weight=0, version="2")
        await s.on(lambda pool: pool.start_server(Echo), holder)
        loads = [s.on(load, "n1") for _ in range(2)]
        await s.until(lambda: events)
        assert await s.run(nap, "new") == "new"
        events.clear()
        await s.until(lambda: ("ended", "old") in events, 20)
        for one in loads:
            one.cancel()
        await asyncio.wait(loads)

    check()


async def move_manager(s, node):
    await s.sim.start(node, s.sim.node(node).singletons.move(MANAGER, s.sim.node(node).name))
    await s.until(lambda: s.sim.node(node).singletons.pid_of(MANAGER) is not None)
    while await s.manager() != node:
        await s.sim.run_for(0.1)


@long
@scene(voters=3, min=1, max=1)
async def test_without_a_version_a_runner_of_the_last_old_node_does_not_outlast_a_rolling_restart(s):
    await move_manager(s, "n1")
    await s.restart("n2")
    await s.run(nap, "old")
    s.sim.kill(s.runners.running()[0])
    await s.run(nap_again, "old", 0)
    (old,) = s.runners.running()
    await move_manager(s, "n2")
    await s.run(nap, "adopted")
    assert s.runners.running() == [old]
    await s.restart("n1")
    await s.run(nap, "new")
    assert old not in s.runners.running()


@long
@scene(max=1, max_concurrency=3, wait_s=20)
async def test_without_a_version_a_runner_that_cannot_be_replaced_serves_until_its_server_exits(s):
    server = await s.on(lambda pool: pool.start_server(Echo))
    (old,) = s.runners.running()
    await s.restart("n1")
    assert await s.run(nap, "first") == "first"
    began = s.sim.now
    assert await s.run(nap, "second") == "second"
    assert s.sim.now - began < 1 and s.runners.running() == [old]
    await s.on(lambda _: asyncio.sleep(0, server.cast(Echo.quit)))
    await s.sim.run_for(0.5)
    await s.run(nap, "new")
    assert old not in s.runners.running()


@long
@scene(max=2, max_concurrency=2, wait_s=20)
async def test_an_outdated_runner_serves_impatient_callers_if_the_others_are_full(s):
    await s.on(lambda pool: pool.start_server(Echo))
    await s.restart("n1")
    for _ in range(2):
        await s.on(lambda pool: pool.start_server(Echo))
    assert [one.busy for one in (await s.status()).runners] == [1, 2]
    await s.sim.run_for(5)
    assert await s.on(lambda pool: asyncio.wait_for(pool.run(nap, "soon"), 1)) == "soon"


@long
@scene(max=1, max_concurrency=2, wait_s=20)
async def test_an_outdated_runner_is_replaced_although_long_calls_overlap(s):
    async def load(pool):
        while True:
            await pool.run(nap, "long", 8)

    loads = [s.on(load)]
    await s.sim.run_for(4)
    loads.append(s.on(load))
    (old,) = s.runners.running()
    await s.restart("n1")
    await s.until(lambda: old not in s.runners.running())
    for one in loads:
        one.cancel()
    await asyncio.wait(loads)
