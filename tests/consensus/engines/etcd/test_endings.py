"""A node tells a session in etcd that has expired from one that was closed."""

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
                await cluster.until(store.session.valid)
                await cluster.do(store.txn([], [Put(key, b"", store.session.id)]))
            await cluster.until(lambda: len(witness.peek_range(b"").value) == 2)
            await closes.close()
            await cluster.crash(expires)
            await cluster.until(lambda: not witness.peek_range(b"").value)
            assert witness.endings.closed_at(b"closed") > -inf
            assert witness.endings.closed_at(b"expired") == -inf

    servers.program("etcd")
    run(main())
