"""The checker of restarts objects to a restart for a merge, and to loops."""

import pytest

from quorate.jepsen_like.checkers.restarts import RESTARTS_LIMIT, check_restarts
from quorate.jepsen_like.history import History


def start(**facts):
    return {"what": "taken over", "node": "n1", "session": 1, **facts}


def handed(cause=None):
    return {"what": "handed over", "cause": cause}


ADDED, SAVED, FAILED = ({"what": one} for one in ("added", "saved", "failed"))
OFFERED, MERGED = ({"what": one, "parked": 7} for one in ("offered", "merged"))


def problems(*notes):
    history = History()
    for value in notes:
        history.note(0, "world", "tally", "t", {"fence": 1, **value})
    return check_restarts(history).problems


@pytest.mark.parametrize(
    "notes",
    [[ADDED, handed(), start(), OFFERED, MERGED], [OFFERED, MERGED, SAVED, handed(), start()]],
    ids=["before", "after"],
)
def test_a_merge_must_not_restart_an_object(notes):
    (problem,) = problems(start(), *notes)
    assert problem.startswith("t: a merge has restarted the object")


@pytest.mark.parametrize(
    "notes",
    [
        [ADDED, OFFERED, MERGED],
        [ADDED, handed("move"), start(), OFFERED],
        [ADDED, FAILED, handed(), start(), OFFERED],
        [OFFERED, MERGED, handed("store"), start(), OFFERED],
        [ADDED, handed(), start(node="n2"), OFFERED],
        [ADDED, handed(), start(session=2), OFFERED],
        [ADDED, handed(), start(), ADDED, OFFERED],
    ],
)
def test_a_stop_with_another_cause_is_not_blamed_on_the_merge(notes):
    assert problems(start(), *notes) == ()


def test_a_state_that_an_object_cannot_read_must_not_end_it_even_once():
    end = {**handed(), "node": "n1", "is_unreadable": True}
    assert problems(start(), ADDED, end) == ("t: a state that n1 cannot read has ended the object (entry 2)",)
    assert problems(start(), FAILED, end) == ()


def test_an_object_must_not_keep_restarting_without_a_cause():
    restart = [handed(), start()]
    assert problems(start(), *restart * RESTARTS_LIMIT) == ()
    assert problems(start(), *restart * 20) == (
        "t: it keeps restarting on n1 without a cause (entries 2, 4, 6, 8)",
    )


@pytest.mark.parametrize("cause", [handed("idleness"), FAILED])
def test_restarts_with_a_cause_are_no_loop(cause):
    assert problems(start(), *[cause, start()] * 20) == ()
