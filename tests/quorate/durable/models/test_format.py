"""The stored form of a typed state. `layout-1.json` has the parts of `SHOP` in hex, and must never change."""

import asyncio
import json
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from uuid import UUID

import pytest
from pydantic import AliasChoices, BaseModel, Field, SecretStr

from quorate.core import Codec, DecodeError
from quorate.durable.models.table import Table
from quorate.durable.models.upgrades import plain_state

from .support import Stored

DATA = Path(__file__).with_name("layout-1.json")


class Plan(Enum):
    FREE = 1
    PRO = 2


class Item(BaseModel):
    price: Decimal = Field(validation_alias=AliasChoices("price", "cost"))
    plan: Plan = Plan.FREE


class Shop(BaseModel):
    sold: Table[tuple[Plan, int], Item]
    stock: dict[str, int] = {}
    emptied: dict[str, int] = {"default": 1}
    by_price: dict[Decimal, int] = {}
    items: list[Item] = []
    others: tuple[bytes, float, UUID, datetime, SecretStr, set[int]] | None = None


ITEM = Item(price="1.50", plan=Plan.PRO)
SHOP = Shop(
    sold={(Plan.PRO, 7): ITEM},
    stock={"tea": 1, "ale": 2, "rum": 3},
    emptied={},
    by_price={Decimal("0.10"): 4},
    items=[ITEM],
    others=(b"\xff", float("inf"), UUID(int=5), datetime(2020, 1, 2, tzinfo=UTC), "word", {8}),
)


def written():
    with (stored := Stored(Shop)).message():
        stored.state.replace(SHOP.model_copy(deep=True))
    return {part.hex(): data.hex() for part, data in stored.written.items()}


def checked_in():
    stored = Stored(Shop)
    for part, data in json.loads(DATA.read_text()).items():
        stored.parts.set(bytes.fromhex(part), bytes.fromhex(data))
    return stored


def test_format_1_opens_whole():
    with (stored := checked_in()).message() as state:
        assert dict(state) == dict(SHOP)
        assert list(state.stock) == ["tea", "ale", "rum"]
    assert (stored.written, stored.warnings) == ({}, [])


def test_format_1_is_what_is_written():
    assert written() == json.loads(DATA.read_text())


class Draft(BaseModel):
    item: Item | None = None
    note: str = ""


def test_the_marks_of_unset_fields_are_written_and_read():
    with (stored := Stored(Draft)).message() as state:
        state.item = Item(price=1)
    assert stored.written == {
        b"item": b"\xc7\x16\n\x93\xa0\x82\xa4cost\xc7\x03\x1a\x91\xa11\xa4plan\x01\x91\x01",
        b"\x00unset\x00": b"\x91\x92\xa4note\xa0",
        b"note": b"\xa0",
    }
    assert stored.loaded().model_dump(exclude_unset=True) == {"item": {"price": 1}}


def test_a_later_format_is_neither_loaded_nor_upgraded():
    stored = checked_in()
    stored.parts.set(b"\0layout", b"2")
    with pytest.raises(DecodeError, match=r"format 2.*Upgrade Quorate"):
        stored.loaded()
    with pytest.raises(DecodeError, match="format 2"):
        asyncio.run(plain_state(stored.schema, stored.parts, Codec()))
