"""Generated methods do the same to a `Durable[Model]` as to a plain object that is copied before each message.

A task that a failure has left behind may fail a later message, which then returns to its last commit.
A method keeps parts of the state in variables. It may fail if it changes a table or a state that it has replaced.
For a campaign, run `python -m tests.quorate.durable.transactions.test_generated 1000`.
"""

import asyncio
import sys
from contextlib import asynccontextmanager, nullcontext, suppress
from copy import copy
from dataclasses import dataclass, field, is_dataclass, replace
from random import Random
from unittest.mock import patch

import pytest

import quorate
from quorate.durable.models import slices

from .support import Refusal, Scripted, on_bench


@dataclass
class Line:
    count: int
    notes: list[int] = field(default_factory=list)


@dataclass
class Order:
    total: int = 0
    lines: list[Line] = field(default_factory=list)
    marks: set[int] = field(default_factory=set)
    by_name: dict[str, list[int]] = field(default_factory=dict)
    rows: quorate.Table[int, Line] = field(default_factory=quorate.Table)
    done: quorate.Table[int, Line] = field(default_factory=quorate.Table)


def shown(value):
    if isinstance(value, Order):
        return repr(
            [
                value.total,
                value.lines,
                sorted(value.marks),
                value.by_name,
                shown(value.rows),
                shown(value.done),
            ]
        )
    return repr([len(value), sorted(value.items())] if isinstance(value, dict | quorate.Table) else value)


class Orders(Scripted, quorate.Durable[Order]):
    def read(self):
        return shown(self.state)


EDITS = """
self.state.total += n
self.state.lines.append(Line(n))
self.state.lines[-1].notes.append(n)
self.state.lines.reverse()
self.state.lines = [one for one in self.state.lines if one.count != n]
self.state.marks ^= {n}
self.state.by_name.setdefault(str(n), []).append(n)
self.state.by_name.pop(str(n), None)
self.state.rows.setdefault(n, Line(n)).notes.append(n)
self.state.done.setdefault(n, Line(n)).count += 1
self.state.rows[n] = self.state.lines.pop()
self.state.lines.append(self.state.rows.pop(n))
self.state.rows.clear()
line = self.state.rows.setdefault(n, Line(n))
line = self.state.lines[0]
line = table.setdefault(n, Line(n))
line = self.state.rows[n] = Line(n); self.state.lines.append(line)
line.count += 1
line.notes.append(n)
notes, line.notes = line.notes, []
notes = self.state.by_name[str(n)] = line.notes
notes.append(n)
self.state.lines.append(line)
self.state.done[n] = line
lines = self.state.lines
lines, self.state.lines = self.state.lines, []
self.state.lines = lines
lines.append(Line(n))
table = self.state.rows
table, self.state.rows = self.state.rows, Table()
table = self.state.done = Table({n: Line(n)})
self.state.rows = {key: row for key, row in self.state.rows.items() if key != n}
self.state.rows, self.state.done = self.state.done, self.state.rows
self.state.done = table
table[n] = Line(n)
table.pop(n, None)
state = self.state
state, self.state = self.state, Order(n, rows=Table(), done=Table())
self.state = replace(self.state, total=n); state = self.state
self.state = state
state.total += 1
state.rows[n] = Line(n)
""".strip().splitlines()
LATE = [
    "line.count += 100",
    "notes.append(9)",
    "lines.clear()",
    "table[0].count = 9",
    "table[9] = 9",
    "del table[1]",
    "state.total = 9",
]
CODE = {edit: compile(edit, "edit", "exec") for edit in (*EDITS, *LATE)}


def generated(random, edits, depth=0):
    """The steps of a method. A list is an inner block whose error is caught."""
    steps = [
        generated(random, edits, depth + 1)
        if depth < 3 and random.random() < 0.15
        else ("commit" if random.random() < 0.1 else random.choice(edits), random.randrange(3))
        for _ in range(random.randrange(6 if depth else 16))
    ]
    return steps + [("refuse", 0)] * (random.random() < (0.5 if depth else 0.2))


class Method:
    """One run. `seen` has what its variables and the state showed at each commit and at its end."""

    def __init__(self, owner, table):
        self.owner, self.table, self.variables, self.seen = owner, table, {}, []

    def edit(self, code, n, variables):
        with suppress(NameError):
            exec(  # noqa: S102 -- the edits above
                CODE[code],
                {**globals(), "self": self.owner, "Table": self.table, "replace": replace, "n": n},
                variables,
            )

    def look(self):
        self.seen.append(
            [{name: shown(one) for name, one in self.variables.items()}, shown(self.owner.state)]
        )

    async def run(self, steps):
        for step in steps:
            if isinstance(step, list):
                await self.wake()
                with suppress(Refusal, LookupError):
                    async with self.block():
                        await self.run(step)
                continue
            if step[0] == "refuse":
                self.leave_task()
                raise Refusal
            if step[0] == "commit":
                await self.wake()
                await self.commit()
                self.look()
            else:
                self.edit(*step, self.variables)


def parts_of(value):
    """The mutable objects in a plain state."""
    if is_dataclass(value):
        return [value, *parts_of(vars(value))]
    if isinstance(value, dict | list | set):
        members = value.values() if isinstance(value, dict) else value
        return [value, *(part for one in members for part in parts_of(one))]
    return []


def separated(value):
    """A deep copy in which nothing is shared."""
    if is_dataclass(value):
        return type(value)(**separated(vars(value)))
    if isinstance(value, dict):
        return {key: separated(one) for key, one in value.items()}
    return list(map(separated, value)) if isinstance(value, list) else copy(value)


class Plain(Method):
    """An undo restores only the state. So `valid` lists, for each undo, the variables that have led into it all along."""

    def __init__(self, state):
        super().__init__(self, dict)
        self.state, self.points, self.valid = separated(state), [], []
        self.commits = [separated(state)]
        self.former, self.changes_former = [], False  # the tables and states that it has replaced

    def point(self):
        parts = parts_of(self.state)
        kept = {name: one for name, one in self.variables.items() if any(one is part for part in parts)}
        return self.state, [(one, copy(one)) for one in parts if not is_dataclass(one)], kept

    def edit(self, code, n, variables):
        roots = [self.state, self.state.rows, self.state.done]
        before = repr(self.former)
        super().edit(code, n, variables)
        self.changes_former |= repr(self.former) != before or self.uses_former(code, variables)
        now = [self.state, self.state.rows, self.state.done]
        self.former = [one for one in self.former + roots if not any(one is root for root in now)]
        for _, _, kept in self.points:
            for name in [name for name in kept if kept[name] is not variables.get(name)]:
                del kept[name]

    def uses_former(self, code, variables):
        """A replaced table also refuses a write that changes nothing."""
        roots = [variables.get(name) for name in ("table", "state") if code.startswith(name)]
        return any(one is root for one in self.former for root in roots)

    @asynccontextmanager
    async def block(self):
        self.points.append(self.point())
        try:
            yield
        except Exception:
            self.state, contents, kept = self.points[-1]
            for one, content in contents:
                one.clear()
                (one.extend if isinstance(one, list) else one.update)(content)
            self.variables = {name: one for name, one in kept.items() if name in self.variables}
            self.valid.append(list(self.variables))
            raise
        finally:
            self.points.pop()

    async def commit(self):
        self.points = [self.point() for _ in self.points]
        self.commits.append(separated(self.state))

    def leave_task(self):
        """It has no effect."""

    async def wake(self): ...


class Real(Method):
    def __init__(self, valid, left, late):
        super().__init__(None, quorate.Table)
        self.valid, self.left = iter(valid), left
        self.late, self.commits, self.disturbed = late, 0, False

    async def handle(self, owner, steps, in_block):
        self.owner = owner
        async with quorate.transaction() if in_block else nullcontext():
            await self.run(steps)
            await self.wake()
            self.look()

    @asynccontextmanager
    async def block(self):
        try:
            async with quorate.transaction():
                yield
        except Refusal, LookupError:
            self.variables = {name: self.variables[name] for name in next(self.valid)}
            raise

    async def commit(self):
        await quorate.commit()
        self.commits += 1

    def leave_task(self):
        async def late(variables):
            await woken.wait()
            for code in self.late:
                with suppress(LookupError):
                    self.edit(code, 0, variables)

        if self.late:
            self.left.append((woken := asyncio.Event(), asyncio.create_task(late(dict(self.variables)))))

    async def wake(self):
        while self.left:
            woken, task = self.left.pop()
            self.disturbed = True
            woken.set()
            await task


@on_bench(Orders)
async def compare(bench, random):
    state, left = Order(rows={}, done={}), []
    edits = random.sample(EDITS, random.randrange(10, len(EDITS)))
    for number in range(30):
        how, steps = random.choice(["plain", "awaited", "beside", "key"]), generated(random, edits)
        if not left and random.random() < 0.1:
            assert await bench.stored() == shown(state)
        plain, expected, failure = Plain(state), None, None
        try:
            async with plain.block():
                await plain.run(steps)
                plain.look()
        except (Refusal, LookupError) as error:
            expected = type(error)
        state, real = (
            plain.state,
            Real(plain.valid, left, random.sample(LATE, random.choice([0, 1, len(LATE)]))),
        )
        try:
            await bench.do(
                real.handle, steps, how == "beside", **({"key": number} if how == "key" else {"how": how})
            )
        except Refusal:
            failure = Refusal
        except quorate.RemoteError as error:
            is_left_behind = real.disturbed and "that started it had failed" in str(error)
            if is_left_behind or (
                (plain.changes_former or real.disturbed) and "Read it from self" in str(error)
            ):
                state = plain.commits[real.commits]
                del real.seen[real.commits :], plain.seen[real.commits :]
            elif expected in (None, Refusal) or expected.__name__ not in str(error):
                raise
            failure = expected
        assert failure is expected, steps
        assert real.seen == plain.seen, steps
        real.variables.clear()
    assert await bench.stored() == shown(state)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(16))
def test_a_durable_behaves_as_a_plain_object_that_is_copied_before_each_message(seed):
    with patch.multiple(slices, MANY_ROWS=1, ROWS_AT_ONCE=2) if seed % 2 else nullcontext():
        compare(random=Random(seed))


class Keeper(Method):
    """It keeps its rows through each undo, and from one message to the next."""

    block, commit = staticmethod(quorate.transaction), staticmethod(quorate.commit)

    async def handle(self, owner, steps):
        self.owner = owner
        self.variables.pop("table", None)
        self.others = [owner.state.rows[key] for key in owner.state.rows if key > 2]
        await self.run(steps)

    def look(self):
        """Reading a table would bring its rows into memory."""
        self.seen.append([repr(self.variables.get(name)) for name in ("line", "notes", "lines")])

    def leave_task(self):
        self.look()

    async def wake(self):
        self.look()


ROW_EDITS = [
    "line = self.state.rows.setdefault(n, Line(n))",
    "line = table.setdefault(n, Line(n))",
    "table, self.state.rows = self.state.rows, Table()",
    "self.state.rows.setdefault(n, Line(n)).notes.append(n)",
    "line.count += 1",
]


def undone_and_used(random, edits):
    """Some methods. Edits of one row, which empty blocks take in, are undone. Then the variables are used."""
    n, uses = random.randrange(3), [("line.count += 1", 0), ("notes.append(n)", 0)]
    steps = [[] if random.random() < 0.3 else (random.choice(edits), n) for _ in range(8)] + [("refuse", 0)]
    return random.choice([[steps, uses], [[steps, *uses]], [generated(random, edits)]])


@on_bench(Orders)
async def observe(bench, random, seen):
    def fill(self, count):
        for key in range(count):
            self.state.rows.setdefault(key, Line(key))

    keeper, edits = Keeper(None, quorate.Table), 3 * ROW_EDITS + random.sample(EDITS, random.randrange(20))
    keeper.seen = seen
    await bench.do(fill, random.choice([3] * 7 + [110]))
    for steps in [steps for _ in range(12) for steps in undone_and_used(random, edits)]:
        await bench.do(fill, 3)
        seen.append(steps)
        try:
            await bench.do(keeper.handle, steps)
        except (Refusal, quorate.RemoteError) as error:
            seen.append(type(error))
        seen.append(await bench.do(lambda self: shown(self.state)))
    assert await bench.stored() == seen[-1]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_no_reference_count_changes_what_a_variable_means_after_an_undo(seed):
    counted, held = [], []
    with patch.multiple(slices, MANY_ROWS=1, ROWS_AT_ONCE=2) if seed % 2 else nullcontext():
        observe(random=Random(seed), seen=counted)
        with patch.object(sys, "getrefcount", lambda _: sys.maxsize):
            observe(random=Random(seed), seen=held)
    assert counted == held


if __name__ == "__main__":
    for seed in range(int(sys.argv[1])):
        print("seed", seed)
        test_no_reference_count_changes_what_a_variable_means_after_an_undo(seed)
        test_a_durable_behaves_as_a_plain_object_that_is_copied_before_each_message(seed)
