"""The model of singletons' names, and an operator's release in that of the registry."""

import pytest

from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.linear.singletons import singletons

Step = tuple[str, object, object]  # the function, its argument, and its result; `...` if that is unknown
CREATED, REMOVED = ("create", "a", True), ("remove", None, True)
CLAIM, EARLIER = {"owner": "a", "fence": 2}, {"owner": "a", "fence": 1}


def history_of(steps: list[Step]) -> History:
    history = History()
    for at, (f, argument, result) in enumerate(steps):
        invoked = history.invoke(at, at, f, "name", argument)
        if result is not ...:
            history.complete(at, invoked, "ok", result)
    return history


@pytest.mark.parametrize(
    ("steps", "outcome"),
    [
        ([CREATED, ("create", "b", False), ("find", None, {"state": "a"}), REMOVED], "valid"),
        ([("create", "a", ...), ("find", None, None), ("find", None, {"state": "a"})], "valid"),
        ([CREATED, ("create", "b", True)], "invalid"),
        ([CREATED, ("find", None, None)], "invalid"),
        ([CREATED, ("find", None, {"state": None})], "invalid"),
        ([CREATED, ("remove", None, False)], "invalid"),
        ([CREATED, REMOVED, ("find", None, {})], "invalid"),
        ([CREATED, REMOVED, ("create", "b", True), ("find", None, {"state": "a"})], "invalid"),
    ],
)
def test_a_singleton_has_the_state_of_its_one_creator(steps: list[Step], outcome: str) -> None:
    assert check_linearizable(history_of(steps), singletons()).verdict.outcome == outcome


@pytest.mark.parametrize(
    ("claim", "result", "found", "outcome"),
    [
        (CLAIM, "released", None, "valid"),
        (EARLIER, "gone", CLAIM, "valid"),
        (CLAIM, "released", CLAIM, "invalid"),
        (CLAIM, "gone", None, "invalid"),
        (EARLIER, "released", None, "invalid"),
    ],
)
def test_a_release_ends_only_its_claim(claim: object, result: str, found: object, outcome: str) -> None:
    history = history_of([("register", CLAIM, CLAIM), ("release", claim, result), ("whereis", None, found)])
    assert check_linearizable(history, "registry").verdict.outcome == outcome
