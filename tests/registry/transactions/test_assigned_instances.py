"""An assigned instance keeps the changes of its message, and only another object starts from its former values."""

import asyncio
import gc
import sys
from copy import deepcopy
from dataclasses import dataclass, field, replace

import pytest

import quorate
from tests.registry.models.support import Stored

from .support import Purse, Typed, numbered, on_bench


@dataclass(slots=True)
class Cart:
    cents: int = 0
    items: list[list[int]] = field(default_factory=list)
    rows: quorate.Table[int, list[int]] = field(default_factory=quorate.Table)


@pytest.fixture(params=["counted", "all held"])
def reference_counts(request, monkeypatch):
    if request.param == "all held":
        monkeypatch.setattr(sys, "getrefcount", lambda _: sys.maxsize)


def assigned(cart, change=lambda _: None, stored=None):
    stored = stored or Stored(Cart)
    with stored.message():
        stored.state.replace(cart)
        change(stored.state.instance())
    return stored


def full():
    return Cart(10, [[1], [2]], quorate.Table({0: [0]}))


CHANGES = {
    "field": lambda cart: setattr(cart, "cents", cart.cents + 5),
    "new list": lambda cart: setattr(cart, "items", [*cart.items, [3]]),
    "append": lambda cart: cart.items.append([3]),
    "order": lambda cart: cart.items.reverse(),
    "row": lambda cart: cart.rows[0].append(3),
    "new row": lambda cart: cart.rows.update({len(cart.rows): []}),
}


@pytest.mark.parametrize("how", ["awaited", "beside"])
@on_bench(Typed)
async def test_a_queue_gets_an_assigned_instance_with_its_changes(bench, how, reference_counts):
    queue = asyncio.Queue()

    async def begin(self):
        async with quorate.transaction():
            self.state = new = Purse()
            new.tags.append("a")
            queue.put_nowait(new)

    await bench.do(begin, how=how)
    await bench.do(lambda self: self.state.tags.append("b"))
    assert await bench.stored() == {"tags": ["a", "b"]}
    assert queue.get_nowait() == Purse(tags=["a"])


@pytest.mark.parametrize("change", CHANGES)
def test_each_assignment_starts_from_the_former_values_after_the_others_have_stopped(
    change, reference_counts
):
    template, expected = full(), full()
    CHANGES[change](expected)
    for mark in ("[advice]", "[notice]", "[notice]"):
        stored = assigned(template, CHANGES[change])
        assert stored.loaded() == expected
        assert ["deepcopy" in text and text.endswith(mark) for text in stored.warnings] == [True]
        with stored.message():
            stored.state.instance().items[-1].append(9)
        del stored
        gc.collect()
    assert assigned(template).loaded() == full() and template == expected


def test_a_shallow_copy_starts_from_the_former_values_of_what_it_shares(reference_counts):
    template = full()
    for _ in range(3):
        assert assigned(replace(template), CHANGES["append"]).loaded().items == [[1], [2], [3]]


@pytest.mark.parametrize("change", ["append", "new list"])
@pytest.mark.parametrize("edit", [lambda items: items.append([4]), lambda items: items[-1].append(4)])
def test_an_instance_with_changes_of_a_message_and_of_the_program_is_refused(change, edit, reference_counts):
    assigned(template := full(), CHANGES[change])
    edit(template.items)
    with pytest.raises(quorate.EncodeError, match="deepcopy"):
        assigned(template)
    assert assigned(deepcopy(template)).loaded() == template


def test_the_program_may_undo_the_changes_and_change_other_parts(reference_counts):
    assigned(template := Cart(), CHANGES["append"])
    template.cents = 7
    assert assigned(template).loaded() == Cart(7)
    template.items.clear()
    assert assigned(template).loaded() == Cart(7)


def test_an_unchanged_instance_is_assigned_as_the_program_has_left_it(reference_counts):
    template = Cart()
    assert not assigned(template).warnings
    template.items.append([1])
    assert assigned(template).loaded() == Cart(items=[[1]])


@pytest.mark.parametrize("change", CHANGES)
def test_former_values_do_not_pile_up(change):
    stored, mark = Stored(Cart), int("123456789")
    for _ in range(300):
        assigned(Cart(mark, [[mark], []], quorate.Table({0: [mark]})), CHANGES[change], stored)
    assert sys.getrefcount(mark) < 100


@pytest.mark.parametrize("again", [lambda cart: cart, replace])
@pytest.mark.parametrize("first", CHANGES)
@pytest.mark.parametrize("second", ["append", "row"])
def test_an_object_gets_its_own_changes_and_no_other_does(first, second, again, reference_counts):
    template, expected = full(), full()
    stored = assigned(template, CHANGES[first])
    CHANGES[first](expected)

    def change(cart):
        CHANGES[second](cart)
        assert assigned(template).loaded() == full()

    for _ in range(2):
        stored.warnings.clear()
        CHANGES[second](expected)
        assert assigned(again(template), change, stored).loaded() == expected == template
        assert ["deepcopy" in text for text in stored.warnings] == [True]
        assert assigned(template).loaded() == full()


def test_an_object_may_change_its_instance_while_another_uses_a_copy():
    stored = assigned(template := Cart(), CHANGES["append"])
    other = assigned(template, lambda _: assigned(template, CHANGES["append"], stored))
    assert other.loaded() == Cart() and stored.loaded() == template == Cart(items=[[3], [3]])


@pytest.mark.parametrize("change", CHANGES)
def test_a_failed_message_leaves_nothing_in_an_instance_that_it_has_assigned_again(change):
    stored = assigned(template := full())
    with pytest.raises(ZeroDivisionError):
        assigned(template, lambda cart: (CHANGES[change](cart), 1 / 0), stored)
    with pytest.raises(quorate.EncodeError, match="Read it from self"), stored.message():
        template.items.clear()
    assert assigned(template, stored=stored).loaded() == full()


def test_a_message_may_edit_an_instance_and_assign_it_again():
    stored = assigned(template := Cart(), CHANGES["append"])
    with stored.message():
        template.items.append([4])
        stored.state.replace(template)
    assert stored.loaded() == Cart(items=[[3], [4]])
    with pytest.raises(quorate.EncodeError, match="deepcopy"):
        assigned(template)


def test_an_object_is_the_same_after_a_restart_and_another_in_a_new_sandbox():
    trial = Purse(10)

    def begin(self):
        self.state = trial
        self.state.cents += 5
        return self.state.cents

    for expected in ([15, 20], [15]):
        with quorate.Sandbox(Typed) as box:
            for cents in expected:
                assert box.entity(Typed, "x").call(Typed.plain, numbered(begin)) == cents
                assert ["deepcopy" in text for text in box.problems(advice=True)] == [True]
                box.restart()


@on_bench(Typed)
async def test_an_edit_of_an_assigned_list_between_messages_stays_in_that_list(bench, caplog):
    tags = ["a"]
    await bench.do(lambda self: setattr(self, "state", Purse(tags=tags)))
    tags.append("b")
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await bench.do(lambda _: tags.append("stray"))
    assert tags == ["a", "b"] and "is not saved" in caplog.text
    assert await bench.stored() == {"tags": ["a"]}
