"""Two objects take turns with generated steps. Each write adds a token, which its own object saves, and no other."""

import sys
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from itertools import count
from threading import get_ident
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import EncodeError, Table
from quorate.durable.models.borders import UNSEEN
from quorate.durable.models.undo import drop_marks

from .support import Stored


@dataclass
class Desk:
    text: str = ""
    notes: list[str] = field(default_factory=list)
    piles: list[list[str]] = field(default_factory=lambda: [[]])
    rows: Table[int, list[str]] = field(default_factory=Table)


MOVES = """
self.state = constant
self.state = replace(self.state, notes=[])
self.state.notes = constant.notes
self.state.notes = []
self.state.piles = list(constant.piles)
self.state.piles = [[]]
self.state.piles[0] = constant.notes
self.state.rows = constant.rows
self.state.rows = Table({0: constant.notes})
self.state.rows = dict(self.state.rows)
self.state.rows = {}
self.state.rows[0] = constant.notes
self.state.rows.pop(0, None)
self.state.notes, self.state.piles[0] = self.state.piles[0], self.state.notes
self.state.notes = self.state.rows.pop(0, [])
""".strip().splitlines()
PLACES = {  # what a variable can keep, and a write through it
    "self.state": "kept.text += token",
    "self.state.notes": "kept.append(token)",
    "self.state.piles": "kept[0].append(token)",
    "self.state.piles[0]": "kept.append(token)",
    "self.state.rows": "kept.setdefault(0, []).append(token)",
    "self.state.rows.setdefault(0, [])": "kept.append(token)",
}
STEPS = st.tuples(
    st.sampled_from("aab"),
    st.one_of(
        st.tuples(st.just("move"), st.sampled_from(MOVES)),
        st.tuples(st.sampled_from(["keep", "write"]), st.sampled_from(list(PLACES))),
        st.tuples(st.just("write_through"), st.integers(0, 3)),
        st.tuples(st.sampled_from(["commit", "end", "end", "fail"])),
    ),
)


def shown(desk):
    return repr([desk.text, desk.notes, desk.piles, dict(desk.rows)])


class Actor:
    """A move may remove what the message has written or kept, on purpose. So a commit comes between them."""

    def __init__(self, name, constant):
        self.name, self.stored = name, Stored(Desk)
        self.names = {"self": self, "constant": constant, "replace": replace, "Table": Table}
        self.is_open, self.has_moved, self.is_dirty = False, False, False
        self.kept, self.unsaved, self.numbers = [], [], count()
        self.state  # noqa: B018 -- it loads

    @property
    def state(self):
        return self.stored.state.instance()

    @state.setter
    def state(self, new):
        self.stored.state.replace(new)

    def step(self, kind, *args):
        if not self.is_open:
            self.is_open = True
            self.stored.state.begin()
            if self.stored.state.changed():  # the other one has changed a constant that this one has
                self.stored.state.forget()
        UNSEEN[self.stored.state.memory] = get_ident()
        try:
            getattr(self, kind)(*args)
        except EncodeError as error:
            assert "Read it from self.state again" in str(error) or "copy.deepcopy" in str(error)
            self.fail()

    def move(self, code):
        if self.is_dirty:
            self.commit()
        self.has_moved = True
        exec(code, self.names)  # noqa: S102 -- the lines above

    def keep(self, place):
        self.is_dirty = True
        self.kept.insert(0, (eval(place, self.names), PLACES[place]))

    def write(self, place):
        self.add_token(eval(place, self.names), PLACES[place])

    def write_through(self, at):
        if self.has_moved:  # what it has removed is its own until it ends
            self.end()
            self.step("write_through", at)
        elif at < len(self.kept):
            self.add_token(*self.kept[at])

    def add_token(self, kept, code):
        self.is_dirty, token = True, f"<{self.name}{next(self.numbers)}>"
        exec(code, {"kept": kept, "token": token})  # noqa: S102 -- the lines above
        self.unsaved.append(token)

    def commit(self):
        for part, data in self.stored.state.changes().items():
            self.stored.parts.set(part, data)
        drop_marks(self.stored.state.memory)
        saved = shown(self.stored.loaded())
        assert saved == shown(self.state)
        assert all(token in saved for token in self.unsaved)
        assert saved.count("<") == saved.count(f"<{self.name}")
        self.unsaved, self.is_dirty = [], False

    def end(self):
        self.commit()
        self.close()

    def fail(self):
        self.stored.state.forget()
        self.close()
        assert shown(self.stored.loaded()) == shown(self.state)

    def close(self):
        self.stored.state.end()
        self.is_open, self.has_moved, self.is_dirty, self.unsaved = False, False, False, []


@pytest.mark.long
@pytest.mark.parametrize("all_held", [False, True])
@settings(max_examples=100, deadline=None)
@given(steps=st.lists(STEPS, min_size=15, max_size=50), table=st.sampled_from([dict, Table]))
def test_a_write_is_saved_by_its_own_object_or_fails(all_held, steps, table):
    constant = Desk(rows=table({0: []}))
    with patch.object(sys, "getrefcount", lambda _: sys.maxsize) if all_held else nullcontext():
        actors = {name: Actor(name, constant) for name in "ab"}
        for name, step in steps:
            actors[name].step(*step)
        for actor in actors.values():
            actor.step("end")
