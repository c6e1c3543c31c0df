"""With `drop_late_calls`, a call does not begin after its caller has given up."""

import asyncio

import pytest

import quorate
from tests.models import Nothing

from .stage import CLIENT, FIRST, on_stage


class Prices:
    """Both classes below share these methods."""

    begun = 0

    def __init__(self, world=None):
        pass

    async def stall(self, seconds):
        await asyncio.sleep(seconds)

    def price(self, *, times=1):
        self.begun += times

    @quorate.raises(KeyError)
    async def find(self):
        raise KeyError(self.begun)

    def count(self):
        return self.begun


class Shop(Prices, quorate.Durable[Nothing]):
    pass


class Server(Prices, quorate.GenServer):
    drop_late_calls = True


async def begun_after_a_stall(ref, cls, timed=lambda ref: ref):
    """Three calls give up during the stall. A patient call and a cast do not."""
    ref.cast(cls.stall, 5)
    calls = [timed(ref).within(seconds).call(cls.price) for seconds in (1, 1, 1)]
    ends = await asyncio.gather(*calls, ref.within(10).call(cls.price, times=10), return_exceptions=True)
    assert [isinstance(end, quorate.CallTimeout) or end for end in ends] == [True, True, True, None]
    ref.cast(cls.price, times=100)
    with pytest.raises(KeyError):
        await ref.call(cls.find)
    with pytest.raises(quorate.NotCallable, match="positional argument"):
        await ref.call(cls.price, 1)
    return await ref.within(None).call(cls.count)


async def on_each(stage, via, **options):
    async def ask(one):
        return one.key, await begun_after_a_stall(await stage.ref(one, via), one.cls, **options)

    return dict(await stage.each(lambda one: stage.sim.start(via, ask(one))))


@on_stage(Shop, drop_late_calls=True)
async def test_late_calls_to_objects_are_dropped(stage):
    assert await on_each(stage, CLIENT) == stage.all_are(110)
    assert await on_each(stage, FIRST) == stage.all_are(220)
    assert await on_each(stage, CLIENT, timed=lambda ref: ref.once("k")) == stage.all_are(330)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Shop)
async def test_only_a_class_that_asks_drops_them(stage):
    async def ask(ref):
        return await begun_after_a_stall(ref, Server)

    async def start():
        node = stage.sim.node(FIRST)
        ref = await node.start(Server)
        await node.registry.register("prices", ref)
        return ref

    assert await on_each(stage, CLIENT) == stage.all_are(113)
    local, client = await stage.sim.start(FIRST, start()), stage.sim.node(CLIENT)
    assert await stage.sim.start(FIRST, ask(local)) == 110
    assert await stage.sim.start(CLIENT, ask(client.ref(local.pid, Server))) == 220
    assert await stage.sim.start(CLIENT, ask(client.named(quorate.Name(Server, "prices")))) == 330


@on_stage(Shop, drop_late_calls=True)
async def test_a_clock_that_is_ahead_costs_no_call(stage, caplog):
    stage.sim.jump(FIRST, 3600)
    await stage.tell("price")
    assert await stage.ask("count") == stage.all_are(1)
    assert "Check the clocks" in caplog.text
