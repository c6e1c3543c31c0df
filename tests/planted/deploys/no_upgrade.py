"""A field of the state changes its type, and the class has no `upgrade`. The mend has one, so it leaves the rollback out."""

from dataclasses import dataclass, field
from typing import Any

import quorate
from quorate.jepsen_like.testing.rehearsal import Upgrade


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)


@dataclass
class CountedBasket:
    items: dict[str, int] = field(default_factory=dict)


class Cart(quorate.Durable[Basket], name="cart"):
    def add(self, item: str) -> None:
        self.state.items.append(item)


class NextCart(quorate.Durable[CountedBasket], name="cart"):
    def add(self, item: str) -> None:
        self.state.items[item] = self.state.items.get(item, 0) + 1


class UpgradingCart(NextCart, name="cart"):
    state_version = 1

    def upgrade(self, old: quorate.Versioned[Any]) -> None:
        items = old.state.get("items", [])
        old.state["items"] = {item: items.count(item) for item in items}


OLD = [Cart]
WRONG, MENDED = Upgrade([NextCart], rollback=False), Upgrade([UpgradingCart], rollback=False)
FOUND = "cart does not start on version 2"


async def operation(node: quorate.Node, number: int) -> None:
    kind = node.exports.servers()["cart"]
    await node.entity(kind, f"guest {number % 3}").call(kind.add, "tea")
