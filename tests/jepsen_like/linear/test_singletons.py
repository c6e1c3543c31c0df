"""Singletons and an operator's release in the model of the registry."""

import pytest

from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.linear.singletons import CREATE, FIND, REMOVE

Step = tuple[str, object, object]  # the function, its argument, and its result; `...` if that is unknown
CREATED, REMOVED = (CREATE, "a", True), (REMOVE, None, True)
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
        ([CREATED, (CREATE, "b", False), (FIND, None, {"state": "a"}), REMOVED], "valid"),
        ([(CREATE, "a", ...), (FIND, None, None), (FIND, None, {"state": "a"})], "valid"),
        ([CREATED, (CREATE, "b", True)], "invalid"),
        ([CREATED, (FIND, None, None)], "invalid"),
        ([CREATED, (FIND, None, {"state": None})], "invalid"),
        ([CREATED, (REMOVE, None, False)], "invalid"),
        ([CREATED, REMOVED, (FIND, None, {})], "invalid"),
        ([CREATED, REMOVED, (CREATE, "b", True), (FIND, None, {"state": "a"})], "invalid"),
    ],
)
def test_a_singleton_has_the_state_of_its_one_creator(steps: list[Step], outcome: str) -> None:
    assert check_linearizable(history_of(steps), "registry").verdict.outcome == outcome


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
