"""Tasks and processes that a gated process has started act only while that process may, and exit with it."""

import asyncio
import contextlib
import contextvars
import math
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest

from quorate.core import (
    GenServer,
    Process,
    ProcessControl,
    ProcessNode,
    Supervisor,
    child,
    start_held,
    timeout,
)
from tests.core.conftest import Play
from tests.core.nodes import World
from tests.core.servers.test_control import Gate
from tests.support import eager_tasks, turns


class Ticks:
    """Background work that runs one step per turn of the event loop."""

    def __init__(self) -> None:
        self.lines = 0
        self.ended = 0

    async def run(self, *_: object) -> None:
        try:
            while True:
                self.lines += 1
                await asyncio.sleep(0)
        finally:
            self.ended += 1


class Ticker(GenServer):
    """A child server that handles one message per turn of the event loop."""

    def __init__(self, ticks: Ticks) -> None:
        self.ticks = ticks
        self.process.send(self.pid, "tick")

    def handle_info(self, message: Any) -> None:
        self.ticks.lines += 1
        self.process.send(self.pid, message)

    def terminate(self, reason: object) -> None:
        self.ticks.ended += 1


tasks: list[asyncio.Task[None]] = []  # keeps a reference, because the event loop does not
Start = Callable[[GenServer, ProcessNode, Ticks], Awaitable[object]]


async def by_create_task(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return asyncio.create_task(ticks.run())


async def by_task_group(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    async def group() -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ticks.run())

    return asyncio.create_task(group())


async def by_timer(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return asyncio.get_running_loop().call_later(0, lambda: asyncio.ensure_future(ticks.run()))


async def by_quorate_task(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return await node.tasks.start(ticks.run)


async def by_linked_task(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return await server.process.tasks.run(ticks.run)


async def by_spawn(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    async def body(self: Process) -> None:
        await ticks.run()

    return server.process.spawn_link(body)


async def by_child_server(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return await node.start(Ticker, ticks)


async def by_supervisor(server: GenServer, node: ProcessNode, ticks: Ticks) -> object:
    return await node.start(Supervisor, [child(Ticker, ticks)])


WAYS: list[Start] = [
    by_create_task,
    by_task_group,
    by_timer,
    by_quorate_task,
    by_linked_task,
    by_spawn,
    by_child_server,
    by_supervisor,
]


def held(
    node: ProcessNode,
    gate: Callable[[], bool] = lambda: True,
    lasts_s: Callable[[], float] = lambda: math.inf,
) -> ProcessControl:
    _, control = contextvars.Context().run(start_held, node.lowlevel.kernel, GenServer, gate, lasts_s)
    control.release()
    return control


def begin(work: Coroutine[Any, Any, None]) -> None:
    tasks.append(asyncio.create_task(work))


async def started(control: ProcessControl, node: ProcessNode, start: Start, ticks: Ticks) -> None:
    await control.run(lambda server: start(server, node, ticks))
    await turns(10)
    assert ticks.lines > 2


@pytest.mark.parametrize("start", WAYS)
def test_nothing_that_a_process_started_runs_on_when_its_gate_has_closed(play: Play, start: Start) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        gate, ticks = Gate(), Ticks()
        await started(held(node, gate), node, start, ticks)
        gate.open = False  # without a notification, as after a pause of the machine
        lines = ticks.lines
        await turns()
        assert ticks.lines == lines

    play.one(main)


@pytest.mark.parametrize("start", WAYS)
def test_all_that_a_process_started_ends_with_it(play: Play, start: Start) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        control, ticks = held(node), Ticks()
        await started(control, node, start, ticks)
        node.lowlevel.kernel.stop_process(control.pid, "shutdown")
        assert control.dependents is not None
        await control.dependents.ended()
        lines = ticks.lines
        assert ticks.ended == 1
        await turns()
        assert ticks.lines == lines

    play.one(main)


@pytest.mark.parametrize("how", ["error", "timeout"])
def test_a_task_cannot_go_on_behind_a_closed_gate_by_catching_what_it_awaited(play: Play, how: str) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        lines: list[str] = []

        async def charge() -> None:
            for _ in range(2):
                try:
                    async with timeout(world.clock, 1.0):
                        await answer
                except OSError, TimeoutError:
                    lines.append("charged again")

        gate = Gate()
        await held(node, gate).run(lambda _: begin(charge()))
        await turns()
        gate.open = False
        if how == "error":
            answer.set_exception(ConnectionResetError())
        else:
            await world.clock.pass_time(1.0)
        await turns()
        assert lines == [] and tasks[-1].cancelled()

    play.one(main)


def test_what_does_not_end_in_time_runs_no_further_line(play: Play) -> None:
    lines: list[str] = []

    async def stubborn() -> None:
        while True:
            try:
                await asyncio.sleep(0)
                lines.append("line")
            except asyncio.CancelledError:
                lines.append("refused")

    async def main(node: ProcessNode, world: World) -> None:
        lines.clear()
        control = held(node)
        await control.run(lambda _: begin(stubborn()))
        await turns()
        assert control.dependents is not None
        ending = asyncio.create_task(control.dependents.ended())
        await turns()
        assert not ending.done() and lines[-1] == "line"
        await world.clock.pass_time(5.0)
        await ending
        count = len(lines)
        await turns()
        assert len(lines) == count

    play.one(main)


@pytest.mark.parametrize("told", [True, False])
def test_a_task_that_catches_its_cancellation_stops_before_another_process_may_act(
    play: Play, told: bool
) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        lines: list[str] = []

        async def careless() -> None:
            while True:
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.sleep(0)
                lines.append("line")

        gate, left_s = Gate(), [0.01]
        control = held(node, gate, lambda: left_s[0])
        await control.run(lambda _: begin(careless()))
        await turns()
        gate.open = False
        if told:
            assert control.dependents is not None
            control.dependents.end()
            await turns()
        left_s[0] = 0.0
        lines.clear()
        await turns()
        assert lines == [] and tasks[-1].cancelled()

    play.one(main)


def test_child_processes_are_killed_when_another_process_may_act(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        gate, ticks = Gate(), Ticks()
        control = held(node, gate, lambda: 1.0 if gate.open else 0.0)
        await started(control, node, by_child_server, ticks)
        gate.open = False
        assert control.dependents is not None
        await control.dependents.ended()
        assert ticks.ended == 0, "its terminate might act"

    play.one(main)


def test_cleaning_up_may_take_several_steps_and_tasks_of_its_own(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        cleaned: list[str] = []

        async def work() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.wait_for(asyncio.sleep(0, "closed"), 1.0)
                cleaned.append("closed")

        control = held(node)
        await control.run(lambda _: begin(work()))
        await turns()
        assert control.dependents is not None
        await control.dependents.ended()
        assert cleaned == ["closed"]

    play.one(main)


def test_what_is_created_in_a_context_of_its_own_belongs_to_nobody(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        control, ticks, kept = held(node), Ticks(), []
        await control.run(
            lambda _: kept.append(asyncio.create_task(ticks.run(), context=contextvars.Context()))
        )
        await turns()
        assert not control.dependents
        node.lowlevel.kernel.stop_process(control.pid, "shutdown")
        lines = ticks.lines
        await turns()
        assert ticks.lines > lines
        kept[0].cancel()
        await turns()

    play.one(main)


def test_the_programs_task_factory_stays_in_use_and_is_back_when_the_last_node_has_closed(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        loop = asyncio.get_running_loop()
        made: list[str] = []

        def own(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> asyncio.Task[Any]:
            made.append(coro.__name__)
            return asyncio.Task(coro, loop=loop, **options)

        before = loop.get_task_factory()
        loop.set_task_factory(own)
        other = await world.node("b@127.0.0.1:9102")
        control, ticks = held(node), Ticks()
        held(other)
        await started(control, node, by_create_task, ticks)
        await asyncio.create_task(turns(1))
        assert made[-2:] == ["run", "turns"]
        await node.close()
        assert loop.get_task_factory() is not own
        await other.close()
        assert loop.get_task_factory() is own
        loop.set_task_factory(before)

    play.one(main)


def test_eager_tasks_belong_to_their_process_too(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        gate, ticks = Gate(), Ticks()
        with eager_tasks():
            control = held(node, gate)
            await started(control, node, by_create_task, ticks)
            gate.open = False
            lines = ticks.lines
            await turns()
            assert ticks.lines == lines
            await node.close()

    play.one(main)


def test_asyncios_own_eager_tasks_belong_to_their_process(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        gate, ticks = Gate(), Ticks()
        asyncio.get_running_loop().set_task_factory(getattr(asyncio, "eager_task_factory"))  # noqa: B009
        control = held(node, gate)
        await started(control, node, by_create_task, ticks)
        gate.open = False
        lines = ticks.lines
        await turns()
        assert ticks.lines == lines
        await node.close()

    play.one(main)


def test_a_callback_of_the_program_does_not_run_as_the_process_whose_exit_it_hears_of(play: Play) -> None:
    """Its tasks would belong to the dead process, and be cancelled with it."""

    async def main(node: ProcessNode, world: World) -> None:
        done: list[str] = []
        tasks: list[asyncio.Task[None]] = []

        async def restart() -> None:
            await turns(3)
            done.append("restarted")

        _, control = start_held(node.lowlevel.kernel, GenServer, lambda: True, lambda: 1.0)
        control.release()
        node.watch(control.pid, lambda down: tasks.append(asyncio.create_task(restart())))
        await turns()
        node.exit(control.pid, "shutdown")
        await turns(10)
        assert done == ["restarted"]

    play.one(main)


def test_a_gate_that_was_taken_off_and_set_again_is_as_strict_as_before(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        _, control = start_held(node.lowlevel.kernel, GenServer, lambda: True, lambda: 0.0)
        control.set_gate(None)
        assert not control.replaceable()
        control.set_gate(lambda: False)
        assert control.replaceable()

    play.one(main)


def test_nor_does_a_callback_for_nodes_run_as_the_process_that_has_closed_the_link(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        done: list[str] = []
        tasks: list[asyncio.Task[None]] = []

        class Cutter(GenServer):
            def cut(self) -> None:
                world.cut(a, b)

        async def note() -> None:
            await turns(3)
            done.append("noted")

        _, control = start_held(a.lowlevel.kernel, Cutter, lambda: True, lambda: 1.0)
        control.release()
        a.on_nodes(lambda news: tasks.append(asyncio.create_task(note())))
        await a.call(control.pid, Cutter.cut)
        a.exit(control.pid, "shutdown")
        await turns(10)
        assert done == ["noted"]

    play.two(main)
