"""Streamed replies of plain servers: order, flow control, closing, and what breaks a stream."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext, suppress
from typing import Any

import pytest

from quorate.core import (
    CalleeExited,
    CallError,
    CallTimeout,
    Exit,
    GenServer,
    GenStatem,
    NodeDown,
    NotCallable,
    Process,
    ProcessNode,
    Ref,
    RemoteError,
    ResultLost,
    raises,
    reentrant,
    stream_position,
)
from quorate.core.servers.channel import WINDOW_BYTES, WINDOW_ITEMS
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import idempotent
from tests.core.conftest import Play
from tests.core.nodes import World
from tests.support import turns


class Source(GenServer):
    def __init__(self) -> None:
        self.yielded = 0
        self.began = asyncio.Event()
        self.closed = asyncio.Event()
        self.positions: list[int] = []

    async def count(self, n: int, size_bytes: int = 0, *, gap_s: float = 0.0) -> AsyncIterator[Any]:
        self.began.set()
        try:
            for number in range(n):
                if gap_s:
                    await asyncio.sleep(gap_s)
                self.yielded += 1
                yield bytes(size_bytes) if size_bytes else number
        finally:
            self.closed.set()

    async def hang(self, after: int) -> AsyncIterator[int]:
        try:
            for number in range(after):
                yield number
            self.began.set()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            self.closed.set()

    @reentrant
    async def beside(self) -> AsyncIterator[int]:
        async for number in self.hang(1):
            yield number

    @raises(KeyError)
    async def fail(self, after: int, how: str) -> AsyncIterator[object]:
        for number in range(after):
            yield number
        if how == "unsendable":
            yield object()
        if how == "caller":
            self.caller()
        if how == "late":
            stream_position()
        raise {"told": KeyError("no"), "crash": OSError("broken"), "exit": Exit("done")}[how]

    @idempotent
    async def told(self, n: int) -> AsyncIterator[int]:
        self.positions.append(stream_position())
        for number in range(stream_position(), n):
            yield number

    @idempotent
    async def replayed(self, *lengths: int) -> AsyncIterator[int]:
        self.positions.append(0)
        for number in range(lengths[len(self.positions) - 1]):
            yield number

    @raises(TimeoutError)
    async def limited(self, goes_on: bool) -> AsyncIterator[int]:
        while self.yielded < 2 * WINDOW_ITEMS:
            try:
                async with asyncio.timeout(1):
                    while self.yielded < 2 * WINDOW_ITEMS:
                        self.yielded += 1
                        yield self.yielded - 1
            except TimeoutError:
                if not goes_on:
                    raise

    async def swallow(self, then_yields: bool) -> AsyncIterator[int]:
        with suppress(asyncio.CancelledError):
            yield 0
            self.began.set()
            await asyncio.Event().wait()
        if then_yields:
            yield 1

    def plain(self) -> int:
        return 1

    def blocking(self) -> Any:
        yield 1


async def source(a: ProcessNode, b: ProcessNode) -> tuple[Ref[Source], Source]:
    pid = (await b.start(Source)).pid
    return a.ref(pid, Source), b.lowlevel.kernel.cells[pid.serial].server  # type: ignore[attr-defined]


def simulated(story: Any) -> None:
    """Run `story(a, b, sim)` on node a, where time passes."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=2) as sim:
            await sim.start("n1", story(sim.node("n1"), sim.node("n2"), sim))

    simulate(main)


async def nothing_is_left(*nodes: ProcessNode) -> None:
    await turns(20)
    assert not [
        cell for node in nodes for cell in node.lowlevel.kernel.cells.values() if "stream" in cell.label
    ]


def test_all_items_arrive_in_order(anywhere: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, _ = await source(a, b)
        for n in (0, 1, 2, 3 * WINDOW_ITEMS + 1):
            assert [number async for number in ref.stream(Source.count, n)] == list(range(n))
        large = WINDOW_BYTES * 2 // 3
        assert [len(item) async for item in ref.stream(Source.count, 3, size_bytes=large)] == [large] * 3
        await nothing_is_left(a, b)

    anywhere.two(main)


@pytest.mark.parametrize(("size_bytes", "most"), [(0, WINDOW_ITEMS), (WINDOW_BYTES // 8, 1 + 8)])
def test_a_method_runs_at_most_a_window_ahead(anywhere: Play, size_bytes: int, most: int) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, server = await source(a, b)
        async with ref.stream(Source.count, 10**9, size_bytes) as items:
            await anext(items)
            await turns(200)
            assert server.yielded == most
            async for _ in items:
                assert server.yielded <= items.position + most
                if items.position > 2 * most:
                    break

    anywhere.two(main)


@pytest.mark.parametrize("how", ["break", "aclose", "cancel", "cancel before the first", "exit"])
def test_closing_a_stream_cancels_the_method(anywhere: Play, how: str) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, server = await source(a, b)
        kept = ref.stream(Source.hang, 0 if "first" in how else 1)

        async def read(process: Process | None = None) -> None:
            async for _ in kept:
                if process is not None:
                    return

        if how == "break":
            async for _ in ref.stream(Source.count, 10**9):
                break
        elif how == "exit":
            a.spawn(read)
        else:
            reading = asyncio.create_task(read())
            await server.began.wait()
            await turns(10)
            if how == "aclose":
                await kept.aclose()
                await reading
            else:
                reading.cancel()
                await asyncio.wait([reading])
                with pytest.raises(CallError, match="was cancelled"):
                    await anext(kept)
        await server.closed.wait()
        assert await ref.call(Source.plain) == 1
        await nothing_is_left(a, b)

    anywhere.two(main)


@pytest.mark.parametrize("after", [0, 3])
def test_an_error_is_raised_after_the_items_before_it(anywhere: Play, after: int) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        errors = {"told": KeyError, "crash": RemoteError, "exit": CalleeExited, "caller": RemoteError}
        for how, kind in (errors | ({} if a is b else {"unsendable": ResultLost})).items():
            ref, _ = await source(a, b)
            stream = ref.stream(Source.fail, after, how)
            assert [await anext(stream) for _ in range(after)] == list(range(after))
            for _ in range(2):
                with pytest.raises(kind):
                    await anext(stream)
            assert b.lowlevel.kernel.has_ended(ref.pid) == (kind in (RemoteError, CalleeExited))
        await nothing_is_left(a, b)

    anywhere.two(main)


@pytest.mark.parametrize("how", ["link", "kill", "node"])
def test_a_stream_that_breaks_raises_and_its_method_is_cancelled(play: Play, how: str) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, server = await source(a, b)
        stream = ref.stream(Source.hang, 2)
        assert [await anext(stream), await anext(stream)] == [0, 1]
        if how == "link":
            world.cut(a, b)
            world.join(a, b)
        elif how == "kill":
            b.exit(ref.pid, "kill")
        else:
            await b.close()
        await server.closed.wait()
        with pytest.raises((NodeDown, CalleeExited)):
            await anext(stream)
        await nothing_is_left(a, b)

    play.two(main)


@pytest.mark.parametrize("then_yields", [False, True])
def test_a_method_that_swallows_its_abort_does_not_end_normally(anywhere: Play, then_yields: bool) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, server = await source(a, b)
        stream = ref.stream(Source.swallow, then_yields)
        await anext(stream)
        await server.began.wait()
        b.exit(ref.pid, "shutdown")
        with pytest.raises(CalleeExited):
            await anext(stream)

    anywhere.two(main)


def test_a_timeout_of_the_method_reaches_it_while_it_waits_for_the_reader() -> None:
    async def main(a: ProcessNode, b: ProcessNode, sim: Simulation) -> None:
        for goes_on in (False, True):
            ref, server = await sim.start("n2", source(a, b))
            stream = ref.stream(Source.limited, goes_on)
            await anext(stream)
            await asyncio.sleep(4)
            assert server.yielded == WINDOW_ITEMS + goes_on
            with nullcontext() if goes_on else pytest.raises(TimeoutError):
                async for number in stream:
                    assert number == stream.position - 1
            assert stream.position == server.yielded == WINDOW_ITEMS * (1 + goes_on)
            assert await ref.call(Source.plain) == 1

    simulated(main)


def test_a_stream_waits_for_room_in_the_send_queue(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, server = await source(a, b)
        world.wire(b, a).full = True
        stream = ref.stream(Source.count, 600)
        reading = asyncio.create_task(anext(stream))
        await server.closed.wait()
        world.wire(b, a).full = False
        assert [await reading, *[number async for number in stream]] == list(range(600))
        await nothing_is_left(a, b)

    play.two(main)


def test_other_messages_wait_for_a_stream_unless_it_is_reentrant(anywhere: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref, _ = await source(a, b)
        for method, args, waits in ((Source.hang, (1,), True), (Source.beside, (), False)):
            async with ref.stream(method, *args) as stream:
                await anext(stream)
                call = asyncio.create_task(ref.call(Source.plain))
                await turns(30)
                assert call.done() != waits
            assert await call == 1

    anywhere.two(main)


@pytest.mark.long
def test_the_timeout_limits_each_wait_of_either_side() -> None:
    async def main(a: ProcessNode, b: ProcessNode, sim: Simulation) -> None:
        ref, server = await sim.start("n2", source(a, b))
        assert len([number async for number in ref.stream(Source.count, 5, gap_s=4)]) == 5
        for after in (0, 2):
            server.closed.clear()
            with pytest.raises(CallTimeout, match="within 5 s"):
                _ = [number async for number in ref.stream(Source.hang, after)]
            await server.closed.wait()

        server.closed.clear()
        slow = ref.stream(Source.count, 10**9)
        for gap_s in (1, 4.9, 4.9, 1, 4.9):
            await anext(slow)
            await asyncio.sleep(gap_s)
        assert not server.closed.is_set()
        assert await ref.within(10).call(Source.plain) == 1
        with pytest.raises(CallTimeout, match="no item was taken for 5 s"):
            async for number in slow:
                assert number == slow.position - 1

    simulated(main)


@pytest.mark.long
def test_an_idempotent_stream_goes_on_without_gap_or_repeat() -> None:
    async def main(a: ProcessNode, b: ProcessNode, sim: Simulation) -> None:
        n = 4 * WINDOW_ITEMS
        for method, args in ((Source.told, (n,)), (Source.replayed, (n, n, n))):
            ref, server = await sim.start("n2", source(a, b))
            got = []
            async for number in ref.stream(method, *args):
                got.append(number)
                if number == 10:
                    sim.reset("n1", "n2")
                    await asyncio.sleep(1)  # until there can be a new link
                if number == 2 * WINDOW_ITEMS:
                    await asyncio.sleep(60)  # the server is not held up for that long
            assert got == list(range(n))
            assert len(server.positions) == 3
            assert (server.positions[1] > 10) == (method is Source.told)

        ref, _ = await sim.start("n2", source(a, b))
        stream = ref.stream(Source.replayed, n, 5)
        await anext(stream)
        await asyncio.sleep(60)
        with pytest.raises(ResultLost, match="fewer items"):
            _ = [number async for number in stream]

    simulated(main)


def test_a_stream_whose_reader_has_given_up_is_dropped_if_the_class_says_so() -> None:
    class Hasty(Source):
        drop_late_calls = True

    async def main(a: ProcessNode, b: ProcessNode, sim: Simulation) -> None:
        pid = (await sim.start("n2", b.start(Hasty))).pid
        ref, server = a.ref(pid, Hasty), b.lowlevel.kernel.cells[pid.serial].server  # type: ignore[attr-defined]
        async with ref.stream(Hasty.hang, 1) as first:
            await anext(first)
            with pytest.raises(CallTimeout):
                await anext(ref.stream(Hasty.count, 1))
        assert [number async for number in ref.stream(Hasty.count, 2)] == [0, 1]
        assert server.yielded == 2

    simulated(main)


def test_first_mistakes_say_what_to_use(anywhere: Play, caplog: pytest.LogCaptureFixture) -> None:
    class Machine(GenStatem[str]):
        def __init__(self) -> None:
            self.goto("idle")

        async def count(self) -> AsyncIterator[int]:
            yield 1

    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        ref: Any = (await source(a, b))[0]
        with pytest.raises(NotCallable, match=r"ref\.stream\(Source\.count\)"):
            await ref.call(Source.count, 1)
        for method, args, text in (
            (Source.plain, (), r"ref\.call\(Source\.plain\)"),
            (Source.blocking, (), "async def"),
            (Source.count, (), "missing 1 required"),
            (Process.send, (), "no public method 'send'"),
        ):
            with pytest.raises(NotCallable, match=text):
                await anext(ref.stream(method, *args))
        with pytest.raises(NotCallable, match="a GenStatem has no streams"):
            await anext(a.ref((await b.start(Machine)).pid, Machine).stream(Machine.count))
        with pytest.raises(RuntimeError, match="async generator"):
            stream_position()
        ref.cast(Source.count, 1)
        with pytest.raises(RemoteError, match="before the first yield"):
            _ = [item async for item in ref.stream(Source.fail, 1, "late")]
        assert caplog.text.count("was dropped: Source.count is a generator") == 1

    anywhere.two(main)


@pytest.mark.parametrize(
    ("again", "fails"),
    [([0, {0, 8}, 2, 3, 4], False), ([0, {8, 0}, 2, 3, 4], False), ([0, {0, 8}, 2, 3, 9], True), ([9], True)],
)
def test_the_reader_fails_if_skipped_items_differ(again: list[Any], fails: bool) -> None:
    runs = [[0, {0, 8}, 2, 3, 4], [*again, 5], [*again, 5, 6]]

    class View(GenServer):
        @idempotent
        async def watch(self) -> AsyncIterator[Any]:
            for item in runs.pop(0):
                yield item
            await asyncio.Event().wait()

    async def main(a: ProcessNode, b: ProcessNode, sim: Simulation) -> None:
        stream = a.ref((await sim.start("n2", b.start(View))).pid, View).stream(View.watch)
        with pytest.raises(ResultLost, match="stream_position") if fails else pytest.raises(CallTimeout):
            async for item in stream:
                if item in (4, 5):
                    sim.reset("n1", "n2")
                    await asyncio.sleep(1)  # until there can be a new link
        assert stream.position == (5 if fails else 7)

    simulated(main)
