"""A singleton is created once in every order of events, and the search finds the bugs of its transaction."""

import pytest

from .creation_world import AGAIN, RACE, SMALL
from .plants import assert_found, edited
from .search import explore

BUGS = {
    "a second creation": (RACE, "absent(keys.WANTS + name), ", "", "two creators"),
    "a creation beside a removed owner": (AGAIN, ", absent(keys.OWNERS + name)", "", "owner"),
    "an appointment by an old member record": (
        RACE,
        "guards.append(unchanged(member_key(owner.node), owner.revision))",
        "pass",
        "stops is appointed",
    ),
    "an owner without a history": (
        RACE,
        "puts.append(Put(keys.HISTORIES + name, history))",
        "pass",
        "not ask",
    ),
    "records that outlive a removal": (AGAIN, "not in written", "in ()", "of this life"),
}


@pytest.mark.parametrize("world", SMALL, ids=["a race", "a second life"])
def test_one_creator_wins_and_the_singleton_gets_one_owner(world):
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_the_search_finds_a_bug_of_the_transaction(name):
    world, old, new, violation = BUGS[name]
    assert_found(world, edited("registry/placement/creations.py", old, new), violation)


@pytest.mark.long
def test_the_search_finds_a_referral_that_ends_a_later_ownership():
    assert_found(RACE, edited("registry/placement/referrals.py", ", fence=self.fence", ""), "two owners")
