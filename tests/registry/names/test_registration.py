"""Registrations with an unknown outcome, against a store that carries each attempt out once, late, or never. Pure."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.registry.names.registration import Doubt, Doubts

keys = st.sampled_from([b"x", b"y"])
STEPS = st.one_of(
    st.tuples(st.just("doubt"), keys),
    st.tuples(st.just("carried out"), st.integers(0, 30)),
    st.tuples(st.just("given up"), keys),
    st.tuples(st.just("session ended"), st.just(0)),
)


@pytest.mark.long
@given(st.lists(STEPS, max_size=40))
def test_a_doubt_is_answered_once_by_its_own_attempt_and_not_kept_longer_than_it_can_matter(
    steps: list[tuple[str, bytes | int]],
) -> None:
    doubts: Doubts[str] = Doubts()
    # in this session, by attempt: the key, and whether it is wanted
    open_attempts: dict[int, tuple[bytes, bool]] = {}
    attempts, session = 0, 1
    for step, detail in steps:
        if step == "doubt":
            assert isinstance(detail, bytes)
            attempts += 1
            doubts.add(detail, Doubt(attempts, session, f"attempt {attempts}"))
            open_attempts[attempts] = (detail, True)
        elif step == "carried out":
            assert isinstance(detail, int)
            key, wanted = open_attempts.pop(detail, (b"x", None))
            settled = doubts.settle(key, detail)
            assert (settled.wanted if settled is not None else None) is wanted
            assert settled is None or settled.asked == f"attempt {detail}"
        elif step == "given up":
            assert isinstance(detail, bytes)
            doubts.give_up(detail)
            for attempt, (key, wanted) in open_attempts.items():
                open_attempts[attempt] = (key, wanted and key != detail)
        else:
            doubts.session_ended(session)
            open_attempts.clear()
            session += 1
        assert len(doubts) == len(open_attempts)
        assert {key for key in (b"x", b"y") if key in doubts.by_key} == {
            key for key, _ in open_attempts.values()
        }
