"""A session expires only after a whole lifetime between two reads."""

from quorate.consensus import SessionInfo
from quorate.consensus.engines.sql.beats import Beats

SESSIONS = [SessionInfo(7, "a", 1, 3.0)]


def test_the_time_of_slow_reads_does_not_count():
    beats = Beats()
    assert beats.expired(SESSIONS, {7: 1}, 0, 10) == []
    assert beats.expired(SESSIONS, {7: 1}, 12.9, 20) == []
    assert beats.due == 13
    assert beats.expired(SESSIONS, {7: 1}, 20, 20) == [7]


def test_a_beat_or_a_longer_lifetime_extends_a_session():
    beats = Beats()
    beats.expired(SESSIONS, {}, 0, 0)
    assert beats.expired(SESSIONS, {7: 1}, 5, 5) == []
    assert beats.expired([SessionInfo(7, "a", 1, 4.0)], {7: 1}, 8.5, 8.5) == []
