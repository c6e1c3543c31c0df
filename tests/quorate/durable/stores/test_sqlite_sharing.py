"""Concurrent claims and reads on SQLite share transactions, and each has its own result."""

import asyncio

from quorate import Fence
from quorate.consensus.engines.sql.sqlite_connection import SqliteConnection
from quorate.durable.stores.sqlite import SqliteStates
from quorate.registry.errors import StaleFence


def test_a_stale_claim_fails_alone_in_a_shared_transaction(tmp_path, monkeypatch):
    transactions, run = [], SqliteConnection.run
    monkeypatch.setattr(
        SqliteConnection, "run", lambda file, work: transactions.append(work) or run(file, work)
    )
    owners, fence, later = [b"%d" % number for number in range(100)], Fence(0, 1, 1), Fence(0, 2, 1)

    async def main():
        states = SqliteStates(tmp_path / "states.db")
        try:
            await states.save(owners[0], b"", later, {})
            await states.save(owners[0], b"key", later, {b"part": b"value"})
            claims = (states.save(owner, b"", fence, {}) for owner in owners)
            refused, *others = await asyncio.gather(*claims, return_exceptions=True)
            assert isinstance(refused, StaleFence)
            assert not any(others)
            found = await asyncio.gather(*(states.read(owner, b"key") for owner in owners))
            assert found == [(later, {b"part": b"value"}), *[(fence, {})] * 99]
        finally:
            await states.close()

    asyncio.run(main())
    assert len(transactions) < 15
