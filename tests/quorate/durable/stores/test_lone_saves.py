"""In PostgreSQL, a small save that is alone in its batch has a statement of its own, with the guards of the general one."""

import pickle
from uuid import uuid4

import asyncpg
import pytest

from quorate import Fence, StateWrite
from quorate.consensus.engines.sql.port import Identity
from quorate.consensus.engines.sql.postgres import PostgresLog
from quorate.durable.stores.tables import tables_of
from tests.support import run

from .test_stores import new_store, opened

pytestmark = pytest.mark.long

CLAIM, NEXT = Fence(0, 2, 1), Fence(0, 2, 2)


@pytest.fixture(scope="module", params=["postgres", "pgbouncer"])
def url(request):
    with new_store(request.param) as found:
        yield found


@pytest.mark.parametrize("parts", [1, 6, 7])
def test_a_save_needs_its_fence_and_the_condition_of_its_store(url, parts):
    owner, changes = uuid4().bytes, {b"%d" % part: b"v%d" % part for part in range(parts)}

    async def main():
        async with opened(url) as store:

            async def stores(fence, since):
                [stored] = await store.save_all([StateWrite(owner, fence, since, {b"k": changes})])
                assert await store.load(owner, b"k") == (changes if stored else {})
                return stored

            await store.fence(owner)
            assert not await stores(NEXT, CLAIM)
            store.condition = "NOT EXISTS (SELECT FROM {schema}.quorate_fences)"
            await store.save(owner, b"", CLAIM, {})
            assert not await stores(NEXT, CLAIM)
            del store.condition
            assert not await stores(Fence(0, 1, 9), Fence(0, 1, 8))
            assert not await stores(Fence(0, 2, 3), NEXT)
            assert await store.fence(owner) == CLAIM
            assert await stores(NEXT, CLAIM)
            assert await store.fence(owner) == NEXT

    run(main())


@pytest.mark.parametrize("table", ["quorate_fences", "quorate_parts"])
def test_it_is_left_out_at_a_locked_row(url, table):
    owner = uuid4().bytes
    writes = [StateWrite(owner, NEXT, CLAIM, {b"k": {b"a": b"new"}})]

    async def main():
        async with opened(url) as store:
            await store.save(owner, b"", CLAIM, {})
            await store.save(owner, b"k", CLAIM, {b"a": b"old"})
            other = await asyncpg.connect(url, statement_cache_size=0)
            try:
                await other.execute(f"BEGIN; SELECT FROM {table} FOR UPDATE")
                assert await store.save_all(writes) == [False]
                await other.execute("ROLLBACK")
            finally:
                await other.close()
            assert await store.read(owner, b"k") == (CLAIM, {b"a": b"old"})
            assert await store.save_all(writes) == [True]

    run(main())


@pytest.mark.parametrize("parts", [1, 7])
def test_tables_beside_a_log_leave_out_the_save_of_an_earlier_era(url, parts):
    changes = {b"%d" % part: b"v" for part in range(parts)}

    async def stores(tables, ownership):
        owner, claim = uuid4().bytes, Fence(0, ownership, 1)
        await tables.save(owner, b"", claim, {})
        return all(
            await tables.save_all([StateWrite(owner, claim._replace(write=2), claim, {b"k": changes})])
        )

    async def main():
        tables = tables_of(log := PostgresLog(f"{url}&schema=era{parts}"))
        try:
            await log.open(Identity(b"cluster", "a cookie for tests"))
            era = (await log.read(0, [])).era
            assert [await stores(tables, one) for one in (era - 1, era + 1, 0)] == [False, True, True]
        finally:
            await log.close()

    run(main())


def test_a_failed_statement_raises_an_os_error_that_is_also_that_of_asyncpg(url):
    async def main():
        async with opened(url) as store:
            await store.save(owner := uuid4().bytes, b"", CLAIM, {})
            store.condition = "1 / 0 = 1"
            with pytest.raises(asyncpg.DivisionByZeroError, match="did not complete a statement") as caught:
                await store.save(owner, b"", NEXT, {b"a": b"1"})
        error = caught.value
        assert isinstance(error, OSError) and (error.sqlstate, error.message) == ("22012", "division by zero")
        assert str(pickle.loads(pickle.dumps(error))) == str(error)

    run(main())
