"""The error for a beginner's mistake has the cure, and a timeout is the one that the caller has set."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest

import quorate
from quorate.cli import main as command
from quorate.client import SyncRef
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing


class Greeter(quorate.Singleton, name="greeter"):
    def place(self):
        return self.pid.node

    @quorate.idempotent
    async def work(self):
        await asyncio.sleep(15)


class Worker(quorate.Durable[Nothing], name="worker"):
    def place(self):
        return self.pid.node

    async def work(self):
        await asyncio.sleep(15)

    @quorate.idempotent
    async def items(self):
        await asyncio.sleep(15)
        yield 1


class Echo(quorate.GenServer):
    async def call_itself(self):
        await quorate.Ref.of(self).call(Echo.call_itself)


@dataclass
class Item:
    sku: str


def on_a_node(steps):
    async def main():
        async with Simulation(nodes=1, exports=[Greeter]) as sim:
            await sim.start("n1", steps(sim.node("n1")))

    simulate(main)


def test_a_method_is_no_attribute_of_a_ref():
    async def steps(node):
        entity = node.entity(Greeter, 1)
        for ref in (await node.start(quorate.GenServer), entity, entity.once("key")):
            with pytest.raises(AttributeError, match=r"write `await ref.call\(TheClass.greet\)`"):
                ref.greet()
        with pytest.raises(AttributeError, match=r"write `ref.call\(TheClass.greet\)`"):
            SyncRef(None, entity).greet()

    on_a_node(steps)


@pytest.mark.parametrize(("given", "cure"), [(Greeter, 'Greeter, "some-name"'), ("door", "TheClass, 'door'")])
def test_a_singleton_needs_a_class_and_a_name(given, cure):
    async def steps(node):
        with pytest.raises(quorate.NotASingleton, match=rf"pass quorate.Name\({cure}\), not"):
            await node.singleton(given)

    on_a_node(steps)


@pytest.mark.parametrize("instance", [Greeter(), Item("tea"), KeyError()], ids=type)
def test_an_instance_is_not_exported(instance):
    with pytest.raises(
        quorate.ConfigError, match=f"export the class {type(instance).__name__}, not an instance"
    ):
        quorate.Node("a@127.0.0.1", cookie="only for this test", exports=[instance])


@pytest.mark.parametrize("address", ["sqlite:quorate.db", "postgresql:/me:secret@db/app"])
def test_an_address_without_its_slashes_is_named(address, capsys):
    scheme = address.partition(":")[0]
    complaint = f"the address {scheme}:... lacks the two slashes of {scheme}://"
    for argument in ("store", "states"):
        with pytest.raises(quorate.ConfigError) as refusal:
            quorate.Node("a@127.0.0.1", cookie="only for this test", **{argument: address})
        assert str(refusal.value) == complaint
    assert command(["status", "--store", address]) and complaint in capsys.readouterr().err


def test_the_report_of_a_crash_has_the_whole_advice_and_no_empty_state(caplog):
    async def steps(node):
        with suppress(quorate.CallError):
            await (await node.start(Echo)).call(Echo.call_itself)

    on_a_node(steps)
    (report,) = [text for text in caplog.messages if " crashed: " in text]
    assert "otherwise ref.cast)" in report and "state:" not in report


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        (Greeter, lambda ref: ref.call(Greeter.work)),
        (Worker, lambda ref: ref.once("key").call(Worker.work)),
        (Worker, lambda ref: anext(ref.stream(Worker.items))),
    ],
    ids=["idempotent", "keyed", "stream"],
)
def test_a_repeated_call_times_out_with_the_timeout_of_its_caller(kind, call):
    async def main():
        async with Simulation(exports=[kind]) as sim:
            owner = sim.short(await sim.node("n1").entity(kind, 1).within(30).call(kind.place))
            caller = next(name for name in sim.names if name != owner)

            async def calling():
                with pytest.raises(quorate.CallTimeout, match=" 10 s"):
                    await call(sim.node(caller).entity(kind, 1).within(10))

            called = sim.start(caller, calling())
            await sim.run_for(1)
            sim.crash(owner)
            await called

    simulate(main)
