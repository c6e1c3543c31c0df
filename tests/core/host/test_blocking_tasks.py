"""Reports of tasks and callbacks that block the event loop and are no processes.

Most tests take the samples themselves, on a manual clock, in place of the monitor's thread.
"""

import asyncio
import sys
import time
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

import pytest

from quorate.core import GenServer, GenStatem, ProcessConfig, ProcessNode, real_runtime
from quorate.core.host import loop_monitor
from quorate.core.host.loop_monitor import BlockReporter, calls_of
from quorate.core.runtime.safe_logger import RECORDS_LIMIT
from tests.core.nodes import LOOPS, A, B, World, run_on
from tests.support import ManualClock

TICK_S, SLOW_S = 0.25, 1.0


class Watch:
    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.clock, self.caplog = ManualClock(), caplog
        self.gc_s = self.queued_s = 0.0
        self.reporters = [BlockReporter(self.clock, SLOW_S, TICK_S, lambda _: self.gc_s) for _ in "ab"]

    def look(self, after_s: float = TICK_S, *, paused: bool = False, unseen_s: float = 0.0) -> None:
        before = self.clock.monotonic()
        self.clock.skip(after_s)
        for reporter in self.reporters:
            reporter.sample(
                [] if paused else calls_of([one for one, _ in traceback.walk_stack(sys._getframe(1))]),
                before,
                self.clock.monotonic(),
                unseen_s,
            )

    def block(self) -> None:
        for _ in range(9):
            self.look()

    async def reports(self) -> list[tuple[str, float]]:
        """Let the loop answer a check."""
        for reporter in self.reporters:
            asyncio.get_running_loop().call_soon(lambda one: one.loop_turned(), reporter)
        await asyncio.sleep(0)
        facts = [vars(record)["quorate"] for record in self.caplog.records]
        return [(one["who"], round(one["seconds"], 3)) for one in facts]


Run = Callable[[Callable[[Watch], Awaitable[None]]], None]


@pytest.fixture(params=LOOPS)
def run(
    request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> Run:
    """Two monitors watch the loop, as two nodes would."""

    async def whole(main: Callable[[Watch], Awaitable[None]]) -> None:
        watch = Watch(caplog)
        monkeypatch.setattr(loop_monitor, "_run_queue_s", lambda _: watch.queued_s)
        await asyncio.create_task(awaited(main(watch)), name="handler")

    async def awaited(work: Awaitable[None]) -> None:
        await work

    return lambda main: run_on(request.param, lambda: whole(main))


def test_a_task_and_a_callback_are_reported_once_with_their_stacks(run: Run) -> None:
    async def main(watch: Watch) -> None:
        watch.block()
        assert await watch.reports() == [("the task 'handler'", 2.0)]
        assert "in main" in watch.caplog.text
        assert "in block" in watch.caplog.text
        assert "run_on" not in watch.caplog.text
        asyncio.get_running_loop().call_soon(watch.block)
        assert (await watch.reports())[1:] == [("one or more callbacks", 2.0)]

    run(main)


def test_many_short_tasks_and_callbacks_in_one_turn_are_not_blamed(run: Run) -> None:
    async def short(watch: Watch) -> None:
        watch.look()

    async def main(watch: Watch) -> None:
        await asyncio.gather(*(short(watch) for _ in range(20)))
        for _ in range(10):
            asyncio.get_running_loop().call_soon(lambda: watch.look())
            asyncio.get_running_loop().call_soon(watch.look)
        assert await watch.reports() == []

    run(main)


def test_the_variables_of_a_task_that_was_sampled_are_freed_when_it_ends(run: Run) -> None:
    freed: list[str] = []

    class File:
        def __del__(self) -> None:
            freed.append("file")

    async def write(watch: Watch) -> None:
        _file = File()
        watch.block()

    async def main(watch: Watch) -> None:
        await asyncio.create_task(write(watch))
        assert freed == ["file"]

    run(main)


def test_a_pause_a_wait_for_the_cpu_and_garbage_collection_are_not_blamed(run: Run) -> None:
    async def main(watch: Watch) -> None:
        watch.look()
        watch.look(60.0, paused=True)
        watch.look()
        assert await watch.reports() == []
        watch.block()
        watch.queued_s = 1.5
        assert await watch.reports() == []
        watch.block()
        watch.gc_s = 1.5
        assert await watch.reports() == []

    run(main)


def test_code_that_holds_the_interpreter_lock_is_reported_unless_the_loop_has_turned(run: Run) -> None:
    async def main(watch: Watch) -> None:
        for reporter in watch.reporters:
            reporter._unmark()
        watch.look(3.0, unseen_s=3.0)
        assert await watch.reports() == []
        watch.look(3.0, unseen_s=3.0)
        assert await watch.reports() == [("the task 'handler'", 2.75)]

    run(main)


def test_a_process_is_left_to_the_scheduler(run: Run) -> None:
    class Server(GenServer):
        def block(self, watch: Watch) -> None:
            watch.block()

        async def block_later(self, watch: Watch) -> None:
            await asyncio.sleep(0)
            watch.block()

    class Machine(GenStatem[str]):
        def __init__(self) -> None:
            self.goto("on")

        def block(self, watch: Watch) -> None:
            watch.block()

    async def main(watch: Watch) -> None:
        world = World()
        node = await world.node()
        server, machine = await node.start(Server), await node.start(Machine)
        await world.settle()
        await server.call(Server.block, watch)
        await machine.call(Machine.block, watch)
        await server.call(Server.block_later, watch)
        server.cast(Server.block, watch)
        await world.settle()
        assert await watch.reports() == []
        await world.close()

    run(main)


def test_reports_are_limited(run: Run) -> None:
    async def main(watch: Watch) -> None:
        for _ in range(RECORDS_LIMIT + 5):
            watch.block()
            await watch.reports()
        assert len(watch.caplog.records) == RECORDS_LIMIT

    run(main)


@pytest.mark.long
@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(
    "hold", [lambda n: time.sleep(0.1 * n), lambda n: sum(range(n * 10**7))], ids=["sleep", "sum"]
)
def test_real_nodes_report_a_plain_task_once(
    loop: str, hold: Callable[[int], object], caplog: pytest.LogCaptureFixture
) -> None:
    async def handler(size: int) -> None:
        hold(size)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            for name in (A, B):
                node = ProcessNode(name, runtime=real_runtime(), creation=1, config=ProcessConfig(slow_s=0.1))
                await stack.enter_async_context(node)
            for size in range(3, 12):  # on a busy machine, the time may not count
                await asyncio.create_task(handler(size), name=f"request {size}")
                await asyncio.sleep(0.1)
                if caplog.records:
                    break
        [record] = caplog.records
        assert record.getMessage().startswith("the task 'request")
        assert "in handler" in record.getMessage()

    run_on(loop, main)
