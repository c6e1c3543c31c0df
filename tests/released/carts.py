"""What `carts_without_model.py` and `carts_with_model.py` share. Each of those is a node that obeys one order from each line of its input."""

import asyncio
import json
import sys
from collections import deque
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

import quorate


class Size(Enum):
    SMALL = "s"
    LARGE = "l"


@dataclass(frozen=True)
class Item:
    sku: str
    price: Decimal = Decimal("1.10")
    size: Size = Size.LARGE


KEYS = (0, 1, "größe/東京", ("a", 1))
PLAIN = (None, True, -(2**63), 1.5, "ü", b"\0", [1, (2,)], {"k": frozenset({3})})
VALUES = (
    *PLAIN,
    Decimal("1.10"),
    UUID(int=7),
    date(2026, 1, 2),
    timedelta(3),
    datetime(2026, 1, 2, tzinfo=UTC),
)
ROWS = {("row", number): Item(str(number)) for number in range(30)} | {7: Item("seven"), "a": Item("a")}
RECENT = deque([Item("tea")])
TAGS = frozenset({Item("a"), Item("b")})
# Names that no field can have
ODD = {"last run": 5, "class": "first", "_private": [1], "by-day": {"monday": Item("tea")}}


async def carts(node, kind):
    singleton = await node.singletons.get(quorate.Name(kind, kind.__name__), timeout_s=60)
    return [ref.within(60) for ref in (singleton, *(node.entity(kind, key) for key in KEYS))]


async def until(probe):
    async with asyncio.timeout(60):
        while not await probe():  # noqa: ASYNC110 -- a release has no event for these
            await asyncio.sleep(0.05)


async def serve(exports, orders):
    """The argument after the node's name has the options of the node."""
    options = json.loads(sys.argv[2])
    async with quorate.Node(sys.argv[1], cookie="0123456789abcdef" * 4, exports=exports, **options) as node:
        await node.ready(timeout_s=60)
        print(quorate.__file__, flush=True)
        while order := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await orders[order](node)
            print("done", flush=True)
        await node.drain(60)
