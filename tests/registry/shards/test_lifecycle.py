"""The life of an activation, for all stages and all orders of events."""

from quorate.registry.singletons.shards.lifecycle import (
    DELETED,
    MAY_HANDLE,
    MAY_SAVE,
    NEXT,
    OVER,
    Event,
    Stage,
)


def reachable(*stages):
    found = set(stages)
    while more := {after for stage in found for after in NEXT[stage].values()} - found:
        found |= more
    return found


def test_each_stage_can_be_reached():
    assert reachable(Stage.STARTING) == set(Stage)


def test_nothing_is_saved_or_handled_after_a_deletion():
    assert {NEXT[stage].get(Event.RETIRE) for stage in MAY_SAVE} == DELETED
    assert not reachable(*DELETED) & (MAY_SAVE | MAY_HANDLE)


def test_a_stage_that_is_over_is_never_left():
    assert not any(NEXT[stage] for stage in OVER)


def test_an_exit_ends_each_stage_and_nothing_else_does():
    ending = {(stage, event) for stage in Stage for event, after in NEXT[stage].items() if after in OVER}
    assert ending == {(stage, Event.EXIT) for stage in set(Stage) - OVER}


def test_nothing_is_handled_after_the_library_has_begun_to_stop_it():
    assert not reachable(Stage.ENDING, Stage.FAILING) & MAY_HANDLE


def test_nothing_is_saved_once_the_memory_does_not_count():
    dropped = {NEXT[stage][Event.DROP] for stage in MAY_SAVE - {Stage.ENDING}}
    assert not reachable(*dropped, Stage.FAILING, NEXT[Stage.RUNNING][Event.END]) & MAY_SAVE
