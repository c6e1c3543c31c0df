"""A commit of many rows takes them in slices, and is still one transaction."""

import asyncio
from itertools import pairwise
from unittest.mock import patch

import pytest

import quorate
from quorate.durable.models import slices
from quorate.durable.models.rows import Rows
from quorate.durable.models.snapshot import Snapshot
from quorate.durable.transactions import journal, parts

from .support import Purse, Refusal, Typed, on_bench
from .test_convoy import add, outcomes, queued, refuse_next_write
from .test_writes import other

ROWS = {n: [n] for n in range(60)}


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(slices, "MANY_ROWS", 5)
    monkeypatch.setattr(slices, "ROWS_AT_ONCE", 5)
    monkeypatch.setattr(parts, "AT_ONCE", 5)
    monkeypatch.setattr(journal, "AT_ONCE", 5)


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
    with pytest.raises(quorate.RemoteError, match=r"rows\[\.\.\.\]"):
        await bench.do(fail)
    await bench.do(lambda self: [row.append(7) for row in self.kept])
    assert await bench.stored() == {"rows": ROWS | {n: [n, 7] for n in (0, 20, 40)}}


@on_bench(Typed)
async def test_one_object_in_two_slices_becomes_two(bench):
    def share(self):
        fill(self)
        self.kept = self.state.rows[59] = self.state.rows[0]

    await bench.do(share)
    with pytest.raises(quorate.RemoteError, match="at two places"):
        await bench.do(lambda self: self.kept.append(1))
    await bench.do(lambda self: self.state.rows[0].append(1))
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


async def most_in_a_turn(owner, name, call):
    """How often a method runs in one turn of the loop, until the call ends."""
    with patch.object(owner, name, autospec=True, side_effect=getattr(owner, name)) as method:
        counts = [0]
        for _ in range(200):
            await asyncio.sleep(0)
            counts.append(method.call_count)
        await asyncio.wait([call])
        counts.append(method.call_count)
    assert counts[-1] >= 40
    return max(after - before for before, after in pairwise(counts))


def refuse(self):
    rewrite(self)
    raise Refusal


def spoil(self):
    rewrite(self)
    self.state.rows[59] = ["text"]


async def refuse_in_block(self):
    async with quorate.transaction():
        refuse(self)


WAYS = [("plain", None), ("awaited", None), ("plain", "once")]


@pytest.mark.parametrize(
    ("code", "how", "key"),
    [*((code, *way) for code in (refuse, spoil) for way in WAYS), (refuse_in_block, "beside", None)],
)
@on_bench(Typed)
async def test_no_turn_undoes_all_rows(bench, code, how, key):
    await bench.do(fill)
    call = bench.do(code, how=how, key=key)
    step = (parts.Parts, "set") if code is spoil else (Snapshot, "restore")
    assert await most_in_a_turn(*step, call) < 20
    assert type(call.exception()) is (quorate.RemoteError if code is spoil else Refusal)
    assert await bench.stored() == {"rows": ROWS}


@pytest.mark.long
@pytest.mark.parametrize(("how", "key"), WAYS)
@on_bench(Typed)
async def test_a_task_of_the_message_neither_sees_nor_commits_half_an_undo(bench, how, key):
    seen = []

    async def meddle(self):
        for _ in range(40):
            await quorate.commit()
            seen.append(dict(self.state.rows) == ROWS)
            await asyncio.sleep(0)

    def begin(self):
        self.task = asyncio.create_task(meddle(self))
        self.state.cents = 1
        refuse(self)

    await bench.do(fill)
    with pytest.raises(Refusal):
        await bench.do(begin, how=how, key=key)
    assert await bench.stored() == {"rows": ROWS}
    assert seen == [True] * 40


@pytest.mark.parametrize("code", [refuse, spoil])
@pytest.mark.parametrize("turns", [0, 1, 5, 17, 25])
@on_bench(Typed)
async def test_a_kill_during_an_undo_saves_nothing(bench, code, turns):
    begun = asyncio.Future()
    await bench.do(fill)
    call = bench.do(lambda self: (begun.set_result(self.pid), code(self)), how="plain")
    pid = await begun
    for _ in range(turns):
        await asyncio.sleep(0)
    bench.node.exit(pid, "kill")
    await asyncio.gather(call, return_exceptions=True)
    assert await bench.stored() == {"rows": ROWS}


@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("keyed", [False, True])
@on_bench(Typed)
async def test_a_large_undo_may_follow_an_unsaved_message(bench, keyed, stored):
    await bench.do(fill)
    if not stored:
        refuse_next_write(bench.database)
    await outcomes(await queued(bench, add, refuse, add, keyed=keyed))
    assert await bench.stored() == {"rows": ROWS, "cents": 1 + (stored or keyed)}


def assign(self):
    self.state.rows = {n: list(row) for n, row in REWRITTEN.items()}


def assign_and_read(self):
    assign(self)
    return len(self.state.rows)


@pytest.mark.parametrize("code", [assign, assign_and_read])
@pytest.mark.parametrize("step", [(Rows, "put"), (parts.Parts, "set"), (slices, "checked_row")])
@on_bench(Typed)
async def test_no_turn_takes_all_rows_of_an_assigned_dict(bench, step, code):
    await bench.do(fill)
    assert await most_in_a_turn(*step, bench.do(code, how="plain")) < 20
    assert await bench.stored() == {"rows": REWRITTEN}


@pytest.mark.parametrize("kind", [dict, quorate.Table])
@on_bench(Typed)
async def test_no_turn_takes_all_rows_of_an_assigned_state(bench, kind):
    def reset(self):
        self.state = Purse(rows=kind({n: [] for n in ROWS}))
        for n, row in self.state.rows.items():
            row.append(n)

    await bench.do(fill)
    assert await most_in_a_turn(slices, "checked_row", bench.do(reset, how="plain")) < 20
    assert await bench.stored() == {"rows": ROWS}


@pytest.mark.parametrize("kind", [dict, quorate.Table])
@on_bench(Typed)
async def test_messages_share_nothing_through_a_large_template(bench, kind):
    template = Purse(rows=kind({n: [n] for n in ROWS}))

    async def reset(self):
        self.state = template
        rewrite(self)
        await quorate.commit()
        await asyncio.sleep(1)

    benches = [other(bench, key) for key in "abc"]
    await asyncio.gather(benches[0].do(reset), benches[1].do(reset))
    await benches[2].do(reset)
    for one in benches:
        await one.do(lambda self: self.state.rows[0].clear())
        assert await one.stored() == {"rows": REWRITTEN | {0: []}}
    assert template.rows == ROWS


@pytest.mark.parametrize("back", [False, True])
@on_bench(Typed)
async def test_a_task_of_the_message_may_change_an_assignment_between_slices(bench, back):
    async def meddle(self, table):
        del self.state.rows[0]
        if back:
            self.state.rows = table

    async def begin(self):
        self.task = asyncio.create_task(meddle(self, self.state.rows))
        assign(self)

    await bench.do(fill)
    await bench.do(begin)
    assert await bench.stored() == {"rows": ROWS if back else {n: row for n, row in REWRITTEN.items() if n}}
