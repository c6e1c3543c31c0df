"""The child processes of a runner, without a pool."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager
from fractions import Fraction
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.core import NotCallable, RemoteError, ResultLost
from quorate.core.children.child_frames import Parser, frames_of
from quorate.core.children.guard import process_exists
from quorate.core.children.guarded_child import GuardedChild, unleased
from quorate.core.children.worker import start_worker
from quorate.core.host.lifelines import LIFELINES
from quorate.core.host.real import real_runtime
from quorate.core.node import ProcessNode
from quorate.jepsen_like import Simulation, simulate
from quorate.pools.errors import RunnerLost
from quorate.pools.workers import Workers

from . import worker_app as app

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="has no such children")


@asynccontextmanager
async def real(
    main: Callable[[], None] = app.main, lasts_s: Callable[[], float] = lambda: 60.0, *more: object
) -> AsyncIterator[Workers]:
    first = await start_worker(main)
    node = ProcessNode("runner@host", runtime=real_runtime(), creation=1, exports=app.exports())
    for one in more:
        node.exports.export(one)
    await node.open()
    workers = Workers(node.lowlevel, lasts_s, first)
    try:
        async with asyncio.timeout(60):
            workers.warm()
            yield workers
    finally:
        await workers.close()
        await node.close()


def on_loop(test: Callable[[Path], Awaitable[None]]) -> Callable[[Path], None]:
    def run(tmp_path: Path) -> None:
        async def main() -> None:
            await test(tmp_path)

        asyncio.run(main())

    return run


async def started(workers: Workers, folder: Path, **kwargs: bool) -> "asyncio.Task[None]":
    call = asyncio.create_task(workers.call(app.sleeps, [str(folder)], kwargs))
    while not (folder / "started").exists() and not call.done():  # noqa: ASYNC110 -- there is no event for it
        await asyncio.sleep(0.005)
    return call


def only_here() -> None:
    pass


@pytest.mark.long
def test_one_warm_child_carries_values_errors_and_logs(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with real(app.main, lambda: 60.0, only_here) as workers:
            child = await workers.call(app.process, [], {})
            picture = app.Picture(os.urandom(1 << 20) * 20, Fraction(4, 3))  # over the limit of a message
            values = (picture, {1, 2}, "x" * 100_000)
            assert await workers.call(app.echo, values, {"by": b""}) == (values, {"by": b""})
            [error], _ = await workers.call(app.echo, [app.Blurred("a value")], {})
            assert type(error) is app.Blurred
            with pytest.raises(RemoteError, match="Blurred: out of focus") as raised:
                await workers.call(app.fails, [], {})
            assert raised.value.outcome == "yes" and "in fails" in raised.value.traceback_text
            with pytest.raises(ResultLost, match="object"):
                await workers.call(app.unsendable, [], {})
            with pytest.raises(NotCallable, match=r"does not export .*only_here"):
                await workers.call(only_here, [], {})
            assert await workers.call(app.process, [], {}) == child != os.getpid()
        assert not process_exists(child)

    asyncio.run(main())
    assert "about to fail" in caplog.text


@pytest.mark.long
@on_loop
async def test_a_generator_runs_only_as_far_as_it_is_read(folder: Path) -> None:
    async with real() as workers:
        child = await workers.call(app.process, [], {})
        async with aclosing(workers.stream(app.counts, [str(folder), 100], {})) as items:
            assert [await anext(items), await anext(items)] == [0, 1]
        assert sorted(os.listdir(folder)) == ["0", "1", "finally"]
        assert [one async for one in workers.stream(app.counts, [str(folder), 3], {})] == [0, 1, 2]
        items = workers.stream(app.counts, [str(folder), 1], {})
        assert await anext(items) == 0
        with pytest.raises(RemoteError, match="no more"):
            await anext(items)
        assert await workers.call(app.process, [], {}) == child


@pytest.mark.long
@on_loop
async def test_an_application_that_cannot_be_imported_is_reported(folder: Path) -> None:
    async with real(app.broken) as workers:
        with pytest.raises(NotCallable, match=r"(?s)nothing happened.*no_such_library"):
            await workers.call(app.echo, [bytes(1 << 20)], {})


@pytest.mark.long
@on_loop
async def test_a_child_that_dies_is_replaced(folder: Path) -> None:
    async with real() as workers:
        for number, how in ((0, "exited with code 3"), (int(signal.SIGKILL), "signal 9")):
            with pytest.raises(RunnerLost, match=how) as raised:
                await workers.call(app.dies, [number], {})
            assert raised.value.outcome == "unknown"
        assert await workers.call(app.echo, [], {}) == ((), {})


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("stubborn", [False, True])
def test_a_cancelled_call_ends_after_its_child(tmp_path: Path, stubborn: bool) -> None:
    async def main() -> None:
        async with real() as workers:
            child = await workers.call(app.process, [], {})
            call = await started(workers, tmp_path, stubborn=stubborn)
            assert await workers.call(app.process, [], {}) != child
            call.cancel()
            await asyncio.wait([call])
            assert call.cancelled() and not process_exists(child)
            assert (tmp_path / "finally").exists() != stubborn

    asyncio.run(main())


@pytest.mark.long
@on_loop
async def test_a_child_is_killed_when_the_session_may_be_over(folder: Path) -> None:
    session = SimpleNamespace(lasts_s=0.0)
    async with real(app.main, lambda: session.lasts_s) as workers:
        session.lasts_s = 60.0  # the child has started without one
        call = await started(workers, folder)
        session.lasts_s = 0.0
        with pytest.raises(RunnerLost, match="lease"):
            await call
        assert not (folder / "finally").exists()


@on_loop
async def test_a_guard_holds_the_lifelines_that_are_newer_than_it(folder: Path) -> None:
    child = GuardedChild(["sleep", "600"], unleased, grace_s=1, environment={})
    proof, lifeline = os.pipe()
    os.set_blocking(proof, False)
    LIFELINES.add(lifeline)
    try:
        child.lease(lambda: 60.0)
        LIFELINES.discard(lifeline)
        os.close(lifeline)
        with pytest.raises(BlockingIOError):
            os.read(proof, 1)
    finally:
        child.kill()
        await child.ended()
    assert os.read(proof, 1) == b""
    os.close(proof)


STEPS: list[str] = []


def slow(seconds: float) -> float:
    try:
        time.sleep(seconds)
        return seconds
    finally:
        STEPS.append("finally")


def ticks() -> Iterator[Fraction]:
    while True:
        time.sleep(1)
        yield Fraction(1, 3)


def test_children_run_in_the_simulation() -> None:
    async def scenario(sim: Simulation) -> None:
        node = sim.node("n1")
        session = SimpleNamespace(lasts_s=60.0)
        workers = Workers(node.lowlevel, lambda: session.lasts_s)
        workers.warm()
        assert await asyncio.gather(*(workers.call(slow, [one], {}) for one in (5, 3))) == [5, 3]
        async with aclosing(workers.stream(ticks, [], {})) as items:
            assert await anext(items) == Fraction(1, 3)
        STEPS.clear()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(workers.call(slow, [600], {}), 1)
        assert STEPS == ["finally"]
        call = asyncio.create_task(workers.call(slow, [600], {}))
        await asyncio.sleep(1)
        session.lasts_s = 0.0
        with pytest.raises(RunnerLost, match="lease"):
            await call
        assert STEPS == ["finally"]
        await workers.close()

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[app.exports(), slow, ticks]) as sim:
            await sim.start("n1", scenario(sim))

    simulate(main)


@settings(max_examples=30)
@given(st.lists(st.lists(st.sampled_from([0, 1, 70_000]), max_size=3), max_size=3), st.integers(3, 100_000))
def test_messages_arrive_whole_however_they_are_cut(sizes: list[list[int]], step: int) -> None:
    messages = [[bytes([at]) * size for at, size in enumerate(one)] for one in sizes]
    data, parser = memoryview(b"".join(frame for one in messages for frame in frames_of(one))), Parser()
    cuts = [*range(0, min(len(data), 100), 3), *range(102, len(data), step + 1000), len(data)]
    pieces = [data[begin:end] for begin, end in pairwise(cuts)]
    assert [one for piece in pieces for one in parser.feed(piece)] == messages


@pytest.mark.long
@on_loop
async def test_a_sigterm_from_elsewhere_costs_no_call(folder: Path) -> None:
    os.environ[app.INTERRUPT] = str(folder / "interrupted")
    async with real(app.interrupted) as workers:
        child = await workers.call(app.process, [], {})
        await workers.call(app.dies, [int(signal.SIGTERM)], {})
        assert await workers.call(app.process, [], {}) == child
    assert os.path.exists(os.environ.pop(app.INTERRUPT))  # noqa: ASYNC240 -- a test
