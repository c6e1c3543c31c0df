"""An assigned instance keeps the changes of its message, and a later assignment starts from its former values."""

import asyncio
import gc
import sys
from copy import deepcopy
from dataclasses import dataclass, field, replace

import pytest

import quorate
from tests.registry.models.support import Stored

from .support import Purse, Typed, on_bench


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
    for _ in range(3):
        stored = assigned(template, CHANGES[change])
        assert stored.loaded() == expected
        assert ["deepcopy" in text and text.endswith("[notice]") for text in stored.warnings] == [True]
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
