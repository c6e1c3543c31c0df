"""Kept replies leave the buckets of their state when they would make a change too large."""

import itertools
import json
from dataclasses import dataclass
from pathlib import Path

import pytest

from quorate import Durable, Fence, StateWrite, Table, TooLarge
from quorate.consensus import Put
from quorate.durable.stores import buckets
from quorate.jepsen_like import simulate
from quorate.registry.records.keys import PARTS
from tests.support import run

from .support import cluster, find, kill_owner
from .test_stores import opened

PRICES = {b"prices\0%d" % item: b"1" for item in range(200)}


@dataclass
class ShopState:
    prices: Table[int, int]
    orders: int = 0


class Shop(Durable[ShopState]):
    def order(self):
        self.state.orders += 1
        return self.state.orders, "x" * 100_000

    def set_prices(self):
        self.state.prices = dict.fromkeys(range(200), 1)
        return len(self.state.prices)


@pytest.mark.long
def test_a_small_state_can_be_changed_beside_large_replies():
    async def main():
        async with cluster(Shop) as sim:
            shop = await find(sim, Shop, entity=True)
            replies = [await shop.once(key).call(Shop.order) for key in range(45)]
            assert await shop.call(Shop.set_prices) == 200
            await kill_owner(sim)
            assert [await shop.once(key).call(Shop.order) for key in range(45)] == replies

    simulate(main)


class Compared:
    """A state in a store, beside what a dict would have."""

    def __init__(self, store):
        self.store, self.parts = store, {}
        self.fences = (Fence(0, 1, number) for number in itertools.count())

    async def save(self, changes):
        write = StateWrite(b"o", next(self.fences), Fence(0, 1, 0), {b"k": changes})
        if await self.store.save_all([write]) == [False]:
            await self.store.save(b"o", b"k", write.fence, changes)
        self.parts = {part: value for part, value in (self.parts | changes).items() if value is not None}
        assert await self.store.load(b"o", b"k") == self.parts

    async def fill(self, count, size_bytes):
        await self.save({})
        replies = {buckets.REPLY + b"%d" % number: bytes(size_bytes) for number in range(count)}
        for some in buckets.by_bucket(b"", replies).values():
            await self.save(some)

    def apart(self):
        return sum(one.value.startswith(buckets.APART) for one in self.store._store.peek_range(PARTS).value)


@pytest.mark.parametrize("count", [700, pytest.param(10_000, marks=pytest.mark.long)])
def test_replies_that_are_apart_are_changed_and_deleted(count):
    async def main():
        async with opened(None) as store:
            state = Compared(store)
            await state.fill(count, 4_000_000 // count)
            assert not state.apart()
            await state.save(PRICES)
            assert state.apart() > 500
            assert {key async for page in store.key_pages(b"o") for key in page} == {b"k"}
            await state.save({buckets.REPLY + b"1": b"again", buckets.REPLY + b"2": None, b"count": b"1"})
            await state.save(dict.fromkeys(state.parts))

    run(main())


def test_a_large_reply_fits_beside_a_large_value(monkeypatch):
    monkeypatch.setattr(buckets, "BUCKETS", 1)

    async def main():
        async with opened(None) as store:
            state = Compared(store)
            await state.save({})
            await state.save({b"value": bytes(700_000), buckets.REPLY: bytes(700_000)})
            with pytest.raises(TooLarge):
                await state.save({b"another": bytes(700_000)})

    run(main())


def test_a_stored_reply_opens():
    stored = json.loads(Path(__file__).with_name("buckets-3.json").read_text())

    async def main():
        async with opened(None) as store:
            await store._store.txn([], [Put(*map(bytes.fromhex, record)) for record in stored.items()])
            assert await store.load(b"o", b"k") == {b"count": b"1", b"\0once1": b"reply"}

    run(main())
