"""What a class finds in `self.state` and `self.node`, and what it is told when it misuses them."""

import asyncio
import dataclasses

import pytest

import quorate

from .stage import FIRST, SECOND, on_stage


def append(state):
    state["items"].append(2)
    return len(state["items"])


def change_a_row_then_read_many(state):
    state["rows"][3].append(2)
    return sum(map(len, state["rows"].values()))


def change_each_row(state):
    for row in list(state["rows"].values()):
        row.clear()


def assign_again(state):
    items = state["items"]
    items.append(2)
    state["items"] = items


def assign_all_rows_later(state):
    rows = dict(state["rows"])
    for row in rows.values():
        row.append(2)
    state["rows"] = rows


def assign_elsewhere(state):
    items = state["items"]
    items.append(2)
    state["rows"]["new"] = items


LOST = {
    "value": (append, "['items']"),
    "row": (change_a_row_then_read_many, "['rows'][3]"),
    "rows": (change_each_row, "['rows']["),
    "get": (lambda state: state.get("new", []).append(2), "['new']"),
    "setdefault": (lambda state: state["rows"].setdefault("k", []).append(2), "['rows']['k']"),
    "unstorable": (lambda state: state["items"].append(object()), "['items']"),
}
FINE = {
    "again": assign_again,
    "later": assign_all_rows_later,
    "elsewhere": assign_elsewhere,
    "popped": lambda state: state["rows"].pop(3).append(2),
    "copied": lambda state: list(state["items"]).append(2),
    "read": lambda state: sum(map(len, state["rows"].values())),
}


class Shelf(quorate.Durable):
    def __init__(self, world):
        self.born_on = self.node.name

    def fill(self):
        self.state["rows"] = {n: [1] for n in range(50)}
        self.state["items"] = [1]

    def do(self, how):
        (FINE.get(how) or LOST[how][0])(self.state)

    def in_a_task(self, assigns):
        async def work():
            await asyncio.sleep(0.1)
            if assigns:
                items = self.state["items"]
                items.append(2)
                await asyncio.sleep(3)
                self.state["items"] = items
            else:
                self.state["items"].append(2)

        self.task = asyncio.create_task(work())

    def edit(self, added, removed):
        for key in added:
            self.state["rows"][key] = 0
        for key in removed:
            del self.state["rows"][key]
        return list(self.state["rows"])

    def everything(self):
        return dict(self.state)

    def count(self):
        try:
            self.state["n"] += 1
        except TypeError as error:
            return str(error)

    def where(self):
        return self.born_on, self.node.name, isinstance(self.node, quorate.Node)


FULL = {"items": [1], "rows": {n: [1] for n in range(50)}}


def warnings(caplog):
    found = [text for text in caplog.messages if "is not saved" in text]
    caplog.clear()
    return found


@pytest.mark.parametrize("how", LOST)
@on_stage(Shelf, modelled=False)
async def test_a_change_of_a_copy_is_reported_once_and_not_saved(stage, how, caplog):
    await stage.tell("fill")
    await stage.tell("do", how)
    await stage.tell("do", how)
    assert [f"self.state{LOST[how][1]}" in text for text in warnings(caplog)] == [True] * 3
    for state in (await stage.ask("everything")).values():
        assert state["rows"].pop("k", []) == [] and state == FULL


@on_stage(Shelf, modelled=False)
async def test_a_copy_that_is_assigned_or_unchanged_is_not_reported(stage, caplog):
    for how in FINE:
        await stage.tell("fill")
        await stage.tell("do", how)
        assert (how, warnings(caplog)) == (how, [])


@on_stage(Shelf, modelled=False)
async def test_a_task_is_reported_only_if_it_drops_its_changed_copy(stage, caplog):
    await stage.tell("fill")
    for assigns, reports in ((True, 0), (False, 3)):
        await stage.tell("in_a_task", assigns)
        await stage.sim.run_for(5)
        assert len(warnings(caplog)) == reports


@on_stage(Shelf, modelled=False)
async def test_rows_are_in_the_order_of_their_keys_before_and_after_a_crash(stage):
    await stage.tell("edit", ["b", 10, ("x", 10), None, 2, "ab", 7], [])
    ordered = [-1, 2, 2.5, 10, "ab", "b", ("x", 9), ("x", 10), None]
    assert await stage.ask("edit", [("x", 9), 2.5, -1, 2], [7]) == stage.all_are(ordered)
    stage.sim.kill(FIRST)
    await stage.until_on(SECOND)
    assert await stage.ask("edit", [], []) == stage.all_are(ordered)


@on_stage(Shelf, modelled=False)
async def test_counting_from_a_missing_name_says_what_to_do(stage):
    told = "state['n'] has no value yet: assign one first, or read it with state.get('n', default)"
    assert await stage.ask("count") == stage.all_are(told)


@on_stage(Shelf, modelled=False)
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
