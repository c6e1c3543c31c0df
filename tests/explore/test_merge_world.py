"""A merge keeps its rules in every order of events, and the search finds the bugs of its machine and of custody."""

from dataclasses import replace

import pytest

from tests.mutants.registry import REGISTRY

from .merge_world import (
    CONTAINED,
    DISKLESS,
    FAULTS,
    HANGING,
    HOLDING,
    KILLED,
    NAMED,
    ORPHANED,
    PLAIN,
    REPEATS,
    SPOILT,
    WAITING,
    Merging,
)
from .plants import assert_found, edited, mutant
from .search import explore

MERGE, CUSTODY = "registry/singletons/shards/merge_machine.py", "registry/singletons/custody/machine.py"

MUTANTS = {
    "hooks run around the merge of an object that holds something": (HOLDING, "a hook runs"),
    "half a merge kept although it can be undone": (PLAIN, "counts twice"),
    "a merge that the checkpoint of reconcile does not record": (PLAIN, "counts twice"),
    "a deposited state given up": (DISKLESS, "are lost"),
    "the entry of a lost state kept for ever": (DISKLESS, "cannot come"),
}
EDITS = {
    "a failure that makes the node forget a take_over which hangs": (
        (MERGE, "return self.before | Past.FAILED if", "return Past.FAILED if"),
        (HANGING, "take_over hangs"),
    ),
    "the checkpoint of a task that spoils the undo of each repeat": (
        (MERGE, "needs_undo = self.runs_hooks or Past.FAILED in self.before", "needs_undo = self.runs_hooks"),
        (SPOILT, "twice: half a merge"),
    ),
    "a memory dropped that the store lacks": (
        (MERGE, "return self.undo is Undo.NONE", "return False"),
        (HOLDING, "are lost"),
    ),
    "a take_over that is tried again after it has hung": (
        (MERGE, "        runs_hooks = not holds and ", "        runs_hooks = not holds or "),
        (HANGING, "take_over hangs"),
    ),
    "no undo after a failure": (
        (MERGE, "saves = runs_hooks or ", "saves = runs_hooks or False and "),
        (REPEATS, "twice: half a merge"),
    ),
    "a merge in memory without a mark": (
        (MERGE, "Phase.SAVE if saves else Phase.MARK,", "Phase.SAVE if saves else Phase.RECONCILE,"),
        (HOLDING, "counts twice"),
    ),
    "hooks that run after reconcile has started a timer": (
        (
            MERGE,
            "self.runs_hooks = self.runs_hooks and not holds\n        if is_awaited",
            "if is_awaited",
        ),
        (FAULTS, "a hook runs"),
    ),
    "an undo that counts as whole after the checkpoint of a task": (
        (MERGE, "self.undo = Undo.SPOILT", "pass"),
        (SPOILT, "counts twice"),
    ),
    "an owner that waits for a state which its own node lacks": (
        (CUSTODY, "says_nothing if is_here is None else not is_here", "says_nothing"),
        (KILLED, "cannot come"),
    ),
    "an entry deleted that a later state needs for its base": (
        (CUSTODY, "(one.fence, *one.before)", "(one.fence,)"),
        (ORPHANED, "are lost"),
    ),
    "a state given up although its node has it": (
        (CUSTODY, "in (Outlook.ON_NODE, Outlook.IN_STORE)]", "is Outlook.IN_STORE]"),
        (HOLDING, "are lost"),
    ),
    "an inherited offer that waits again": (
        (CUSTODY, "for offer in offers), -inf)", "for offer in ()), -inf)"),
        (replace(WAITING, faults=1, events="fail read"), "twice: an object starts again"),
    ),
}
RARE = {
    "a cut in the checkpoint of reconcile, after a task has saved half of the merge": replace(
        SPOILT, kind="holds runs saves", cuts=1, faults=0, goals=()
    ),
    "a second checkpoint of reconcile, while the next state is offered": Merging(
        "saves", CONTAINED.prologue, "abc", cuts=0, changes=3, checkpoints=3, faults=0
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("name", NAMED)
def test_a_merge_keeps_its_rules(name: str) -> None:
    result = explore(NAMED[name])
    assert result.passed, str(result)


@pytest.mark.long
@pytest.mark.parametrize("name", RARE)
def test_a_merge_keeps_its_rules_after_rare_events(name: str) -> None:
    result = explore(RARE[name])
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
