"""Messages follow a singleton in every order of events, and the search finds the bugs of the two machines."""

import pytest

from tests.mutants.registry import REGISTRY

from .delivery_world import (
    CHANGE,
    COMES_HERE,
    LOST_LINK,
    SMALL,
    STOP,
    STOP_AND_MOVE,
    UNINFORMED,
    Messages,
)
from .plants import assert_found, edited, mutant
from .search import explore

DELIVERY, ROUTE = "registry/routing/delivery_machine.py", "registry/routing/route_machine.py"

MUTANTS = {
    "a message accepted by an ownership that has ended": (CHANGE, "is not the owner"),
    "a router not told that forwarded messages may be lost": (UNINFORMED, "never end"),
    "a flush answered by an owner whose end the router knows": (CHANGE, "flushes more often"),
    "messages sent to a new owner without a flush": (CHANGE, "is lost"),
    "the reply to an earlier flush counted": (STOP_AND_MOVE, "is lost"),
    "a message that was given up sent again": (STOP, "begins after"),
}
EDITS = {
    "a message accepted after a later one": (
        (DELIVERY, "if ownership.takes(item) else []", "if ownership.takes(item) or True else []"),
        (LOST_LINK, "begins after"),
    ),
    "a flush that does not say that replies may be lost": (
        (DELIVERY, "return max(flush.torn, self._torn.get(flush.router, 0))", "return 0"),
        (LOST_LINK, "never end"),
    ),
    "unhandled messages dropped in a move": (
        (DELIVERY, "return effects + self.caught_up_to(to.fence)", "return self.caught_up_to(to.fence)"),
        (CHANGE, "never end"),
    ),
    "a local call that overtakes a message which was given up": (
        (ROUTE, "        self.strays = True\n", ""),
        (COMES_HERE, "begins after"),
    ),
}


@pytest.mark.long
@pytest.mark.parametrize("world", SMALL, ids=str)
def test_a_message_begins_once_and_in_order_at_the_owner(world: Messages) -> None:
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
