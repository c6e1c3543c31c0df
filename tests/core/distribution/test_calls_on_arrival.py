"""A call from another node to an idle server begins in the turn in which it arrives, and changes nothing else."""

import asyncio

import pytest

from quorate.core import GenServer, NoProcess, ProcessConfig, ProcessNode, Ref, RemoteError, reentrant
from tests.core.conftest import Play
from tests.core.nodes import World


class Diary(GenServer):
    def __init__(self, notes: list[object]) -> None:
        self.notes = notes

    def note(self, what: object) -> object:
        self.notes.append(what)
        return what

    async def note_after(self, event: asyncio.Event) -> None:
        await event.wait()
        self.notes.append("waited")

    async def note_twice(self, what: object) -> object:
        self.notes.append(what)
        await asyncio.sleep(0)
        return self.note(what)

    @reentrant
    async def note_reply(self, other: "Ref[Diary]", method: str) -> None:
        try:
            await (other.call(Diary.crash) if method == "crash" else other.call(Diary.note, 0))
        except RemoteError:
            self.notes.append("crash")
        else:
            self.notes.append("note")

    def crash(self) -> None:
        raise ValueError("on purpose")


class Stage:
    """A diary on `b`, and a paused wire to it from `a`."""

    async def set_up(self, a: ProcessNode, b: ProcessNode, world: World) -> "Stage":
        self.notes: list[object] = []
        self.here = await b.start(Diary, self.notes)
        self.ref: Ref[Diary] = a.ref(self.here.pid, Diary)
        self._world, self._nodes = world, (a, b)
        world.wire(a, b).paused = True
        return self

    async def arrive(self) -> None:
        """Let all that was sent arrive, in the turn in which this returns."""
        await self._world.settle()
        self._world.resume(*self._nodes)


def test_an_idle_server_replies_in_the_turn_in_which_the_call_arrives(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        call = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await stage.arrive()
        assert (stage.notes, len(world.wire(b, a).frames)) == ([1], 1)
        assert await call == 1

    play.two(main)


def test_an_async_method_runs_to_its_first_wait(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        calls = asyncio.gather(stage.ref.call(Diary.note_twice, 1), stage.ref.call(Diary.note, 2))
        await stage.arrive()
        assert stage.notes == [1]
        assert (await calls, stage.notes) == ([1, 2], [1, 1, 2])

    play.two(main)


def test_a_call_does_not_overtake_a_cast(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        stage.ref.cast(Diary.note, 1)
        call = asyncio.create_task(stage.ref.call(Diary.note, 2))
        await stage.arrive()
        await call
        assert stage.notes == [1, 2]

    play.two(main)


@pytest.mark.parametrize("method", ["note", "crash"])
@pytest.mark.parametrize("queue_is_ahead", [False, True])
def test_a_call_does_not_overtake_a_reply(play: Play, method: str, queue_is_ahead: bool) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        other, third = await a.start(Diary, []), await b.start(Diary, [])
        stage = await Stage().set_up(a, b, world)
        stage.here.cast(Diary.note_reply, b.ref(other.pid, Diary), method)
        await world.settle()
        call = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await world.settle()
        if queue_is_ahead:
            third.cast(Diary.note, 0)
        world.resume(a, b)
        await call
        assert stage.notes == [method, 1]
        assert not b.lowlevel.kernel.deadlines.waking

    play.two(main)


def test_a_reply_to_another_process_does_not_delay_a_call(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        other, third = await a.start(Diary, []), await b.start(Diary, [])
        stage = await Stage().set_up(a, b, world)
        third.cast(Diary.note_reply, b.ref(other.pid, Diary), "note")
        await world.settle()
        call = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await stage.arrive()
        assert stage.notes == [1]
        await call

    play.two(main)


def test_a_call_waits_for_the_message_in_progress(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage, event = await Stage().set_up(a, b, world), asyncio.Event()
        first = asyncio.create_task(stage.here.call(Diary.note_after, event))
        second = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await stage.arrive()
        event.set()
        await asyncio.gather(first, second)
        assert stage.notes == ["waited", 1]

    play.two(main)


def test_a_call_waits_while_the_gate_is_closed(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        control = b.lowlevel.control(stage.here.pid)
        control.set_gate(lambda: False)
        call = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await stage.arrive()
        await world.settle()
        assert stage.notes == []
        control.set_gate(None)
        assert await call == 1

    play.two(main)


def test_calls_beyond_the_budget_of_a_turn_go_through_the_mailbox(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        calls = asyncio.gather(*(stage.ref.call(Diary.note, number) for number in range(10)))
        await stage.arrive()
        assert stage.notes == [0, 1, 2, 3]
        assert await calls == stage.notes == list(range(10))

    play.two(main, ProcessConfig(turn_messages=4))


def test_a_call_behind_one_that_crashes_the_server_is_not_handled(play: Play) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        stage = await Stage().set_up(a, b, world)
        first = asyncio.create_task(stage.ref.call(Diary.crash))
        second = asyncio.create_task(stage.ref.call(Diary.note, 1))
        await stage.arrive()
        with pytest.raises(RemoteError, match="on purpose"):
            await first
        with pytest.raises(NoProcess):
            await second
        assert stage.notes == []

    play.two(main)
