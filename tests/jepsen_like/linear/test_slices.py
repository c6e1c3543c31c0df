"""A long history is refuted and explained by a short slice, in a number of steps that does not grow with what came before."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import (
    Refusal,
    Search,
    check_linearizable,
    find_model,
    partition,
    sequential_model,
)
from quorate.jepsen_like.linear.budget import Budget
from quorate.jepsen_like.linear.models import ABSENT
from quorate.jepsen_like.linear.search import Frontier
from quorate.jepsen_like.linear.slices import cut_at, impossible_slice

from .long_histories import Shape, register
from .test_check import at_once
from .test_judgement import RULES, operations_of
from .worlds import KINDS, Tape, good, mutant

SHAPES = {
    "5 clients": Shape(),
    "20 clients": Shape(clients=20),
    "unique values": Shape(values=0),
    "crashes": Shape(crashes=0.05),
    "unique values and crashes": Shape(values=0, crashes=0.005),
}
LONG_TAPES = st.binary(min_size=60, max_size=200)


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
@pytest.mark.parametrize(("error", "at"), [("lost", 0.01), ("stale", 0.5), ("invented", 1.0)])
def test_the_window_has_only_the_operations_that_matter(shape: Shape, error: str, at: float) -> None:
    history, shown = register(1_000, shape, error, at)
    result = check_linearizable(history, "cas-register")
    (window,) = result.windows
    assert (list(window.indices), window.culprit) == (shown, shown[-1])
    assert result.steps < 10_000 and result.explain_steps < 2_000


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
def test_an_error_at_the_end_takes_few_more_steps_than_the_valid_history(shape: Shape) -> None:
    valid = check_linearizable(register(20_000, shape)[0], "cas-register")
    invalid = check_linearizable(register(20_000, shape, "stale")[0], "cas-register")
    assert valid and invalid.windows
    assert invalid.steps + invalid.explain_steps <= 1.6 * valid.steps


@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=40)
@given(data=LONG_TAPES, rules=st.sampled_from(RULES))
def test_no_slice_of_a_correct_history_is_impossible(kind: str, rules: str, data: bytes) -> None:
    operations = operations_of(
        kind, good(kind, Tape(data), RULES[rules == "porcupine"], most=16), RULES[rules == "porcupine"]
    )
    for end in (one.completed for one in operations if one.completed is not None):
        assert impossible_slice(operations, Frontier(end, end, ()), Budget(10_000)) is None


@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=40)
@given(data=LONG_TAPES)
def test_an_effect_leaves_the_state_that_it_names(kind: str, data: bytes) -> None:
    effects = [one.effect for one in operations_of(kind, good(kind, Tape(data), "jepsen", most=8), "jepsen")]
    states = {find_model(kind).initial}
    for effect in effects:
        after = {state for state in map(effect.step, states) if not isinstance(state, Refusal)}
        assert effect.leaves is ABSENT or after <= {effect.leaves}
        states |= after


@pytest.mark.parametrize("kind", KINDS)
@settings(max_examples=40)
@given(data=LONG_TAPES)
def test_the_frontier_encloses_the_first_completion_without_an_order(kind: str, data: bytes) -> None:
    tape, initial = Tape(data), find_model(kind).initial
    operations = operations_of(kind, mutant(kind, good(kind, tape, "jepsen", most=10), tape), "jepsen")
    search = Search(operations, initial)
    search.advance(10**5, states=10**5)
    if search.outcome == "invalid":
        assert Budget(10**6).impossible(cut_at(operations, search.frontier.latest), initial) is True
        assert Budget(10**6).impossible(cut_at(operations, search.frontier.earliest - 1), initial) is False


def test_a_lost_append_is_shown_with_the_read_before_it() -> None:
    history, text = History(), ""
    for number in range(200):
        at_once(history, "k", ("append", f"{number},", None))
        text += f"{number},"
        at_once(history, "k", ("get", None, text))
    at_once(history, "k", ("append", "lost", None))
    at_once(history, "k", ("get", None, text))
    (window,) = check_linearizable(history, "kv").windows
    assert window.indices == tuple(range(798, 804))
    assert all(candidate.steps[0] == 798 for candidate in window.candidates)


def test_a_write_that_crashed_long_ago_can_explain_a_read_only_once() -> None:
    history = History()
    history.invoke(0.0, "crashed", "write", "k", "late")
    for number in range(300):
        at_once(history, "k", ("write", number, None))
    at_once(history, "k", ("read", None, "late"))
    assert check_linearizable(history, "cas-register")
    at_once(history, "k", ("write", 0, None))
    at_once(history, "k", ("read", None, "late"))
    (window,) = check_linearizable(history, "cas-register").windows
    assert window.culprit == len(history) - 1 and len(window.indices) <= 8


def test_a_model_without_anchors_shows_the_surroundings() -> None:
    counter = sequential_model(
        "counter", initial=0, writes={"add": lambda n, by: (n + by, None)}, reads={"get": lambda n, _: n}
    )
    history = History()
    for _ in range(1_000):
        at_once(history, None, ("add", 1, None), ("add", 2, None))
    at_once(history, None, ("get", None, 2_999))
    result = check_linearizable(history, counter)
    (window,) = result.windows
    assert window.culprit == len(history) - 1 and len(window.indices) == 12 and not result.explain_steps
    assert window.why.endswith(
        "fits no order of the 2,000 operations before it, after which the counter is 3000"
    )


def test_unanswered_writes_that_nobody_reads_are_not_tried_in_all_orders() -> None:
    history = History()
    for number in range(30):
        history.invoke(0.0, history.new_process(), "write", None, number)
    at_once(history, None, ("read", None, -1))
    (operations,) = partition(history, find_model("cas-register")).operations.values()
    search = Search(operations, None)
    search.advance(40, states=40)
    assert search.outcome == "invalid"
