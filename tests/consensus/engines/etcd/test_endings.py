"""A node notices the keys that vanish with a session in etcd."""

from math import inf

import pytest

from quorate.consensus import Put
from tests import servers
from tests.support import run

from .engine import start_etcd


@pytest.mark.long
def test_the_keys_of_a_closed_and_of_an_expired_session_count_as_vanished():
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
            assert witness.endings.vanished_at(b"closed") > -inf
            assert witness.endings.vanished_at(b"expired") > -inf
            assert witness.endings.vanished_at(b"other") == -inf

    servers.program("etcd")
    run(main())
