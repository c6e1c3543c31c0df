"""The class says which errors keep an object's memory. The library's own repeats multiply no half-finished change."""

import asyncio
from unittest import TestCase

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.singletons.shards.interruptions import is_interruption

from .stage import on_stage
from .test_interruptions import ERRORS, Failures
from .test_merges import Merges, MergesInMemory, words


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


class BooksAndMergesInMemory(BooksAndTerminates, MergesInMemory):
    pass


class BooksAndKeepsNone(Books):
    keep_memory_on = "no_error"


class BooksWithABug(Books):
    keep_memory_on = "any_error"

    async def _tell_peer(self):
        if self.world.broken == "peer":
            self.plain("bug")


@pytest.mark.long
@on_stage(Books, BooksInAGroup, BooksAndTerminates, BooksAndMergesInMemory, BooksAndKeepsNone, BooksWithABug)
async def test_the_repeats_of_a_reminder_do_not_multiply_its_change(stage):
    stage.world.broken = "peer"
    await stage.tell("plan")
    await stage.sim.run_for(180)
    stage.world.broken = None
    await stage.sim.run_for(100)
    counts = {key: len(some) for key, some in (await words(stage)).items()}
    assert counts == stage.seen(lambda key: 1 if key.endswith("KeepsNone") else 2)


@on_stage(Books)
async def test_the_dropped_change_of_a_reminder_is_a_notice(stage):
    stage.world.broken = "peer"
    with TestCase().assertLogs("quorate", "WARNING") as logged:
        await stage.tell("plan")
        await stage.sim.run_for(20)
    drops = [line for line in logged.output if "drops the unsaved changes" in line]
    assert drops and all("[notice]" in line for line in drops)


class Changes(Fails):
    def note_soon(self):
        asyncio.get_running_loop().call_later(5, self.note, "by a callback")

    async def save_a_part(self):
        await self.checkpoint([])
        self.plain("call")

    async def plan(self):
        await self.set_reminder(self.save_a_part_once, after_s=1)

    async def save_a_part_once(self):
        if not self.world.offered[self.name]:
            await self.save_a_part()


class StartsACallback(Changes):
    def take_over(self, state):
        super().take_over(state)
        if len(self.world.tries[self.name]) == 1:
            self.note_soon()


@pytest.mark.parametrize("method", ["save_a_part", "plan"])
@on_stage(Changes)
async def test_a_checkpoint_of_the_failing_method_may_lack_earlier_changes(stage, method):
    await stage.tell("note", "acknowledged")
    await stage.ask(method)
    await stage.sim.run_for(5)
    assert await words(stage) == stage.all_are(["acknowledged"])


@on_stage(StartsACallback)
async def test_a_call_that_fails_keeps_what_no_message_has_changed(stage):
    stage.subjects = [one for one in stage.subjects if one.kind != "entity"]
    await stage.sim.run_for(6)
    await stage.ask("plain", "call")
    assert await words(stage) == stage.all_are(["by a callback"])


class SavesAndFails(BooksAndMergesInMemory):
    async def book(self):
        if "saved" not in self.words and self.world.offered[self.name]:
            await self.save("saved")
        await self._tell_peer()


@pytest.mark.long
@on_stage(SavesAndFails)
async def test_a_checkpoint_of_a_reminder_that_then_fails_stands(stage):
    stage.world.broken = "peer"
    await stage.tell("note", "a")
    await stage.tell("plan")
    await stage.until(lambda: all(len(stage.world.offered[one.key]) >= 1 for one in stage.subjects))
    await stage.sim.run_for(30)
    stage.world.broken = None
    await stage.sim.run_for(70)
    assert await words(stage) == stage.all_are(["a", "saved"])
    assert all(len(offers) == 1 for offers in stage.world.offered.values())


class MergesAndSavesAPart(Books):
    async def reconcile(self, parked):
        await MergesInMemory.reconcile(self, parked)
        await self.checkpoint([])


class TerminatesAndSavesAPart(MergesAndSavesAPart, BooksAndTerminates):
    pass


@pytest.mark.long
@on_stage(MergesAndSavesAPart, TerminatesAndSavesAPart)
async def test_a_checkpoint_of_reconcile_may_lack_a_part_of_the_memory(stage):
    stage.world.broken = "peer"
    await stage.tell("note", "acknowledged")
    await stage.tell("plan")
    await stage.sim.run_for(180)
    stage.world.broken = None
    await stage.sim.run_for(100)
    found = await words(stage)
    assert all("acknowledged" in some and len(some) == 3 for some in found.values()), found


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
