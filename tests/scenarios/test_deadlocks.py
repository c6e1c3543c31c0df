"""Objects that wait for each other through separate chains of calls: one call is refused, and all others go on."""

import asyncio
import functools
import inspect
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

import quorate
from quorate.core import RealEntropy, RealNetwork
from quorate.core.deadlocks.detector import SERVICE
from quorate.core.processes.local_names import node_itself
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing
from tests.ports import free_ports

NODES = ("n1", "n2", "n3")
KINDS = ("entity", "singleton", "plain", "strong", "available")


class Script:
    """What the objects of a test do, and what has happened."""

    def __init__(self):
        self.touched, self.errors, self.ends = [], [], []
        self.at_start = {}


async def read(stream):
    return [item async for item in stream]


async def call_in_group(ref):
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(ref.call(Plain.touch))
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


WAYS = {
    "call": lambda ref: ref.call(Plain.touch),
    "keyed": lambda ref: ref.once("key").call(Plain.touch),
    "idempotent": lambda ref: ref.call(Plain.touch_again),
    "stream": lambda ref: read(ref.stream(Plain.touches)),
    "gather": lambda ref: asyncio.gather(ref.call(Plain.touch), asyncio.sleep(0.01)),
    "wait_for": lambda ref: asyncio.wait_for(ref.call(Plain.touch), 60),
    "group": call_in_group,
    "relay": lambda ref, to: ref.call(Plain.relay, to),
    "reentrant relay": lambda ref, to: ref.call(Plain.relay_freely, to),
    "streamed relay": lambda ref, to: read(ref.stream(Plain.relay_midway, to)),
    "slow": lambda ref, seconds: ref.call(Plain.work, seconds),
}


class Plain(quorate.GenServer):
    def __init__(self, script):
        self.script = script

    def touch(self):
        self.script.touched.append(self.pid)

    @quorate.idempotent
    def touch_again(self):
        self.touch()

    @quorate.idempotent
    async def touches(self):
        yield self.touch()

    async def work(self, seconds):
        await asyncio.sleep(seconds)

    async def visit(self, ref, way="call", *args):
        await asyncio.sleep(0.2)
        began = time.monotonic()
        try:
            await WAYS[way](ref.within(None), *args)
        except quorate.CallCycle as error:
            self.script.errors.append(error)
        self.script.ends.append(time.monotonic() - began)

    @quorate.reentrant
    async def visit_freely(self, ref):
        await self.visit(ref)

    async def visit_in_background(self, ref, joins):
        self.task = asyncio.create_task(self.visit(ref))
        await asyncio.sleep(2)
        if joins:
            await self.task

    async def relay(self, ref):
        await self.visit(ref)

    @quorate.reentrant
    async def relay_freely(self, ref):
        await self.visit(ref)

    async def relay_midway(self, ref):
        yield 1
        yield 2
        await self.visit(ref)

    async def give_up(self, ref, then):
        await asyncio.sleep(0.05)
        with pytest.raises(quorate.CallTimeout):
            await ref.within(0.01).call(Plain.touch)
        await self.visit(then, "slow", 2)

    def set_timer(self, ref):
        self.process.send_after(0.01, self.pid, ref)

    async def handle_info(self, ref):
        await self.visit(ref)


class Thing(Plain, quorate.Durable[Nothing], name="thing"):
    async def remind(self, key):
        await self.set_reminder(self.wake, key, after_s=0)

    async def wake(self, key):
        await self.visit(self.node.entity(Thing, key))


class Starter(Plain, quorate.Singleton, name="starter"):
    async def take_over(self, state):
        await self.visit(await self.script.at_start[self.name](self.node))


@dataclass
class WalletState:
    cents: int = 1000


class Wallet(quorate.Durable[WalletState], name="wallet"):
    def credit(self, cents):
        self.state.cents += cents
        return self.state.cents

    async def transfer(self, to):
        await asyncio.sleep(0.05)
        await self.node.entity(Wallet, to).call(Wallet.credit, 10)
        self.credit(-10)

    async def order(self, number, to):
        await self.set_reminder(self.deliver, number, to, after_s=0, name=str(number))
        self.credit(-10)

    async def deliver(self, number, to):
        await self.node.entity(Wallet, to).once(number).call(Wallet.credit, 10)


class Cluster:
    def __init__(self, sim, script):
        self.sim, self.script, self.node = sim, script, sim.node("n1")

    async def make(self, kind, name, on):
        node, host = self.node, self.sim.node(on)
        if kind in ("entity", "singleton"):
            entity = kind == "entity"
            ref = node.entity(Thing, name) if entity else await node.singleton(quorate.Name(Thing, name))
            await ref.call(Plain.work, 0)
            await node.singletons.move(
                node.singletons.partition_of(Thing, name) if entity else name, host.name
            )
        else:
            own = await host.start(Plain, self.script)
            ref = node.ref(own.pid, Plain)
            if kind != "plain":
                await host.registry.register(typed := quorate.Name(Plain, name, scope=kind), own)
                ref = node.named(typed)
        await self.sim.run_for(0.3)
        await ref.call(Plain.work, 0)
        return ref.within(60)

    async def pair(self, kind, prefix=""):
        return await self.make(kind, prefix + "a", "n2"), await self.make(kind, prefix + "b", "n3")

    async def one_was_refused(self, calls, within_s=1):
        """Returns the text of its error."""
        await self.sim.run_for(2)
        script = self.script
        (error,) = script.errors
        assert error.outcome == "no"
        assert len(script.touched) == calls - 1
        assert len(script.ends) >= calls and max(script.ends) < within_s
        for seen in (script.errors, script.touched, script.ends):
            seen.clear()
        return str(error)

    def questions(self):
        asked = []
        for name in NODES:
            services = self.sim.node(name).lowlevel.kernel.services
            services[SERVICE] = lambda request, serve=services[SERVICE]: (asked.append(1), serve(request))
        return asked


def in_cluster(story):
    @functools.wraps(story)
    def test(caplog, **parameters):
        async def main():
            script = Script()
            exports = [quorate.factory(Thing, script), quorate.factory(Starter, script), Wallet]
            async with Simulation(seed=1, nodes=3, exports=exports) as sim:
                await story(Cluster(sim, script), **parameters)

        simulate(main)
        assert "bug in quorate" not in caplog.text

    first, *others = inspect.signature(story).parameters.values()
    test.__signature__ = inspect.Signature([first.replace(name="caplog"), *others])
    return test


def in_a_ring(refs, *args):
    return asyncio.gather(*(refs[at - 1].call(Plain.visit, ref, *args) for at, ref in enumerate(refs)))


@pytest.mark.parametrize("places", [("n1", "n1"), ("n2", "n3")])
@pytest.mark.parametrize("kind", KINDS)
@in_cluster
async def test_one_of_two_crossing_calls_is_refused_and_names_the_cycle(cluster, kind, places):
    refs = [await cluster.make(kind, name, on) for name, on in zip("ab", places, strict=True)]
    await in_a_ring(refs)
    text = await cluster.one_was_refused(2)
    label = "Thing" if kind in ("entity", "singleton") else "Plain"
    a, b = (ref.pid for ref in refs) if kind == "plain" else ("'a'", "'b'")
    assert f"{label} {a} in visit waits for touch of {label} {b}" in text
    assert f"{label} {b} in visit waits for touch of {label} {a}" in text
    assert "after_save" in text and "@reentrant" in text


@in_cluster
async def test_a_cycle_of_all_kinds_on_all_nodes_loses_one_call(cluster):
    await in_a_ring([await cluster.make(kind, f"s{at}", NODES[at % 3]) for at, kind in enumerate(KINDS * 2)])
    assert (await cluster.one_was_refused(10)).count("waits for") == 10


@pytest.mark.long
@in_cluster
async def test_each_way_to_call_is_refused_once_and_not_repeated(cluster):
    refs = await cluster.pair("entity")
    for way in ("keyed", "idempotent", "stream", "gather", "wait_for", "group"):
        await in_a_ring(refs, way)
        assert "(with" not in await cluster.one_was_refused(2)


@in_cluster
async def test_a_refused_call_does_not_follow_its_object_to_another_node(cluster):
    refs = await cluster.pair("singleton")
    await in_a_ring(refs)
    cluster.sim.reset("n2", "n3")
    for name in "ab":
        await cluster.make("singleton", name, "n1")
    await cluster.one_was_refused(2)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["entity", "singleton"])
@in_cluster
async def test_a_deadlock_ends_while_its_objects_wait_to_move(cluster, kind):
    ring = in_a_ring(await cluster.pair(kind))
    await cluster.sim.run_for(0.05)
    await asyncio.gather(ring, cluster.sim.start("n2", cluster.sim.node("n2").drain(30)))
    await cluster.one_was_refused(2)


@pytest.mark.long
@pytest.mark.parametrize("on", ["n1", "n2"])
@pytest.mark.parametrize("kind", ["entity", "plain"])
@in_cluster
async def test_a_cycle_leads_through_calls_that_have_begun(cluster, kind, on):
    a, b = await cluster.pair(kind)
    relay = await cluster.make(kind, "z", on)
    for way in ("relay", "relay", "reentrant relay", "streamed relay"):  # the second takes the direct way
        await asyncio.gather(a.call(Plain.visit, relay, way, b), b.call(Plain.visit, a))
        assert "waits for relay" in await cluster.one_was_refused(2)


@in_cluster
async def test_a_reminder_and_a_timer_are_named_by_their_methods(cluster):
    a, b = await cluster.pair("entity")
    await asyncio.gather(a.call(Thing.remind, "b"), b.call(Plain.set_timer, a))
    text = await cluster.one_was_refused(2)
    assert "'a' in wake waits" in text and "'b' in handle_info waits" in text


@pytest.mark.parametrize("kind", ["entity", "singleton"])
@in_cluster
async def test_two_objects_that_call_each_other_in_take_over_both_start(cluster, kind):
    async def ref(name, node):
        if kind == "entity":
            return node.entity(Starter, name)
        return await node.singleton(quorate.Name(Starter, name))

    cluster.script.at_start = {"a": functools.partial(ref, "b"), "b": functools.partial(ref, "a")}
    await (await ref("a", cluster.node)).call(Plain.work, 0)
    assert (await cluster.one_was_refused(2)).count("in take_over waits") == 2


@in_cluster
async def test_a_task_is_part_of_a_deadlock_only_once_its_handler_awaits_it(cluster):
    a, b = await cluster.pair("entity")
    await asyncio.gather(a.call(Plain.visit_in_background, b, False), b.call(Plain.visit, a))
    await cluster.sim.run_for(1)
    assert (cluster.script.errors, len(cluster.script.touched)) == ([], 2)
    await asyncio.gather(a.call(Plain.visit_in_background, b, True), b.call(Plain.visit, a))
    assert min(cluster.script.ends) > 1.7
    await cluster.one_was_refused(4, within_s=2.8)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["entity", "plain"])
@in_cluster
async def test_a_reentrant_method_or_a_call_that_has_timed_out_closes_no_cycle(cluster, kind):
    a, b = await cluster.pair(kind)
    slow = await cluster.make(kind, "slow", "n1")
    await asyncio.gather(a.call(Plain.give_up, b, slow), b.call(Plain.visit, a))
    await asyncio.gather(
        a.call(Plain.visit_freely, b), a.call(Plain.visit, slow, "slow", 2), b.call(Plain.visit, a)
    )
    assert (cluster.script.errors, len(cluster.script.touched)) == ([], 4)


@in_cluster
async def test_short_calls_cause_no_question(cluster):
    a, b = await cluster.pair("plain")
    asked = cluster.questions()
    await asyncio.gather(*(a.call(Plain.visit, b, "slow", 0.05) for _ in range(10)))
    assert asked == []


@pytest.mark.long
@in_cluster
async def test_a_long_queue_fails_no_call_costs_few_questions_and_hides_no_deadlock(cluster):
    busy, slow = await cluster.pair("plain")
    callers = [await cluster.node.start(Plain, cluster.script) for _ in range(1000)]
    asked = cluster.questions()
    await asyncio.gather(
        busy.call(Plain.visit, slow, "slow", 3), *(one.call(Plain.visit, busy) for one in callers)
    )
    assert (cluster.script.errors, len(cluster.script.touched)) == ([], 1000)
    assert 0 < len(asked) <= 30
    cluster.script.ends.clear()
    cluster.script.touched.clear()
    await asyncio.gather(
        busy.call(Plain.visit, callers[-1]), *(one.call(Plain.visit, busy) for one in callers)
    )
    await cluster.one_was_refused(1001)


@pytest.mark.parametrize("trouble", ["earlier release", "silent", "nonsense"])
@in_cluster
async def test_a_node_that_gives_no_answer_hides_no_deadlock_among_others(cluster, trouble):
    refs = await cluster.pair("plain")
    bystander = await cluster.make("plain", "c", "n1")
    services = cluster.node.lowlevel.kernel.services
    del services[SERVICE]
    if trouble != "earlier release":
        services[SERVICE] = lambda request: trouble == "silent" or request.reply([b"\x91\x01"])
    await asyncio.gather(in_a_ring(refs), bystander.call(Plain.visit, refs[1]))
    await cluster.one_was_refused(3)


@in_cluster
async def test_an_invalid_question_is_refused(cluster):
    for args in [(), (1,), ([1],), ([b"\xc1"],), ([b"\x91\x01"],)]:
        with pytest.raises(quorate.NotCallable):
            await cluster.node.lowlevel.kernel.ask(node_itself(cluster.sim.full("n2")), SERVICE, args, {}, 5)


async def balances(wallets):
    return [await wallet.call(Wallet.credit, 0) for wallet in wallets]


@in_cluster
async def test_crossing_transfers_keep_their_sum(cluster):
    wallets = [cluster.node.entity(Wallet, key) for key in "ab"]
    await balances(wallets)
    transfers = (wallets[at].call(Wallet.transfer, "ba"[at]) for at in range(2))
    refused, done = await asyncio.gather(*transfers, return_exceptions=True)
    assert "deadlock" in str(refused) and done is None
    assert await balances(wallets) == [1010, 990]


@pytest.mark.long
@in_cluster
async def test_crossing_reminders_all_deliver(cluster):
    wallets = [cluster.node.entity(Wallet, key) for key in "ab"]
    await balances(wallets)
    await asyncio.gather(*(wallets[at % 2].call(Wallet.order, at, "ba"[at % 2]) for at in range(20)))
    await cluster.sim.run_for(5)
    assert await balances(wallets) == [1000, 1000]


class Meeting(Plain):
    async def meet(self, ref):
        await self.script.barrier.wait()
        await self.visit(ref, "gather")


@pytest.mark.long
def test_a_deadlock_over_real_sockets_loses_one_call(tmp_path):
    async def main():
        ports = await free_ports(RealNetwork(), RealEntropy(), 3)
        names = [f"{name}@127.0.0.1:{port}" for name, port in zip(NODES, ports, strict=True)]
        script, refs = Script(), []
        script.barrier = asyncio.Barrier(3)
        async with AsyncExitStack() as stack:
            for name in names:
                place = {"cluster": names[:1]} if refs else {"voters": [name], "data_dir": tmp_path}
                node = await stack.enter_async_context(
                    quorate.Node(name, cookie="only-for-this-test", **place)
                )
                await node.ready(timeout_s=60)
                refs.append((node, (await node.start(Meeting, script)).pid))
            await asyncio.gather(
                *(
                    node.ref(pid, Meeting).within(60).call(Meeting.meet, node.ref(refs[at - 1][1], Meeting))
                    for at, (node, pid) in enumerate(refs)
                )
            )
        (error,) = script.errors
        assert set(error.path) == {pid for _, pid in refs}
        assert set(script.touched) == set(error.path) - {error.path[1]}

    quorate.run(main())
