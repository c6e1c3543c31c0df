"""The class says which errors keep an object's memory. One that has finished no work since its last save has nothing to keep."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.shards.interruptions import is_interruption

from .stage import on_stage
from .test_interruptions import ERRORS, Failures
from .test_merges import Merges, words


class Fails(Failures, Merges):
    pass


class KeepsAll(Fails):
    keep_memory_on = "any_error"


class KeepsNone(Fails):
    keep_memory_on = "no_error"


@pytest.mark.parametrize(("error", "keeping"), [("call", ("Fails", "KeepsAll")), ("bug", ("KeepsAll",))])
@on_stage(Fails, KeepsAll, KeepsNone)
async def test_the_class_says_which_errors_keep_its_memory(stage, caplog, error, keeping):
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    await stage.ask("awaited", error)
    assert await words(stage) == stage.seen(lambda key: ["a", "b"] if key.endswith(keeping) else ["a"])
    told = [one.quorate_name for one in caplog.records if 'keep_memory_on = "any_error"' in one.getMessage()]
    assert sorted(told) == sorted(one.key for one in stage.subjects if not one.key.endswith(keeping))


def test_a_wrong_value_is_refused():
    with pytest.raises(TypeError, match=r"keep_memory_on must be one of .*'no_error'.*not 'all'"):

        class Wrong(Fails):
            keep_memory_on = "all"


def test_a_class_that_cannot_keep_its_memory_is_refused():
    class Lacks(quorate.Singleton):
        keep_memory_on = "any_error"

    with pytest.raises(quorate.NotASingleton, match="hand_over and reconcile"), quorate.Sandbox(Lacks):
        pass


class Books(Fails):
    async def plan(self):
        await self.set_reminder(self.book, after_s=1)

    async def book(self):
        self.note(f"booked {self.world.sim.now}")
        await self._tell_peer()
        await self._commit()

    async def _tell_peer(self):
        if self.world.broken == "peer":
            await self.awaited("call")


class BooksInAGroup(Books):
    async def _tell_peer(self):
        async with asyncio.TaskGroup() as group:
            group.create_task(super()._tell_peer())


class BooksAndTerminates(Books):
    def terminate(self, reason):
        pass


class BooksAndKeepsNone(Books):
    keep_memory_on = "no_error"


@pytest.mark.long
@on_stage(Books, BooksInAGroup, BooksAndTerminates, BooksAndKeepsNone)
async def test_the_repeats_of_a_reminder_do_not_multiply_its_change(stage):
    stage.world.broken = "peer"
    await stage.tell("plan")
    await stage.sim.run_for(180)
    stage.world.broken = None
    await stage.sim.run_for(100)
    counts = {key: len(some) for key, some in (await words(stage)).items()}
    assert counts == stage.seen(lambda key: 1 if key.endswith("KeepsNone") else 2)


class Changes(Fails):
    def half(self):
        self.note("half")
        self.plain("call")

    async def half_after_a_save(self):
        await self.save("saved")
        self.half()

    def replies_first(self):
        self.note("acknowledged")
        self.reply(self.caller(), None)
        self.plain("call")

    async def streams(self):
        self.note("acknowledged")
        yield 1
        self.plain("call")

    async def changes_after_its_save(self):
        await self._commit()
        self.note("acknowledged")


@on_stage(Changes)
async def test_a_message_that_fails_is_no_work_to_keep(stage, caplog):
    await stage.ask("half")
    assert await words(stage) == stage.all_are([])
    await stage.tell("note", "a")
    await stage.ask("half_after_a_save")
    assert await words(stage) == stage.all_are(["a", "saved"])
    assert not stage.world.offered
    assert "dropped" not in caplog.text


@pytest.mark.parametrize("method", ["replies_first", "streams", "changes_after_its_save"])
@on_stage(Changes)
async def test_whatever_was_acknowledged_is_work_to_keep(stage, method):
    async def listen(one):
        with pytest.raises(quorate.RemoteError):
            [item async for item in (await stage.ref(one)).stream(one.cls.streams)]

    await (stage.each(listen) if method == "streams" else stage.tell(method))
    if method == "changes_after_its_save":
        await stage.ask("plain", "call")
    assert await words(stage) == stage.all_are(["acknowledged"])


class Raises(quorate.GenServer):
    def group(self, *errors):
        inner = ExceptionGroup("inner", [ERRORS[one]() for one in errors[1:]] or [ERRORS["call"]()])
        raise ExceptionGroup("outer", [ERRORS[errors[0]](), inner])


@pytest.mark.parametrize(
    ("errors", "interrupts"),
    [(("store", "callee's call"), True), (("bug",), False), (("call", "callee's bug"), False)],
)
def test_a_callees_group_counts_by_its_members(errors, interrupts):
    async def main():
        async with Simulation(seed=1, nodes=2, exports=[Raises]) as sim:
            await sim.node("n1").ready()
            callee = await sim.node("n2").start(Raises)
            with pytest.raises(quorate.RemoteError) as caught:
                await sim.start("n1", sim.node("n1").call(callee.pid, Raises.group, *errors))
            return caught.value

    error = simulate(main)
    assert error.type_name == "ExceptionGroup"
    assert is_interruption(error) == is_interruption(ExceptionGroup("tasks", [error])) == interrupts
