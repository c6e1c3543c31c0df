"""Variables that refer to a typed state, across assignments, commits and failures."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import field, make_dataclass
from decimal import Decimal

import pytest

import quorate
from quorate.durable.models.stored_table import StoredTable
from tests.quorate.durable.models.support import Stored, holding

from .support import Purse, Refusal, Typed, numbered, on_bench
from .test_growth import counted
from .test_typed import CHANGED, change


@pytest.mark.parametrize("how", ["awaited", "beside"])
@on_bench(Typed)
async def test_a_replaced_table_keeps_its_rows_and_decodes_none_unasked(bench, how):
    async def drain(self):
        counting, calls = counted(StoredTable, "row")
        with counting:
            async with quorate.transaction():
                batch, self.state.rows = self.state.rows, quorate.Table()
            await quorate.commit()
        return len(calls), dict(batch)

    await bench.do(lambda self: self.state.rows.update({1: [1], 2: [2]}))
    assert await bench.do(drain, how=how) == (0, {1: [1], 2: [2]}) and await bench.stored() == {}


@on_bench(Typed)
async def test_both_states_of_an_assignment_stay_what_they_are(bench):
    async def close(self):
        old = self.state
        self.state = Purse()
        new = self.state
        await quorate.commit()
        new.cents, new.rows[2] = 5, [2]
        return vars(old)

    await bench.do(change)
    assert await bench.do(close) == CHANGED and await bench.stored() == {"cents": 5, "rows": {2: [2]}}


@on_bench(Typed)
async def test_a_constant_can_be_assigned_again_and_must_not_change(bench):
    start = Purse(7, rows=quorate.Table({0: []}))

    def spend(self):
        self.state.cents -= 1
        self.state.rows[1] = self.state.rows.pop(0)

    for _ in range(2):
        await bench.do(lambda self: setattr(self, "state", start))
        await bench.do(spend)
    with pytest.raises(quorate.RemoteError, match="Read it from self"):
        await bench.do(lambda self: setattr(start, "cents", 1))
    assert await bench.stored() == {"cents": 6, "rows": {1: []}}


@on_bench(Typed)
async def test_an_assigned_dict_is_a_sorted_table_with_or_without_a_variable(bench):
    def assign(self):
        self.state.rows = {3: [], 1: []}
        first = list(self.state.rows)
        self.state.rows = kept = {3: [], 1: []}
        second = list(self.state.rows)
        kept[0] = kept.pop(3)
        return first, second, list(self.state.rows)

    assert await bench.do(assign) == ([1, 3], [1, 3], [0, 1])
    with pytest.raises(quorate.RemoteError, match=r"rows\[\.\.\.\].*key"):
        await bench.do(lambda self: setattr(self.state, "rows", {"1": []}))
    assert await bench.stored() == {"rows": {0: [], 1: []}}


@on_bench(Typed)
async def test_a_row_is_shared_until_the_end_and_then_stays_at_its_place(bench):
    async def share(self):
        self.row = self.state.rows[0] = self.state.rows[1]
        self.row.append(2)
        await quorate.commit()
        self.row.append(3)

    await bench.do(change)
    await bench.do(share)
    await bench.do(lambda self: self.row.append(4))
    assert (await bench.stored())["rows"] == {0: [1, 2, 3], 1: [1, 2, 3, 4]}


@pytest.mark.parametrize("reloaded", [False, True])
@pytest.mark.parametrize("held", [False, True])
@on_bench(Typed)
async def test_an_undo_puts_back_the_row_that_its_block_has_read(bench, held, reloaded):
    async def move(self):
        rows = self.state.rows
        before = [rows[1]] if held else []
        with suppress(Refusal):
            async with quorate.transaction():
                before.clear()
                if not reloaded:
                    row = rows[2] = rows.pop(1)
                async with quorate.transaction():
                    row = rows[1] if reloaded else row
                raise Refusal
        row.append(2)

    await bench.do(change)
    await bench.do(move)
    assert (await bench.stored())["rows"] == {1: [1, 2]}


@pytest.mark.parametrize("moves", [False, True])
@on_bench(Typed)
async def test_a_loop_of_blocks_compares_few_rows_and_can_be_undone(bench, moves):
    async def code(self):
        rows = self.state.rows
        for key in range(120):
            async with quorate.transaction():
                rows[key].append(1)
                if moves:
                    rows[key + 1000] = rows.pop(key)
        self.compared, self.row = len(rows._quorate_rows.touched), rows[110 + 1000 * moves]
        raise Refusal

    await bench.do(lambda self: self.state.rows.update({key: [] for key in range(120)}))
    with pytest.raises(Refusal):
        await bench.do(code)
    await bench.do(lambda self: self.row.append(2))
    assert await bench.do(lambda self: self.compared) < 5
    assert (await bench.stored())["rows"] == {key: [] for key in range(120)} | {110: [2]}


LATER = {
    "assign": lambda old, rows: rows.update({5: []}),
    "delete": lambda old, rows: rows.pop(1),
    "clear": lambda old, rows: rows.clear(),
    "stored row": lambda old, rows: rows[1].append(5),
    "row in memory": lambda old, rows: rows[2].append(5),
    "field": lambda old, rows: setattr(old, "log", [5]),
    "list": lambda old, rows: old.log.append(5),
}


@pytest.mark.parametrize("whole", [False, True])
@pytest.mark.parametrize("later", LATER)
def test_a_later_change_of_what_was_replaced_fails(later, whole):
    model = make_dataclass(
        "Shop", [("rows", quorate.Table[int, list[int]]), ("log", list[int], field(default_factory=list))]
    )
    stored = Stored(model)
    with stored.message() as old:
        rows = old.rows
        rows.update({0: [], 1: []})
    with stored.message():
        rows[2] = []
        if whole:
            stored.state.replace(model(quorate.Table({0: rows[0]})))
        else:
            old.rows = quorate.Table({0: rows[0]})
    with stored.message() as state:
        state.rows[0].append(1)
        assert rows == {0: [1], 1: [], 2: []}
    assert not stored.warnings
    if whole or later not in ("field", "list"):
        for _ in range(2):
            with pytest.raises(quorate.EncodeError, match="Read it from self"), stored.message():
                LATER[later](old, rows)
            assert rows == {0: [1], 1: [], 2: []} and old.log == []
    assert not stored.warnings
    assert stored.loaded().rows == {0: [1]}


@pytest.mark.parametrize("later", [None, "cents", "assign", "delete", "stored row"])
@on_bench(Typed)
async def test_a_change_of_a_state_that_the_same_message_has_replaced_fails(bench, later):
    def reset(self):
        old, self.state = self.state, Purse()
        self.state.rows[0] = old.rows[0]
        self.state.rows[0] += old.rows[1]
        if later == "cents":
            old.cents += 1
        elif later:
            LATER[later](old, old.rows)

    await bench.do(lambda self: self.state.rows.update({0: [], 1: [1]}))
    with pytest.raises(quorate.RemoteError, match="Read it from self") if later else nullcontext():
        await bench.do(reset)
    assert await bench.stored() == {"rows": {0: [], 1: [1]} if later else {0: [1]}}


def test_two_objects_can_assign_the_same_constant():
    model = holding(quorate.Table[str, str], quorate.Table())
    start, objects = model(quorate.Table({"tea": "green"})), [Stored(model), Stored(model)]
    for stored in objects * 2:
        with stored.message():
            stored.state.replace(start)
        with stored.message() as state:
            state.x["jam"] = state.x.pop("tea")
    assert start.x == {"tea": "green"} and [one.loaded().x for one in objects] == [{"jam": "green"}] * 2


def test_a_conversion_in_a_tuple_leaves_its_other_members_in_place():
    with Stored(holding(tuple[list[int], Decimal])).message() as state:
        state.x = (kept := [1]), 0
    assert state.x[0] is kept


async def leave_behind(self):
    async def late(state, row):
        await self.woken.wait()
        state.cents += 100
        row.append(100)

    self.woken, self.row = asyncio.Event(), self.state.rows[1]
    self.task = asyncio.create_task(late(self.state, self.row))
    raise Refusal


async def wake(self):
    self.row.append(2)
    self.woken.set()
    await self.task


@pytest.mark.parametrize("key", [None, "k"])
@on_bench(Typed)
async def test_a_task_of_a_failed_message_fails_the_message_whose_state_it_changes(bench, key):
    await bench.do(change)
    with pytest.raises(Refusal):
        await bench.do(leave_behind, key=key)
    with pytest.raises(quorate.RemoteError, match=r"TaskGroup.*take_over"):
        await bench.do(wake, key=key and "next")
    await bench.do(wake)
    assert await bench.stored() == CHANGED | {"rows": {1: [1, 2]}}


class Staffed(Typed):
    async def take_over(self, state):
        async def work():
            while True:
                (await self.queue.get()).append(2)
                self.queue.task_done()

        self.queue, self.worker = asyncio.Queue(), asyncio.create_task(work())


@on_bench(Staffed)
async def test_a_worker_of_take_over_outlasts_a_failed_message(bench):
    async def delegate(self, fails):
        self.queue.put_nowait(self.state.rows[1])
        await self.queue.join()
        if fails:
            raise Refusal

    await bench.do(change)
    with pytest.raises(Refusal):
        await bench.do(delegate, True)
    await bench.do(delegate, False)
    assert (await bench.stored())["rows"] == {1: [1, 2]}


async def add(self):
    self.state.cents += 1


@pytest.mark.parametrize("held", [False, True])
@on_bench(Typed)
async def test_a_change_by_a_task_of_a_failed_block_fails_the_message(bench, held):
    async def code(self):
        with suppress(Refusal):
            async with quorate.transaction():
                late = asyncio.create_task(asyncio.sleep(0) if held else add(self))
                await leave_behind(self)
        await (wake(self) if held else late)

    await bench.do(change)
    with pytest.raises(quorate.RemoteError, match="undone too"):
        await bench.do(code)
    assert await bench.stored() == CHANGED


@pytest.mark.parametrize("how", ["plain", "awaited"])
@pytest.mark.parametrize("retires", [False, True])
@on_bench(Typed)
async def test_a_branch_of_a_failed_gather_can_neither_retire_nor_cast(bench, retires, how, caplog):
    async def late(self):
        await asyncio.sleep(0.1)
        if retires:
            await self.retire()
        else:
            self.node.entity(Typed, self.name).cast(Typed.awaited, numbered(add))

    def fail(self):
        self.task = asyncio.create_task(late(self))
        asyncio.gather(self.task, failed := asyncio.Future()).add_done_callback(asyncio.Future.exception)
        failed.set_exception(Refusal())
        raise Refusal

    async def outcome(self):
        return str(await asyncio.gather(self.task, return_exceptions=True))

    await bench.do(change)
    with pytest.raises(Refusal):
        await bench.do(fail, how=how)
    assert "nothing happened" in await bench.do(outcome)
    assert await bench.stored() == CHANGED and "TaskGroup" in caplog.text


@pytest.mark.parametrize("retires", [False, True])
@on_bench(Typed)
async def test_a_worker_outlasts_the_failed_message_that_has_started_it(bench, retires, caplog):
    async def work(self):
        async with quorate.transaction():
            await add(self)
        if retires:
            await self.retire()
        else:
            self.node.entity(Typed, self.name).cast(Typed.awaited, numbered(add))

    def fail(self):
        self.worker = asyncio.create_task(work(self))
        raise Refusal

    with pytest.raises(Refusal):
        await bench.do(fail)
    assert await bench.stored() == ({} if retires else {"cents": 2}) and "lets a task" in caplog.text


@on_bench(Typed)
async def test_a_failed_block_does_not_undo_an_earlier_task_in_silence(bench):
    async def code(self, beside, fails):
        task = asyncio.create_task(beside(self))
        with suppress(Refusal):
            async with quorate.transaction():
                await asyncio.gather(task, add(self))
                if fails:
                    raise Refusal

    async def read(self):
        return self.state.rows[1]

    async def cast(self):
        self.node.entity(Typed, self.name).cast(Typed.read)

    await bench.do(change)
    await bench.do(code, add, False)
    await bench.do(code, read, True)
    for beside in (add, cast):
        with pytest.raises(quorate.RemoteError, match="Await the task before"):
            await bench.do(code, beside, True)
    assert await bench.stored() == CHANGED | {"cents": 3}
