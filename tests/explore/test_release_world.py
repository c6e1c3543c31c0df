"""A partition that is needed gets one owner in every order of events, and the search finds the bugs of its machine."""

import pytest

from .plants import assert_found, edited
from .release_world import CALL, REMINDER, RESTORE, SMALL, Releasing
from .search import explore

MACHINE = "registry/singletons/partitions/partition_machine.py"
NO_TIME = "neither an owner nor a time"

BUGS = {
    "a release without a time": (REMINDER, "spec, hint,", 'spec, b"",', NO_TIME),
    "a start after the work": (REMINDER, "idle.idle_s - idle.rest_s", "idle.idle_s + idle.rest_s", NO_TIME),
    "a release that hides its hints": (REMINDER, "[keys.NEW_FENCES] if hint else ", "", "would not read"),
    "a release that overlooks a finding": (RESTORE, "(HAS_HINTS + name, keys.STORED + name)", "()", NO_TIME),
    "an orphan's release that overlooks a finding": (RESTORE, "absent(HAS_HINTS + name), ", "", NO_TIME),
    "a finding after a release": (RESTORE, "[unchanged(want.key, want.mod_revision)]", "[]", NO_TIME),
    "a search that trusts a release": (
        RESTORE,
        "not (known and known.at",
        "(known and known.at",
        "due for ever",
    ),
    "a release that overlooks a pin": (
        CALL,
        "fence), unchanged(WANTS + name, spec.revision)",
        "fence)",
        "pin is lost",
    ),
    "an appointment without its assignment": (
        Releasing(calls=1, new=True),
        "then += assign",
        "pass",
        "an owner lacks",
    ),
    "an appointment by an old member record": (CALL, "(*planned, as_seen)", "planned", "stops is appointed"),
    "a departure that stays": (CALL, "node == self.me:", "node != self.me:", "no lasting owner"),
}


@pytest.mark.parametrize("world", SMALL, ids=["a call", "a reminder", "a restore"])
def test_a_partition_that_is_needed_gets_one_owner(world):
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize("name", BUGS)
def test_the_search_finds_a_bug_of_the_machine(name):
    world, old, new, violation = BUGS[name]
    assert_found(world, edited(MACHINE, old, new), violation)


@pytest.mark.parametrize(
    ("path", "old", "new", "violation"),
    [
        ("records/singleton_records.py", ", (ASSIGNMENTS, replaces)", "", "decision is undone"),
        (
            "singletons/transactions.py",
            "absent(OWNERS + name), assigned, *histories.as_known(name)",
            "assigned",
            "two owners",
        ),
    ],
    ids=["assignment", "acquisition"],
)
def test_the_search_finds_a_missing_guard(path, old, new, violation):
    assert_found(CALL, edited(f"registry/{path}", old, new), violation)
