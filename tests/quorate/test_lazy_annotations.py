"""A name under `TYPE_CHECKING` needs no quotes."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Generic, TypeVar

import quorate

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime


@dataclass
class Total:
    n: int = 0


@dataclass
class Batch:
    numbers: Sequence[int]


class Sum(quorate.Durable[Total], name="sum"):
    def add(self, numbers: Sequence[int]) -> int:
        self.state.n += sum(numbers)
        return self.state.n

    def spread(self, batch: Batch) -> None:
        self.set_reminder(self.add, batch.numbers, after_s=1)
        self.node.entity(Sum, "b").after_save(Sum.add, batch.numbers)


def test_messages_may_have_names_that_only_a_type_checker_knows():
    with quorate.Sandbox(Sum) as box:
        box.entity(Sum, "a").call(Sum.spread, Batch([1, 2]))
        box.advance(5)
        assert [box.entity(Sum, key).once("k").call(Sum.add, [1]) for key in "ab"] == [4, 4]


def test_declarations_may_have_names_that_only_a_type_checker_knows():
    class Made(quorate.Singleton[None]):
        def __init__(self, hosts: Sequence[str]) -> None: ...

    async def report(at: datetime) -> None: ...

    async def scenario(hosts: Sequence[str]) -> None: ...

    quorate.cron("* * * * *")(report)
    quorate.factory(Made, [])
    quorate.sim_test(scenario)


def test_a_model_may_have_a_base_whose_annotations_were_never_read():
    """The first read of a class's annotations adds to its `__dict__`."""
    Item = TypeVar("Item")

    class Described:
        def describe(self):
            return f"{self.item} in a box"

    @dataclass
    class Box(Described, Generic[Item]):
        item: Item | None = None

    class Shelf(quorate.Durable[Box[int]], name="shelf"):
        def put(self, item: int) -> str:
            self.state.item = item
            return self.state.describe()

    with quorate.Sandbox(Shelf) as box:
        assert box.entity(Shelf, "top").call(Shelf.put, 3) == "3 in a box"
