"""Declared types work alike from every node, also from one that exports nothing. A call that works only locally warns."""

import asyncio
import enum
from collections.abc import AsyncIterator
from dataclasses import dataclass
from fractions import Fraction
from typing import TYPE_CHECKING

import pydantic
import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.models import Nothing

if TYPE_CHECKING:
    from http import HTTPStatus


class Size(enum.Enum):
    LARGE = 1


class Item(pydantic.BaseModel):
    size: Size = Size.LARGE


@dataclass
class Receipt:
    items: list[Item]


class SoldOut(Exception):
    def __init__(self, item):
        super().__init__("sold out")
        self.item = item


class Methods:
    last = None

    def buy(self, item: Item, status: "HTTPStatus | None" = None) -> Receipt:
        self.last = item
        return Receipt([item])

    def last_size(self):
        return self.last.size.name

    async def watch(self, item: Item) -> AsyncIterator[Receipt]:
        for _ in range(2):
            yield Receipt([item])

    @quorate.raises(SoldOut)
    async def refuse(self, item: Item, other=None):
        if other is not None:
            await other.call(Methods.refuse, item)
        raise SoldOut(item)

    def take(self, anything):
        return type(anything).__name__

    def give(self):
        return Fraction(1, 3)

    def empty(self, items):
        items.clear()

    async def empty_slowly(self, items):
        await asyncio.sleep(0.01)
        items.clear()


class Till(Methods, quorate.GenServer):
    pass


class Cart(Methods, quorate.Singleton):
    pass


class Shelf(Cart):
    partitioned = True


class Giver(quorate.GenServer):
    def __init__(self, ref):
        self.ref = ref

    def get(self):
        return self.ref


async def wrap(item: Item) -> Receipt:
    return Receipt([item])


async def ref_of(node, sort):
    if sort == "entity":
        return node.entity(Cart, "ada")
    if sort in ("singleton", "partitioned"):
        return await node.singleton(quorate.Name(Cart if sort == "singleton" else Shelf, "cart"))
    ref = await node.start(Till)
    await node.registry.register(quorate.Name(Till, "till"), ref)
    return ref if sort == "pid" else node.named(quorate.Name(Till, "till"))


def run(story, exports=(Cart, Shelf, Till), callers=0):
    """`story` gets the node that has the exports, then those that have none."""

    async def main():
        async with Simulation(seed=1, nodes=1 + callers) as sim:
            for thing in exports:
                sim.node(sim.names[0]).export(thing)
            await story(*map(sim.node, sim.names))

    simulate(main)


def warnings(caplog):
    return [text for text in caplog.messages if text.startswith("from another node")]


@pytest.mark.parametrize("sort", ["pid", "name", "singleton", "entity"])
def test_a_node_that_was_only_given_a_ref_has_the_types_of_what_it_calls(sort, caplog):
    async def story(owner, *callers):
        giver = await owner.start(Giver, await ref_of(owner, sort))
        refs = [await node.call(giver.pid, Giver.get) for node in (owner, *callers)]
        refs[1].cast(Cart.buy, Item())
        assert await refs[1].call(Cart.last_size) == "LARGE"
        assert [one async for one in refs[2].stream(Cart.watch, Item())] == [Receipt([Item()])] * 2
        for ref in refs:
            assert await ref.call(Cart.buy, Item()) == Receipt([Item()])
            with pytest.raises(SoldOut) as raised:
                await ref.call(Cart.refuse, Item(), owner.entity(Cart, "other"))
            assert raised.value.item == Item()
        assert isinstance(raised.value.__cause__, quorate.RemoteError)

    run(story, [Cart], callers=2)
    assert warnings(caplog) == []


class StoredCart(Methods, quorate.Durable[Nothing]):
    pass


def test_a_call_with_a_key_and_an_exported_function_have_their_types():
    from http import HTTPStatus

    async def story(owner, first, second):
        giver = await owner.start(Giver, owner.entity(StoredCart, "ada"))
        cart = await first.call(giver.pid, Giver.get)
        for _ in range(2):
            assert await cart.once("k").call(StoredCart.buy, Item(), HTTPStatus.OK) == Receipt([Item()])
        results = await second.multicall([owner.name], second.export(wrap), Item())
        assert results.values[owner.name] == Receipt([Item()])

    run(story, [StoredCart, wrap], callers=2)


@pytest.mark.parametrize("sort", ["pid", "name", "singleton", "partitioned", "entity"])
@pytest.mark.parametrize("way", ["call", "cast"])
def test_a_local_argument_that_cannot_be_sent_works_with_one_warning(sort, way, caplog):
    async def story(node):
        ref = await ref_of(node, sort)
        await ref.call(Cart.take, [])
        assert warnings(caplog) == []
        for _ in range(2):
            if way == "cast":
                ref.cast(Cart.take, [Fraction(1, 2)])
            else:
                assert await ref.call(Cart.take, [Fraction(1, 2)]) == "list"

    run(story)
    [text] = warnings(caplog)
    assert ".take would fail: args[0][0] (fractions.Fraction)" in text
    assert "register_type" in text


@pytest.mark.parametrize("exports", [[Till], []])
def test_a_result_that_cannot_be_sent_warns_if_its_plain_server_is_exported(exports, caplog):
    async def story(node):
        assert await (await node.start(Till)).call(Till.give) == Fraction(1, 3)

    run(story, exports)
    assert ["give would lose its result" in text for text in warnings(caplog)] == [True] * len(exports)


@pytest.mark.parametrize("method", [Cart.empty, Cart.empty_slowly])
@pytest.mark.parametrize("is_running", [False, True])
def test_a_plain_entity_shares_no_argument_with_a_local_caller(method, is_running, caplog):
    async def story(node):
        items = [1]
        await node.entity(Cart, "ada" if is_running else "bob").call(Cart.take, items)
        items.append(2)
        await node.entity(Cart, "ada").call(method, items)
        assert items == [1, 2]

    run(story)
    assert warnings(caplog) == []


def test_a_local_argument_with_cycles_is_passed_on_as_it_is():
    async def story(node):
        lists = [[] for _ in range(20)]
        for one in lists:
            one += lists
        await node.entity(Cart, "ada").call(Cart.empty, lists)
        assert lists == []

    run(story)


class Basket(pydantic.BaseModel):
    receipts: list[Receipt] = []
    history: quorate.Table[int, Item]


class Typed(quorate.Durable[Basket]):
    def keep(self, receipt):
        receipt.items.append(Item())
        self.state.receipts.append(receipt)
        self.state.history[len(self.state.history)] = Item()

    def read(self):
        return self.state

    def rows(self, basket):
        return basket.history

    @quorate.raises(SoldOut)
    def refuse(self):
        raise SoldOut(Item())


@pytest.mark.parametrize("is_entity", [True, False])
def test_a_class_with_a_model_shares_nothing_with_any_caller(is_entity, caplog):
    async def story(*nodes):
        for node in nodes:
            ref = (
                node.entity(Typed, node.name)
                if is_entity
                else await node.singleton(quorate.Name(Typed, node.name))
            )
            for send in (ref.cast, ref.call, ref.call, ref.once("k").call):
                if calling := send(Typed.keep, receipt := Receipt([])):
                    await calling
                assert receipt == Receipt([])
                receipt.items.append("the caller's")
            (await ref.call(Typed.read)).receipts.clear()
            expected = Basket(receipts=[Receipt([Item()])] * 4, history=dict.fromkeys(range(4), Item()))
            assert await ref.call(Typed.read) == expected
            assert await ref.call(Typed.rows, expected) == expected.history
            with pytest.raises(SoldOut) as raised:
                await ref.call(Typed.refuse)
            assert raised.type is SoldOut

    run(story, [Typed], callers=1)
    assert warnings(caplog) == []
