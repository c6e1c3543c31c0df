"""An object starts, stops and retires rightly in every order of events, and the search finds the bugs of its life."""

from unittest.mock import patch

import pytest

from quorate.registry.singletons.shards import activation
from quorate.registry.singletons.shards.lifecycle import MAY_SAVE, NEXT, Event, Stage
from tests.planted.bugs import BUGS

from .lifecycle_world import DURABLE, ENTITY, SINGLETON, SMALL, Life
from .plants import assert_found, edited
from .search import explore

ACTIVATION, SHARD = "registry/singletons/shards/activation.py", "registry/singletons/shards/shard.py"

# A stage, an event, and the wrong stage after it.
TRANSITIONS = {
    (Stage.RUNNING, Event.END, Stage.ENDING): "without a hand_over",
    (Stage.RUNNING, Event.DROP, Stage.RUNNING): "half of a merge",
    (Stage.DRAINING, Event.RETIRE, Stage.DRAINING): "retired",
    (Stage.STARTING, Event.FAIL, Stage.ENDING): "take_over has raised",
    (Stage.DROPPED, Event.BEGAN, Stage.RUNNING): "its state is saved",
    (Stage.RESUMING, Event.BEGAN, Stage.RESUMING): "for ever",
    (Stage.RESUMING, Event.END, Stage.ENDING): "stopped in take_over",
    (Stage.RETIRED, Event.EXIT, Stage.RETIRED): "never learns of the exit",
}
EDITS = {
    (ACTIVATION, "            or self._retiring\n", ""): "being deleted",
    (ACTIVATION, "self.shard.site.task(self._end_retired(self.control))", "pass"): "its process lives on",
    (
        ACTIVATION,
        "                self.control.resume()\n",
        "                pass\n",
    ): "never handles a message",
    (
        ACTIVATION,
        "if saves or self._retiring is not None or",
        "if saves or",
    ): "its key can start again",
    (ACTIVATION, "self.shard.states.leave(self, Handed(None, copy.data))", "pass"): "change is lost",
    (SHARD, "None if one.stage in DELETED else self.states", "self.states"): "although it has retired",
}


@pytest.mark.parametrize("world", SMALL, ids=str)
def test_nothing_acts_or_saves_after_its_end_and_each_stop_ends(world: Life) -> None:
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize("world", [ENTITY, SINGLETON], ids=str)
def test_the_search_finds_that_half_a_message_is_kept(world: Life) -> None:
    assert_found(world, BUGS["half-a-message-is-kept"].plant(), "half a message")


@pytest.mark.parametrize(("stage", "event", "wrong"), TRANSITIONS, ids=lambda one: one.name)
def test_the_search_finds_a_wrong_transition(stage: Stage, event: Event, wrong: Stage) -> None:
    assert_found(
        Life(alone=True, faults=3, copies=False),
        patch.dict(NEXT[stage], {event: wrong}),
        TRANSITIONS[stage, event, wrong],
    )


@pytest.mark.parametrize("stage", [Stage.DROPPED, Stage.FAILING, Stage.RETIRED], ids=lambda one: one.name)
def test_the_search_finds_a_stage_that_must_not_save(stage: Stage) -> None:
    assert_found(DURABLE, patch.object(activation, "MAY_SAVE", MAY_SAVE | {stage}), "its state is saved")


@pytest.mark.long
@pytest.mark.parametrize("edit", EDITS, ids=EDITS.values())
def test_the_search_finds_a_bug_of_the_shell(edit: tuple[str, str, str]) -> None:
    assert_found(ENTITY, edited(*edit), EDITS[edit])


def test_the_search_finds_that_terminate_saves_half_a_message() -> None:
    bug = edited(ACTIVATION, "self.control.cut_off and self.shard.description.hands_over:", "False:")
    assert_found(Life(alone=True, faults=3, copies=False), bug, "a message was cut off")
