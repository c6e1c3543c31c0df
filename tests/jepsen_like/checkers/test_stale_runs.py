"""A job that skips may run late, but not for a time that passed before it was idle."""

import pytest

from quorate.jepsen_like.workloads.jobs import Moment, is_stale

IDLE_SINCE = Moment(wall=1007.6, monotonic=7.6)


@pytest.mark.parametrize("set_back_s", [0, 120, 240])
def test_only_a_time_before_the_job_was_idle_is_stale(set_back_s):
    after_a_pause = Moment(wall=1008.8 - set_back_s, monotonic=8.8)
    assert is_stale(1007 - set_back_s, IDLE_SINCE, after_a_pause)
    assert not is_stale(1008 - set_back_s, IDLE_SINCE, after_a_pause)


def test_the_times_over_which_a_clock_leaps_pass_while_the_job_is_idle():
    now = Moment(wall=1127.7, monotonic=7.7)
    assert is_stale(1007, IDLE_SINCE, now)
    assert not is_stale(1127, IDLE_SINCE, now)


def test_a_skipped_time_stays_stale_if_the_clock_is_set_back_a_little():
    assert is_stale(1007, IDLE_SINCE, Moment(wall=1007.8, monotonic=8.8))
