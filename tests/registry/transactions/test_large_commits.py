"""A commit of many rows takes them in slices, and is still one transaction."""

import asyncio
from itertools import pairwise
from unittest.mock import patch

import pytest

import quorate
from quorate.registry.models import state
from quorate.registry.transactions import parts

from .support import Typed, on_bench

ROWS = {n: [n] for n in range(60)}


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(state, "MANY_ROWS", 5)
    monkeypatch.setattr(state, "ROWS_AT_ONCE", 5)


def fill(self):
    self.state.rows.update({n: [n] for n in ROWS})


def rewrite(self):
    rows = self.state.rows
    for n in range(20):
        rows[n].append(0)
        rows[n + 20] = [*rows[n + 20], 0]
        rows[n + 60] = [*rows.pop(n + 40), 0]


REWRITTEN = {n if n < 40 else n + 20: [n, 0] for n in ROWS}


@pytest.mark.parametrize(("how", "key"), [("plain", None), ("awaited", None), ("plain", "once")])
@on_bench(Typed)
async def test_no_turn_handles_all_rows(bench, how, key):
    await bench.do(fill)
    with patch.object(parts, "table_and_key", wraps=parts.table_and_key) as split:
        call, counts = bench.do(rewrite, how=how, key=key), [0]
        for _ in range(100):
            await asyncio.sleep(0)
            counts.append(split.call_count)
        await call
    assert counts[-1] >= 80 and max(after - before for before, after in pairwise(counts)) < 20
    assert await bench.stored() == {"rows": REWRITTEN}


@on_bench(Typed)
async def test_a_reader_sees_all_of_it_or_nothing(bench):
    seen = []

    async def watch(self):
        for _ in range(50):
            if (rows := {key: list(row) for key, row in self.state.rows.items()}) not in seen:
                seen.append(rows)
            await asyncio.sleep(0)

    await bench.do(fill)
    await asyncio.gather(bench.do(watch, how="beside"), bench.do(rewrite))
    assert seen == [ROWS, REWRITTEN]


@on_bench(Typed)
async def test_a_bad_last_row_undoes_all_and_kept_rows_stay_valid(bench):
    def fail(self):
        self.kept = [self.state.rows[n] for n in (0, 20, 40)]
        rewrite(self)
        self.state.rows[99] = ["text"]

    await bench.do(fill)
    with pytest.raises(quorate.RemoteError, match=r"rows\[99\]"):
        await bench.do(fail)
    await bench.do(lambda self: [row.append(7) for row in self.kept])
    assert await bench.stored() == {"rows": ROWS | {n: [n, 7] for n in (0, 20, 40)}}


@on_bench(Typed)
async def test_one_object_in_two_slices_becomes_two(bench):
    def share(self):
        fill(self)
        self.kept = self.state.rows[59] = self.state.rows[0]

    await bench.do(share)
    await bench.do(lambda self: self.kept.append(1))
    assert await bench.stored() == {"rows": ROWS | {0: [0, 1], 59: [0]}}


@on_bench(Typed)
async def test_a_task_of_the_message_may_change_rows_between_slices(bench):
    async def meddle(rows):
        rows[0].append(1)
        del rows[1], rows[59]

    async def begin(self):
        fill(self)
        self.task = asyncio.create_task(meddle(self.state.rows))

    await bench.do(begin)
    assert await bench.stored() == {"rows": {0: [0, 1]} | {n: [n] for n in range(2, 59)}}


@on_bench(Typed)
async def test_a_commit_can_be_repeated_after_a_bad_row(bench):
    async def mend(self):
        fill(self)
        self.state.rows[33] = ["text"]
        with pytest.raises(quorate.EncodeError):
            await quorate.commit()
        self.state.rows[33] = [33]

    await bench.do(mend)
    assert await bench.stored() == {"rows": ROWS}
