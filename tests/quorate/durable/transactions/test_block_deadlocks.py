"""Deadlocks in which a `quorate.transaction()` waits for its turn."""

import asyncio
from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate


@dataclass
class Count:
    count: int = 0


class Counter(quorate.Durable[Count]):
    def add(self):
        self.state.count += 1

    def read(self):
        return self.state.count

    @quorate.reentrant
    async def add_in_block(self):
        async with quorate.transaction():
            self.add()

    @quorate.reentrant
    async def add_in_task(self):
        await asyncio.gather(self.add_in_block())

    @quorate.reentrant
    async def add_later(self):
        await asyncio.sleep(0.3)
        await self.add_in_block()

    async def await_own_block(self):
        await self.add_in_task()

    async def nap(self):
        await asyncio.sleep(2)

    async def ask(self, other, method):
        await asyncio.sleep(0.1)
        try:
            await other.call(getattr(Counter, method))
        except quorate.CallError as error:
            return f"{type(error).__name__}: {error}"
        return None

    @quorate.reentrant
    async def ask_in_block(self, other, method):
        async with quorate.transaction():
            return await self.ask(other, method)

    @quorate.reentrant
    async def add_beside_block(self, how, awaits):
        async def sibling():
            await is_open.wait()
            await (quorate.Ref.of(self).call(getattr(Counter, how)) if how else self.add_in_block())

        is_open, task = asyncio.Event(), asyncio.create_task(sibling())
        async with quorate.transaction():
            is_open.set()
            self.add()
            await (task if awaits else self.nap())
        await task


def with_counters(story, nodes=1):
    async def main():
        async with Simulation(seed=1, nodes=nodes, exports=[Counter]) as sim:
            node, refs = sim.node("n1"), []
            await node.ready()
            for name, place in zip("abc", ("n1", f"n{nodes}", "n1"), strict=True):
                refs.append(await node.singletons.get(quorate.Name(Counter, name)))
                await node.singletons.move(name, sim.node(place).name)
            await sim.run_for(1)
            await story(*refs)

    simulate(main)


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("back", ["add", "add_in_block", "add_in_task"])
def test_one_wait_is_refused_and_a_call_that_has_not_begun_is_preferred(back, nodes):
    async def story(a, b, _):
        ask = Counter.ask_in_block
        ends = await asyncio.gather(a.within(1).call(ask, b, "add_in_block"), b.within(1).call(ask, a, back))
        (error,) = filter(None, ends)
        assert error.startswith("CallCycle" if back == "add" else "RemoteError")
        assert "deadlock" in error and "waits for quorate.transaction()" in error
        assert [await one.call(Counter.read) for one in (b, a)] == [int(end is None) for end in ends]

    with_counters(story, nodes)


def test_a_block_waits_for_a_message_that_has_begun_after_its_method():
    async def story(a, b, _):
        first = asyncio.ensure_future(a.within(1).call(Counter.ask, b, "add_later"))
        await asyncio.sleep(0.2)
        assert (await b.within(1).call(Counter.ask, a, "add")).startswith("CallCycle")
        assert await first is None

    with_counters(story)


@pytest.mark.parametrize("how", [None, "add", "add_in_block"])
def test_another_task_of_the_call_is_in_a_cycle_only_if_the_block_awaits_it(how):
    async def story(a, *_):
        await a.call(Counter.add_beside_block, how, awaits=False)
        with pytest.raises(quorate.RemoteError, match="CallCycle"):
            await a.within(1).call(Counter.add_beside_block, how, awaits=True)
        assert await a.call(Counter.read) == 2

    with_counters(story)


def test_a_block_may_wait_long_without_a_cycle():
    async def story(a, b, c):
        ends = await asyncio.gather(
            a.call(Counter.ask, b, "add_in_block"), b.call(Counter.ask_in_block, c, "nap")
        )
        assert ends == [None, None]

    with_counters(story)


def test_a_message_that_awaits_the_block_of_its_task_fails_promptly():
    async def story(a, *_):
        with pytest.raises(quorate.RemoteError, match="leave the block out"):
            await a.within(1).call(Counter.await_own_block)
        assert await a.call(Counter.read) == 0

    with_counters(story)


@pytest.mark.parametrize("ask", [Counter.ask, Counter.ask_in_block])
def test_a_call_to_the_object_itself_names_it_and_the_cures(ask):
    async def story(a, *_):
        error = await a.call(ask, a, "add")
        assert "Counter 'a'" in error and "self.method()" in error and "after_save" in error

    with_counters(story)
