"""No order of events lets a node act under an ended session, and the search finds the bugs that would."""

import pytest

from tests.planted.bugs import BUGS

from .clocks import GRACE_S
from .plants import assert_found, edited
from .search import explore
from .sessions_world import SMALL, Sessions

ACTS = "the holder acts under session"
PLAIN = Sessions(ticks=2, keepalives=1, faults=0)
FAULTY = Sessions(ticks=3, keepalives=1, faults=1)


@pytest.mark.long
@pytest.mark.parametrize("world", SMALL)
def test_no_holder_acts_under_an_ended_session(world: Sessions) -> None:
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.parametrize(
    ("name", "world"),
    [
        ("session-counted-from-receipt", PLAIN),
        ("session-expired-by-a-fresh-leader", FAULTY),
        ("keepalive-without-quorum", FAULTY),
        ("acts-after-its-lease", PLAIN),
        ("gate-left-open", PLAIN),
    ],
)
def test_a_planted_bug_is_found(name: str, world: Sessions) -> None:
    assert_found(world, BUGS[name].plant(), ACTS)


@pytest.mark.long
@pytest.mark.parametrize(
    ("old", "new", "world", "violation"),
    [
        pytest.param(
            "        lifetime_s = info.ttl_s * (1.0 - self._drift)",
            "        lifetime_s = info.ttl_s * (1.0 - self._drift / 2)",
            PLAIN,
            ACTS,
            id="the drift of only one clock",
        ),
        pytest.param(" / (1.0 + self._drift / 2) -", " -", PLAIN, ACTS, id="too much time to clean up"),
        pytest.param(
            "        if not self.valid(now):\n            if not resumes",
            "        if False:\n            if not resumes",
            PLAIN,
            "relied on again",
            id="a late confirmation that counts",
        ),
        pytest.param(
            "if lease is None or session in self._expiring:",
            "if lease is None:",
            Sessions(ticks=3, keepalives=1, faults=0, grace_s=GRACE_S),
            ACTS,
            id="a resumption while the expiry is under way",
        ),
        pytest.param(
            "= first_sent_at + lifetime_s, lifetime_s",
            "= now + lifetime_s, lifetime_s",
            Sessions(ticks=4, keepalives=0, faults=0, opens=1),
            ACTS,
            id="an open counted from its reply",
        ),
        pytest.param(
            "late.extend(self._unproposed)", "pass", FAULTY, "never expires", id="a refused expiry forgotten"
        ),
    ],
)
def test_a_slip_in_the_lifetimes_is_found(old: str, new: str, world: Sessions, violation: str) -> None:
    assert_found(world, edited("consensus/sessions.py", old, new), violation)


@pytest.mark.long
def test_a_confirmation_after_a_proposed_expiry_would_come_too_late_to_count() -> None:
    """When an expiry is proposed, the holder has given the session up. So point 6 of the proof covers for point 2."""
    with edited("consensus/sessions.py", " or session in self._expiring:", ":"):
        result = explore(PLAIN)
    assert result.complete and result.violation is None, str(result)


@pytest.mark.long
def test_an_expiry_that_overlooks_a_committed_longer_lifetime_is_found() -> None:
    bug = edited(
        "consensus/engines/raft/leader_service.py",
        "expired(self._settled_time())",
        "expired(self._clock.monotonic())",
    )
    assert_found(Sessions(ticks=2, keepalives=1, faults=0, prolongs=True), bug, ACTS)
