"""A node tells a session in etcd that has expired from one that was closed."""

import asyncio
from math import inf

import pytest

from quorate.consensus import Put
from tests import servers
from tests.support import run

from .engine import start_etcd


@pytest.mark.long
def test_only_the_keys_of_a_closed_session_count_as_closed():
    async def main():
        async with start_etcd(3) as cluster:
            witness, closes, expires = cluster.stores
            for key, store in ((b"closed", closes), (b"expired", expires)):
                while not store.session.id:
                    await asyncio.sleep(0.05)
                await cluster.do(store.txn([], [Put(key, b"", store.session.id)]))
            while len(witness.peek_range(b"").value) < 2:
                await asyncio.sleep(0.05)
            await closes.close()
            await cluster.crash(expires)
            while witness.peek_range(b"").value:
                await asyncio.sleep(0.05)
            assert witness.endings.closed_at(b"closed") > -inf
            assert witness.endings.closed_at(b"expired", has_vanished=True) == -inf

    servers.program("etcd")
    run(main())
