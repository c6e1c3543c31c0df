"""Each change counts once in every order of a merge's events. The search finds the bugs of custody, and shows why each save is needed."""

from unittest.mock import patch

import pytest

from tests.mutants.registry import REGISTRY
from tests.registry.custody.merge_model import MergeWorld, Phase

from .merge_world import DISKLESS, GRACE, KILLED, NAMED, ORPHANED, PLAIN, TOO_LARGE, UPGRADED
from .plants import assert_found, edited, mutant
from .search import explore

CUSTODY = "registry/singletons/custody/machine.py"

MUTANTS = {
    "a checkpoint in doubt never taken for the base": (PLAIN, "counts twice"),
    "a deposited state given up": (DISKLESS, "are lost"),
    "the entry of a lost state kept for ever": (DISKLESS, "cannot come"),
}
EDITS = {
    "an owner that waits for a state which its own node lacks": (
        (CUSTODY, "says_nothing if is_here is None else not is_here", "says_nothing"),
        (KILLED, "cannot come"),
    ),
    "an entry deleted that a later state needs for its base": (
        (CUSTODY, "(one.fence, *one.before)", "(one.fence,)"),
        (ORPHANED, "are lost"),
    ),
    "a state given up although its node has it": (
        (CUSTODY, "in (Outlook.ON_NODE, Outlook.IN_STORE)", "is Outlook.IN_STORE"),
        (PLAIN, "are lost"),
    ),
    "an owner that begins with the half of a message that 0.7.0 has parked": (
        (CUSTODY, "if offer.interrupted or offer.revision", "if offer.revision"),
        (UPGRADED, "half a message"),
    ),
}


def merge_at_once(world, me):
    """The copy waits for the save of the merge."""
    if not world.process.is_saving:
        world.process.phase, world.process.is_dirty = Phase.RECONCILE, False


def resume_without_barrier(world, me, resume=MergeWorld.resume):
    resume(world, me)
    world.grace = None


def keep_disk(world, me, outcome, data):
    """The save does not wait for the disk either."""
    disk = dict(world.parts[me.node].disk)
    is_saved = MergeWorld._save(world, me, outcome, data)
    world.parts[me.node].disk = disk
    return is_saved


# What the shells do, and what goes wrong without it.
OMISSIONS = {
    "the save before a merge": ({"prepare": merge_at_once}, PLAIN, "are lost"),
    "the wait for a marked ownership": (
        {"_must_wait": lambda *_: False},
        TOO_LARGE,
        "are lost",
    ),
    "the barrier of a grace": (
        {"resume": resume_without_barrier, "_secure": keep_disk},
        GRACE,
        "counts twice",
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", NAMED)
def test_a_merge_keeps_its_rules(name: str) -> None:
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
    assert_found(world, edited(*edit), violation)


@pytest.mark.long
@pytest.mark.parametrize("name", OMISSIONS)
def test_the_search_finds_that_a_step_is_needed(name: str) -> None:
    methods, world, violation = OMISSIONS[name]
    assert_found(world, patch.multiple(MergeWorld, **methods), violation)
