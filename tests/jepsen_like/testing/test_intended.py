"""What a program may do on purpose is only advice."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

import pytest

import quorate


class Tab(quorate.Singleton[int]):
    def take_over(self, state):
        self.cents = state or 0

    def hand_over(self):
        return self.cents

    def add(self):
        self.cents += 1
        return self.cents

    def fail(self):
        raise OSError("on purpose")

    async def close(self):
        await self.checkpoint(self.cents)
        raise quorate.Exit("normal", reply=None)

    def discard(self):
        raise quorate.Exit("normal", reply=None)


class MergingTab(Tab):
    def reconcile(self, parked):
        self.cents = max(self.cents, parked.state)

    async def fail(self):
        await quorate.current_node().entity(Slow, 1).within(1).call(Slow.wait)


class Slow(quorate.Singleton[None]):
    async def wait(self):
        await asyncio.sleep(2)


@dataclass
class Work:
    tries: int = 0
    items: list[int] = field(default_factory=list)
    rows: quorate.Table[int, int] = field(default_factory=quorate.Table)
    limits: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))


class Worker(quorate.Durable[Work]):
    def fill(self):
        self.state.items += [1, 2]
        self.state.rows[1] = 1

    def swap_list(self):
        self.batch, self.state.items = list(self.state.items), []

    def swap_table(self):
        self.batch, self.state.rows = dict(self.state.rows), quorate.Table()

    def queue_list(self):
        batch, self.state.items = self.state.items, []
        self.queue = [list(batch)]

    def drain(self):
        batch, self.state.items = self.state.items, []
        while batch:
            batch.pop()

    def work_off_queue(self):
        self.queue[0].reverse()

    def work_off(self):
        self.batch.pop(1)

    def set_default(self):
        self.state.limits = defaultdict(lambda: 5, ada=1)


@pytest.fixture
def box():
    with quorate.Sandbox(Tab, MergingTab, Slow, Worker) as box:
        yield box


def problems(box):
    box.advance(5)
    return box.problems()


@pytest.mark.parametrize("kind", [Tab, MergingTab])
def test_a_method_fails(box, kind):
    box.entity(kind, 1).call(kind.add)
    with pytest.raises(quorate.CallError):
        box.entity(kind, 1).call(kind.fail)
    assert problems(box) == []


def test_an_object_exits_with_nothing_to_save(box):
    box.entity(Tab, 1).call(Tab.discard)
    assert problems(box) == []


def test_an_object_exits_after_a_checkpoint(box):
    tab = box.entity(Tab, 1)
    tab.call(Tab.add)
    tab.call(Tab.close)
    assert problems(box) == [] and tab.call(Tab.add) == 2


@pytest.mark.parametrize(
    "steps",
    [
        "fill swap_list work_off",
        "fill swap_table work_off",
        "fill queue_list work_off_queue",
        "fill drain",
        "set_default",
    ],
)
def test_a_state_is_used_as_a_plain_object(box, steps):
    for step in steps.split():
        box.entity(Worker, 1).call(getattr(Worker, step))
    assert problems(box) == []
