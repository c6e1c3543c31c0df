"""A caller that is cancelled owns nothing new, at whichever step the cancellation arrives, and keeps what it had."""

import asyncio
import contextlib
import itertools
import os
import threading
import types
from functools import partial

import pytest

import quorate
from quorate import DynamicSupervisor, Supervisor, child
from quorate.core import real_runtime
from quorate.jepsen_like import Simulation, simulate
from quorate.pools import Pool, Subprocess
from tests.ports import free_ports

SETTLE_S = 0.5


class Idle(quorate.GenServer):
    async def items(self):
        yield 1
        await forever()


class Deaf(quorate.GenServer):
    def handle_exit(self, signal):
        pass


class Tree(Supervisor):
    def __init__(self):
        super().__init__([child(Idle), child(Supervisor, [child(Idle)])])

    async def nap(self):
        await asyncio.sleep(0.01)


class Named(quorate.GenServer):
    def __init__(self):
        self.process.register("named")

    async def terminate(self, reason):
        await asyncio.sleep(0.01)


class NamedTree(Supervisor):
    def __init__(self):
        super().__init__([child(Named)])


class Shop(quorate.Application):
    async def start(self, node):
        return await node.start(Tree)


class Bus(quorate.GenEvent):
    pass


class Listener(quorate.EventHandler):
    async def handle_event(self, event):
        await asyncio.sleep(0.01)


async def forever(*_):
    await asyncio.Event().wait()


async def brief(*_):
    await asyncio.sleep(2 * SETTLE_S)


async def items():
    yield 1
    await forever()


POOL = Pool("work", Subprocess("unused:node"), min=1, max=1)
EXPORTS = [Idle, Deaf, Tree, Named, NamedTree, Bus, Listener, forever, brief]


class Cut:
    """Cancels a coroutine `after_s` seconds into one of its steps, or at the latest when that step has its result."""

    def __init__(self, step, after_s):
        self.step, self.after_s = step, after_s
        self.waited_s = None

    @types.coroutine
    def _steps(self, work):
        loop, task, resume = asyncio.get_running_loop(), asyncio.current_task(), partial(work.send, None)

        def cancel(began, *_):
            if self.waited_s is None:
                self.waited_s = loop.time() - began
                task.cancel()

        for step in itertools.count():
            try:
                awaited = resume()
            except StopIteration:
                return
            if step == self.step and (awaited is None or self.after_s == 0):
                cancel(loop.time())
            elif step == self.step:
                awaited.add_done_callback(partial(cancel, loop.time()))  # before the task wakes
                loop.call_later(self.after_s, cancel, loop.time())
            try:
                resume = partial(work.send, (yield awaited))
            except BaseException as error:  # noqa: BLE001 -- passed on
                resume = partial(work.throw, error)

    async def cancels(self, work):
        """Returns False if the coroutine has ended before that step."""

        async def run():
            await self._steps(work)

        await asyncio.wait([task := asyncio.create_task(run())])
        assert task.cancelled() or (task.result(), self.waited_s) == (None, None)
        return task.cancelled()


async def cancel_at_each_step(acquire, owned):
    await asyncio.sleep(SETTLE_S)
    before = await owned()

    async def leaves_nothing(cut):
        if cancelled := await cut.cancels(acquire()):
            await asyncio.sleep(SETTLE_S)
            assert await owned() == before, f"cancelled {cut.waited_s:g} s into step {cut.step}"
        return cancelled

    for step in itertools.count():
        if not await leaves_nothing(whole := Cut(step, 60)):
            assert step > 0, "it never waits"
            return
        for share in (0, 0.3, 0.6, 0.9) if whole.waited_s else (0,):
            if not await leaves_nothing(Cut(step, share * whole.waited_s)):
                return


class Scene:
    """The caller's node with a process that owns something already, and another node."""

    async def open(self, sim, pooled):
        self.sim, self.node, self.far = sim, sim.node("n1"), sim.full("n2")
        node, self.registry = self.node, self.node.registry
        await node.ready()
        self.me, self.rival = await node.start(Idle), await node.start(Idle)
        self.server = await node.start_on(self.far, Idle)
        self.tree, self.dynamic = await node.start(Tree), await node.start(DynamicSupervisor)
        self.events = quorate.Events(await node.start(Bus))
        self.far_events = quorate.Events(await node.start_on(self.far, Bus))
        self.pool = node.pool(POOL) if pooled else None
        for events in (self.events, self.far_events):
            await events.add_as("old", Listener)
        for scope in ("strong", "available"):
            await self.registry.register("old", self.me, scope=scope)
        node.spawn(self._be_a_process)
        if pooled:
            await self.pool.run(brief)

    async def _be_a_process(self, process):
        self.process = process
        await forever()

    async def owned(self):
        nodes, registry = [self.node, self.sim.node("n2")], self.registry
        status = self.pool and await self.pool.status()
        return {
            "claims": registry.claims(),
            "names": [
                (one.name, one.pid, one.fence)
                for scope in ("strong", "available")
                for one in await registry.names(scope=scope)
            ],
            "tickets": await self.node.store.range(b"nq/"),
            "rows": registry.lowlevel.row_count(),
            "watches": [names.watchers.count for names in registry._scopes.values()],
            "processes": [node.processes() for node in nodes],
            "applications": self.node.applications(),
            "children": [await one.call(Supervisor.which_children) for one in (self.tree, self.dynamic)],
            "handlers": [await one.which_handlers() for one in (self.events, self.far_events)],
            "server": nodes[1].process_info(self.server.pid).status,
            "calls": self.node.pending_calls(),
            "slots": status and (status.waiting, [one.busy for one in status.runners]),
        }

    def many(self, scope):
        return self.registry.register_many([(name, self.me) for name in ("a", "old", "b", "a")], scope=scope)

    async def standby(self, scope, acquire=None):
        async def hold():
            claim = await self.registry.register("lock", self.rival, scope=scope)
            await asyncio.sleep(0.2)
            await self.registry.unregister(claim)

        self.holding = asyncio.create_task(hold())
        await asyncio.sleep(0.1)
        await (acquire() if acquire else self.registry.register("lock", self.me, wait=True, scope=scope))

    async def lock(self, wait_s=None):
        with contextlib.suppress(quorate.NameTaken):
            async with self.registry.lock("lock", wait_s=wait_s):
                await asyncio.sleep(0)

    def queued_child(self):
        self.tree.cast(Tree.nap)
        return self.tree.call(Tree.start_child, child(Deaf))

    def handler(self, events, id="new"):
        events.notify("busy")
        return events.add_as(id, Listener)

    async def existing_handler(self, events):
        with contextlib.suppress(quorate.HandlerExists):
            await self.handler(events, "old")


async def first(stream):
    await anext(stream)


ACQUISITIONS = {
    "register": lambda s: s.registry.register("new", s.me),
    "register again": lambda s: s.registry.register("old", s.me, metadata=s.sim.now),
    "register_or_get": lambda s: s.registry.register_or_get("new", s.me),
    "register_or_get, available": lambda s: s.registry.register_or_get("new", s.me, scope="available"),
    "register_many": lambda s: s.many("strong"),
    "register_many, available": lambda s: s.many("available"),
    "standby": lambda s: s.standby("strong"),
    "lock": Scene.lock,
    "lock, taken": lambda s: s.standby("strong", s.lock),
    "lock, too late": lambda s: s.standby("strong", partial(s.lock, 0.05)),
    "standby, available": lambda s: s.standby("available"),
    "whereis_or_start": lambda s: s.registry.whereis_or_start(quorate.Name(Tree, "new")),
    "watch": lambda s: s.registry.watch().__aenter__(),
    "subscribe": lambda s: s.node.groups.subscribe("news").__aenter__(),
    "start": lambda s: s.node.start(Tree),
    "start_application": lambda s: s.node.start_application(Shop()),
    "start_on": lambda s: s.node.start_on(s.far, Deaf),
    "start_on, a supervisor": lambda s: s.node.start_on(s.far, Tree),
    "spawn_on": lambda s: s.node.spawn_on(s.far, forever),
    "tasks.start": lambda s: s.node.tasks.on(s.far).start(forever),
    "tasks.run": lambda s: s.process.tasks.on(s.far).run(forever),
    "tasks.run_nolink": lambda s: s.node.tasks.on(s.far).run_nolink(forever),
    "tasks.stream": lambda s: first(s.node.tasks.on(s.far).stream(brief, range(2))),
    "multicall": lambda s: s.node.multicall([s.node.name, s.far], brief),
    "start_child": Scene.queued_child,
    "start_child, dynamic": lambda s: s.dynamic.call(DynamicSupervisor.start_child, child(Tree)),
    "add a handler": lambda s: s.handler(s.events),
    "add a handler again": lambda s: s.existing_handler(s.events),
    "add a remote handler": lambda s: s.handler(s.far_events),
    "add a remote handler again": lambda s: s.existing_handler(s.far_events),
    "swap a missing handler": lambda s: s.far_events.handler(Listener, "missing").swap(Listener),
    "stream": lambda s: first(s.server.stream(Idle.items)),
    "pool.run": lambda s: s.pool.run(brief),
    "pool.start": lambda s: s.pool.start(forever),
    "pool.detach": lambda s: s.pool.detach(forever),
    "pool.start_server": lambda s: s.pool.start_server(Deaf),
    "pool.stream": lambda s: first(s.pool.stream(items)),
}


def play(scenario, *, pooled=False):
    async def main():
        async with Simulation(seed=1, nodes=2, exports=EXPORTS + [POOL, items] * pooled, start=False) as sim:
            sim.configure("n1", weight=0)  # so that it has to wait for the pool's manager
            for name in sim.names:
                sim.restart(name)
                await sim.up(name)
            await sim.start("n1", (scene := Scene()).open(sim, pooled))
            await sim.start("n1", scenario(scene))

    simulate(main)


@pytest.mark.parametrize("name", ACQUISITIONS)
def test_a_cancelled_caller_owns_nothing_new(name):
    play(
        lambda s: cancel_at_each_step(partial(ACQUISITIONS[name], s), s.owned), pooled=name.startswith("pool")
    )


@pytest.mark.long
@pytest.mark.parametrize("scope", ["strong", "available"])
@pytest.mark.parametrize("many", [False, True])
def test_a_cancelled_replacer_owns_nothing_new(scope, many):
    async def scenario(s):
        async def owned():  # the former owner may have lost the name, so it registers again
            far = s.sim.node("n2").registry
            await s.sim.start("n2", far.register("x", s.server.pid, scope=scope, on_lost=lambda _: None))
            await asyncio.sleep(0.1)
            return await s.owned() | {"names": None, "requests": await s.node.store.range(b"nr/")}

        method, args = (
            (s.registry.register_many, [[("x", s.me)]]) if many else (s.registry.register, ["x", s.me])
        )
        await cancel_at_each_step(partial(method, *args, scope=scope, replace=True), owned)

    play(scenario)


@pytest.mark.parametrize(
    "name", ["register", "register_many", "start_child", "add a handler", "add a remote handler"]
)
@pytest.mark.parametrize("after_s", [0, 60])
def test_a_caller_that_tries_again_immediately_keeps_what_it_gets(name, after_s):
    async def scenario(s):
        before = await s.owned()
        assert await Cut(0, after_s).cancels(ACQUISITIONS[name](s))
        got = await ACQUISITIONS[name](s)
        await asyncio.sleep(SETTLE_S)
        assert await s.owned() != before
        if name.startswith("register"):
            assert all(claim.valid() for claim in (got if isinstance(got, list) else [got]))

    play(scenario)


@pytest.mark.parametrize("how", ["register", "register_or_get", "register_many", "whereis_or_start"])
def test_the_name_of_a_cancelled_caller_goes_to_the_next_one(how):
    async def scenario(s):
        for after_s in (0, 0.0001, 60):
            name = quorate.Name(Idle, str(after_s))
            args = {"register_many": [[(name, s.rival)]], "whereis_or_start": [name]}.get(
                how, [name, s.rival]
            )
            assert await Cut(0, after_s).cancels(s.registry.register(name, s.me))
            await getattr(s.registry, how)(*args)
            await asyncio.sleep(SETTLE_S)
            assert await s.registry.whereis(name) not in (None, s.me)

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("scope", ["strong", "available"])
def test_the_last_of_many_names_of_a_cancelled_caller_goes_to_the_next_one(scope):
    async def scenario(s):
        many = s.registry.register_many([(name, s.me) for name in range(2500)], scope=scope)
        assert await Cut(0, 60).cancels(many)
        assert (await s.registry.register(2499, s.rival, scope=scope)).valid()

    play(scenario)


@pytest.mark.parametrize("name", ["child", "handler", "remote handler"])
@pytest.mark.parametrize("after_s", [0.00001, 60])
def test_a_caller_that_waits_behind_cancelled_ones_keeps_what_it_asked_for(name, after_s):
    async def scenario(s):
        def acquire():
            if name == "child":
                return s.tree.call(Tree.start_child, child(Deaf))
            return (s.far_events if "remote" in name else s.events).add(Listener)

        before = await s.owned()
        cuts = asyncio.gather(*(Cut(0, after_s).cancels(acquire()) for _ in range(2)))
        s.tree.cast(Tree.nap)
        s.events.notify("busy")
        await asyncio.sleep(0)
        await asyncio.create_task(acquire())
        assert all(await cuts)
        await asyncio.sleep(SETTLE_S)
        assert await s.owned() != before

    play(scenario)


def test_a_cancelled_swap_keeps_the_handler_that_has_taken_over():
    async def scenario(s):
        assert await Cut(0, 60).cancels(s.far_events.handler(Listener, "old").swap_as("new", Listener))
        await asyncio.sleep(SETTLE_S)
        assert list(await s.far_events.which_handlers()) == ["new"]

    play(scenario)


def test_a_handler_stays_if_a_caller_was_told_of_it_before_the_cancellation_arrived():
    async def scenario(s):
        there = quorate.Events(s.sim.node("n2").ref(s.far_events.pid, Bus))
        there.notify("busy")
        adding = asyncio.create_task(s.far_events.add(Listener))
        await asyncio.sleep(0.005)
        s.sim.hold("n1", "n2")
        with pytest.raises(quorate.HandlerExists):
            await there.add(Listener)
        assert adding.cancel()
        s.sim.release("n1", "n2")
        await asyncio.sleep(SETTLE_S)
        assert "Listener" in await there.which_handlers()

    play(scenario)


@pytest.mark.parametrize("kind", [Named, NamedTree])
@pytest.mark.parametrize("after_s", [0, 60])
def test_the_local_name_of_a_cancelled_start_goes_to_the_next_one(kind, after_s):
    async def scenario(s):
        assert await Cut(0, after_s).cancels(s.node.start_on(s.far, kind))
        await s.node.start_on(s.far, kind)
        assert await Cut(0, after_s).cancels(s.node.start_on(s.far, kind))  # this one fails there
        with pytest.raises(quorate.RemoteError):
            await asyncio.wait_for(s.node.start_on(s.far, kind), SETTLE_S)
        await asyncio.sleep(SETTLE_S)
        assert s.sim.node("n2").whereis("named")

    play(scenario)


@pytest.mark.parametrize("how", ["start", "start_on"])
def test_the_names_in_a_cancelled_tree_on_this_node_go_to_the_next_one(how):
    async def scenario(s):
        start = s.node.start if how == "start" else partial(s.node.start_on, s.node.name)
        assert await Cut(0, 60).cancels(start(NamedTree))
        await start(NamedTree)

    play(scenario)


def test_a_standby_that_is_cancelled_after_an_unknown_outcome_does_not_get_the_name():
    async def scenario(s):
        before = await s.owned()
        s.sim.hold("n1", "n2")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await s.registry.register("lock", s.me, wait=True, timeout_s=0.05)
        s.sim.release("n1", "n2")
        await asyncio.sleep(SETTLE_S)
        assert await s.owned() == before

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["voter", "database", "client"])
def test_a_real_node_whose_opening_is_cancelled_leaves_nothing(kind, tmp_path, caplog):
    cookie, store, ports = "only-for-this-test", f"sqlite://{tmp_path}/store.db", []

    def held(host):
        threads = {one for one in threading.enumerate() if not one.name.startswith("asyncio")}
        return {*asyncio.all_tasks(), *threads, *os.listdir("/proc/self/fd"), *host.nodes()}

    def made(host, step):
        if kind == "client":
            return quorate.connect([host.name], cookie=cookie, preset="local")
        if kind == "database":
            return quorate.Node("a@127.0.0.1:0", store=store, applications=[Shop()])
        return quorate.Node(
            f"a@127.0.0.1:{ports[0]}", cookie=cookie, data_dir=tmp_path / str(step), applications=[Shop()]
        )

    async def main():
        runtime = real_runtime()
        ports.extend(await free_ports(runtime.network, runtime.entropy, 2))
        async with quorate.Node(
            f"b@127.0.0.1:{ports[1]}", cookie=cookie, data_dir=tmp_path / "b", preset="local"
        ) as host:
            await host.ready()
            async with made(host, "first"):
                pass
            before = held(host) - {*host.nodes()}
            for step, after_s in itertools.product(range(1000), (0, 60)):
                if not await Cut(step, after_s).cancels((one := made(host, step)).__aenter__()):
                    return await one.__aexit__(None, None, None)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(60):
                        while held(host) - before:  # noqa: ASYNC110 -- no event tells
                            await asyncio.sleep(0.01)
                left = held(host) - before
                assert not left, (step, after_s)

    asyncio.run(main())
    assert not [one.message for one in caplog.records if one.levelname == "ERROR"]
