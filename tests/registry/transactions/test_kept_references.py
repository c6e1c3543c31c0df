"""Helpers, batches and templates that outlast a message: a write is saved, or its message fails."""

import asyncio
import sys
from copy import copy, deepcopy
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

import quorate
from tests.registry.models.support import Stored

from .support import Bench, Purse, Typed, numbered, on_bench


@dataclass(frozen=True, slots=True)
class Slotted:
    rows: object

    def get(self):
        return self.rows


HELPERS = {
    "attribute": (lambda rows: SimpleNamespace(rows=rows), lambda one: one.rows),
    "slot": (Slotted, Slotted.get),
    "nested": (lambda rows: {"all": (Slotted(rows),)}, lambda one: one["all"][0].rows),
    "closure": (lambda rows: lambda: rows, lambda one: one()),
    "method": (lambda rows: Slotted(rows).get, lambda one: one()),
}


@pytest.fixture(autouse=True, params=["counted", "all held"])
def reference_counts(request, monkeypatch):
    if request.param == "all held":
        monkeypatch.setattr(sys, "getrefcount", lambda _: sys.maxsize)


class Helped(Typed):
    def take_over(self, state):
        self.helpers = {name: make(self.state.rows) for name, (make, _) in HELPERS.items()}


def swap(self):
    batch, self.state.rows = self.state.rows, quorate.Table()
    return batch


def other(bench, key):
    return Bench(bench.node, Typed, bench.database, bench.node.entity(Typed, key))


@pytest.mark.parametrize("helper", HELPERS)
@on_bench(Helped)
async def test_a_helper_follows_its_table_while_a_variable_keeps_the_batch(bench, helper):
    _, rows_of = HELPERS[helper]

    async def flush(self):
        async with quorate.transaction():
            batch = swap(self)
        return list(batch)

    for key in range(3):
        assert await bench.do(flush, how="beside") == ([key - 1] if key else [])
        await bench.do(lambda self, key: rows_of(self.helpers[helper]).update({key: []}), key)
    assert await bench.stored() == {"rows": {2: []}}


def test_a_sandbox_shows_a_removal_by_a_helper_in_the_replacing_message():
    def reset(self):
        swap(self)
        self.helpers["slot"].rows.clear()

    with quorate.Sandbox(Helped) as box:
        box.entity(Helped, "x").call(Helped.plain, numbered(reset))
        assert ["is not saved" in text for text in box.problems()] == [True]


@on_bench(Typed)
async def test_each_write_through_a_reference_that_cannot_follow_fails(bench):
    def order(self):
        self.state.cents += 1
        self.put(1, [])

    await bench.do(lambda self: setattr(self, "put", self.state.rows.setdefault))
    await bench.do(swap)
    for _ in range(2):
        with pytest.raises(quorate.RemoteError, match="Read it from self"):
            await bench.do(order)
    assert await bench.stored() == {}


@pytest.mark.parametrize("way", ["attribute", "queue", "blocks", "task"])
@on_bench(Typed)
async def test_a_batch_may_be_changed_while_it_is_worked_off(bench, way):
    def work(batch):
        batch[1].append(2)
        return batch[1]

    async def in_blocks(self):
        async with quorate.transaction():
            batch = swap(self)
        async with quorate.transaction():
            return work(batch)

    async def in_task(batch):
        await asyncio.sleep(1)
        work(batch)
        return batch

    await bench.do(lambda self: self.state.rows.update({1: [1]}))
    if way == "attribute":
        await bench.do(lambda self: setattr(self, "batch", swap(self)))
        found = await bench.do(lambda self: work(self.batch))
    elif way == "queue":
        await bench.do(lambda self: setattr(self, "queue", []))
        await bench.do(lambda self: self.queue.append(swap(self)))
        found = await bench.do(lambda self: work(self.queue[0]))
    elif way == "blocks":
        found = await bench.do(in_blocks, how="beside")
    else:
        await bench.do(lambda self: setattr(self, "task", asyncio.create_task(in_task(swap(self)))))
        found = (await bench.do(lambda self: self.task))[1]
    assert found == [1, 2] and await bench.stored() == {}


@on_bench(Typed)
async def test_a_batch_that_was_swapped_into_an_attribute_takes_further_rows(bench):
    for key in range(3):
        await bench.do(lambda self: setattr(self, "batch", swap(self)))
        await bench.do(lambda self, key: self.batch.update({key: []}), key)
        assert await bench.do(lambda self: list(self.batch)) == [key]
    assert await bench.stored() == {}


@on_bench(Typed)
async def test_an_attribute_that_had_the_table_before_its_replacement_is_no_batch(bench):
    await bench.do(lambda self: setattr(self, "rows", self.state.rows))
    await bench.do(swap)
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await bench.do(lambda self: self.rows.update({1: []}))


@on_bench(Typed)
async def test_messages_that_overlap_share_nothing_through_a_template(bench):
    trial = Purse(10, rows=quorate.Table({0: []}))
    order = []

    async def begin(self, key):
        order.append(key)
        self.state = trial
        self.state.cents += 5
        self.state.tags.append(key)
        await asyncio.sleep(1)
        self.state.rows[0].append(1)

    await asyncio.gather(*(other(bench, key).do(begin, key) for key in "abc"))
    for key in "abc":
        assert await other(bench, key).stored() == {"cents": 15, "tags": [key], "rows": {0: [1]}}
    assert trial == Purse(15, order[:1], quorate.Table({0: [1]}))


@on_bench(Typed)
async def test_a_write_to_a_template_that_was_copied_immediately_fails(bench):
    trial = Purse(10)

    def begin(self):
        self.state = trial
        trial.tags.append("lost")

    await bench.do(lambda self: setattr(self, "state", trial))
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await other(bench, "y").do(begin)
    assert trial == Purse(10)


def test_a_pydantic_template_is_assigned_with_its_former_lists_and_unset_fields():
    class Basket(BaseModel):
        owner: str = ""
        items: list[str] = []

    empty = Basket()
    for owner in "ab":
        stored = Stored(Basket)
        with stored.message():
            stored.state.replace(empty)
            stored.state.instance().owner = owner
        with stored.message() as state:
            state.items.append(owner)
        assert stored.loaded() == Basket(owner=owner, items=[owner])
        assert empty == Basket(owner="a") and empty.model_fields_set == {"owner"}
    with stored.message():
        stored.state.replace(empty)
    assert stored.loaded() == Basket() and not stored.loaded().model_fields_set


@pytest.mark.parametrize("wrapped", [False, True])
@pytest.mark.parametrize("constant", [dict, quorate.Table])
@on_bench(Typed)
async def test_the_rows_of_an_assigned_constant_are_copied(bench, constant, wrapped, caplog):
    def reset(self):
        if wrapped:
            self.state.rows = quorate.Table(start)
        else:
            self.state.rows = self.start = start

    start = constant({0: []})
    for key in "abab":
        await other(bench, key).do(reset)
        await other(bench, key).do(lambda self: self.state.rows[0].append(1))
    assert await other(bench, "b").stored() == {"rows": {0: [1]}} and start == {0: []}
    assert "is dropped" not in caplog.text


@on_bench(Typed)
async def test_what_a_block_has_read_from_a_new_state_stays_usable(bench):
    async def reset(self):
        async with quorate.transaction():
            self.state = Purse()
            state, self.tags = self.state, self.state.tags
            state.cents = 5
        return state.cents

    assert await bench.do(reset, how="beside") == 5
    await bench.do(lambda self: self.tags.append("a"))
    assert await bench.stored() == {"cents": 5, "tags": ["a"]}


@on_bench(Typed)
async def test_a_helper_of_a_message_keeps_its_batch_and_cannot_add_to_it(bench):
    def flush(self):
        self.state.rows[1] = []
        self.helper = Slotted(self.state.rows)

    await bench.do(flush)
    await bench.do(swap)
    await bench.do(lambda self: self.helper.rows[1].append(2))
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await bench.do(lambda self: self.helper.rows.update({2: []}))
    await bench.do(lambda self: self.state.rows.update(self.helper.rows))
    assert await bench.stored() == {"rows": {1: [2]}}


@on_bench(Typed)
async def test_a_helper_of_the_replacing_message_cannot_add_a_row_later(bench):
    await bench.do(lambda self: setattr(self, "helper", Slotted(swap(self))))
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await bench.do(lambda self: self.helper.rows.update({2: []}))


@on_bench(Typed)
async def test_a_new_state_keeps_its_changes_in_a_history(bench):
    def begin(self):
        self.state = new = Purse()
        new.cents = 5
        self.history = [new]

    await bench.do(begin)
    await bench.do(lambda self: setattr(self, "state", Purse()))
    await bench.do(lambda self: setattr(self, "state", self.history.pop()))
    assert await bench.stored() == {"cents": 5}


@pytest.mark.parametrize("how", ["awaited", "beside"])
@pytest.mark.parametrize("shallow", [False, True])
@on_bench(Typed)
async def test_a_template_in_a_helper_keeps_one_change_through_a_variable(bench, shallow, how):
    settings = SimpleNamespace(empty=Purse())

    async def begin(self):
        self.settings = settings
        async with quorate.transaction():
            self.state = new = copy(settings.empty) if shallow else settings.empty
            new.tags.append("a")
        return list(new.tags)

    assert await bench.do(begin, how=how) == ["a"]
    assert await bench.stored() == {"tags": ["a"]}
    await bench.do(lambda self: setattr(self, "state", settings.empty))
    await other(bench, "y").do(lambda self: setattr(self, "state", settings.empty))
    assert await bench.stored() == {"tags": ["a"]}
    assert await other(bench, "y").stored() == {} and settings.empty == Purse(tags=["a"])


@pytest.mark.parametrize("replaced", ["field", "row", "state"])
def test_a_later_change_of_a_replaced_list_gives_advice(replaced):
    stored = Stored(Purse)
    with stored.message() as state:
        kept = state.rows.setdefault(1, []) if replaced == "row" else state.tags
    del state
    with stored.message():
        if replaced == "state":
            stored.state.replace(Purse())
        else:
            stored.state.instance().tags = []
            stored.state.instance().rows[1] = []
    assert not stored.warnings
    with stored.message():
        kept.append(1)
    (advice,) = [text for text in stored.warnings if text.endswith("[advice]")]
    assert "that change is not saved" in advice


class KeepsState(Typed):
    def take_over(self, state):
        self.helper = SimpleNamespace(purse=self.state)


ROW_WRITES = {
    "put": lambda rows: rows.update({2: []}),
    "delete": lambda rows: rows.pop(1),
    "clear": lambda rows: rows.clear(),
    "edit": lambda rows: rows[1].append(2),
}


@pytest.mark.parametrize("write", ROW_WRITES)
@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("kind", [dict, quorate.Table])
@on_bench(Helped)
async def test_a_write_of_a_helper_fails_the_message_that_has_replaced_its_table(bench, write, commits, kind):
    async def rebuild(self):
        self.state.rows = kind({1: [1]})
        if commits:
            await quorate.commit()
        ROW_WRITES[write](self.helpers["slot"].rows)

    await bench.do(lambda self: self.state.rows.update({1: [1]}))
    with pytest.raises(quorate.RemoteError, match="take_over has kept"):
        await bench.do(rebuild)
    await bench.do(lambda self: self.helpers["slot"].rows.update({3: []}))
    assert await bench.stored() == {"rows": {1: [1], 3: []}}


@pytest.mark.parametrize(
    "write",
    [
        lambda purse: setattr(purse, "cents", 1),
        lambda purse: purse.tags.append("b"),
        lambda purse: purse.tags.remove("a"),
        lambda purse: purse.rows.update({1: []}),
    ],
)
@on_bench(KeepsState)
async def test_a_write_of_a_helper_fails_the_message_that_has_replaced_its_state(bench, write):
    def rebuild(self):
        self.state = deepcopy(self.state)
        write(self.helper.purse)

    await bench.do(lambda self: self.state.tags.append("a"))
    with pytest.raises(quorate.RemoteError, match="take_over has kept"):
        await bench.do(rebuild)
    assert await bench.stored() == {"tags": ["a"]}


@on_bench(Helped)
async def test_a_batch_of_a_kept_table_is_drained_and_partly_put_back(bench):
    def flush(self):
        batch = swap(self)
        batch.pop(1)
        batch[2].append(2)
        self.state.rows[2] = batch[2]
        batch.clear()

    await bench.do(lambda self: self.state.rows.update({1: [], 2: [], 3: []}))
    await bench.do(flush)
    assert await bench.stored() == {"rows": {2: [2]}}


@on_bench(KeepsState)
async def test_a_kept_state_is_drained_after_its_replacement(bench):
    def flush(self):
        self.state.tags.append("a")
        self.state.rows[1] = [1]
        batch, self.state = self.state, Purse(5)
        return [batch.tags.pop(), batch.rows.pop(1)]

    assert await bench.do(flush) == ["a", [1]]
    assert await bench.stored() == {"cents": 5}


def test_a_sandbox_shows_that_a_helper_has_left_its_rows_behind():
    def flush(self):
        self.state.rows[1] = []
        self.helpers["attribute"].rows = swap(self)

    with quorate.Sandbox(Helped) as box:
        box.entity(Helped, "x").call(Helped.plain, numbered(flush))
        assert ["give it a copy" in text for text in box.problems()] == [True]


def test_a_write_to_a_kept_table_in_the_replacing_message_is_reported():
    kept = []

    class Swapper(quorate.Durable[Purse]):
        def keep(self):
            kept.append(self.state.rows)

        def swap_and_fill(self):
            self.state.rows = quorate.Table()
            kept.pop()[1] = []

    with quorate.Sandbox(Swapper) as box:
        box.entity(Swapper, 1).call(Swapper.keep)
        box.entity(Swapper, 1).call(Swapper.swap_and_fill)
        assert "copy it first" in box.problems()[0]
