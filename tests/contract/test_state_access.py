"""What a class finds in `self.state` and `self.node`."""

import dataclasses
from typing import Any

import quorate

from .stage import FIRST, SECOND, on_stage


@dataclasses.dataclass
class Rows:
    rows: quorate.Table[Any, int]


class Shelf(quorate.Durable[Rows]):
    def __init__(self, world):
        self.born_on = self.node.name

    def edit(self, added, removed):
        for key in added:
            self.state.rows[key] = 0
        for key in removed:
            del self.state.rows[key]
        return list(self.state.rows)

    def where(self):
        return self.born_on, self.node.name, isinstance(self.node, quorate.Node)


@on_stage(Shelf)
async def test_rows_are_in_the_order_of_their_keys_before_and_after_a_crash(stage):
    await stage.tell("edit", ["b", 10, ("x", 10), None, 2, "ab", 7], [])
    ordered = [-1, 2, 2.5, 10, "ab", "b", ("x", 9), ("x", 10), None]
    assert await stage.ask("edit", [("x", 9), 2.5, -1, 2], [7]) == stage.all_are(ordered)
    stage.sim.kill(FIRST)
    await stage.until_on(SECOND)
    assert await stage.ask("edit", [], []) == stage.all_are(ordered)


@on_stage(Shelf)
async def test_an_object_knows_its_node_from_its_start(stage):
    first = stage.sim.full(FIRST)
    assert await stage.ask("where") == stage.all_are((first, first, True))


class Assigns(quorate.Singleton):
    def __init__(self, world):
        self.node = "mine"

    def where(self):
        return self.node


@dataclasses.dataclass
class HasAField(Assigns):
    node: object
    after: int = 0

    def __post_init__(self):
        self.node = "mine"


class Mixin:
    node = "mine"


class Inherits(Assigns, Mixin):
    def __init__(self, world):
        pass


@on_stage(Assigns, HasAField, Inherits)
async def test_a_class_keeps_its_own_node(stage):
    assert await stage.ask("where") == stage.all_are("mine")
    assert dataclasses.fields(HasAField)[0].default is dataclasses.MISSING
