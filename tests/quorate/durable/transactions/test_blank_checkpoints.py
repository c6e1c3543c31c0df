"""A `Singleton` becomes a `Durable`, and the copy of its checkpoint changes nothing."""

from dataclasses import dataclass, field

import pytest

import quorate

from .support import Scripted, on_bench


@dataclass
class Stock:
    sold: int = 0
    left: int = 10
    tags: list[str] = field(default_factory=list)


class Converts(Scripted, quorate.Durable[Stock]):
    def take_over(self, state):
        self.busy, self.client = False, None
        if isinstance(state, Stock):
            self.state = state
        elif isinstance(state, dict):
            self.state = Stock(**state)
        elif state is not None:
            setattr(self.state, "left" if state else "sold", state)

    def sell(self) -> Stock:
        self.state.sold += 1
        self.state.left -= 1
        return self.state

    def read(self):
        return self.state.sold, self.state.left


class Assigns(Converts):
    def take_over(self, state):
        self.left = 10 if state is None else state["left"]


class Updates(Converts):
    def __init__(self):
        self.counts = {}

    def take_over(self, state):
        self.counts.update(state or {})


async def inherit(bench, checkpoint):
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, checkpoint))
    await bench.ref.call(bench.kind.stop)
    await bench.ref.call(bench.kind.read)


@pytest.mark.parametrize(
    ("kind", "checkpoint"),
    [
        *[(Converts, one) for one in (0, 10, {}, {"left": 10, "tags": []}, Stock())],
    ],
)
@on_bench()
async def test_it_counts_as_copied(bench, kind, checkpoint):
    await inherit(bench, checkpoint)
    await bench.ref.call(kind.sell)
    assert await bench.stored() == ((1, 9) if kind is Converts else {"sold": 1})


@on_bench(Converts)
async def test_a_kept_reply_may_be_stored_before_the_first_change(bench):
    await inherit(bench, 0)
    await bench.do(lambda self: None, key="first")
    await bench.stored()
    await bench.ref.call(Converts.sell)
    assert await bench.stored() == (1, 9)


@pytest.mark.parametrize("kind", [Assigns, Updates])
@on_bench()
async def test_one_that_stays_in_an_attribute_is_not_dropped(bench, kind):
    await inherit(bench, {"left": 0})
    await bench.ref.call(kind.sell)
    await bench.stored()
    assert await bench.do(lambda self: getattr(self, "counts", vars(self))["left"]) == 0


class Remembers:
    def take_over(self, state):
        self.phase = "new" if state is None else "resumed"


class RemembersWithModel(Remembers, Converts): ...


@pytest.mark.parametrize("kind", [RemembersWithModel])
@on_bench()
async def test_it_is_not_copied_if_take_over_does_not_use_the_state(bench, kind):
    await inherit(bench, 0)
    await bench.ref.call(kind.sell)
    await bench.stored()
    assert await bench.do(lambda self: self.phase) == "resumed"
