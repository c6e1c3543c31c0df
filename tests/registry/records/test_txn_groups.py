"""Many small transactions in one: each has the result that it would have had alone."""

import asyncio
from collections.abc import Sequence

import pytest

from quorate.consensus import (
    Get,
    MemoryStore,
    NoQuorum,
    Op,
    Put,
    SessionLost,
    TxnResult,
    absent,
    unchanged,
)
from quorate.core import EncodeError, TooLarge
from quorate.registry.records import txn_groups
from quorate.registry.records.batcher import UNDER_WAY
from quorate.registry.records.txn_groups import GROUP_BYTES, RESULTS_AT_ONCE, TxnGroups
from tests.registry.support import Cluster
from tests.support import ManualClock, run

COUNT = 500


class Groups:
    """Groups over the store of a node, and the sizes of the transactions that reach it."""

    def __init__(self, store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sizes: list[int] = []
        self.most = self.now = 0
        self.fails = False
        txn = store.txn

        async def counted(
            if_: Sequence[object], then: Sequence[Op], *rest: object, **options: object
        ) -> TxnResult:
            self.sizes.append(len(then))
            self.now += 1
            self.most = max(self.most, self.now)
            try:
                if self.fails:
                    raise NoQuorum("no majority")
                return await txn(if_, then, *rest, **options)  # type: ignore[arg-type]
            finally:
                self.now -= 1

        monkeypatch.setattr(store, "txn", counted)
        self.store = store
        self.groups = TxnGroups(store, ManualClock())

    async def put(
        self, key: bytes, revision: int = 0, session: int | None = None, value: bytes = b"new"
    ) -> TxnResult:
        session = self.store.session.id if session is None else session
        return await self.groups.txn(session, [unchanged(key, revision)], [Put(key, value)], [Get(key)])


async def most_in_a_turn(puts: Sequence[asyncio.Future[TxnResult]]) -> int:
    """Wait for all of them. Returns how many ended in one turn of the loop, at most."""
    before, most = 0, 0
    while before < len(puts):
        await asyncio.sleep(0)
        done = sum(put.done() for put in puts)
        before, most = done, max(most, done - before)
    return most


def test_only_some_groups_are_under_way_and_none_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            monkeypatch.setattr(txn_groups, "OPS_LIMIT", 10)
            await asyncio.gather(*(groups.put(b"%d" % number) for number in range(1 + COUNT)))
            assert groups.sizes == [1] + [10] * (COUNT // 10) and 1 < groups.most <= 1 + UNDER_WAY
            groups.sizes.clear()
            large = b"x" * (GROUP_BYTES // 3)
            await asyncio.gather(*(groups.put(b"large %d" % number, value=large) for number in range(7)))
            assert groups.sizes == [1, 2, 2, 2]

    run(main())


def test_the_results_of_a_group_are_reported_some_in_each_turn_of_the_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            puts = [asyncio.ensure_future(groups.put(b"%d" % number)) for number in range(100)]
            most = await most_in_a_turn(puts)
            assert most <= RESULTS_AT_ONCE

    run(main())


def test_the_transactions_of_an_ended_session_fail_some_in_each_turn_of_the_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            monkeypatch.setattr(txn_groups, "TAKEN_AT_ONCE", 10)
            ended = cluster.stores["a"].session.id + 1
            puts = [
                asyncio.ensure_future(groups.put(b"%d" % number, session=ended)) for number in range(COUNT)
            ]
            most = await most_in_a_turn(puts)
            assert most <= 10 * UNDER_WAY and groups.sizes == []
            assert {type(put.exception()) for put in puts} == {SessionLost}

    run(main())


def test_transactions_of_one_moment_share_requests_and_get_their_own_results(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            results = await asyncio.gather(*(groups.put(b"%d" % number) for number in range(COUNT)))
            assert all(result.succeeded for result in results)
            assert [[item.key for item in result.results if item] for result in results] == [
                [b"%d" % number] for number in range(COUNT)
            ]
            assert sum(groups.sizes) == COUNT and len(groups.sizes) < 10 and groups.most <= UNDER_WAY

    run(main())


def test_a_transaction_whose_guard_fails_spoils_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            await cluster.stores["a"].txn([absent(b"7")], [Put(b"7", b"old")])
            results = await asyncio.gather(*(groups.put(b"%d" % number) for number in range(20)))
            assert [number for number, result in enumerate(results) if not result.succeeded] == [7]
            [there] = results[7].results
            assert there is not None and there.value == b"old"

    run(main())


def test_an_error_of_the_store_reaches_all_callers(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            groups.fails = True
            results = await asyncio.gather(
                *(groups.put(b"%d" % number) for number in range(COUNT)), return_exceptions=True
            )
            assert {type(result) for result in results} == {NoQuorum}
            groups.fails = False
            assert (await groups.put(b"later")).succeeded

    run(main())


def test_what_belongs_to_another_session_is_not_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            late = asyncio.ensure_future(groups.put(b"late", session=cluster.stores["a"].session.id + 1))
            given_up = asyncio.ensure_future(groups.put(b"given up"))
            await asyncio.sleep(0)
            given_up.cancel()
            assert (await groups.put(b"good")).succeeded
            with pytest.raises(SessionLost):
                await late
            assert groups.sizes == [1]

    run(main())


def test_an_invalid_transaction_fails_alone_with_its_own_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Cluster("a") as cluster:
            groups = Groups(cluster.stores["a"], monkeypatch)
            twice = groups.groups.txn(groups.store.session.id, [], [Put(b"k", b"")] * 2)
            txns = [groups.put(b"a"), groups.put(b"b"), groups.put(bytes(5000)), twice, groups.put(b"c")]
            results = await asyncio.gather(*txns, return_exceptions=True)
            assert list(map(type, results)) == [TxnResult, TxnResult, TooLarge, EncodeError, TxnResult]

    run(main())
