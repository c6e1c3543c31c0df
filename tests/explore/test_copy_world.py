"""The copy of a state keeps its rules in every order of events, and the search finds its bugs."""

import pytest

from tests.mutants.registry import REGISTRY

from .copy_world import MERGES, NAMED, SAVES, SELDOM, WORKS
from .plants import assert_found, edited, mutant
from .search import explore

COPY = "registry/singletons/shards/copy.py"

MUTANTS = {
    "a merge without a save of the copy before it": (MERGES, "before the copy is saved"),
    "a copy taken during a merge": (WORKS, "half of a change"),
    "a copy that replaces the state of a checkpoint": (SAVES, "precedes its save"),
}
EDITS = {
    "no save after a merge": (
        ("await self._persist(partial(self._one.secure, data, has_merged=True))", "pass"),
        (MERGES, "neither a save nor a mark"),
    ),
    "a merge saved without its record": (
        ("                self._one.hold_merge(fence)\n", ""),
        (MERGES, "without its record"),
    ),
    "a large merge without a mark": (
        (
            "            await self._persist(self._one.mark_merge)\n            self._one.hold",
            "            self._one.hold",
        ),
        (SELDOM, "neither a save nor a mark"),
    ),
    "a copy beside a message that has changed the state": (
        ("self._is_halfway = self._peek() != before", "pass"),
        (SAVES, "half of a change"),
    ),
    "a seldom copy that leaves an answer waiting": (
        ("self._is_wanted = self._is_wanted or self._every_s is not None", "pass"),
        (SELDOM, "waits for nothing"),
    ),
    "a write that counts for a later copy": (
        (
            "else:\n            self._is_dirty = data is not self.data",
            "else:\n            self._is_dirty = False",
        ),
        (SAVES, "precedes its save"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", NAMED)
def test_a_copy_keeps_its_rules(name: str) -> None:
    result = explore(NAMED[name])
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
    assert_found(world, edited(COPY, *edit), violation)
