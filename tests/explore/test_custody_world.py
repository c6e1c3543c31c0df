"""Parked states count once in every order of events, and the search finds the bugs of their machine."""

import pytest

from tests.mutants.registry import REGISTRY

from .custody_world import (
    APART_ON_B,
    LARGE_STATE,
    OVERLAPPING,
    REPORTS,
    SAVED_SINCE,
    SMALL,
    THREE_OWNERS,
    TWO_OWNERS,
    UNUSED,
    Parking,
)
from .plants import assert_found, edited, mutant
from .search import explore

MACHINE = "registry/singletons/custody/machine.py"

MUTANTS = {
    "a state merged while one that it contains is being merged": (OVERLAPPING, "counts twice"),
    "a missing state replaced by that of an unused owner": (UNUSED, "are lost"),
    "a checkpoint in doubt never taken for the base": (TWO_OWNERS, "counts twice"),
    "the state of a lost owner not listed as missing": (TWO_OWNERS, "deleted before"),
    "an expired state taken for one that an owner has received": (OVERLAPPING, "deleted before"),
    "later owners that may have merged a state not recorded": (THREE_OWNERS, "counts twice"),
}
EDITS = {
    "an owner that begins with a state which is older than the checkpoint": (
        (MACHINE, "if one.fence >= saved_by]", "]"),
        (SAVED_SINCE, "a confirmed checkpoint is lost"),
    ),
    "an owner that begins with half a message": (
        (MACHINE, "if offer.interrupted or offer.revision", "if offer.revision"),
        (TWO_OWNERS, "half a message"),
    ),
    "a state merged again when its offer is repeated": (
        (MACHINE, " or offer.fence in self.holds:", ":"),
        (TWO_OWNERS, "counts twice"),
    ),
    "a large state that the store does not list after a crash": (
        (MACHINE, "if held not in before]).lacking(left)", "if held not in before])"),
        (LARGE_STATE, "deleted before"),
    ),
    "a state taken for one that never existed, although it is later than the report": (
        (MACHINE, "member is not None and state.fence < member.nothing_before", "member is not None"),
        (REPORTS, "deleted before"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("world", SMALL, ids=str)
def test_no_save_is_lost_and_a_parked_state_counts_once(world: Parking) -> None:
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_the_search_finds_a_mutant(name: str) -> None:
    world, violation = MUTANTS[name]
    assert_found(world, mutant(REGISTRY, name), violation)


@pytest.mark.long
@pytest.mark.parametrize("name", EDITS)
def test_the_search_finds_a_bug(name: str) -> None:
    edit, (world, violation) = EDITS[name]
    assert_found(world, edited(*edit), violation)


@pytest.mark.long
def test_each_write_of_the_history_needs_a_guard() -> None:
    prologue = f"{APART_ON_B}, acquire c, use"
    result = explore(
        Parking(prologue, "abc", owners=3, changes=3, checkpoints=0, events="doubt", guarded=False)
    )
    assert "the late write of the history takes effect" in result.story, str(result)
