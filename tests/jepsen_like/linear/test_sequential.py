"""A model made of plain functions judges as a built-in one does."""

from typing import Any

import pytest

from quorate.jepsen_like import Completion, History, check_linearizable, sequential_model

COUNTER = sequential_model(
    "counter",
    initial=0,
    writes={"add": lambda count, by: (count + by, count + by), "set": lambda _, to: (to, None)},
    reads={"get": lambda count, _: count},
)
Step = tuple[str, Any, Completion, Any]


def in_sequence(*steps: Step) -> History:
    history = History()
    for f, value, type_, result in steps:
        history.complete(0, history.invoke(0, history.new_process(), f, None, value), type_, result)
    return history


@pytest.mark.parametrize(
    ("first", "reads", "outcome"),
    [
        (("add", 2, "ok", 2), [2], "valid"),
        (("add", 2, "ok", 3), [2], "invalid"),
        (("add", 2, "ok", 2), [0], "invalid"),
        (("add", 2, "fail", None), [2], "invalid"),
        (("add", 2, "info", None), [0, 2], "valid"),
        (("add", 2, "info", None), [2, 0], "invalid"),
        (("get", None, "info", None), [0], "valid"),
        (("set", 5, "ok", None), [5], "valid"),
    ],
)
def test_replies_must_fit_and_only_unknown_outcomes_are_optional(
    first: Step, reads: list[int], outcome: str
) -> None:
    later: list[Step] = [("get", None, "ok", seen) for seen in reads]
    assert check_linearizable(in_sequence(first, *later), COUNTER).verdict.outcome == outcome


def test_the_explanation_names_the_reply_and_the_state() -> None:
    (window,) = check_linearizable(in_sequence(("add", 2, "ok", 2), ("add", 1, "ok", 1)), COUNTER).windows
    assert window.why == "add 1 returned 1, but the counter can only be 2 here"
