"""Parts of a typed state that a loop, a task or a thread keeps, and those that it lets go."""

import asyncio
import weakref
from dataclasses import dataclass

import pytest
from pydantic import BaseModel, Secret

import quorate
from tests.quorate.durable.transactions.support import Purse, Refusal, Typed, on_bench
from tests.quorate.durable.transactions.test_typed import change, failing
from tests.support import run

from .support import Stored, holding
from .test_objects import TIMING
from .test_tables import Payment, filled


def test_a_scan_leaves_few_rows_for_the_commit_to_compare():
    with (stored := filled(1200)).message() as state:
        seen = [weakref.ref(row) for row in state.history.values()]
        assert sum(row() is not None for row in seen) < 600
    assert stored.written == {}


def test_the_check_before_a_call_lets_go_of_the_rows_that_were_read():
    with (stored := filled(300)).message() as state:
        seen = []
        for row in state.history.values():
            seen.append(weakref.ref(row))
            assert not stored.state.changed()
        assert sum(row() is not None for row in seen) == 1
    assert stored.warnings == []


def test_no_change_is_lost_during_a_scan():
    with (stored := filled(600)).message() as state:
        rows = state.history
        row, append, attributes = rows[0], rows[1].notes.append, vars(rows[2])
        assert not stored.state.changed()
        rows[3].cents = -1
        rows[4] = Payment(-rows[4].cents)
        state.archive[5] = rows.pop(5)
        assert sum(1 for _ in rows.values()) == 599
        row.cents = attributes["cents"] = -1
        append("a")
    rows = stored.loaded().history
    assert [rows[key].cents for key in range(5)] == [-1, 1, -1, -1, -4]
    assert rows[1].notes == ["a"] and 5 not in rows and len(stored.written) == 7


def test_a_row_stays_while_its_extra_fields_are_kept():
    class Open(BaseModel, extra="allow"): ...

    @dataclass
    class Model:
        rows: quorate.Table[int, Open]

    with (stored := Stored(Model)).message() as state:
        state.rows.update({0: Open(a=1), 1: Open(a=1)})
    with stored.message() as state:
        extra, other = state.rows[0].model_extra, weakref.ref(state.rows[1])
        assert not stored.state.changed() and other() is None
        extra["a"] = 2
    assert stored.loaded().rows[0].a == 2


@pytest.mark.parametrize("step", ["changed", "changes"])
def test_many_rows_that_are_kept_for_many_steps_warn_once(step):
    with (stored := filled(200)).message() as state:
        rows = list(state.history.values())
        for _ in range(60):
            assert not getattr(stored.state, step)()
        rows[0].cents = 7
    [warning] = stored.warnings
    assert "200 rows of self.state.history" in warning and "keys" in warning
    assert stored.loaded().history[0].cents == 7


@pytest.mark.parametrize("whole", [True, False], ids=["state", "table"])
@on_bench(Typed)
async def test_a_reader_that_keeps_the_state_sees_each_commit(bench, whole, caplog):
    looks, seen = asyncio.Queue(), asyncio.Queue()

    async def watch(self):
        kept = self.state if whole else self.state.rows
        while await looks.get():
            counts = [kept.cents, len(kept.tags)] if whole else []
            row = (kept.rows if whole else kept)[1]
            seen.put_nowait({*counts, len(row)})

    async def look():
        looks.put_nowait(True)
        return await seen.get()

    async def midway(self):
        change(self)
        async with quorate.transaction():
            before = await look()
        await quorate.commit()
        return before, await look()

    watching = bench.do(watch, how="beside")
    for count in (1, 2):
        await bench.do(change)
        assert await look() == {count}
    with pytest.raises(Refusal):
        await bench.do(failing(Refusal))
    assert await bench.do(midway) == ({2}, {3})
    looks.put_nowait(False)
    await watching
    assert "outside a transaction" not in caplog.text


def test_an_undone_change_inside_a_foreign_object_is_no_change_between_messages():
    class Tokens(Secret[list[int]]): ...

    stored = Stored(holding(Tokens, Tokens([1])))
    stored.state.instance().x.get_secret_value().append(2)
    assert stored.state.changed()
    stored.state.forget()
    assert not stored.state.changed() and stored.state.instance().x.get_secret_value() == [1]


class Threaded(quorate.Durable[Purse]):
    async def inside(self):
        await asyncio.to_thread(change, self)
        return self.state.cents

    @quorate.reentrant
    async def beside(self):
        await asyncio.to_thread(lambda: self.state)

    async def without_context(self):
        await asyncio.get_running_loop().run_in_executor(None, lambda: self.state)


def test_a_thread_outside_a_transaction_is_told_the_cure():
    async def main():
        async with quorate.Node(store="memory", timing=TIMING, exports=[Threaded], tune_gc=False) as node:
            ref = node.entity(Threaded, 1).within(60)
            for method in (Threaded.beside, Threaded.without_context):
                with pytest.raises(quorate.RemoteError, match="pass them to the thread"):
                    await ref.call(method)
            assert await ref.call(Threaded.inside) == 1

    run(main())


@on_bench(Typed)
async def test_a_change_between_messages_is_dropped_with_a_warning(bench, caplog):
    kept = []
    await bench.do(lambda self: kept.append(self.state.tags))
    await bench.do(lambda self: None, how="plain")
    kept[0].append("late")  # as a thread does that has outlasted its message
    assert await bench.stored() == {} and "outside a transaction" in caplog.text
