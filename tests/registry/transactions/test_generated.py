"""Generated methods do the same to a `Durable[Model]` as to a plain object that is copied before each message."""

from contextlib import nullcontext, suppress
from copy import deepcopy
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import quorate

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


def shown(state):
    rows = [[key, state.rows[key]] for key in sorted(state.rows)]
    return repr([state.total, state.lines, sorted(state.marks), state.by_name, rows, len(state.rows)])


class Orders(Scripted, quorate.Durable[Order]):
    def read(self):
        return shown(self.state)


def refuse(state, n):
    raise Refusal


EDITS = {
    "add": lambda state, n: setattr(state, "total", state.total + n),
    "append": lambda state, n: state.lines.append(Line(n)),
    "note": lambda state, n: state.lines[-1].notes.append(n),
    "reverse": lambda state, n: state.lines.reverse(),
    "filter": lambda state, n: setattr(state, "lines", [one for one in state.lines if one.count != n]),
    "mark": lambda state, n: state.marks.symmetric_difference_update({n}),
    "name": lambda state, n: state.by_name.setdefault(str(n), []).append(n),
    "unname": lambda state, n: state.by_name.pop(str(n), None),
    "row": lambda state, n: state.rows.setdefault(n, Line(n)).notes.append(n),
    "file": lambda state, n: state.rows.update({n: state.lines.pop()}),
    "unfile": lambda state, n: state.lines.append(state.rows.pop(n)),
    "clear": lambda state, n: state.rows.clear(),
    "refuse": refuse,
}
edit = st.tuples(st.sampled_from([*EDITS, "append", "row", "commit"]), st.integers(0, 2))
method = st.lists(
    edit | edit | st.lists(edit, max_size=3), max_size=6
)  # a list is an inner block whose error is caught
messages = st.lists(
    st.tuples(st.sampled_from(["plain", "awaited", "beside", "key", "restart"]), method),
    min_size=8,
    max_size=20,
)


async def on_durable(self, steps, in_block):
    async with quorate.transaction() if in_block else nullcontext():
        for step in steps:
            if isinstance(step, list):
                with suppress(Refusal, LookupError):
                    await on_durable(self, step, True)
            elif step[0] == "commit":
                await quorate.commit()
            else:
                EDITS[step[0]](self.state, step[1])
        return shown(self.state)


def on_plain(self, steps):
    self.copies.append(deepcopy(self.state))
    try:
        for step in steps:
            if isinstance(step, list):
                on_plain(self, step)
            elif step[0] == "commit":
                self.copies = [deepcopy(self.state) for _ in self.copies]
            else:
                EDITS[step[0]](self.state, step[1])
    except (Refusal, LookupError) as error:
        self.state = self.copies.pop()
        return Refusal if isinstance(error, Refusal) else quorate.RemoteError
    self.copies.pop()
    return shown(self.state)


@on_bench(Orders)
async def compare(bench, messages):
    plain = SimpleNamespace(state=Order(rows={}), copies=[])
    for number, (how, steps) in enumerate(messages):
        if how == "restart":
            await bench.stored()
        way = {"key": {"key": number}, "restart": {}}.get(how, {"how": how})
        try:
            outcome = await bench.do(on_durable, steps, how == "beside", **way)
        except (Refusal, quorate.RemoteError) as error:
            outcome = type(error)
        assert outcome == on_plain(plain, steps)
    assert await bench.stored() == shown(plain.state)


@pytest.mark.long
@settings(max_examples=40, deadline=None, derandomize=True)
@given(messages)
def test_a_durable_behaves_as_a_plain_object_that_is_copied_before_each_message(messages):
    compare(messages=messages)
