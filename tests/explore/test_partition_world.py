"""The changes of an object in a partition count once in every order of events, and the search finds the bugs of its ledger."""

import pytest

from tests.mutants.registry import REGISTRY

from .partition_world import SMALL, THREE_OWNERS, TWO_OWNERS
from .plants import assert_found, mutant
from .search import explore

MUTANTS = {
    "a checkpoint in doubt never taken for the base": (TWO_OWNERS, "counts twice"),
    "an overwritten checkpoint whose revision is not noted": (TWO_OWNERS, "counts twice"),
    "an entity's state that replaces a later checkpoint": (TWO_OWNERS, "checkpoint is lost"),
    "an entity's state that returns after its retire": (TWO_OWNERS, "after a retire"),
    "a state that two owners have merged left out of the base": (THREE_OWNERS, "counts twice"),
    "a waiting state not marked by the state that contains it": (THREE_OWNERS, "counts twice"),
}


@pytest.mark.parametrize("world", SMALL, ids=["two owners", "three owners"])
def test_each_change_counts_once(world):
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize("name", MUTANTS)
def test_the_search_finds_a_mutant(name):
    world, violation = MUTANTS[name]
    assert_found(world, mutant(REGISTRY, name), violation)
