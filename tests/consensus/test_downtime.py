"""The store's downtime does not count against a session with a grace."""

from math import inf

import pytest

from quorate.consensus.downtime import RETURN_S, Downtime
from quorate.consensus.sessions import LeaderSessions
from quorate.consensus.store import SessionInfo, Terms

TTL_S, GRACE_S = 3.0, 120.0
PLAIN, WAITING = SessionInfo(1, "a", 1, TTL_S), SessionInfo(2, "b", 1, TTL_S, Terms(GRACE_S))


def renewed(*times):
    downtime = Downtime(TTL_S, times[0])
    for now in times:
        downtime.renewed(now, TTL_S)
    return downtime


@pytest.mark.parametrize(("outage_s", "counts_from"), [(1.9, 0), (4, 8), (60, 60 + RETURN_S)])
def test_holders_get_as_long_again_to_return(outage_s, counts_from):
    assert renewed(0, outage_s).counts_from(0, GRACE_S, outage_s) == counts_from


def test_no_session_is_excused_beyond_its_grace():
    assert renewed(0).counts_from(0, GRACE_S, inf) == GRACE_S + RETURN_S
    assert renewed(0, 60).counts_from(0, 0, 60) == 0


def test_a_leader_that_wakes_expires_only_sessions_without_a_grace_at_once():
    downtime = renewed(0)
    leader = LeaderSessions(downtime)
    leader.became_leader(0, [PLAIN, WAITING])
    assert leader.expired(5) == (PLAIN.id,)
    for now in range(5, 13):
        downtime.renewed(now, TTL_S)
        assert not leader.expired(now)
    assert leader.expired(13) == (WAITING.id,)


def test_new_leaders_do_not_begin_the_excuses_again():
    downtime = renewed(0)
    for now in range(5, 200, 5):
        downtime.renewed(now, TTL_S)
    leader = LeaderSessions(downtime)
    leader.became_leader(195, [WAITING])
    assert leader.expired(195 + TTL_S) == (WAITING.id,)


@pytest.mark.parametrize(("was_served", "expires_at"), [(True, 1 + TTL_S), (False, 1 + RETURN_S + TTL_S)])
def test_a_restarted_leader_assumes_an_outage_only_if_no_other_has_served_it(was_served, expires_at):
    downtime = renewed(0) if was_served else Downtime(TTL_S, 0)
    leader = LeaderSessions(downtime)
    leader.became_leader(1, [WAITING])
    for now in range(1, int(expires_at) + 1):
        downtime.renewed(now, TTL_S)
        assert bool(leader.expired(now)) == (now == expires_at)


def test_a_holder_that_has_returned_gets_no_further_time():
    downtime = renewed(0, 60, 61, 62)
    assert downtime.counts_from(60.5, GRACE_S, 62) == 60 + RETURN_S
    assert downtime.counts_from(61.5, GRACE_S, 62) == 61.5
