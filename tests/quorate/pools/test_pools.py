"""Pools in the simulation, where each runner is a real member node."""

import asyncio
import contextlib
import inspect

import pytest

import quorate
from quorate import Pool
from quorate.jepsen_like import Simulation, simulate
from quorate.pools import Subprocess
from quorate.pools.slots import Turn

BACKEND = Subprocess("app:node")  # the simulation replaces it
MANAGER = "quorate.pool.p"
long = pytest.mark.long
events = []


async def nap(label, seconds=0.0):
    events.append(("began", label))
    try:
        await asyncio.sleep(seconds)
    finally:
        events.append(("ended", label))
    return label


@quorate.idempotent
async def nap_again(label, seconds):
    return await nap(label, seconds)


def double(number):
    if number < 0:
        raise ValueError("negative")
    return 2 * number


def count(limit):
    yield from range(limit)
    raise KeyError(limit)


@quorate.idempotent
async def ticks(limit):
    try:
        for number in range(limit):
            yield number
            await asyncio.sleep(1)
    finally:
        events.append(("ended", "ticks"))


async def cancels_itself():
    yield 1
    raise asyncio.CancelledError


async def not_exported():
    pass


class Echo(quorate.GenServer):
    def echo(self, value):
        return value

    def quit(self):
        raise quorate.Exit()


EXPORTS = [double, count, nap, nap_again, ticks, cancels_itself, Echo]


class Scene:
    """Calls are made on the member `caller`. Only the voters run the manager."""

    def __init__(self, sim, pool):
        self.sim, self.pool, self.runners = sim, pool, sim.runners

    def on(self, work, node="caller"):
        async def main():
            return await work(self.sim.node(self.name(node)).pool(self.pool))

        return self.sim.start(self.name(node), main())

    def name(self, node):
        return self.sim.names[-1] if node == "caller" else node

    def run(self, fn, *args, node="caller"):
        return self.on(lambda pool: pool.run(fn, *args), node)

    def status(self):
        return self.on(lambda pool: pool.status())

    async def manager(self):
        return self.sim.short((await self.status()).manager)

    async def restart(self, node, **settings):
        await self.sim.stop(node)
        self.sim.configure(node, **settings)
        self.sim.restart(node)
        new = await self.sim.up(node)
        await self.sim.start(node, new.ready())
        await self.until(
            lambda: (new.name, new.lowlevel.creation) in [(m.node, m.creation) for m in new.members()]
        )

    async def until(self, condition, limit_s=60):
        deadline = self.sim.now + limit_s
        while not condition():
            assert self.sim.now < deadline, inspect.getsource(condition)
            await self.sim.run_for(0.05)


def scene(voters=1, **limits):
    def decorate(body):
        def test():
            async def main():
                events.clear()
                pool = Pool("p", BACKEND, **{"idle_s": 3, "boot_s": 8} | limits)
                async with Simulation(nodes=voters + 1, members=1, exports=[*EXPORTS, pool]) as sim:
                    one = Scene(sim, pool)
                    await one.restart(sim.names[-1], weight=0)
                    while not (await one.status()).manager:
                        await sim.run_for(0.1)
                    await body(one)

            simulate(main)

        return test

    return decorate


@scene(max=2)
async def test_a_pool_grows_to_its_max_serves_in_order_and_shrinks_to_nothing(s):
    calls = []
    for label in range(6):
        calls.append(s.run(nap, label, 1 + label / 10))
        await s.sim.run_for(0.01)
    await s.until(lambda: len(events) >= 2)
    status = await s.status()
    assert (status.waiting, [one.busy for one in status.runners]) == (4, [1, 1])
    assert await asyncio.gather(*calls) == list(range(6))
    assert [label for what, label in events if what == "began"][2:] == [2, 3, 4, 5]
    assert len(s.runners.versions) == 2
    await s.until(lambda: not s.runners.existing(), 5)


@scene()
async def test_calls_in_sequence_use_one_runner_and_functions_of_all_kinds_work(s):
    async def work(pool):
        assert [await pool.run(double, number) for number in range(60)] == list(range(0, 120, 2))
        assert await (await pool.start(nap, "task")) == "task"
        with pytest.raises(quorate.RemoteError, match="ValueError: negative") as raised:
            await pool.run(double, -1)
        assert raised.value.outcome == "yes" and "in double" in raised.value.traceback_text
        with pytest.raises(quorate.RemoteError, match="TypeError"):
            await (await pool.start(nap))
        assert [tick async for tick in pool.stream(ticks, 2)] == [0, 1]
        numbers = []
        with pytest.raises(quorate.RemoteError, match="KeyError"):
            async for number in pool.stream(count, 3):
                numbers.append(number)  # noqa: PERF401 -- the stream raises
        assert numbers == [0, 1, 2]
        with pytest.raises(quorate.RemoteError, match="CancelledError"):
            assert [one async for one in pool.stream(cancels_itself)]

    await s.on(work)
    assert len(s.runners.versions) == 1


@scene(max=1, max_waiting=1, wait_s=3)
async def test_a_server_holds_its_slot_and_waiting_is_bounded(s):
    server = await s.on(lambda pool: pool.start_server(Echo))
    waits = s.run(nap, "waits")
    await s.sim.run_for(0.5)
    with pytest.raises(quorate.PoolFull, match="nothing happened"):
        await s.run(nap, "too many")
    with pytest.raises(quorate.PoolTimeout, match="nothing happened"):
        await waits
    assert await s.on(lambda _: server.call(Echo.echo, 5)) == 5
    with contextlib.suppress(quorate.CalleeExited):
        await s.on(lambda _: server.call(Echo.quit))
    assert await s.run(nap, "free") == "free"
    assert events == [("began", "free"), ("ended", "free")]


@scene()
async def test_a_caller_whose_node_stops_is_told_that_nothing_has_happened(s):
    node = s.sim.node(s.sim.names[0])
    pool = node.pool(s.pool)

    async def call_during_the_stop():
        closing = asyncio.ensure_future(node.lowlevel.kernel.stop())
        await asyncio.sleep(0)
        with pytest.raises(quorate.PoolError, match="is stopping, so nothing happened"):
            await pool.run(nap, "late")
        await closing

    await s.sim.start(s.sim.names[0], call_during_the_stop())


@scene(max=1, max_concurrency=4)
async def test_work_ends_with_its_callers_process(s):
    async def owner(process, pool):
        await pool.detach(nap, "detached", 100)
        await pool.start(nap, "task", 100)
        await pool.start_server(Echo)
        await pool.run(nap, "run", 100)

    async def work(pool):
        node = s.sim.node(s.name("caller"))
        pid = node.spawn(owner, pool)
        await asyncio.sleep(3)
        assert (await pool.status()).runners[0].busy == 4
        node.exit(pid, "kill")
        async with contextlib.aclosing(pool.stream(ticks, 100)) as stream:
            await anext(stream)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(pool.run(nap, "cancelled", 100), 0.1)
        await asyncio.sleep(0.2)
        assert (await pool.status()).runners[0].busy == 1

    await s.on(work)
    assert {label for what, label in events if what == "ended"} == {"task", "run", "ticks", "cancelled"}


@long
@scene(max=1, max_concurrency=3)
async def test_only_detached_work_outlives_its_callers_node(s):
    await s.on(lambda pool: pool.detach(nap, "detached", 10))
    await s.on(lambda pool: pool.start_server(Echo))
    await s.on(lambda pool: pool.start(nap, "task", 100))
    await s.until(lambda: ("began", "task") in events)
    s.sim.kill(s.name("caller"))
    await s.until(lambda: ("ended", "task") in events, 6)
    assert ("ended", "detached") not in events
    await s.until(lambda: not s.runners.existing(), 20)


@scene()
async def test_a_runner_that_dies_in_its_boot_is_reported_quickly_and_with_back_off(s):
    s.runners.troubles["crash"] = 1
    began = s.sim.now
    with pytest.raises(quorate.BootFailed, match="ImportError: the simulated runner"):
        await s.run(nap, 1)
    assert s.sim.now - began < 4
    for _ in range(40):
        with pytest.raises(quorate.BootFailed):
            await s.run(nap, 1)
        await s.sim.run_for(0.1)
    assert (await s.status()).failed_boots == len(s.runners.versions) <= 5
    s.runners.troubles.clear()
    await s.sim.run_for(8)
    assert await s.run(nap, 1) == 1
    assert (await s.status()).last_error == ""


@long
@scene()
async def test_a_runner_that_never_joins_is_stopped(s):
    s.runners.troubles["stuck"] = 1
    with pytest.raises(quorate.BootFailed, match="within 8 s"):
        await s.run(nap, 1)
    await s.until(lambda: not s.runners.existing(), 2)


@long
@scene(boot_s=2)
async def test_a_back_end_that_hangs_does_not_stretch_the_boot(s):
    s.runners.troubles["stuck"] = 1
    call, began = s.run(nap, 1), s.sim.now
    await s.until(s.runners.existing)
    s.runners.troubles["hang"] = 1
    with pytest.raises(quorate.BootFailed, match="within 2 s"):
        await call
    assert s.sim.now - began < 7  # with the wait for its output


@long
@scene()
async def test_a_start_that_lands_late_is_stopped(s):
    s.runners.troubles["late"] = 1
    with pytest.raises(quorate.BootFailed, match="connection to the simulated platform broke"):
        await s.run(nap, 1)
    s.runners.troubles.clear()
    await s.until(lambda: s.runners.versions)
    await s.until(lambda: not s.runners.existing(), 5)
    assert not events


@scene(max=1, max_concurrency=3)
async def test_a_lost_runner_is_an_unknown_outcome_and_idempotent_work_runs_again(s):
    async def read(pool):
        return [tick async for tick in pool.stream(ticks, 4)]

    plain, again, stream = s.run(nap, "plain", 3), s.run(nap_again, "again", 3), s.on(read)
    await s.until(lambda: len(events) == 2)
    await s.sim.run_for(1.5)
    s.sim.kill(s.runners.running()[0])
    with pytest.raises(quorate.RunnerLost) as raised:
        await plain
    assert isinstance(raised.value, quorate.OutcomeUnknown)
    assert (await again, await stream) == ("again", [0, 1, 2, 3])
    assert (events.count(("began", "plain")), events.count(("began", "again"))) == (1, 2)


@long
@scene(max=1)
async def test_a_runner_that_is_cut_off_stops_before_the_next_one_works(s):
    call = s.run(nap_again, "work", 8)
    await s.until(lambda: events)
    s.sim.isolate(first := s.runners.running()[0])
    await call
    assert [what for what, _ in events] == ["began", "ended", "began", "ended"]
    assert first not in s.runners.existing()


@long
@scene(voters=3, max=1)
async def test_a_new_manager_adopts_a_runner_and_the_waiting_callers_keep_their_order(s):
    calls = []
    for label in range(4):
        calls.append(s.run(nap, label, 8 if label == 0 else 0.5))
        await s.sim.run_for(1)
    s.sim.kill(await s.manager())
    assert await asyncio.gather(*calls) == [0, 1, 2, 3]
    assert events == [(what, label) for label in range(4) for what in ("began", "ended")]
    assert len(s.runners.versions) == 1
    await s.until(lambda: not s.runners.existing(), 10)


@long
@scene(min=1)
async def test_min_runners_stay_until_there_is_no_manager(s):
    await s.until(s.runners.running)
    await s.sim.run_for(15)
    assert s.runners.running() == list(s.runners.versions)
    voter = s.sim.names[0]
    await s.sim.start(voter, s.sim.node(voter).singletons.pause(MANAGER))
    await s.until(lambda: not s.runners.existing(), 10)


@long
@scene(min=1, max=1)
async def test_in_a_deploy_an_old_runner_finishes_its_work_and_makes_room(s):
    voter = s.sim.names[0]
    old = s.run(nap, "old", 6, node=voter)
    await s.until(lambda: events)
    await s.restart(s.name("caller"), version="2", weight=0)
    assert await asyncio.gather(old, s.run(nap, "new")) == ["old", "new"]
    assert events == [("began", "old"), ("ended", "old"), ("began", "new"), ("ended", "new")]
    assert list(s.runners.versions.values()) == ["", "2"]
    await s.restart(voter, version="2")
    await s.sim.run_for(20)
    assert [(one.version, one.stage) for one in (await s.status()).runners] == [("2", "ready")]


@long
@scene(max=1)
async def test_a_runner_that_is_told_to_stop_finishes_its_work(s):
    first = s.run(nap, 1, 4)
    await s.until(lambda: events)
    s.runners.terminate(s.runners.running()[0])
    assert await asyncio.gather(first, s.run(nap, 2)) == [1, 2]
    assert len(s.runners.versions) == 2


@long
@scene(max=1)
async def test_a_long_stream_keeps_its_slot(s):
    async def read(pool):
        return [(await pool.status()).runners async for _ in pool.stream(ticks, 8)]

    assert [(one.stage, one.busy) for (one,) in await s.on(read)] == [("ready", 1)] * 8


@long
@scene(voters=3, max=1)
async def test_a_manager_that_is_drained_hands_over_without_waiting_for_its_callers(s):
    calls = [s.run(nap, 0, 6), s.run(nap, 1, 6)]
    await s.until(lambda: events)
    began = s.sim.now
    await s.sim.stop(await s.manager())
    assert s.sim.now - began < 3
    assert await asyncio.gather(*calls) == [0, 1]
    assert len(s.runners.versions) == 1


@long
@scene()
async def test_a_caller_that_may_not_link_with_runners_is_told_so(s):
    await s.restart(
        s.name("caller"), weight=0, topology=lambda here, there: "quorate-runner" not in there.roles
    )
    with pytest.raises(quorate.PoolError, match="must allow links with the role"):
        await s.run(nap, 1)


@long
@scene(min=1, max=1)
async def test_a_restart_without_a_version_replaces_the_runners_after_their_work(s):
    voter = s.sim.names[0]
    await s.on(lambda pool: pool.detach(nap, "old", 8))
    await s.restart(voter)
    assert await s.run(nap, "new") == "new"
    assert events == [("began", "old"), ("ended", "old"), ("began", "new"), ("ended", "new")]
    assert s.runners.running() == list(s.runners.versions)[1:] != []


@quorate.only_one("loop")
async def loop(own):
    await asyncio.Event().wait()


@long
@scene()
async def test_the_exports_of_a_runner_declare_no_singleton(s):
    caller = s.name("caller")
    for roles, declared in ((["quorate-runner"], False), ([], True)):
        await s.restart(caller, weight=0, roles=roles, exports=[loop])
        await s.sim.run_for(3)
        assert (s.sim.node(caller).singletons.status_of("loop") is not None) == declared


@scene()
async def test_first_mistakes_name_their_cure(s):
    async def work(pool):
        node = s.sim.node(s.name("caller"))
        with pytest.raises(quorate.ConfigError, match="add it to the `exports`"):
            await pool.run(not_exported)
        with pytest.raises(TypeError, match="use stream"):
            await pool.run(ticks, 1)
        with pytest.raises(quorate.ConfigError, match="does not export the pool 'other'"):
            node.pool(Pool("other", BACKEND))
        with pytest.raises(quorate.ConfigError, match="another pool with the name 'p'"):
            node.pool(Pool("p", BACKEND, max=3))
        with pytest.raises(quorate.ConfigError, match=r"already used for .*Pool\(p\)"):
            node.export(Pool("p", BACKEND, max=3))
        assert [one.name for one in await node.pools()] == ["p"]
        node.export(not_exported)
        with pytest.raises(quorate.NotCallable, match="Node that the back end starts"):
            await pool.run(not_exported)

    await s.on(work)


@long
@scene()
async def test_a_pool_that_no_node_can_manage_says_so(s):
    await s.restart(s.sim.names[0], exports=[])
    await s.sim.run_for(10)
    with pytest.raises(quorate.PoolError, match="no running node with a weight"):
        await s.run(nap, 1)


def test_a_store_that_no_runner_can_share_is_refused():
    pool = Pool("p", BACKEND)

    async def main():
        async with quorate.Node(
            "a@127.0.0.1", cookie="only-for-this-test", store="memory", exports=[pool]
        ) as node:
            with pytest.raises(quorate.ConfigError, match="sqlite://"):
                node.pool(pool)

    asyncio.run(main())


@pytest.mark.parametrize(
    "wrong",
    [{"name": "Video"}, {"backend": Subprocess}, {"max": 0}, {"min": 11}, {"idle_s": 0}, {"wait_s": None}],
)
def test_a_declaration_is_checked(wrong):
    with pytest.raises(quorate.ConfigError, match="pool"):
        Pool(**{"name": "video", "backend": BACKEND} | wrong)


async def unsendable():
    return [object()]


def unsendable_in_child():
    return [object()]


async def unsendable_items():
    yield [object()]


EXPORTS += [unsendable, unsendable_in_child, unsendable_items]


@scene()
async def test_errors_name_the_callers_own_values(s):
    async def work(pool):
        with pytest.raises(quorate.EncodeError, match=r"^args\[0\] \("):
            await pool.run(nap, object())
        with pytest.raises(quorate.EncodeError, match=r"^args\[0\] \("):
            await anext(pool.stream(ticks, object()))
        for fn in (unsendable, unsendable_in_child):
            with pytest.raises(quorate.ResultLost, match=r": result\[0\] \("):
                await pool.run(fn)
        with pytest.raises(quorate.ResultLost, match=r": item\[0\] \("):
            await anext(pool.stream(unsendable_items))

    await s.on(work)


@pytest.mark.parametrize("why", ["it has exited", "it has exited, so the outcome is unknown"])
def test_an_unknown_outcome_is_said_once(why):
    with pytest.raises(quorate.RunnerLost) as raised:
        quorate.PoolRef._lost(None, nap, Turn(), f"it was cut short ({why})")
    assert str(raised.value).count("outcome is unknown") == 1
