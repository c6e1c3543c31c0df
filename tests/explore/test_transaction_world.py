"""A message is saved whole in every order of events, and the search finds the bugs of `TransactionMachine`."""

import pytest

from .plants import assert_found, edited
from .search import explore
from .transaction_world import SMALL

WRITES, WITH_A_READ = SMALL
EDITS = {
    "two transactions have the turn": (
        WRITES,
        "Phase.WAITING if self.turns else Phase.OPEN",
        "Phase.OPEN",
        "uncommitted",
    ),
    "the turn is not passed on": (WRITES, "if self.turns and not at:", "if False:", "waits for ever"),
    "an undo that keeps the changes": (
        WRITES,
        "for part, data in since.before.items():",
        "for part, data in ():",
        "uncommitted",
    ),
    "an effect of a refused write": (WRITES, "write.effects = []", "pass", "before it is stored"),
    "a read acts before the commit that it has seen": (
        WITH_A_READ,
        "[] if self.writes else effects",
        "effects",
        "before it is stored",
    ),
    "a read's effect goes with the write": (
        WITH_A_READ,
        "waiters.append(Effects(effects))",
        "effects += effects",
        "overtakes",
    ),
}


@pytest.mark.parametrize("world", SMALL, ids=str)
def test_a_message_is_saved_whole(world):
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize("name", EDITS)
def test_the_search_finds_a_bug(name):
    world, old, new, violation = EDITS[name]
    assert_found(world, edited("quorate/durable/transactions/transaction_machine.py", old, new), violation)
