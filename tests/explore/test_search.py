"""The search, on worlds whose answers are known."""

import importlib
import threading
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from .__main__ import world_names
from .forms import freeze, thaw
from .search import explore
from .world import Beyond, State, Step, World


@dataclass
class Payments(World):
    """Each payer sends one coin to the bank."""

    payers: str = "ab"
    faults: int = 0
    loses: bool = False
    goals: tuple[str, ...] = ("all have paid",)

    def parts(self) -> dict[str, object]:
        return {"bank": set(), "coins": 0, **dict.fromkeys(self.payers, False)}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part in self.payers and not state[part]:
            yield Step(f"{part} pays", self.pay, part)

    def arrivals(self, state: State, message: str) -> Iterator[Step]:
        yield Step(f"the coin of {message} arrives", self.book, message)
        if self.loses:
            yield Step(f"the coin of {message} is lost", fault=True)
        else:
            yield Step(
                f"a copy of the coin of {message} arrives", self.book, message, fault=True, repeats=True
            )

    def pay(self, state: State, payer: str) -> None:
        state[payer] = True
        state.send(payer)

    def book(self, state: State, payer: str) -> None:
        state["bank"].add(payer)
        state["coins"] += 1
        state.tell(f"the bank has {state['coins']}")

    def check(self, state: State) -> None:
        assert state["coins"] == state.ask("bank", len), "a coin counts twice"

    def check_quiet(self, state: State) -> None:
        assert state["coins"] == len(self.payers), "a coin is missing"
        state.reach("all have paid")


def test_equal_states_are_merged_and_none_is_missed() -> None:
    result = explore(Payments("abcde"))
    assert (result.passed, result.states, result.quiet, result.depth) == (True, 3**5, 1, 10)


def test_a_counterexample_is_the_shortest_story() -> None:
    result = explore(Payments(faults=1))
    assert result.story == (
        "a pays",
        "a copy of the coin of a arrives; the bank has 1 (a fault)",
        "the coin of a arrives; the bank has 2",
    )
    assert not result.passed and "  1. a pays" in str(result) and "a coin counts twice" in str(result)


def test_a_quiet_state_is_checked() -> None:
    result = explore(Payments(faults=1, loses=True))
    assert len(result.story) == 4 and "a coin is missing" in str(result)


def test_a_search_that_misses_a_goal_or_stops_early_does_not_pass() -> None:
    vacuous, partial = explore(Payments(goals=("a refund",))), explore(Payments("abcde"), max_states=20)
    assert not vacuous.passed and "NEVER reached: a refund" in str(vacuous)
    assert not partial.passed and "NOT complete" in str(partial)


class Ladder(World):
    """A fault skips a rung. Only a second fault, on rung 2, leads to the top."""

    faults = 1

    def parts(self) -> dict[str, object]:
        return {"rung": 0}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        yield Step("jump", self.climb, 2, fault=True)
        if state["rung"] < 2:
            yield Step("climb", self.climb, 1)

    def climb(self, state: State, rungs: int) -> None:
        state["rung"] += rungs
        if state["rung"] == 3:
            raise Beyond
        assert state["rung"] < 4


def test_a_state_is_searched_again_with_more_faults_left() -> None:
    result = explore(Ladder())
    assert (result.story, result.cut) == (("climb", "climb", "jump (a fault)"), 1)


class Reminders(Payments):
    def steps(self, state: State, part: str) -> Iterator[Step]:
        yield from super().steps(state, part)
        if part == "coins":
            yield Step("the bank counts", self.check_quiet, idle=True)


def test_an_idle_step_waits_until_nothing_else_has_to_happen() -> None:
    assert explore(Reminders()).passed
    assert "the bank counts" in explore(Reminders(faults=1, loses=True)).story


@dataclass(slots=True)
class Slotted:
    hidden: Any = field(compare=False, repr=False)


class Plain(Slotted):
    def __init__(self, hidden: Any, other: Any = None) -> None:
        super().__init__(hidden)
        self.other = other


def test_forms_differ_if_anything_that_code_can_see_differs() -> None:
    shared: list[int] = []
    things = [
        *(Plain(hidden) for hidden in (1, True, [1], (1,), {1}, deque([1]), deque([1], 1), KeyError(1))),
        *(Plain(1, other) for other in ({1: 1, 2: 2}, {2: 2, 1: 1}, defaultdict(list), defaultdict(set))),
        Plain(shared, shared),
        Plain([], []),
        Slotted(1),
    ]
    forms = [freeze(thing) for thing in things]
    assert len(set(forms)) == len(things)
    assert [freeze(thaw(form)) for form in forms] == forms
    assert freeze({0, 8}) == freeze({8, 0})


def test_closures_and_bound_methods_are_copied_with_what_they_refer_to() -> None:
    items = [1]
    form = freeze((items, items.append, lambda: len(items)))
    copied, append, count = thaw(form)
    append(2)
    assert (items, copied, count()) == ([1], [1, 2], 2)
    assert freeze((copied, append, count)) != form


@pytest.mark.parametrize(
    "opaque", [threading.Lock(), (n for n in [1]), object()], ids=["lock", "generator", "object"]
)
def test_an_object_with_hidden_content_is_refused(opaque: object) -> None:
    with pytest.raises(TypeError, match="cannot see"):
        freeze(Plain(opaque))


def test_the_command_lists_only_worlds():
    modules = [importlib.import_module(f"tests.explore.{name}_world") for name in world_names()]
    assert modules and all(module.SMALL and module.LARGE for module in modules)
