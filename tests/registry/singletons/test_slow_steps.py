"""What a node does while one step takes long: a write to its disk, a read of the state store, or a message during a drain."""

import asyncio
from dataclasses import dataclass

import pytest

from quorate import Durable, Name, Singleton
from quorate.durable.stores.losses import AUDITED
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.durable.stores.support import Database
from tests.support import run

from .test_large_states import Heavy, started


def test_a_large_state_moves_only_when_it_is_on_the_disk_of_its_source(monkeypatch):
    async def main():
        async with started() as nodes:
            nodes.slow_disk(monkeypatch, "a")
            await nodes.move("b")
            await nodes.wait(3)
            assert nodes.owner("x") == "a"
            nodes.go.set()
            await nodes.runs_on("x", "b")
            assert await nodes.call(Heavy.add, 0) == 11

    run(main())


class SlowAudits(Database):
    reading = most = 0

    async def fence(self, owner):
        if owner.endswith(AUDITED):
            self.reading += 1
            self.most = max(self.most, self.reading)
            await asyncio.sleep(1.5)
            self.reading -= 1
        return await super().fence(owner)


@dataclass
class NoteState:
    text: str = ""


class Note(Durable[NoteState]):
    def write(self):
        self.state.text = "written"


def test_the_searches_for_lost_writes_do_not_pile_up_on_a_slow_database():
    async def main():
        database = SlowAudits()
        async with Simulation(seed=1, nodes=1, exports=[Note], start=False) as sim:
            sim.configure("n1", states=database)
            sim.restart("n1")
            await sim.up("n1")
            await sim.node("n1").entity(Note, "x").call(Note.write)
            await sim.run_for(20)
            assert database.most == 1

    simulate(main)


class Worker(Singleton):
    def take_over(self, state):
        self.done = state or 0

    def hand_over(self):
        return self.done

    def one(self):
        return 1

    async def work(self, seconds):
        other = await self.node.singleton(Name(Worker, "idle"))
        await asyncio.sleep(seconds)
        self.done += await other.call(Worker.one)
        return self.done


@pytest.mark.parametrize(("seconds", "warnings"), [(2, 0), (22, 1)])
def test_the_last_node_keeps_idle_objects_for_a_message_and_warns_if_it_is_long(caplog, seconds, warnings):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Worker]) as sim:
            ref = await sim.node("n1").singleton(Name(Worker, "x"))
            assert await ref.call(Worker.work, 0) == 1
            ref.cast(Worker.work, seconds)
            await sim.run_for(0.1)
            await sim.stop("n1")
            sim.restart("n1")
            await sim.up("n1")
            ref = await sim.node("n1").singleton(Name(Worker, "x"))
            assert await ref.call(Worker.work, 0) == 3

    simulate(main)
    assert caplog.text.count("between SIGTERM and SIGKILL") == warnings
