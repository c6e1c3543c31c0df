"""A write is saved, or its message fails. No constant carries the changes of one object into another."""

import asyncio
import gc
import sys
import weakref
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, Field

import quorate
from quorate.core import Codec
from quorate.durable.models.owners import OWNED
from quorate.durable.models.state import ModelState
from quorate.durable.transactions.parts import Parts
from tests.quorate.durable.models.support import Stored, holding

from .support import Bench, Purse, Refusal, Typed, on_bench


@pytest.fixture(params=["counted", "all held"])
def reference_counts(request, monkeypatch):
    if request.param == "all held":
        monkeypatch.setattr(sys, "getrefcount", lambda _: sys.maxsize)


def other(bench, key):
    return Bench(bench.node, Typed, bench.database, bench.node.entity(Typed, key))


def stale():
    return pytest.raises(quorate.RemoteError, match=r"Read it from self\.state again")


def shared():
    return pytest.raises(quorate.RemoteError, match=r"copy\.deepcopy\(value\)")


def doing(code, **names):
    """A method from one line."""
    return lambda self: exec(code, {**globals(), **names, "self": self})  # noqa: S102 -- the lines below


class Keeps(Typed):
    def take_over(self, state):
        self.state.rows.setdefault(1, [])
        self.helper = SimpleNamespace(purse=self.state, rows=self.state.rows, row=self.state.rows[1])
        self.tag = self.state.tags.append


@pytest.mark.parametrize(
    ("removal", "write"),
    [
        ("self.state.tags = []", "self.tag('a')"),
        ("self.state = Purse()", "self.tag('a')"),
        ("self.state = replace(self.state)", "self.helper.purse.cents += 1"),
        ("self.state = Purse()", "self.helper.rows[2] = []"),
        ("self.state.rows = {1: []}", "del self.helper.rows[1]"),
        ("self.state.rows = quorate.Table()", "self.helper.rows[1].append(1)"),
        ("self.state.rows = quorate.Table()", "self.helper.row.append(1)"),
        ("self.state.rows[1] = []", "self.helper.row.append(1)"),
        ("del self.state.rows[1]", "self.helper.row.append(1)"),
        ("self.state.rows.clear()", "self.helper.row.append(1)"),
        ("self.helper.row.append([]); del self.state.rows[1]", "self.helper.row[0].append(1)"),
    ],
)
@on_bench(Keeps)
async def test_a_write_through_what_has_left_the_state_fails_each_time(
    bench, removal, write, reference_counts
):
    await bench.do(doing(removal))
    before = await bench.ref.call(Keeps.read)
    for _ in range(2):
        with stale():
            await bench.do(doing(f"self.state.cents += 1; {write}"))
    assert await bench.ref.call(Keeps.read) == before


@on_bench(Keeps)
async def test_a_write_through_what_has_stayed_or_come_back_is_saved(bench, reference_counts):
    await bench.do(doing("self.state = replace(self.state, cents=1); self.tag('a'); del self.helper.rows[1]"))
    await bench.do(doing("self.helper.row.append(1); self.helper.rows[2] = self.helper.row"))
    await bench.do(doing("self.helper.row.append(2); self.tag('b')"))
    await bench.do(doing("self.helper.rows[1] = []"))
    assert await bench.stored() == {"cents": 1, "tags": ["a", "b"], "rows": {1: [], 2: [1, 2]}}


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize(
    ("assignment", "write"),
    [
        ("self.kept = self.state.tags = []", "self.kept.append('a')"),
        ("self.kept = self.state.rows[1] = []", "self.kept.append(1)"),
        ("self.kept = self.state.rows = quorate.Table()", "self.kept[1] = []"),
        ("self.kept = self.state.rows = {}; self.state.cents = 1", "self.kept[1] = []"),
        ("self.state = Purse(); self.kept = self.state", "self.kept.cents = 1"),
        ("self.state = Purse(); self.kept = self.state.rows", "self.kept[1] = []"),
    ],
)
@on_bench(Typed)
async def test_a_write_through_what_an_undo_has_removed_fails(bench, assignment, write, in_block):
    async def refuse(self):
        doing(assignment)(self)
        if in_block:
            async with quorate.transaction():
                raise Refusal
        raise Refusal

    with pytest.raises(Refusal):
        await bench.do(refuse)
    with stale():
        await bench.do(doing(write))


@pytest.mark.parametrize(
    "code",
    [
        "self.state = new = Purse(); new.cents = 1",
        "tags = []; self.state = Purse(tags=tags); tags.append('a')",
        "new = self.state = Purse(); new.rows[1] = []",
        "old, self.state = self.state, Purse(); old.tags.append('a')",
        "old, self.state.rows = self.state.rows, {}; old[1] = []",
        "row = self.state.rows[1] = []; self.state = Purse(); row.append(1)",
    ],
)
@on_bench(Typed)
async def test_a_write_after_an_assignment_fails_in_the_same_message(bench, code, reference_counts):
    with stale():
        await bench.do(doing(code))
    assert await bench.stored() == {}


@on_bench(Typed)
async def test_what_is_read_from_an_assigned_state_stays_in_it(bench, reference_counts):
    await bench.do(
        doing("self.state = Purse(rows={1: []}); self.kept = self.state, *vars(self.state).values()")
    )
    await bench.do(doing("purse, _, tags, rows = self.kept; purse.cents = 1; tags.append('a'); rows[2] = []"))
    assert await bench.stored() == {"cents": 1, "tags": ["a"], "rows": {1: [], 2: []}}


@on_bench(Typed)
async def test_a_message_may_change_what_it_has_taken_out(bench, reference_counts):
    async def drain(self):
        batch, self.state.tags = self.state.tags, []
        row = self.state.rows.pop(1)
        await quorate.commit()
        row.append(2)
        return batch.pop(), row

    await bench.do(doing("self.state.tags.append('a'); self.state.rows[1] = [1]"))
    assert await bench.do(drain) == ("a", [1, 2]) and await bench.stored() == {}


@pytest.mark.parametrize("in_task", [False, True])
@on_bench(Typed)
async def test_a_batch_is_worked_off_beside_other_messages(bench, in_task, caplog):
    done = []

    async def drain(self):
        async with quorate.transaction():
            batch, self.state.tags = self.state.tags, []
        while batch:
            done.append(batch.pop())
            await asyncio.sleep(1)

    async def slow(self):
        await asyncio.sleep(1.5)
        self.state.cents += 1

    await bench.do(doing("self.state.tags += 'abcde'"))
    if in_task:
        await bench.do(lambda self: setattr(self, "task", asyncio.create_task(drain(self))))
    draining = asyncio.sleep(5) if in_task else bench.do(drain, how="beside")
    await asyncio.sleep(0.2)
    await asyncio.gather(bench.do(slow), bench.do(slow), draining)
    assert done == list("edcba") and await bench.stored() == {"cents": 2}
    assert "not saved" not in caplog.text


@pytest.mark.parametrize("table", [dict, quorate.Table])
@on_bench(Typed)
async def test_a_constant_that_is_assigned_as_the_state_never_changes(bench, table, reference_counts, caplog):
    trial = Purse(10, rows=table({0: []}))

    async def begin(self, key):
        self.state = trial
        self.state.cents += 5
        self.state.tags.append(key)
        await asyncio.sleep(1)
        self.state.rows[0].append(1)

    for _ in range(2):
        await asyncio.gather(*(other(bench, key).do(begin, key) for key in "abc"))
    for key in "abc":
        assert await other(bench, key).stored() == {"cents": 15, "tags": [key], "rows": {0: [1]}}
    assert trial == Purse(10, [], {0: []}) and "deepcopy" not in caplog.text


PUTS = {
    "field": (list, "self.state.tags = constant; self.state.tags.append('private')"),
    "row": (list, "self.state.rows[0] = constant; self.state.rows[0].append(1)"),
    "dict": (dict, "self.state.rows = constant; self.state.rows[0] = [1]"),
    "table": (quorate.Table, "self.state.rows = constant; self.state.rows[0] = [1]"),
    "shallow copy": (lambda: {0: []}, "self.state.rows = dict(constant); self.state.rows[0].append(1)"),
}


@pytest.mark.parametrize("first", ["commits", "fails", "stops", "waits"])
@pytest.mark.parametrize("put", PUTS)
@on_bench(Typed)
async def test_a_second_object_cannot_put_a_constant_into_its_state(bench, put, first):
    make, code = PUTS[put]
    method = doing(code, constant=make())

    async def begin(self):
        method(self)
        if first == "fails":
            raise Refusal
        await asyncio.sleep(1 if first == "waits" else 0)

    call = bench.do(begin)
    await asyncio.sleep(0.5)
    before = await bench.stored() if first == "stops" else None
    for _ in range(2):
        with shared():
            await other(bench, "b").do(method)
    with shared() if first == "waits" else suppress(Refusal):
        await call
    assert await other(bench, "b").stored() == {}
    assert before is None or await bench.stored() == before


@on_bench(Typed)
async def test_a_refused_object_leaves_nothing_in_the_state_that_has_the_constant(bench):
    constant = ["a"]

    async def meddle(self):
        self.state.tags = constant
        self.state.tags.append("private")
        await asyncio.sleep(2)

    await bench.do(lambda self: setattr(self.state, "tags", constant))
    waiting = bench.do(lambda self: asyncio.sleep(1))
    await asyncio.sleep(0.5)
    for call in (other(bench, "b").do(meddle), waiting)[::-1]:
        with shared():
            await call
    await bench.do(lambda self: self.state.tags.append("b"))
    assert await bench.stored() == {"tags": ["a", "b"]}


@pytest.mark.parametrize("table", [dict, quorate.Table])
@on_bench(Typed)
async def test_an_object_can_go_back_to_a_constant_table(bench, table, reference_counts):
    start = table({0: []})
    for _ in range(2):
        await bench.do(lambda self: setattr(self.state, "rows", start))
        await bench.do(doing("self.state.rows[0].append(1); self.state.rows[1] = []"))
        assert await bench.stored() == {"rows": {0: [1], 1: []}} and start == {0: []}


@on_bench(Typed)
async def test_objects_share_nothing_through_an_argument(bench):
    def keep(self, tags):
        self.state.tags = tags
        tags.append(self.name)

    tags = ["x"]
    for key in "ab":
        await other(bench, key).do(keep, tags)
    assert await other(bench, "b").stored() == {"tags": ["x", "b"]}


def test_immutable_constants_and_copies_may_be_in_any_state():
    @dataclass(frozen=True)
    class Plan:
        limits: tuple[int, ...]
        zone: ZoneInfo

    plan, tags = Plan((1,), ZoneInfo("UTC")), ["a"]
    for _ in range(2):
        with Stored(holding(tuple[Plan, list[str]])).message() as state:
            state.x = plan, deepcopy(tags)


@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
def test_a_default_factory_may_return_a_constant(kind):
    constant = [["a"]]

    @dataclass
    class Plain:
        lines: list[list[str]] = field(default_factory=lambda: constant)

    class Checked(BaseModel):
        lines: list[list[str]] = Field(default_factory=lambda: constant)

    for _ in range(2):
        with (stored := Stored(Plain if kind == "dataclass" else Checked)).message() as state:
            state.lines[0].append("b")
        assert stored.loaded().lines == [["a", "b"]] and constant == [["a"]]


@on_bench(Typed)
async def test_no_undo_takes_back_a_later_change_of_the_source_of_a_state(bench, reference_counts):
    async def pay(self):
        await asyncio.sleep(1)
        self.state.cents += 1

    tags = ["a"]
    await bench.do(lambda self: setattr(self, "state", Purse(tags=tags)))
    call = bench.do(pay)
    await asyncio.sleep(0.5)
    tags.append("b")
    with stale():  # nothing tells this change from one of `pay`
        await call
    await bench.do(pay)
    assert tags == ["a", "b"] and await bench.stored() == {"cents": 1, "tags": ["a"]}


@pytest.mark.parametrize(
    ("assignment", "write"),
    [
        ("self.state = self.book = Purse()", "self.book.cents += 80"),
        ("self.tags = []; self.state = Purse(tags=self.tags)", "self.tags.append('a')"),
        ("self.state = new = Purse(); self.helper = {'state': new}", "self.helper['state'].cents += 80"),
        ("self.state = new = Purse(); self.add = new.tags.append", "self.add('a')"),
    ],
)
@on_bench(Typed)
async def test_a_write_through_an_attribute_with_the_source_of_the_state_fails(bench, assignment, write):
    await bench.do(doing(assignment))
    with stale():
        await bench.do(doing(write))


@on_bench(Typed)
async def test_the_source_of_a_state_may_be_changed_and_assigned_again(bench, reference_counts):
    await bench.do(doing("self.state = new = Purse(); new.cents = 4; self.state = new"))
    assert await bench.stored() == {"cents": 4}


@pytest.mark.parametrize(
    "code",
    [
        "row = self.state.rows[1]; self.state.rows = deepcopy(self.state.rows); row.append(2)",
        "row = self.state.rows[1]; self.state.rows = dict(self.state.rows); row.append(2)",
        "old, row = self.state.rows, self.state.rows[1]; self.state.rows = {}; row.append(2); self.state.rows = old",
        "tags = self.state.tags = []; self.state.cents += 1; tags.append('b'); self.state.tags.append(tags[0])",
    ],
)
@on_bench(Typed)
async def test_a_message_leaves_what_plain_python_would(bench, code, reference_counts):
    plain = SimpleNamespace(state=Purse(rows={}))
    for line in ("self.state.cents = 1; self.state.tags.append('a'); self.state.rows[1] = [1]", code):
        await bench.do(doing(line))
        doing(line)(plain)
    assert Purse(**await bench.stored()) == plain.state


@on_bench(Typed)
async def test_a_write_to_a_stored_row_of_a_replaced_state_fails(bench, reference_counts):
    await bench.do(doing("self.state.rows[1] = [1]"))
    with stale():
        await bench.do(doing("row = self.state.rows[1]; self.state = deepcopy(self.state); row.append(2)"))
    await bench.do(doing("self.state.rows[1].append(3); self.state = deepcopy(self.state)"))
    assert await bench.stored() == {"rows": {1: [1, 3]}}


@pytest.mark.parametrize("then_s", [None, 1])
@pytest.mark.parametrize("replacing_s", [0, 3])
@on_bench(Typed)
async def test_a_reentrant_method_cannot_change_what_another_message_has_replaced(bench, then_s, replacing_s):
    async def late(self):
        async with quorate.transaction():
            tags = self.state.tags
        await asyncio.sleep(1)
        tags.append("a")
        if then_s:
            await asyncio.sleep(then_s)

    call = bench.do(late, how="beside")
    await asyncio.sleep(0.5)
    await bench.do(doing("self.state.tags = ['b']"))
    innocent = bench.do(lambda _: asyncio.sleep(replacing_s))
    with stale():
        await call
    await innocent
    assert await bench.stored() == {"tags": ["b"]}


@on_bench(Keeps)
async def test_a_reentrant_method_cannot_begin_with_a_write_to_what_has_left(bench):
    await bench.do(doing("self.state.tags = []"))
    with stale():
        await bench.do(doing("self.tag('a')"), how="beside")


@pytest.mark.parametrize(
    ("part", "put"), [("tags", "self.state.tags = cache[0]"), ("rows[1]", "self.state.rows[1] = cache[0]")]
)
@on_bench(Typed)
async def test_a_loaded_value_belongs_to_its_object(bench, part, put, reference_counts):
    cache = []
    await bench.do(doing("self.state.tags.append('a'); self.state.rows[1] = [1]"))
    await bench.stored()
    await bench.do(doing(f"cache.append(self.state.{part})", cache=cache))
    with shared():
        await other(bench, "b").do(doing(put, cache=cache))


@on_bench(Typed)
async def test_no_state_is_copied_from_a_constant_that_another_object_may_have_changed(bench):
    misuse = doing("self.state.tags = tags", tags=(tags := ["a"]))
    await other(bench, "a").do(misuse)
    with shared():
        await other(bench, "b").do(misuse)
    with pytest.raises(quorate.RemoteError, match="two objects"):
        await bench.do(doing("self.state = Purse(tags=tags)", tags=tags))


def test_each_sandbox_may_use_the_same_constant():
    tags = ["a"]

    class Lobby(quorate.Durable[Purse]):
        def reset(self):
            self.state.tags = tags

    for key in "aab":
        with quorate.Sandbox(Lobby) as box:
            box.entity(Lobby, key).call(Lobby.reset)


@dataclass
class Note:
    lines: list[str] = field(default_factory=list)


@dataclass
class Notes:
    notes: list[Note] = field(default_factory=list)


def test_the_values_of_a_stopped_object_are_freed():
    notes = []

    class Pad(quorate.Durable[Notes]):
        idle_after_s = 5

        def add(self):
            self.state.notes.append(Note())
            notes.extend(map(weakref.ref, self.state.notes))

    with quorate.Sandbox(Pad) as box:
        for _ in range(2):
            box.entity(Pad, 1).call(Pad.add)
            box.advance(30)
            assert not any(note() for note in notes)


def test_a_change_of_a_default_through_one_state_reaches_no_other():
    default = Note(["a"])

    class Page(BaseModel):
        note: Note = default

    with (first := Stored(Page)).message() as state:
        state.note = default
        state.note.lines.append("private")
    assert ModelState(first.schema, Parts(), Codec(), first.warn).instance().note == Note(["a"])


@on_bench(Typed)
async def test_an_invalid_key_of_a_waiting_message_fails_no_other_object(bench):
    async def spoil(self):
        self.state.rows = {object(): []}
        self.state.cents = 1
        await asyncio.sleep(1)

    call = bench.do(spoil)
    await asyncio.sleep(0.5)
    await other(bench, "b").do(doing("self.state.cents = 1"))
    with pytest.raises(quorate.RemoteError, match="EncodeError"):
        await call
    assert await bench.stored() == {}


@pytest.mark.long
def test_nothing_piles_up():
    OWNED.clear()
    stored = Stored(Purse)
    for key in range(100):
        with stored.message() as state:
            state.tags = [str(key)]
            state.rows[key] = [key]
            state.rows.pop(key - 2, None)
        with stored.message():
            stored.state.replace(replace(stored.state.instance(), tags=[], rows={key: []}))
        if key < 30:
            stop_with_an_undone_table()
        if key == 30:
            gc.collect()
    assert len(OWNED) < 20 and len(stored.state.outdated) < 3


def stop_with_an_undone_table():
    stored = Stored(Purse)
    with stored.message() as state:
        state.tags = []
    with suppress(Refusal), stored.message() as state:
        stored.kept = state.rows = quorate.Table({0: []})
        stored.state.changes()
        raise Refusal


def test_few_rows_of_a_large_batch_stay_in_memory_and_keep_their_edits():
    with (stored := Stored(Purse)).message() as state:
        state.rows.update({key: [] for key in range(900)})
    with stored.message():
        batch, state.rows = state.rows, {}
    batch[0].append(1)
    for _ in range(2):
        with stored.message():
            assert sum(map(len, batch.values())) == 1
    assert len(stored.state.outdated) < 300


def test_many_values_that_are_kept_after_their_removal_warn_once(monkeypatch):
    monkeypatch.setattr("quorate.durable.models.state.MANY_OUTDATED", 300)
    stored, kept = Stored(Purse), []
    with stored.message() as state:
        state.rows.update({key: [] for key in range(300)})
    for _ in range(2):
        with stored.message() as state:
            kept += [state.rows.pop(key) for key in list(state.rows)]
    assert ["Keep copies instead" in text for text in stored.warnings] == [True]
