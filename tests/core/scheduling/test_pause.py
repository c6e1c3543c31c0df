"""While a gate answers with a `Pause`, no code of its process runs. Afterwards it goes on as if nothing had happened."""

import asyncio
import contextvars
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar

import pytest

from quorate.core import (
    CalleeExited,
    GenServer,
    GenStatem,
    Process,
    ProcessControl,
    ProcessNode,
    Ref,
    RemoteError,
    reentrant,
    start_held,
    timeout,
)
from quorate.core.processes.cell import Gate
from quorate.core.runtime.slices import AT_ONCE
from quorate.core.scheduling.pause import Pause
from tests.core.conftest import Play
from tests.core.nodes import World
from tests.support import turns

S = TypeVar("S", bound=GenServer)


class Lease:
    def __init__(self) -> None:
        self.pause = Pause()
        self.answer: bool | Pause = True

    def check(self) -> bool | Pause:
        return self.answer

    def lasts_s(self) -> float:
        return 1.0 if self.answer is True else 0.0

    def lapse(self) -> None:
        self.answer = self.pause

    def end_pause(self, *, is_open: bool = True) -> None:
        self.answer = is_open
        self.pause.end()


class Worker(GenServer):
    def __init__(self) -> None:
        self.log: list[object] = []
        self.go = asyncio.Event()
        self.tasks: list[asyncio.Task[Any]] = []

    def note(self, what: object) -> None:
        self.log.append(what)

    def handle_continue(self, info: object) -> None:
        self.log.append(info)

    async def wait(self, *_: object) -> str:
        try:
            await self.go.wait()
        except BaseException as error:
            self.log.append(type(error))
            raise
        self.log.append("resumed")
        return "done"

    @reentrant
    async def wait_beside(self) -> str:
        return await self.wait()

    def wait_in_task(self) -> None:
        self.tasks.append(asyncio.create_task(self.wait()))

    def wait_in_child(self) -> None:
        self.process.spawn(self.wait)

    async def do(self, work: Callable[[], Awaitable[object]]) -> object:
        return await work()

    async def do_in_task(self, work: Callable[[], Any]) -> object:
        return await asyncio.create_task(work())

    async def count(self, after_first: Callable[[], None]) -> AsyncIterator[int]:
        for number in range(3):
            self.log.append(number)
            if number == 0:
                after_first()
            yield number


def start(node: ProcessNode, kind: type[S]) -> tuple[S, Ref[S], Lease, ProcessControl]:
    lease = Lease()
    server, control = contextvars.Context().run(
        start_held, node.lowlevel.kernel, kind, lease.check, lease.lasts_s
    )
    control.release()
    return server, node.ref(control.pid, kind), lease, control


WAITS = [Worker.wait, Worker.wait_beside, Worker.wait_in_task, Worker.wait_in_child]


def test_messages_wait_in_their_order(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, control = start(node, Worker)
        lease.lapse()
        first = asyncio.ensure_future(ref.call(Worker.note, 1))
        await turns()
        ref.cast(Worker.note, 2)
        task = control.submit(lambda server: server.note("system task"))
        await turns(10)
        assert worker.log == []
        lease.end_pause()
        await ref.call(Worker.note, 3)
        await asyncio.gather(first, task)
        assert worker.log == ["system task", 1, 2, 3]

    play.one(main)


def test_no_call_overtakes_a_continuation_that_has_not_been_woken_yet(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, _ = start(node, Worker)
        for _ in range(3 * AT_ONCE):
            lease.pause.then(lambda: None)
        lease.lapse()
        worker.continue_with("continued")
        await turns(10)
        assert worker.log == []
        lease.end_pause()
        await ref.call(Worker.note, "called")
        assert worker.log == ["continued", "called"]

    play.one(main)


@pytest.mark.parametrize("method", WAITS)
@pytest.mark.parametrize(("is_open", "seen"), [(True, "resumed"), (False, GeneratorExit)])
def test_a_coroutine_resumes_only_after_the_pause(
    play: Play, method: Any, is_open: bool, seen: object
) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, _ = start(node, Worker)
        ref.cast(method)
        await turns(10)
        lease.lapse()
        worker.go.set()
        await turns(10)
        assert worker.log == []
        lease.end_pause(is_open=is_open)
        await turns(10)
        assert worker.log == [seen]

    play.one(main)


@pytest.mark.parametrize("method", WAITS)
@pytest.mark.parametrize("how", ["kill", "close"])
def test_an_exit_does_not_wait_for_the_pause(play: Play, method: Any, how: str) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, _ = start(node, Worker)
        ref.cast(method)
        await turns(10)
        lease.lapse()
        worker.go.set()
        await turns(10)
        if how == "kill":
            node.exit(ref.pid, "kill")
        else:
            await node.close()
        await turns(10)
        assert worker.log == [GeneratorExit]
        assert not node.lowlevel.kernel.cells
        assert all(task.done() for task in worker.tasks)

    play.one(main)


@pytest.mark.parametrize("method", [Worker.do, Worker.do_in_task])
def test_errors_timeouts_and_task_groups_take_effect_afterwards(play: Play, method: Any) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, _ = start(node, Worker)
        loop = asyncio.get_running_loop()
        failing: list[asyncio.Future[None]] = [loop.create_future(), loop.create_future()]

        async def fail() -> None:
            await failing[1]

        async def work() -> int:
            with pytest.raises(KeyError):
                await failing[0]
            worker.note("error")
            with pytest.raises(TimeoutError):
                async with timeout(world.clock, 2.0):
                    try:
                        async with timeout(world.clock, 1.0):
                            await worker.go.wait()
                    except TimeoutError:
                        worker.note("the inner timeout has swallowed the outer")
            worker.note("timeout")
            with pytest.raises(ExceptionGroup):
                async with asyncio.TaskGroup() as group:
                    group.create_task(fail())
                    await worker.go.wait()
            worker.note("group")
            task = asyncio.current_task()
            assert task is not None
            return task.cancelling()

        call = asyncio.ensure_future(ref.within(100.0).call(method, work))
        for done, future in enumerate([failing[0], None, failing[1]]):
            await turns(10)
            lease.lapse()
            if future is not None:
                future.set_exception(KeyError())
            for _ in range(3):
                await world.clock.pass_time(1.0)
                await turns(10)
            assert len(worker.log) == done
            lease.end_pause()
        assert await call == 0
        assert worker.log == ["error", "timeout", "group"]

    play.one(main)


def test_a_stream_produces_no_further_item(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        worker, ref, lease, _ = start(node, Worker)

        async def read() -> list[int]:
            return [item async for item in ref.stream(Worker.count, lease.lapse)]

        reading = asyncio.create_task(read())
        await turns(20)
        assert worker.log == [0]
        lease.end_pause()
        assert await reading == [0, 1, 2]

    play.one(main)


class Egg(GenStatem[str]):
    def __init__(self) -> None:
        self.is_done = False
        self.goto("boiling")
        self.state_timeout(1.0, self.ring)

    def ring(self) -> None:
        self.is_done = True


def test_a_state_timeout_waits(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        egg, _, lease, _ = start(node, Egg)
        await turns(10)
        lease.lapse()
        await world.clock.pass_time(2.0)
        await turns(10)
        assert not egg.is_done
        lease.end_pause()
        await turns(10)
        assert egg.is_done

    play.one(main)


@pytest.mark.parametrize("kind", ["body", "server", "reentrant"])
@pytest.mark.parametrize("end", ["resumes", "gate removed"])
def test_a_plain_process_can_get_a_gate_later(play: Play, kind: str, end: str) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        lease, go, log = Lease(), asyncio.Event(), []

        async def work(_: Process | None = None) -> None:
            await go.wait()
            log.append("resumed")

        class Plain(GenServer):
            async def server(self) -> None:
                await work()

            @reentrant
            async def reentrant(self) -> None:
                await work()

        if kind == "body":
            pid = node.spawn(work)
        else:
            ref = await node.start(Plain)
            ref.cast(getattr(Plain, kind))
            pid = ref.pid
        await turns(10)
        cell = node.lowlevel.kernel.cells[pid.serial]
        cell.set_gate(Gate(lease.check, node.lowlevel.kernel, pid))
        lease.lapse()
        go.set()
        await turns(10)
        assert log == []
        if end == "resumes":
            lease.end_pause()
        else:
            cell.set_gate(None)
        await turns(10)
        assert log == ["resumed"]

    play.one(main)


def test_the_caller_of_a_killed_handler_learns_of_it(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        _, ref, lease, _ = start(node, Worker)
        call = asyncio.ensure_future(ref.call(Worker.wait))
        await turns(10)
        lease.lapse()
        node.exit(ref.pid, "kill")
        with pytest.raises(CalleeExited):
            await call

    play.one(main)


def test_many_that_wait_are_woken_over_several_turns(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        pause, woken = Pause(), list[int]()
        for number in range(5 * AT_ONCE):
            pause.then(lambda number=number: woken.append(number))  # type: ignore[misc]
        pause.end()
        assert len(woken) == AT_ONCE
        await turns(10)
        assert woken == list(range(5 * AT_ONCE))

    play.one(main)


class Slow(GenServer):
    async def sell(self, during: Callable[[], None], *, awaits: bool) -> str:
        if awaits:
            await asyncio.sleep(0)
        during()
        return "sold"

    @reentrant
    async def sell_beside(self, during: Callable[[], None], *, awaits: bool) -> str:
        return await self.sell(during, awaits=awaits)


@pytest.mark.parametrize("is_open", [True, False])
@pytest.mark.parametrize("awaits", [True, False])
@pytest.mark.parametrize("method", [Slow.sell, Slow.sell_beside])
def test_the_result_of_a_step_in_which_a_pause_begins_waits(
    play: Play, method: Any, awaits: bool, is_open: bool
) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        _, ref, lease, _ = start(node, Slow)
        await turns()
        call = asyncio.ensure_future(ref.call(method, lease.lapse, awaits=awaits))
        await turns()
        assert not call.done()
        lease.end_pause(is_open=is_open)
        if is_open:
            assert await call == "sold"
            assert await ref.call(method, list, awaits=awaits) == "sold"
        else:
            with pytest.raises(CalleeExited):
                await call

    play.one(main)


@pytest.mark.parametrize("awaits", [True, False])
@pytest.mark.parametrize("method", [Slow.sell, Slow.sell_beside])
def test_the_error_of_a_step_in_which_a_pause_begins_waits(play: Play, method: Any, awaits: bool) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        def refuse() -> None:
            lease.lapse()
            raise LookupError("sold out")

        _, ref, lease, _ = start(node, Slow)
        await turns()
        call = asyncio.ensure_future(ref.call(method, refuse, awaits=awaits))
        await turns()
        assert not call.done()
        lease.end_pause()
        with pytest.raises(RemoteError, match="sold out"):
            await call

    play.one(main)


def test_a_state_machine_enters_no_state_in_a_pause(play: Play) -> None:
    class Door(GenStatem[str]):
        def __init__(self) -> None:
            self.entered: list[str] = []
            self.goto("closed")

        def handle_enter(self, old: str) -> None:
            self.entered.append(self.state)

        async def open(self, during: Callable[[], None]) -> str:
            await asyncio.sleep(0)
            during()
            self.goto("open")
            return "opened"

    async def main(node: ProcessNode, world: World) -> None:
        door, ref, lease, _ = start(node, Door)
        await turns()
        call = asyncio.ensure_future(ref.call(Door.open, lease.lapse))
        await turns()
        assert not call.done() and door.entered == ["closed"]
        lease.end_pause()
        assert await call == "opened" and door.entered == ["closed", "open"]

    play.one(main)


def test_a_recursion_that_catches_everything_is_given_up(play: Play) -> None:
    class Stubborn(GenServer):
        tries = 0

        async def again(self) -> None:
            self.tries += 1
            try:
                await asyncio.Event().wait()
            except BaseException:  # noqa: BLE001
                if self.tries < 10_000:
                    await self.again()

    async def main(node: ProcessNode, world: World) -> None:
        server, ref, lease, _ = start(node, Stubborn)
        ref.cast(Stubborn.again)
        await turns()
        lease.end_pause(is_open=False)
        node.exit(ref.pid, "kill")
        await turns()
        assert 1 < server.tries < 10_000
        server.tries = 10_000

    play.one(main)
