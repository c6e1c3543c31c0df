"""Streams of singletons and entities: what is saved before an item, and what a move, a crash or a lost lease does."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import dataclass

import pytest

import quorate
from quorate.core.servers.channel import WINDOW_ITEMS
from quorate.core.servers.generators import MIDWAY_S
from quorate.jepsen_like import Simulation, simulate

from .stage import CALL_S, CLIENT, FIRST, SECOND, on_stage

STEP_S = 0.1


@dataclass
class CounterState:
    last: int | None = None
    debit: int | None = None
    credit: int | None = None
    more: int | None = None
    closed: bool | None = None


class Counter(quorate.Durable[CounterState]):
    def __init__(self, world):
        self.world = world

    def take_over(self, state):
        self.world.starts[self.name] += 1

    def read(self):
        return {name: value for name, value in vars(self.state).items() if value is not None}

    async def count(self, n):
        for number in range(n):
            self.state.last = number
            yield number
            await asyncio.sleep(STEP_S)
            self.world.acts[self.name].append((self.pid.node, self.world.sim.now))

    @quorate.yields_unsaved
    async def count_quickly(self, n):
        async for number in self.count(n):
            yield number

    @quorate.idempotent
    async def resume(self, n):
        for number in range(quorate.stream_position(), n):
            self.state.last = number
            await asyncio.sleep(STEP_S)
            yield number, self.fence

    @quorate.idempotent
    @quorate.reentrant
    async def follow(self):
        if not quorate.stream_position():
            yield self.pid.node
        while self.state.last is None:  # noqa: ASYNC110
            await asyncio.sleep(STEP_S)
        yield self.pid.node

    @quorate.reentrant
    async def linger(self):
        yield "begun"
        await asyncio.sleep(2)

    @quorate.yields_unsaved
    async def always_midway(self):
        for number in range(1000):
            self.state.last = number
            await asyncio.sleep(STEP_S)
            yield number

    @quorate.raises(TimeoutError)
    async def limited(self):
        async with asyncio.timeout(STEP_S):
            for number in range(1000):
                self.state.last = number
                yield number

    async def last_words(self):
        yield "before"
        await self.retire()
        yield "after"

    async def close(self):
        await self.retire()

    async def transfer(self, midway, takes_s):
        try:
            yield "begun"
            if midway:
                self.state.debit = 1
            await asyncio.sleep(takes_s)
            self.state.credit = 1
            yield "done"
            self.state.more = 1
        finally:
            self.state.closed = True

    async def halves(self):
        self.state.last = 0
        await asyncio.sleep(CALL_S)


def read(stage, one, method, *args, got, via=CLIENT, most=None):
    """Collects the items in `got[one.key]`. The result is the class of the error, if there is one."""

    async def reading():
        ref = (await stage.ref(one, via)).within(CALL_S)
        try:
            async for item in ref.stream(getattr(one.cls, method), *args):
                got.setdefault(one.key, []).append(item)
                if len(got[one.key]) == most:
                    await asyncio.sleep(1)
                    break
        except (quorate.CallError, TimeoutError) as error:
            return type(error)

    return stage.sim.start(via, reading())


async def begin(stage, method, *args, items=3):
    got = {}
    readers = [read(stage, one, method, *args, got=got) for one in stage.subjects]
    await stage.until(lambda: all(len(got.get(one.key, ())) >= items for one in stage.subjects))
    return got, asyncio.gather(*readers)


@on_stage(Counter)
async def test_a_stream_is_alike_from_each_node(stage):
    for via in (CLIENT, FIRST):
        for method in ("count", "count_quickly") * 2:
            got = {}
            assert not any(await stage.each(lambda one: read(stage, one, method, 4, got=got, via=via)))  # noqa: B023
            assert got == stage.all_are([0, 1, 2, 3])
    assert await stage.ask("count", 1) == stage.all_are(quorate.NotCallable)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("method", ["count", "count_quickly"])
@on_stage(Counter)
async def test_each_item_is_saved_unless_the_method_opts_out(stage, method):
    await stage.tell("read")
    with stage.slow_writes(0.2):
        got, readers = await begin(stage, method, 1000)
        stage.sim.kill(FIRST)
    assert set(await readers) == {quorate.NodeDown}
    saved = await stage.ask("read")
    lost = {key: items[-1] > saved[key].get("last", -1) for key, items in got.items()}
    assert lost == stage.all_are(method == "count_quickly")


@on_stage(Counter)
async def test_a_method_that_opts_out_is_saved_about_a_second_later(stage):
    _, readers = await begin(stage, "always_midway", items=30)
    stage.sim.kill(FIRST)
    await readers
    assert all(state["last"] >= 15 for state in (await stage.ask("read")).values())


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("event", ["kill", "move"])
@on_stage(Counter)
async def test_an_idempotent_stream_goes_on_at_the_next_owner(stage, event):
    got, readers = await begin(stage, "resume", 100)
    if event == "kill":
        stage.sim.kill(FIRST)
    else:
        await stage.pin(SECOND)
    assert not any(await readers)
    assert stage.seen(lambda key: [number for number, _ in got[key]]) == stage.all_are(list(range(100)))
    assert stage.seen(lambda key: len({fence for _, fence in got[key]})) == stage.all_are(2)


@on_stage(Counter)
async def test_a_quiet_idempotent_stream_does_not_delay_a_move(stage):
    got, readers = await begin(stage, "follow", items=1)
    await stage.pin(SECOND)
    await stage.until(lambda: all(stage.owner(one) == SECOND for one in stage.subjects), limit_s=3)
    await stage.each(lambda one: read(stage, one, "count", 1, got={}))
    assert not any(await readers)
    assert got == stage.all_are([stage.sim.full(FIRST), stage.sim.full(SECOND)])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Counter)
async def test_a_move_waits_for_another_stream_as_for_a_call(stage):
    got, readers = await begin(stage, "count", 50)
    await stage.pin(SECOND)
    assert not any(await readers)
    assert got == stage.all_are(list(range(50)))
    await stage.until_on(SECOND)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Counter)
async def test_a_node_that_stops_breaks_a_long_stream(stage):
    _, readers = await begin(stage, "count", 10**6)
    await stage.sim.stop(FIRST)
    assert set(await readers) <= {quorate.CalleeExited, quorate.NodeDown}


@on_stage(Counter)
async def test_no_line_of_a_generator_runs_after_the_lease(stage):
    _, readers = await begin(stage, "count_quickly", 10**6)
    stage.sim.pause(FIRST)
    await stage.until_on(SECOND)
    before = stage.seen(lambda key: list(stage.world.acts[key]))
    stage.sim.resume(FIRST)
    assert set(await readers) <= {quorate.CalleeExited, quorate.NodeDown}
    await stage.sim.run_for(5)
    assert stage.seen(stage.world.acts.get) == before


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    ("midway", "takes_s", "saved"),
    [(False, 5, ["closed"]), (True, 5, ["closed", "credit", "debit"]), (True, CALL_S, [])],
)
@on_stage(Counter)
async def test_a_closed_stream_never_saves_half_of_its_changes(stage, midway, takes_s, saved):
    await stage.each(lambda one: read(stage, one, "transfer", midway, takes_s, got={}, most=1))
    await stage.sim.run_for(2 if saved else MIDWAY_S + 1)
    assert await stage.ask("read") == stage.all_are(dict.fromkeys(saved, 1))
    assert stage.seen(stage.world.starts.get) == stage.all_are(1 if saved else 2)


@on_stage(Counter)
async def test_a_timeout_of_the_method_reaches_it_during_a_save(stage):
    await stage.tell("read")
    got = {}
    with stage.slow_writes(0.2):
        assert set(await stage.each(lambda one: read(stage, one, "limited", got=got))) == {TimeoutError}
    assert got == stage.all_are([0])
    assert await stage.ask("read") == stage.all_are({"last": 0})
    assert stage.seen(stage.world.starts.get) == stage.all_are(1)


@on_stage(Counter)
async def test_a_deletion_ends_open_streams_immediately(stage):
    _, readers = await begin(stage, "follow", items=1)
    await stage.tell("close")
    await stage.until(readers.done, limit_s=2)
    assert set(await readers) == {quorate.CalleeExited}
    await stage.sim.run_for(2)
    assert stage.seen(stage.world.starts.get) == stage.all_are(1)


@on_stage(Counter)
async def test_a_method_that_retires_its_object_ends_normally(stage):
    got, readers = await begin(stage, "last_words", items=2)
    assert not any(await readers)
    assert got == stage.all_are(["before", "after"])


@on_stage(Counter)
async def test_a_reentrant_stream_does_not_save_half_of_another_message(stage):
    got, readers = await begin(stage, "follow", items=1)
    calls = asyncio.ensure_future(stage.ask("halves"))
    await stage.sim.run_for(3)
    stage.sim.kill(FIRST)
    await calls
    assert await stage.ask("read") == stage.all_are({})
    assert got == stage.all_are([stage.sim.full(FIRST)])
    await stage.each(lambda one: read(stage, one, "count", 1, got={}))
    assert not any(await readers)


@on_stage(Counter)
async def test_the_end_of_a_reentrant_stream_does_not_save_half_of_another_message(stage):
    _, readers = await begin(stage, "linger", items=1)
    calls = asyncio.ensure_future(stage.ask("halves"))
    await stage.sim.run_for(3)
    stage.sim.kill(FIRST)
    await asyncio.gather(calls, readers)
    assert await stage.ask("read") == stage.all_are({})


LINES = WINDOW_ITEMS + 10


class Log:
    """Its `lines` outgrow the window, so a reader that pauses has to resume."""

    idle_after_s = 15

    @quorate.idempotent
    async def lines(self):
        for number in range(quorate.stream_position(), self.length()):
            yield number


@dataclass
class DurableLogState:
    length: quorate.Table[str, int]


class DurableLog(Log, quorate.Durable[DurableLogState]):
    def fill(self):
        self.state.length["lines"] = LINES

    def empty(self):
        self.state.length.clear()

    def length(self):
        return self.state.length.get("lines", 0)


class LogInMemory(Log, quorate.Singleton):
    filled = False

    def take_over(self, state):
        self.filled = bool(state)

    def fill(self):
        self.filled = True

    def length(self):
        return LINES * self.filled


class LogWithCheckpoint(LogInMemory):
    async def fill(self):
        self.filled = True
        await self.checkpoint(True)


@pytest.mark.parametrize(
    ("cls", "meanwhile", "error"),
    [
        (DurableLog, "", None),
        (DurableLog, "delete", quorate.CalleeExited),
        (DurableLog, "delete and fill", quorate.CalleeExited),
        (DurableLog, "empty", quorate.CalleeExited),
        (LogWithCheckpoint, "", None),
        (LogWithCheckpoint, "delete", quorate.CalleeExited),
        (LogInMemory, "", None),
        (LogInMemory, "delete", quorate.ResultLost),
    ],
)
def test_a_stream_does_not_go_on_across_a_deletion_that_its_reader_has_missed(cls, meanwhile, error):

    async def story(node):
        ref, logs = node.entity(cls, "a"), node.entities(cls)
        assert [number async for number in ref.stream(cls.lines)] == []
        await ref.call(cls.fill)
        stream = ref.stream(cls.lines)
        await anext(stream)
        await asyncio.sleep(10)
        if "delete" in meanwhile:
            assert await logs.delete("a")
        if "fill" in meanwhile:
            await ref.call(cls.fill)
        if "empty" in meanwhile:
            await ref.call(cls.empty)
        with pytest.raises(error, match="deleted") if error else nullcontext():
            _ = [number async for number in stream]
        assert stream.position == (WINDOW_ITEMS if error else LINES)
        if meanwhile in ("delete", "empty"):
            await asyncio.sleep(30)
            assert await logs.count() == 0

    async def main():
        async with Simulation(seed=1, nodes=1, exports=[cls]) as sim:
            await sim.start("n1", story(sim.node("n1")))

    simulate(main)


class Feed(quorate.GenServer):
    @quorate.idempotent
    async def count(self, n):
        for number in range(quorate.stream_position(), n):
            await asyncio.sleep(STEP_S)
            yield number


def test_an_idempotent_stream_follows_a_name():
    name = quorate.Name(Feed, "feed")

    async def serve(node):
        while True:
            ref = await node.start(Feed)
            with suppress(quorate.NameTaken):
                return await node.registry.register(name, ref)
            await asyncio.sleep(1)

    async def collect(node):
        return [number async for number in node.named(name).within(CALL_S).stream(Feed.count, 30)]

    async def main():
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.start("n2", serve(sim.node("n2")))
            reading = sim.start("n1", collect(sim.node("n1")))
            await sim.run_for(1)
            sim.kill("n2")
            await sim.start("n3", serve(sim.node("n3")))
            assert await reading == list(range(30))

    simulate(main)


def test_a_resumable_stream_encodes_each_later_item_once():
    packed = []

    class Number(int):
        pass

    class Numbers(quorate.Singleton):
        @quorate.idempotent
        async def count(self):
            for number in range(4):
                yield Number(number)

    number = quorate.register_type(Number, lambda one: packed.append(one) or int(one), Number)
    with quorate.Sandbox(Numbers, number) as box:
        assert list(box.entity(Numbers, 1).stream(Numbers.count)) == [0, 1, 2, 3]
    assert [one for one in packed if one] == [1, 2, 3]
