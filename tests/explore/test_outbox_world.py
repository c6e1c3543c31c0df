"""A message of an outbox has its effect once in every order of events, and the search finds the bugs of both machines."""

import pytest

from .outbox_world import SMALL
from .plants import assert_found, edited
from .search import explore

EDITS = {
    "no ticket is needed": (0, "receiver", "ticket == self.ticket", "True", "twice"),
    "the ticket stays": (0, "receiver", 'b"%s%d" % (self._start, self._round)', "self._start", "twice"),
    "a recent mark is ignored": (1, "receiver", "self._recent.get(stream, 0)", "0", "twice"),
    "a later mark is forgotten": (0, "receiver", "marked != number", "False", "twice"),
    "a refusal is not kept": (0, "receiver", "return Verdict.LAST", "return Verdict.EARLIER", "refusal"),
    "an early confirmation": (0, "sender", "number.__ge__", "number.__gt__", "twice"),
    "the last message goes first": (0, "sender", "iter(lane.items())", "reversed(lane.items())", ""),
}


@pytest.mark.parametrize("world", SMALL, ids=str)
def test_each_message_runs_once_and_in_order(world):
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize("name", EDITS)
def test_the_search_finds_a_bug(name):
    world, side, old, new, violation = EDITS[name]
    assert_found(SMALL[world], edited(f"quorate/durable/outbox/{side}_machine.py", old, new), violation)
