"""The stream of a pool shows the items that have arrived to a reader in another thread."""

import asyncio

import pytest

from quorate.core.servers.read_ahead import NOT_SHOWN, ReadAhead

from .test_pools import count, long, scene


@long
@scene()
async def test_shown_items_come_once_and_before_the_error(s):
    ahead, items, trips = ReadAhead(), [], []

    async def read(pool):
        with pytest.raises(Exception, match="300"):
            async for first in pool._checked_stream(count, (300,), {}, ahead):
                trips.append(first)
                items.append(first)
                await asyncio.sleep(0.1)
                while (item := ahead.take()) is not NOT_SHOWN:
                    items.append(item)

    await s.on(read)
    assert items == list(range(300)) and len(trips) < 30
