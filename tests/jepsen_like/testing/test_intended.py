"""What a program may do on purpose is only advice. These tests also pass on release 0.5.0."""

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


SHOWN = []


class Worker(quorate.Durable[Work]):
    def fill(self):
        self.state.items += [1, 2]
        self.state.rows[1] = 1

    def swap_list(self):
        self.batch, self.state.items = self.state.items, []

    def swap_table(self):
        self.batch, self.state.rows = self.state.rows, quorate.Table()

    def queue_list(self):
        batch, self.state.items = self.state.items, []
        self.queue = [batch]

    def work_off_queue(self):
        self.queue[0].reverse()

    def close(self):
        old, self.state = self.state, Work()
        old.items.reverse()
        return old.items

    def work_off(self):
        self.batch.pop(1)

    def set_default(self):
        self.state.limits = defaultdict(lambda: 5, ada=1)

    def show_new_state(self):
        self.state = new = Work()
        new.tries += 1
        SHOWN[:] = [new]


class Retries(quorate.Durable[Work]):
    def take_over(self, page):
        if page is not None:
            self.state.tries = 3

    async def turn_to(self, page):
        await self.checkpoint(page)

    def attempt(self):
        self.state.tries -= 1
        return self.state.tries


class Stock(quorate.Durable):
    def order(self):
        self.node.entity(Stock, "shelf").after_save(Stock.reserve)

    @quorate.raises(LookupError)
    def reserve(self):
        self.count_refusal(None)
        raise LookupError

    @quorate.on_refused
    def count_refusal(self, refused):
        self.state["refusals"] = self.state.get("refusals", 0) + 1

    def refusals(self):
        return self.state["refusals"]


@pytest.fixture
def box():
    with quorate.Sandbox(Tab, MergingTab, Slow, Worker, Retries, Stock) as box:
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
        "fill close",
        "set_default",
        "show_new_state",
    ],
)
def test_a_state_is_used_as_a_plain_object(box, steps):
    for step in steps.split():
        box.entity(Worker, 1).call(getattr(Worker, step))
    assert problems(box) == []


def test_take_over_resets_a_field_to_a_value_that_is_also_in_the_checkpoint(box):
    box.entity(Retries, 1).call(Retries.turn_to, 3)
    for _ in range(3):
        box.restart()
        assert box.entity(Retries, 1).call(Retries.attempt) == 2
    assert problems(box) == []


def test_a_class_without_a_model_counts_its_refusals(box):
    box.entity(Stock, "shop").call(Stock.order)
    assert problems(box) == []
    assert [box.entity(Stock, key).call(Stock.refusals) for key in ("shop", "shelf")] == [1, 1]
