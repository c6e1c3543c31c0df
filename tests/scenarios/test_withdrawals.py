"""A call that still waits for an owner or a link is withdrawn when its caller gives up."""

import asyncio
import itertools
import signal
import threading

import pytest

import quorate
from quorate.core import Pid
from quorate.jepsen_like import Simulation, simulate
from quorate.loop_thread import LoopThread
from quorate.registry.records.singleton_records import Owner
from quorate.registry.routing.route_machine import Route
from tests.models import Nothing

paid = []


class Till(quorate.GenServer):
    def pay(self, what):
        paid.append(what)

    @quorate.idempotent
    async def repay(self, what, seconds=0):
        paid.append(what)
        await asyncio.sleep(seconds)

    async def receipts(self, what):
        paid.append(what)
        yield what


class Wallet(Till, quorate.Durable[Nothing], name="wallet"):
    pass


class Strict(Wallet, name="strict"):
    drop_late_calls = True


def play(scenario, **options):
    async def main():
        paid.clear()
        async with Simulation(seed=1, nodes=2, store="sql", exports=[Till, Wallet, Strict], **options) as sim:
            for name in sim.names:
                await sim.start(name, sim.node(name).ready())
            await sim.start("n1", scenario(sim, sim.node("n1")))

    simulate(main)


async def give_up(ref, kind, *, keyed):
    """Give up calls of each kind, between a cast and a patient call, which is returned."""
    hasty = ref.within(0.05)
    calls = [
        lambda: hasty.call(kind.pay, "plain"),
        lambda: hasty.call(kind.repay, "idempotent"),
        lambda: anext(hasty.stream(kind.receipts, "stream")),
        *[lambda: hasty.once("key").call(kind.pay, "keyed")] * keyed,
    ]
    ref.cast(kind.pay, "cast")
    patient = asyncio.create_task(ref.within(60).call(kind.pay, "patient"))
    for call in calls:
        with pytest.raises(quorate.CallTimeout, match="withdrawn") as caught:
            await call()
        assert caught.value.outcome == "no" and isinstance(caught.value, quorate.OutcomeUnknown)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(call(), 0.01)
    return patient


@pytest.mark.parametrize("strict", [False, True])
def test_calls_that_wait_for_an_owner_are_withdrawn(strict):
    kind = Strict if strict else Wallet

    async def scenario(sim, node):
        ref = node.entity(kind, 1)
        await ref.call(kind.pay, "first")
        with sim.database.trouble("refusing"):
            await asyncio.sleep(10)
            patient = await give_up(ref, kind, keyed=True)
        await patient
        await ref.call(kind.pay, "last")
        assert paid == ["first", "cast", "patient", "last"]

    play(scenario)


def test_calls_that_wait_for_a_link_are_withdrawn():
    async def scenario(sim, node):
        far = sim.node("n2")
        ref = node.ref((await sim.start("n2", far.start(Till))).pid, Till)
        sim.hold("n1", "n2")
        while node.is_linked(far.name):  # noqa: ASYNC110 -- simulated time
            await asyncio.sleep(0.1)
        patient = await give_up(ref, Till, keyed=False)
        sim.release("n1", "n2")
        await patient
        await ref.call(Till.pay, "last")
        assert paid == ["cast", "patient", "last"]

    play(scenario)


@pytest.mark.parametrize("keyed", [False, True])
def test_a_withdrawn_repeat_is_a_timeout_with_an_unknown_outcome(keyed):
    async def scenario(sim, node):
        ref = node.entity(Wallet, 1).within(15)
        call = asyncio.create_task((ref.once("key") if keyed else ref).call(Wallet.repay, "begun", 60))
        await asyncio.sleep(2)
        with sim.database.trouble("refusing"), pytest.raises(quorate.CallTimeout) as caught:
            await call
        await ref.call(Wallet.pay, "last")
        assert (caught.value.outcome, paid) == ("unknown", ["begun", "last"])

    play(scenario)


def test_a_call_that_has_waited_and_was_then_sent_has_an_unknown_outcome():
    async def scenario(sim, node):
        with pytest.raises(quorate.CallTimeout) as caught:
            await node.entity(Wallet, 1).call(Wallet.repay, "begun", 6)
        assert (caught.value.outcome, paid) == ("unknown", ["begun"])

    play(scenario)


def test_a_call_can_be_taken_back_again_when_its_host_has_returned_it():
    route, owner = Route(lambda _: True, weigh=len), Owner(Pid("a@127.0.0.1:1", 1, 1), 1)
    route.owner_seen(owner, 1)
    [sent] = route.send("returned", call=True)
    assert not route.take_back("returned", sent.message.sequence)
    [flush] = route.bounced(sent.message)
    route.send("kept", call=True)
    assert route.take_back("returned", sent.message.sequence) and route.waiting_bytes == len("kept")
    assert [one.message.body for one in route.flushed(flush.token, owner, alive=True)] == ["kept"]


def test_a_call_that_has_waited_and_cannot_be_sent_raises_an_encode_error():
    async def scenario(sim, node):
        await node.drain()
        with pytest.raises(quorate.EncodeError, match="object") as caught:
            await node.entity(Wallet, 1).call(Wallet.pay, object())
        assert caught.value.path and caught.value.outcome == "no"

    play(scenario)


def test_a_blocking_caller_that_is_interrupted_cancels_its_call():
    thread, cancelled, waits = LoopThread(), threading.Event(), itertools.count(1)

    def interrupt(number, frame):
        if frame.f_code.co_name == "wait" and next(waits) == 3:  # an earlier signal may come before it blocks
            raise TimeoutError

    async def call():
        try:
            while True:
                signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
                await asyncio.sleep(0.01)
        finally:
            cancelled.set()

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        with pytest.raises(TimeoutError):
            thread.run(call())
        assert cancelled.wait(30)
    finally:
        thread.end()
        signal.signal(signal.SIGUSR1, before)
