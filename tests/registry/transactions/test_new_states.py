"""A new instance is no template: what the program takes from it behaves as in plain Python."""

import asyncio
from copy import deepcopy
from types import SimpleNamespace

import pytest

import quorate

from .support import Bench, Purse, Typed, numbered, on_bench


def directly(self):
    self.state = Purse()


def through_a_variable(self):
    self.state = new = Purse()
    new.cents = 0


resets = pytest.mark.parametrize("reset", [directly, through_a_variable])


@resets
@on_bench(Typed)
async def test_a_batch_from_a_new_state_keeps_its_items(bench, reset):
    batches = []

    def flush(self):
        reset(self)
        self.state.tags.append("a")
        self.state.rows[1] = [1]
        batches.extend([self.state.tags, self.state.rows])
        self.state.tags, self.state.rows = [], quorate.Table()

    await bench.do(flush)
    assert batches == [["a"], {1: [1]}]


@resets
@on_bench(Typed)
async def test_a_history_keeps_each_new_state_of_one_message(bench, reset):
    def play(self):
        self.history = []
        for cents in (1, 2, 3):
            reset(self)
            self.state.cents = cents
            self.history.append(("round", self.state))

    await bench.do(play)
    assert await bench.do(lambda self: [state.cents for _, state in self.history]) == [1, 2, 3]


@on_bench(Typed)
async def test_a_task_returns_the_new_state_of_its_block(bench):
    async def block(self):
        async with quorate.transaction():
            self.state = Purse()
            self.state.tags.append("a")
            return self.state

    async def reset(self):
        return (await asyncio.create_task(block(self))).tags

    assert await bench.do(reset, how="beside") == ["a"]


@resets
@on_bench(Typed)
async def test_helpers_of_a_new_state_can_write(bench, reset):
    def begin(self):
        reset(self)
        self.helper = SimpleNamespace(rows=self.state.rows, tag=self.state.tags.append)

    await bench.do(begin)
    await bench.do(lambda self: self.helper.rows.update({1: []}))
    await bench.do(lambda self: self.helper.tag("a"))
    assert await bench.stored() == {"tags": ["a"], "rows": {1: []}}


@on_bench(Typed)
async def test_an_index_of_a_new_table_leads_to_all_its_rows(bench):
    def begin(self):
        self.state.rows = quorate.Table({key: [] for key in range(100)})
        self.index = dict(self.state.rows)

    await bench.do(begin)
    await bench.do(lambda self: [row.append(1) for row in self.index.values()])
    assert await bench.stored() == {"rows": {key: [1] for key in range(100)}}


@on_bench(Typed)
async def test_a_shared_dict_of_templates_never_gets_the_state(bench):
    plans = {"pro": Purse(10)}

    def begin(self):
        self.state = plans["pro"]
        self.plans = plans

    other = Bench(bench.node, Typed, bench.database, bench.node.entity(Typed, "other"))
    await bench.do(begin)
    await bench.do(lambda self: self.state.tags.append("private"))
    await other.do(begin)
    assert await other.stored() == {"cents": 10} and plans == {"pro": Purse(10)}


@on_bench(Typed)
async def test_a_helper_that_is_made_for_a_new_state_follows_it(bench):
    def reset(self):
        self.state = Purse()
        self.helper = SimpleNamespace(purse=self.state)

    await bench.do(reset)
    await bench.do(lambda self: setattr(self.helper.purse, "cents", 5))
    assert await bench.stored() == {"cents": 5}


def test_a_sandbox_shows_a_write_of_a_later_helper_in_the_replacing_message():
    def keep(self):
        self.helper = SimpleNamespace(rows=self.state.rows)

    def reset(self):
        self.state.rows = quorate.Table()
        self.helper.rows[1] = []

    with quorate.Sandbox(Typed) as box:
        for method in (keep, reset):
            box.entity(Typed, "x").call(Typed.plain, numbered(method))
        assert ["is not saved" in text for text in box.problems()] == [True]


@on_bench(Typed)
async def test_a_template_that_has_kept_the_changes_of_one_object_gives_none_to_the_next(bench):
    empty = Purse()

    def begin(self):
        self.state = empty
        self.helper = SimpleNamespace(purse=self.state)
        self.state.tags.append("private")

    other = Bench(bench.node, Typed, bench.database, bench.node.entity(Typed, "other"))
    await bench.do(begin)
    await other.do(lambda self: setattr(self, "state", empty))
    assert await other.stored() == {} and empty == Purse(tags=["private"])


@on_bench(Typed)
async def test_a_helper_keeps_a_list_that_a_new_state_got_from_a_variable(bench):
    def begin(self):
        tags = []
        self.state = Purse(tags=tags)
        self.helper = SimpleNamespace(tags=tags)

    await bench.do(begin)
    await bench.do(lambda self: self.helper.tags.append("a"))
    assert await bench.stored() == {"tags": ["a"]}


def test_a_sandbox_shows_that_a_kept_instance_was_changed():
    empty = Purse()

    def begin(self):
        self.state = empty
        self.state.cents = 5

    with quorate.Sandbox(Typed) as box:
        box.entity(Typed, "x").call(Typed.plain, numbered(begin))
        assert ["assign copy.deepcopy(template)" in text for text in box.problems(advice=True)] == [True]


@on_bench(Typed)
async def test_a_copy_of_a_changed_template_has_the_changes_after_a_notice(bench, caplog):
    empty = Purse()

    def begin(self):
        self.state = empty
        self.state.tags.append("private")
        self.task = asyncio.create_task(asyncio.sleep(100))

    other = Bench(bench.node, Typed, bench.database, bench.node.entity(Typed, "other"))
    await bench.do(begin)
    await other.do(lambda self: setattr(self, "state", deepcopy(empty)))
    assert await other.stored() == {"tags": ["private"]} and "a later copy of it" in caplog.text
    await other.do(lambda self: setattr(self, "state", empty))
    assert await other.stored() == {}
