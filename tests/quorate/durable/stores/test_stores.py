"""All state stores do what the port says. Those with a server need `redis-server`, or `initdb` and `postgres`, on the path."""

import asyncio
import itertools
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, cast
from uuid import uuid4

import asyncpg
import pytest

from quorate import ConfigError, Fence, Name, Node, ProcessConfig, StaleFence, StateStore, StateWrite
from quorate.consensus import Delete, OutcomeUnknown
from quorate.durable import state_store
from quorate.durable.stores.coordination import CoordinationStates
from quorate.durable.stores.journal import RECORDS
from quorate.durable.stores.port import Changes
from quorate.registry.records.keys import PARTS
from quorate.registry.records.txn_groups import TxnGroups
from tests import servers
from tests.core.links.support import free_port
from tests.support import run

from .support import states_of, voter
from .test_durable import Job, Jobs

KINDS = ["coordination", "voters", "sqlite", "redis", "postgres"]


@contextmanager
def new_store(kind: str) -> Iterator[str | None]:
    with servers.folder() as folder:
        if kind == "coordination":
            yield None
        elif kind == "voters":
            yield "voters"
        elif kind == "sqlite":
            yield f"sqlite://{folder}/states.db"
        elif kind == "redis":
            with servers.redis(folder, free_port()) as url:
                yield url
        elif kind == "pgbouncer":
            with servers.postgres(folder) as server, servers.pgbouncer(server) as url:
                yield url
        else:
            with servers.postgres(folder) as url:
                yield url


@pytest.fixture(scope="module", params=[*KINDS, "pgbouncer"])
def address(request: pytest.FixtureRequest) -> Iterator[str | None]:
    with new_store(request.param) as found:
        yield found


@asynccontextmanager
async def opened(address: str | None) -> AsyncIterator[StateStore]:
    if address is None:
        async with Node("a@127.0.0.1", cookie="a cookie for tests", tune_gc=False) as node:
            await node.ready()
            yield CoordinationStates(node.store, TxnGroups(node.store, node.lowlevel.runtime.clock))
        return
    if address == "voters":
        with tempfile.TemporaryDirectory() as folder:
            async with voter(f"a@127.0.0.1:{free_port()}", Path(folder)) as node:
                await node.ready()
                yield states_of(node)
        return
    store = state_store(address)
    try:
        yield store
    finally:
        await store.close()


@pytest.mark.long
def test_a_store_lists_the_keys_that_have_parts(address: str | None, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("coordination", "sqlite", "postgres"):
        monkeypatch.setattr(f"quorate.durable.stores.{module}.KEYS_AT_ONCE", 3)
    monkeypatch.setattr("quorate.durable.stores.replica.PAGE_ROWS", 3)

    async def listed(store: Any, owner: bytes) -> set[bytes]:
        return {key async for page in store.key_pages(owner) for key in page}

    async def main() -> None:
        async with opened(address) as store:
            owner, writes = uuid4().bytes, (Fence(0, 1, number) for number in itertools.count())
            keys = [b"s", b"s\0", b"s\xff", b"v" + os.urandom(3000), *(b"s%d" % n for n in range(8))]
            for one in (owner, owner + b"\0"):
                await store.save(one, b"", next(writes), {})
            await store.save(owner + b"\0", b"another's", next(writes), {b"x": b"1"})
            assert await listed(store, owner) == set()
            for size, key in enumerate(keys, 1):
                await store.save(owner, key, next(writes), {b"%d" % part: b"x" for part in range(size)})
            assert await listed(store, owner) == set(keys)
            while address == "voters" and await store._store.range(RECORDS):  # noqa: ASYNC110 -- no event
                await asyncio.sleep(0.05)
            for key in keys[:2]:
                await store.save(owner, key, next(writes), {b"0": None})
            assert await listed(store, owner) == set(keys[1:])
            await store.delete(owner, next(writes))
            assert await listed(store, owner) == set()

    run(main())


def test_a_store_keeps_owners_keys_and_parts_apart(address: str | None) -> None:
    async def main() -> None:
        async with opened(address) as store:
            owner, long = uuid4().bytes, os.urandom(3000)
            places = [(owner, b""), (owner, b"\0"), (owner + b"\0", b""), (owner, long)]
            assert await store.fence(owner) is None
            for number, (one, key) in enumerate(places):
                await store.save(one, b"", Fence(0, 1, 2 * number), {})
                await store.save(one, key, Fence(0, 1, 2 * number + 1), {b"": b"%d" % number, long: b""})
            assert [await store.load(*place) for place in places] == [
                {b"": b"%d" % n, long: b""} for n in range(4)
            ]
            many = {b"%d" % number: b"x" for number in range(3000)}
            await store.save(owner, b"", Fence(0, 1, 10), {**many, b"": None, long: None, b"unknown": None})
            assert await store.load(owner, b"") == many
            await store.delete(owner, Fence(0, 2, 0))
            assert [bool(await store.load(*place)) for place in places] == [False, False, True, False]

    run(main())


def test_a_store_refuses_a_lower_fence(address: str | None) -> None:
    async def main() -> None:
        async with opened(address) as store:
            owner, fence = uuid4().bytes, Fence(1, 2**62 + 1, 10)
            with pytest.raises(StaleFence):  # as after the database was emptied
                await store.save(owner, b"", fence, {b"a": b"0"})
            assert await store.fence(owner) is None
            await store.save(owner, b"", fence, {})
            await store.save(owner, b"", fence, {b"a": b"1"})
            for lower in (
                Fence(0, 2**62 + 2, 11),
                Fence(1, 2**62, 11),
                Fence(1, 9, 11),
                Fence(1, 2**62 + 1, 9),
            ):
                for write in (store.save(owner, b"", lower, {b"a": b"2"}), store.delete(owner, lower)):
                    with pytest.raises(StaleFence):
                        await write
            assert (await store.fence(owner), await store.load(owner, b"")) == (fence, {b"a": b"1"})
            await store.delete(owner, Fence(2, 0, 0))
            with pytest.raises(StaleFence):
                await store.save(owner, b"", fence, {b"a": b"3"})

    run(main())


def test_of_concurrent_writes_the_highest_fence_stays_with_all_its_parts(address: str | None) -> None:
    async def main() -> None:
        async with opened(address) as store:
            owner, order = uuid4().bytes, [3, 8, 1, 9, 4, 7, 2]
            await store.save(owner, b"", Fence(0, 0, 0), {})
            writes = [
                store.save(owner, b"", Fence(0, n, 0), dict.fromkeys([b"a", b"b"], b"%d" % n)) for n in order
            ]
            errors = await asyncio.gather(*writes, return_exceptions=True)
            assert all(error is None or isinstance(error, StaleFence) for error in errors)
            assert await store.load(owner, b"") == {b"a": b"9", b"b": b"9"}

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_a_real_node_finds_its_state_after_a_restart(kind: str, tmp_path: Path) -> None:
    async def main(address: str | None) -> None:
        name, data_dir = f"a@127.0.0.1:{free_port()}", tmp_path if address in (None, "voters") else None
        for count in (1, 2):
            node = Node(
                name,
                cookie="a cookie for tests",
                data_dir=data_dir,
                store=None if data_dir else "memory",
                states=address,
                exports=[Jobs],
                preset="lan" if data_dir else "wan",  # long leases, unless the start must wait for them
                processes=ProcessConfig(call_timeout_s=60),
                tune_gc=False,
            )
            async with node:
                await node.ready(timeout_s=60)
                for ref in (node.entity(Jobs, "x"), await node.singleton(Name(Jobs, "x"))):
                    assert await ref.call(Jobs.add, count) == count
                    assert (await ref.call(Jobs.read))["jobs"][1] == Job("1")

    # In a database with the fences of other tests, the node would first wait to see whether their owners still write.
    with new_store(kind) as address:
        run(main(address))


@pytest.mark.parametrize("states", ["", "sqlite://", "mysql://secret@db", "redis://:secret@db:port", 7])
def test_an_invalid_address_is_refused_without_showing_its_password(states: str) -> None:
    with pytest.raises(ConfigError) as caught:
        Node("a@127.0.0.1", cookie="a cookie for tests", states=states)
    assert "secret" not in str(caught.value)


def test_each_write_of_a_batch_has_its_own_fence_and_its_own_result(address: str | None) -> None:
    async def main() -> None:
        async with opened(address) as store:
            owners, claim, fence = [uuid4().bytes for _ in range(4)], Fence(0, 5, 1), Fence(0, 5, 2)
            for owner, last in zip(
                owners, (claim, Fence(0, 6, 1), claim), strict=False
            ):  # the last is unknown
                await store.save(owner, b"", last, {})
                await store.save(owner, b"x", last, {b"a": b"0", b"b": b"0"})
            states: dict[bytes, Changes] = {b"x": {b"a": None, b"b": b"1", b"c": b""}, b"y": {b"a": b"2"}}
            writes = [StateWrite(owner, fence, claim, states) for owner in owners]
            assert list(await cast("Any", store).save_all(writes)) == [True, False, True, False]
            new, old = [{b"b": b"1", b"c": b""}, {b"a": b"2"}], [{b"a": b"0", b"b": b"0"}, {}]
            found = [[await store.load(owner, key) for key in states] for owner in owners]
            assert found == [new, old, new, [{}, {}]]
            assert [await store.fence(owner) for owner in owners] == [fence, Fence(0, 6, 1), fence, None]

    run(main())


def test_a_database_leaves_out_a_write_whose_predecessor_it_has_lost(address: str | None) -> None:
    async def main() -> None:
        async with opened(address) as store:
            await store.save(owner := uuid4().bytes, b"", Fence(0, 5, 1), {})
            write = StateWrite(owner, Fence(0, 5, 3), Fence(0, 5, 2), {b"": {b"a": b"1"}})
            outside = address not in (None, "voters")
            assert list(await cast("Any", store).save_all([write])) == [not outside]

    run(main())


@pytest.mark.long
def test_a_late_batch_has_no_effect_once_its_write_was_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with opened(None) as found:
            store, late, txn = cast("Any", found), list[Any](), cast("Any", found)._store.txn

            async def delayed(*branches: Any, **_: Any) -> None:
                late.extend(branches)
                raise OutcomeUnknown("no reply")

            def write(number: int) -> list[StateWrite]:
                return [StateWrite(b"o", Fence(0, 1, number), Fence(0, 1, 0), {b"": {b"a": b"%d" % number}})]

            await store.save(b"o", b"", Fence(0, 1, 0), {})
            await store.save_all(write(1))
            with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):
                patch.setattr(store._store, "txn", delayed)
                await store.save_all(write(2))
            assert await store.save_all(write(3)) == [False]
            await store.save(b"o", b"", Fence(0, 1, 4), {b"a": b"2"})
            assert await store.save_all(write(5)) == [True]
            await txn(*late)
            assert await store.load(b"o", b"") == {b"a": b"5"}

    run(main())


def test_a_batch_in_postgres_waits_for_no_lock(address: str | None) -> None:
    """So the batches of two nodes cannot deadlock."""
    if not str(address).startswith("postgres"):
        pytest.skip("only PostgreSQL locks rows")

    async def main() -> None:
        async with opened(address) as store, AsyncExitStack() as stack:
            for owner in (b"a", b"b"):
                await store.save(owner, b"", Fence(0, 1, 0), {})
            other = await asyncpg.connect(address, statement_cache_size=0)
            stack.push_async_callback(other.close)
            await other.execute("BEGIN; SELECT FROM quorate_fences WHERE owner = 'a' FOR UPDATE")
            writes = [
                StateWrite(one, Fence(0, 1, 1), Fence(0, 1, 0), {b"": {b"p": b"1"}}) for one in (b"a", b"b")
            ]
            assert await cast("Any", store).save_all(writes) == [False, True]
            assert [await store.load(owner, b"") for owner in (b"a", b"b")] == [{}, {b"p": b"1"}]

    run(main())


@pytest.mark.parametrize("value", [b"1", None], ids=["changed", "deleted"])
def test_a_batch_in_postgres_gives_up_at_a_locked_part(address: str | None, value: bytes | None) -> None:
    if not str(address).startswith("postgres"):
        pytest.skip("only PostgreSQL locks rows")

    async def main() -> None:
        async with opened(address) as found, AsyncExitStack() as stack:
            store, owners, since = cast("Any", found), [uuid4().bytes, uuid4().bytes], Fence(0, 1, 0)
            for owner in owners:
                await store.save(owner, b"", since, {})
                await store.save(owner, b"", since, {b"p": b"0"})
            other = await asyncpg.connect(address, statement_cache_size=0)
            stack.push_async_callback(other.close)
            await other.execute(
                f"BEGIN; SELECT FROM quorate_parts WHERE owner = '\\x{owners[0].hex()}' FOR UPDATE"
            )
            writes = [StateWrite(one, Fence(0, 1, 1), since, {b"": {b"p": value}}) for one in owners]
            for _ in range(7):  # the server changes to a generic plan after five
                assert await asyncio.wait_for(store.save_all(writes), 5) == [False, False]
            assert [await store.read(one, b"") for one in owners] == [(since, {b"p": b"0"})] * 2
            assert await store.save_all(writes[1:]) == [True]
            await other.execute("ROLLBACK")
            for _ in range(5):  # a pooler takes its connections in turn
                assert await other.fetchval("SHOW lock_timeout") == "0"

    run(main())


@pytest.mark.long
def test_a_bucket_that_an_earlier_release_has_left_without_its_head_is_deleted() -> None:
    async def main() -> None:
        async with opened(None) as found:
            store, since = cast("Any", found), Fence(0, 1, 0)
            await store.save(b"o", b"", since, {})
            await store.save(b"o", b"k", since, {b"a": b"0"})
            head, _ = await store._store.range(PARTS)
            await store._store.txn([], [Delete(head.key)])
            await store.delete(b"o", Fence(0, 2, 0))
            assert not await store._store.range(PARTS)

    run(main())
