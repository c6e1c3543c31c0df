"""`check_states` on small histories of one object. A step is one of the functions below; "a" and "b" are instances."""

import pytest

from quorate.jepsen_like.checkers import check_states
from quorate.jepsen_like.history import History, HistoryError


def starts(owner, *changes, credits=None, start=True):
    value = {
        "owner": owner,
        "debits": changes,
        "credits": changes if credits is None else credits,
        "start": start,
    }
    return "state", value


def has(owner, *changes):
    return starts(owner, *changes, start=False)


def begins(owner, change, *, message=True):
    return "effect", {"owner": owner, "change": change, "message": message}


def saved(*changes):
    return "saved", changes


def handed(*changes):
    return "handed", changes


def retires(owner, *, guarded=True):
    return "invoke", {"owner": owner, "guarded": guarded}


DELETES = ("invoke", None)
OK, UNKNOWN, FAILS = ("ok", None), ("info", None), ("fail", None)
ONE_SAVED = (starts("a"), begins("a", 1), saved(1))


def verdict(*steps):
    history, invoked = History(), None
    for f, value in steps:
        if f == "invoke":
            invoked = history.invoke(0, history.new_process(), "delete", "x", value)
        elif f in ("ok", "info", "fail"):
            history.complete(0, invoked, f)
        else:
            history.note(0, "world", f, "x", value)
    return check_states(history)


VALID = {
    "a saved change is kept": [starts("b", 1)],
    "one that is not saved may be lost": [begins("a", 2), starts("b", 1)],
    "so may one that was only handed over": [begins("a", 2), handed(1, 2), starts("b", 1, 2), starts("c", 1)],
    "retire deletes": [retires("a"), OK, starts("b")],
    "a retire of unknown outcome may delete": [retires("a"), UNKNOWN, starts("b")],
    "or not": [retires("a"), UNKNOWN, starts("b", 1)],
    "retire deletes the message in progress": [begins("a", 2), retires("a"), OK, saved(2), starts("b")],
    "and work beside the messages": [retires("a"), begins("a", 2, message=False), saved(2), OK, starts("b")],
    "an unguarded one may come late": [
        retires("a", guarded=False),
        UNKNOWN,
        begins("a", 2),
        saved(2),
        starts("b"),
    ],
    "each of two deletions acts": [
        DELETES,
        UNKNOWN,
        DELETES,
        OK,
        starts("b"),
        begins("b", 2),
        saved(2),
        starts("c"),
    ],
    "a deleted change is reported late": [
        begins("a", 2),
        DELETES,
        UNKNOWN,
        starts("b"),
        saved(2),
        starts("c"),
    ],
    "one from outside takes its turn": [DELETES, begins("a", 2), saved(2), OK, starts("b")],
}

INVALID = {
    "a saved change is lost": ([starts("b")], "1 was saved (entry 2), but is not in the state of entry 3"),
    "it is lost while the object runs": ([has("a")], "1 was saved"),
    "only the store can have had it": (
        [begins("a", 2), starts("b", 1, 2), starts("c", 1)],
        "2 was saved (entry 4)",
    ),
    "half of a change": ([begins("a", 2), starts("b", 1, 2, credits=[1])], "2 (entry 3) is only half"),
    "its other half": ([begins("a", 2), starts("b", 1, credits=[1, 2])], "2 (entry 3) is only half"),
    "a change twice": ([starts("b", 1, 1)], "1 (entry 1) is 2 times"),
    "a change of nobody": (
        [starts("b", 1, 9)],
        "9 is in the state of entry 3, but this object has not made it",
    ),
    "a deleted change is back": ([retires("a"), OK, starts("b", 1)], "1 (entry 1) was deleted (entry 4)"),
    "also after a deletion from outside": ([DELETES, OK, starts("b"), has("b", 1)], "was deleted"),
    "a failed deletion excuses nothing": ([DELETES, FAILS, starts("b")], "1 was saved"),
    "nor does a later one": ([starts("b"), retires("b"), OK], "1 was saved"),
    "a message after a cancelled retire": (
        [retires("a"), UNKNOWN, begins("a", 2), saved(2), starts("b")],
        "2 was saved",
    ),
    "a change of the next life": (
        [retires("a"), OK, starts("b"), begins("b", 2, message=False), saved(2), starts("c")],
        "2 was saved",
    ),
    "a deletion of unknown outcome acts once": (
        [DELETES, UNKNOWN, starts("b"), begins("b", 2), saved(2), starts("c")],
        "2 was saved",
    ),
    "so does one that is acknowledged late": (
        [DELETES, starts("b"), OK, begins("b", 2), saved(2), starts("c")],
        "2 was saved",
    ),
    "a deletion takes the whole state": (
        [begins("a", 2), saved(2), DELETES, UNKNOWN, starts("b", 1)],
        "2 was saved",
    ),
    "also after one from outside": (
        [DELETES, OK, starts("b"), begins("b", 2), saved(2), starts("c")],
        "2 was saved",
    ),
}


@pytest.mark.parametrize("name", VALID)
def test_what_the_guarantees_allow_is_valid(name):
    assert verdict(*ONE_SAVED, *VALID[name]).outcome == "valid"


@pytest.mark.parametrize("name", INVALID)
def test_what_they_forbid_is_named(name):
    steps, problem = INVALID[name]
    found = verdict(*ONE_SAVED, *steps)
    assert found.outcome == "invalid" and len(found.problems) == 1 and problem in found.problems[0]


@pytest.mark.parametrize("steps", [(), ONE_SAVED, (starts("a"), begins("a", 1), has("a", 1))])
def test_without_a_state_after_a_save_the_verdict_is_unknown(steps):
    assert verdict(*steps).outcome == "unknown"


def test_a_malformed_entry_is_an_error():
    with pytest.raises(HistoryError, match="entry 3"):
        verdict(*ONE_SAVED, ("saved", 1))
