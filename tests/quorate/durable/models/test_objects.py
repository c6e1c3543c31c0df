"""Singletons and entities with a model, on real nodes."""

import asyncio
import enum
import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal

import pytest
from pydantic import BaseModel

import quorate
from quorate.cli import main as command
from quorate.consensus import Timing
from tests.core.links.support import free_port
from tests.models import Nothing, store_by_name
from tests.quorate.durable.stores.support import Database
from tests.quorate.durable.stores.test_stores import KINDS, new_store
from tests.support import run

pytestmark = pytest.mark.long

TIMING = Timing(session_ttl_s=30.0, request_s=30.0, keepalive_s=0.1)


class Plan(enum.Enum):
    FREE = 1
    PRO = 2


class Item(BaseModel):
    price: Decimal = Decimal("1.50")
    plan: Plan = Plan.PRO
    count: int = 0


@dataclass
class Basket:
    history: quorate.Table[int, Item]
    items: dict[str, Item] = field(default_factory=dict)
    friend: quorate.Ref | None = None


class Cart(quorate.Durable[Basket], name="cart"):
    def add(self, name, count):
        item = self.state.items.setdefault(name, Item())
        item.count += count
        self.state.history[len(self.state.history)] = item

    def befriend(self, key):
        self.state.friend = self.node.entity(Cart, key)

    def read(self) -> Basket:
        return self.state


@pytest.fixture
def deploy(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in ("COOKIE", "NODE", "STORE"):
        monkeypatch.delenv(f"QUORATE_{variable}", raising=False)
    voter = {
        "name": f"a@127.0.0.1:{free_port()}",
        "data_dir": tmp_path / "a",
        "cookie": "a cookie for tests",
        "preset": "local",
    }

    @asynccontextmanager
    async def deploy(kind, states=None):
        store = (
            voter if states == "voters" else {"store": f"sqlite://{tmp_path}/quorate.db", "timing": TIMING}
        )
        async with quorate.Node(**store, states=states, exports=[kind], tune_gc=False) as node:
            await node.ready(timeout_s=60)
            yield node

    return deploy


@pytest.mark.parametrize("store", [*KINDS, "own"])
def test_a_typed_state_outlasts_its_node_on_each_store(store, deploy):
    async def carts(node):
        return node.entity(Cart, "a").within(60), (await node.singleton(quorate.Name(Cart, "only"))).within(
            60
        )

    async def main(states):
        async with deploy(Cart, states) as node:
            for cart in await carts(node):
                for name in ("tea", "ale", "tea"):
                    await cart.call(Cart.add, name, 1)
                with pytest.raises(quorate.QuorateError, match=r"self\.state\.items\.ale\.count"):
                    await cart.call(Cart.add, "ale", 0.5)
                await cart.call(Cart.befriend, "b")
        async with deploy(Cart, states) as node:
            for cart in await carts(node):
                basket = await cart.call(Cart.read)
                assert list(basket.items.items()) == [("tea", Item(count=2)), ("ale", Item(count=1))]
                assert basket.history == {0: Item(count=1), 1: Item(count=1), 2: Item(count=2)}
                assert await basket.friend.within(60).call(Cart.read) == Basket({})
            assert not (await node.entities(Cart).show("b")).state

    if store == "own":
        run(main(Database()))
    else:
        with new_store(store) as address:
            run(main(address))


def test_the_command_shows_a_typed_state(deploy, tmp_path, capsys):
    async def main():
        async with deploy(Cart) as node:
            await node.entity(Cart, "a").within(60).call(Cart.add, "tea", 2)
            arguments = [
                "entities",
                "cart",
                "--show",
                "a",
                "--json",
                "--store",
                f"sqlite://{tmp_path}/quorate.db",
            ]
            assert await asyncio.to_thread(command, arguments) == 0

    run(main())
    item = {"price": "1.50", "plan": 2, "count": 2}
    assert json.loads(capsys.readouterr().out)["state"] == {
        "friend": None,
        "history": {"0": item},
        "items": {"tea": item},
    }


@dataclass(frozen=True)
class FormerItem:
    count: int
    plan: enum.Enum("Plan", "FREE PRO", module="former")
    note: str = "unknown to the model"
    price: Decimal = Decimal("1.50")  # or `note` might be its former name


class FormerCart(quorate.Durable[Nothing], name="cart"):
    state_types = (FormerItem,)

    def fill(self):
        item = FormerItem(1, FormerItem.__annotations__["plan"].FREE)
        # Without `friend`, `visits` might be its former name.
        store_by_name({"items": {"tea": item}, "history": {0: item}, "visits": 7, "friend": None})

    def put(self, name, item):
        store_by_name({"items": {name: item}})


def test_what_a_class_without_a_model_has_stored_is_read_and_its_other_names_are_kept(deploy):
    async def main():
        async with deploy(FormerCart) as node:
            await node.entity(FormerCart, "a").within(60).call(FormerCart.fill)
        async with deploy(Cart) as node:
            cart = node.entity(Cart, "a").within(60)
            await cart.call(Cart.add, "tea", 1)
            assert (await cart.call(Cart.read)).items == {"tea": Item(count=2, plan=Plan.FREE)}
            stored = (await node.entities(Cart).show("a")).state
            assert (stored["visits"], stored["items"]["tea"]["note"]) == (7, FormerItem.note)

    run(main())


class UpgradedCart(Cart, name="cart"):
    state_version = 1

    def upgrade(self, old):
        for item in old.state["items"].values():
            item["count"] = len(item["count"])


def test_a_state_that_does_not_fit_waits_for_an_upgrade(deploy):
    async def main():
        async with deploy(FormerCart) as node:
            await node.entity(FormerCart, "a").within(60).call(FormerCart.put, "tea", {"count": "III"})
        async with deploy(Cart) as node:
            with pytest.raises(quorate.QuorateError, match=r"self\.state\.items\.tea\.count"):
                await node.entity(Cart, "a").within(60).call(Cart.add, "ale", 1)
        async with deploy(UpgradedCart) as node:
            assert (await node.entity(UpgradedCart, "a").within(60).call(Cart.read)).items == {
                "tea": Item(count=3)
            }

    run(main())


def test_an_upgrade_does_not_merge_rows_whose_keys_are_equal_in_a_dict(deploy):
    async def main():
        async with deploy(FormerCart) as node:
            for key in (1, True):
                await node.entity(FormerCart, "a").within(60).call(FormerCart.put, key, {"count": "I"})
        async with deploy(UpgradedCart) as node:
            with pytest.raises(quorate.QuorateError, match="such as 1 and True"):
                await node.entity(UpgradedCart, "a").within(60).call(Cart.read)
            assert len((await node.entities(UpgradedCart).export_state("a"))["state"]["items"]["$table"]) == 2

    run(main())
