"""No order of events around a change of the database's server gives a name two owners, or a falling fence."""

import pytest

from tests.mutants.sql import SQL
from tests.planted.bugs import BUGS

from .eras_world import SMALL, Eras
from .plants import assert_found, edited, mutant
from .search import explore

TWO_OWNERS, FALLS = "act at the same time", "follows the fence"
FAILOVER = Eras(ticks=2, faults=1, changes=1, signs=(0, 0), deaf="a")
SLOW_READS = Eras(ticks=2, faults=1, slow_reads=True, deaf="a")


@pytest.mark.long
@pytest.mark.parametrize("world", SMALL)
def test_a_name_has_one_owner_and_rising_fences(world: Eras) -> None:
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize(
    ("name", "violation"), [("era-not-checked", FALLS), ("era-opened-without-the-wait", TWO_OWNERS)]
)
def test_a_planted_bug_is_found(name: str, violation: str) -> None:
    assert_found(FAILOVER, BUGS[name].plant(), violation)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "world", "violation"),
    [
        ("an era opened without the wait", FAILOVER, TWO_OWNERS),
        ("an era that raises no revision", FAILOVER, FALLS),
        (
            "a restore in place without a new era",
            Eras(2, 1, changes=1, deaf="a", restores=True),
            "has fallen",
        ),
        ("a beat dated at the beginning of its read", SLOW_READS, TWO_OWNERS),
        ("an expiry dated at the end of its read", SLOW_READS, TWO_OWNERS),
    ],
)
def test_a_mutant_is_found(name: str, world: Eras, violation: str) -> None:
    assert_found(world, mutant(SQL, name), violation)


@pytest.mark.long
def test_an_era_without_room_for_unseen_revisions_is_found() -> None:
    bug = edited("consensus/engines/sql/eras.py", "revision) + UNSEEN_REVISIONS", "revision) + 1")
    world = Eras(ticks=2, faults=1, changes=1, signs=(0, 0), deaf="a", clock_stands=True)
    assert_found(world, bug, FALLS)


LATE_EXPIRY = Eras(ticks=2, faults=0, deaf="a", resumptions=(1, 0))
KEPT = Eras(ticks=2, faults=1, changes=1, signs=(0, 0), deaf="a", resumptions=(1, 0))


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "old", "new", "world"),
    [
        pytest.param(
            "consensus/state/machine.py",
            " if info.resumption == number)",
            ")",
            LATE_EXPIRY,
            id="an expiry that ignores a resumption",
        ),
        pytest.param(
            "consensus/engines/sql/beats.py",
            "(beats.get(session.id, 0), session.resumption)",
            "beats.get(session.id, 0)",
            LATE_EXPIRY,
            id="a resumption that is no sign of life",
        ),
        pytest.param(
            "consensus/engines/sql/eras.py",
            "Step.OPEN if now >= self._seen_at + lifetime_s else Step.WAIT",
            "Step.OPEN",
            KEPT,
            id="sessions that are kept without the wait",
        ),
    ],
)
def test_a_slip_in_the_resumption_is_found(path: str, old: str, new: str, world: Eras) -> None:
    assert_found(world, edited(path, old, new), TWO_OWNERS)
