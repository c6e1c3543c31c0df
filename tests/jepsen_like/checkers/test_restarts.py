"""The checker of restarts objects to hooks around the merge of an object that holds something, and to loops."""

import pytest

from quorate.jepsen_like.checkers.restarts import RESTARTS_LIMIT, check_restarts
from quorate.jepsen_like.history import History


def start(holds=("monitor",), **facts):
    return {"what": "taken over", "holds": holds, "node": "n1", "session": 1, "is_slow": False, **facts}


def handed(cause=None):
    return {"what": "handed over", "cause": cause}


ADDED, SAVED, FAILED = ({"what": one} for one in ("added", "saved", "failed"))
OFFERED, MERGED = ({"what": one, "parked": 7} for one in ("offered", "merged"))


def problems(*notes, faults=()):
    history = History()
    for f in faults:
        history.note(0, "nemesis", f)
    for value in notes:
        history.note(0, "world", "tally", "t", {"fence": 1, **value})
    return check_restarts(history).problems


@pytest.mark.parametrize(
    "notes",
    [[ADDED, handed(), start(), OFFERED, MERGED], [OFFERED, MERGED, SAVED, handed(), start()]],
    ids=["before", "after"],
)
def test_only_an_object_that_holds_nothing_may_be_saved_around_a_merge(notes):
    (problem,) = problems(start(), *notes)
    assert problem.startswith("t: a merge has called hand_over") and problem.endswith(": monitor")
    assert problems(start(holds=()), *notes) == ()


@pytest.mark.parametrize(
    "notes",
    [
        [ADDED, OFFERED, MERGED],
        [ADDED, handed("move"), start(), OFFERED],
        [ADDED, FAILED, handed(), start(), OFFERED],
        [ADDED, handed(), start(node="n2"), OFFERED],
        [ADDED, handed(), start(session=2), OFFERED],
        [ADDED, handed(), start(), ADDED, OFFERED],
    ],
)
def test_a_stop_with_another_cause_is_not_blamed_on_the_merge(notes):
    assert problems(start(), *notes) == ()


@pytest.mark.parametrize(
    ("is_slow", "found"), [(True, ()), (False, ("t: a merge has restarted the object (entries 2 and 3)",))]
)
def test_only_a_slow_take_over_may_cost_a_restart(is_slow, found):
    notes = [start((), is_slow=is_slow), ADDED, handed(), start((), fence=2), {**OFFERED, "fence": 2}]
    assert problems(*notes) == found


@pytest.mark.parametrize(("faults", "count"), [(["fault"], 0), (["fault", "fault over"], 1)])
def test_a_fault_may_fail_the_save_of_an_object_that_holds_nothing(faults, count):
    notes = [start(()), ADDED, handed(), start((), fence=2), {**OFFERED, "fence": 2}]
    assert len(problems(*notes, faults=faults)) == count


def test_any_object_may_be_saved_for_the_repeat_of_a_failed_merge_but_not_afterwards():
    failure, merge = [OFFERED, FAILED, start()], [ADDED, handed(), start(), OFFERED, MERGED]
    assert problems(start(), *failure, *merge) == ()
    assert len(problems(start(), *failure, *merge, *merge)) == 1


def test_an_object_must_not_keep_restarting_without_a_cause():
    restart = [handed(), start()]
    assert problems(start(), *restart * RESTARTS_LIMIT) == ()
    assert problems(start(), *restart * 20) == (
        "t: it keeps restarting on n1 without a cause (entries 2, 4, 6, 8)",
    )


@pytest.mark.parametrize("cause", [handed("idleness"), FAILED])
def test_restarts_with_a_cause_are_no_loop(cause):
    assert problems(start(), *[cause, start()] * 20) == ()


@pytest.mark.parametrize(
    ("key", "outcome", "error", "count"),
    [
        ("t", "info", "RemoteError", 0),
        ("t", "ok", "RemoteError", 1),
        ("u", "info", "RemoteError", 1),
        ("t", "info", "CallTimeout", 1),
        ("t", "info", "NodeDown", 1),
    ],
)
def test_a_deletion_that_fails_in_the_object_is_a_cause(key, outcome, error, count):
    history = History()

    def note(*values):
        for value in values:
            history.note(0, "world", "tally", "t", {"fence": 1, **value})

    note(start(), ADDED)
    invoked = history.invoke(0, 0, "delete", key)
    note(handed())
    history.complete(0, invoked, outcome, {"error": error})
    note(start(), OFFERED)
    assert len(check_restarts(history).problems) == count
