"""The times of periodic jobs, and their declarations."""

from datetime import UTC, datetime

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from quorate.registry.objects.jobs import cron, every
from quorate.registry.objects.schedule import Cron, Missed, Period, Schedule, schedules_of

times = st.floats(0, 2e9)


def cron_times(missed: Missed) -> Cron:
    return Cron(missed, True, "Europe/Berlin", "30 2 * * *")


@given(times, st.floats(0.01, 1e6))
def test_a_period_has_one_time_in_each_of_its_lengths(time: float, period_s: float) -> None:
    after = Period("skip", True, "UTC", period_s).after(time)
    assert time < after <= time + period_s * 1.001


@given(st.sampled_from([Period("once", True, "UTC", 0.01), cron_times("once")]), st.floats(0, 1e8))
@example(Period("once", True, "UTC", 0.01), 3.3)
def test_the_latest_time_is_found_without_walking_through_the_others(
    schedule: Schedule, down_s: float
) -> None:
    first = schedule.after(1e9)
    latest = schedule.latest(first, first + down_s)
    assert latest <= first + down_s < schedule.after(latest) and schedule.after(latest - 0.001) == latest


def test_a_cron_expression_follows_the_clocks_of_its_time_zone() -> None:
    before = datetime(2026, 3, 28, 12, tzinfo=UTC).timestamp()
    found = []
    for _ in range(3):
        before = cron_times("once").after(before)
        found.append(datetime.fromtimestamp(before, UTC).hour)
    assert found == [1, 0, 0]  # 2:30 does not exist on 29 March, so it runs at 3:00, and then in summer time


def test_invalid_schedules_are_refused() -> None:
    with pytest.raises(ValueError, match=r"invalid cron expression '61 \* \* \* \*'"):
        cron("61 * * * *")
    with pytest.raises(ValueError, match="unknown time zone 'Mars'"):
        cron("* * * * *", tz="Mars")
    with pytest.raises(ValueError, match="a period must be over 0 seconds, not 0"):
        every(0)
    with pytest.raises(ValueError, match="timeout_s must be over 0 seconds, not 0"):
        every(1, timeout_s=0)
    with pytest.raises(TypeError, match="timeout_s must be a number of seconds"):
        cron("* * * * *", timeout_s="5")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="missed must be"):
        every(1, missed="never")  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="must be an `async def` method"):

        @every(1)
        def job(self: object) -> None: ...


def test_a_class_lists_its_jobs_and_those_of_its_bases() -> None:
    class One:
        @every(5)
        async def poll(self) -> None: ...

    class Two(One):
        @cron("0 3 * * *")
        async def report(self) -> None: ...

    assert list(schedules_of(Two)) == ["poll", "report"]
