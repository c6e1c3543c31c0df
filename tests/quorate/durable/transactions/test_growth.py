"""A block, its undo and a commit cost what they have touched, however much their message has done before."""

from contextlib import suppress
from unittest.mock import patch

import pytest

import quorate
from quorate.durable.models import stored_table
from quorate.durable.models.snapshot import Snapshot
from quorate.durable.transactions.parts import Parts

from .support import Refusal, Typed, on_bench

COUNT = 40


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr(stored_table, "MANY_ROWS", 30)
    monkeypatch.setattr(stored_table, "MANY_STEPS", 5)


def counted(owner, name):
    """Count the calls of a method. A mock would keep references to its arguments."""
    method, calls = getattr(owner, name), []

    def counting(*args, **options):
        calls.append(None)
        return method(*args, **options)

    return patch.object(owner, name, counting), calls


def new_rows():
    return {key: [] for key in range(COUNT)}


def fill(self):
    self.state.rows.update(new_rows())


async def in_block(row):
    async with quorate.transaction():
        row.append(1)


async def with_commit(row):
    row.append(1)
    await quorate.commit()


async def undone(row):
    with suppress(Refusal):
        async with quorate.transaction():
            row.append(1)
            raise Refusal


@pytest.mark.parametrize("step", [in_block, with_commit])
@pytest.mark.parametrize("keys", [iter, reversed, lambda rows: iter(rows.keys())])
@pytest.mark.parametrize("mapping", [dict, quorate.Table])
@on_bench(Typed)
async def test_a_loop_over_the_keys_of_an_assigned_mapping_keeps_no_rows(bench, mapping, keys, step):
    async def loop(self):
        self.state.rows = mapping(new_rows())
        for key in keys(self.state.rows):
            await step(self.state.rows[key])

    counting, calls = counted(Snapshot, "is_held")
    with counting:
        await bench.do(loop)
    assert len(calls) < 10 * COUNT
    assert await bench.stored() == {"rows": {key: [1] for key in range(COUNT)}}


@pytest.mark.parametrize("by_keys", [False, True])
@pytest.mark.parametrize("mapping", [dict, quorate.Table])
@on_bench(Typed)
async def test_the_rows_of_a_kept_mapping_are_still_saved(bench, mapping, by_keys):
    async def loop(self):
        self.state.rows = mapping(new_rows())
        if by_keys:
            kept = self.state.rows
            for key in kept:
                await in_block(kept[key])
        else:
            for row in self.state.rows.values():
                await in_block(row)

    await bench.do(loop)
    assert await bench.stored() == {"rows": {key: [1] for key in range(COUNT)}}


@on_bench(Typed)
async def test_an_assigned_dict_can_be_used_before_its_commit(bench):
    def use(self):
        self.state.rows = kept = {1: [1]}
        self.state.rows[2] = kept[3] = []
        assert self.state.rows == kept == {1: [1], 2: [], 3: []}
        self.state.rows = {1: [1], 2: [2], 3: [3], 4: [4]}
        del self.state.rows[1]
        self.state.rows[2].append(0)
        self.state.rows |= {0: [self.state.rows.popitem()[0], len(self.state.rows)]}
        return self.state.rows

    rows = {0: [4, 2], 2: [2, 0], 3: [3]}
    assert (type(reply := await bench.do(use)), reply) == (dict, rows)
    assert await bench.stored() == {"rows": rows}


@on_bench(Typed)
async def test_an_undone_block_restores_only_its_own_parts(bench):
    async def loop(self):
        for key, row in self.state.rows.items():
            await (in_block if key % 2 else undone)(row)

    await bench.do(fill)
    counting, calls = counted(Parts, "set")
    with counting:
        await bench.do(loop)
    assert len(calls) < 2 * COUNT
    assert await bench.stored() == {"rows": {key: [1] * (key % 2) for key in range(COUNT)}}


@on_bench(Typed)
async def test_an_undone_block_takes_back_the_blocks_inside_it(bench):
    async def nest(self):
        rows = self.state.rows
        rows[0] = [0]
        with suppress(Refusal):
            async with quorate.transaction():
                rows[1] = []
                for key in (0, 1, 0):
                    await in_block(rows[key])
                    await undone(rows[key])
                raise Refusal

    await bench.do(nest)
    assert await bench.stored() == {"rows": {0: [0]}}


@pytest.mark.parametrize("step", [in_block, with_commit, undone])
@pytest.mark.parametrize("assigns", [False, True])
@on_bench(Typed)
async def test_a_loop_that_keeps_many_rows_warns(bench, caplog, assigns, step):
    async def loop(self):
        if assigns:
            self.state.rows = new_rows()
        for _, row in list(self.state.rows.items()):
            await step(row)

    await bench.do(fill)
    await bench.do(loop)
    assert "keeps many rows in use" in caplog.text
