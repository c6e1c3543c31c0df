"""When periodic jobs run: at each of their times once, and afterwards at those that were missed."""

from datetime import UTC, datetime
from itertools import accumulate

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.registry.objects.jobs import cron, every
from quorate.registry.objects.schedule import (
    CLOCKS_S,
    Cron,
    Missed,
    Period,
    Schedule,
    Timetable,
    schedules_of,
)

times = st.floats(0, 2e9)


def cron_times(missed: Missed) -> Cron:
    return Cron(missed, True, "Europe/Berlin", "30 2 * * *")


@given(times, st.floats(0.01, 1e6))
def test_a_period_has_one_time_in_each_of_its_lengths(time: float, period_s: float) -> None:
    after = Period("skip", True, "UTC", period_s).after(time)
    assert time < after <= time + period_s * 1.001


@pytest.mark.parametrize("schedule", [Period("all", True, "UTC", 60.0), cron_times("all")])
def test_all_missed_times_are_made_up_for_in_order(schedule: Schedule) -> None:
    last, now, found = 1e9, 1e9 + 3 * 86_400, []
    while (at := schedule.next(last, now)) <= now:
        found.append(at)
        last = schedule.done(at, now)
    assert found == sorted(set(found)) and len(found) == (3 if isinstance(schedule, Cron) else 3 * 1440)


def test_missed_times_can_count_as_one_or_none() -> None:
    last, now = 1e9, 1e9 + 3 * 86_400
    once, skip = cron_times("once"), cron_times("skip")
    at = once.next(last, now)
    assert last < at < now < once.next(once.done(at, now), now)
    assert skip.next(last, now) > now


START = 1.2e9  # a multiple of the periods below


def runs(schedule: Schedule, readings: list[tuple[bool, int]]) -> list[float]:
    """The times for which a job runs that has run up to `START`.

    Each reading says whether the job has moved to another node, and how many seconds after `START` the clock there shows.
    """
    found, times = [], Timetable(schedule, START, START)
    for moves, after_s in readings:
        now, recorded = START + after_s, times.recorded
        if moves:
            times = Timetable(schedule, recorded, now)
        while (at := times.next(now)) <= now:
            times.ran(at, now)
            found.append(at)
            assert times.recorded >= recorded
            recorded = times.recorded
    return found


def clocks(limit_s: int) -> st.SearchStrategy[list[tuple[bool, int]]]:
    """Readings of clocks that are wrong by at most `limit_s`."""
    step = st.tuples(st.booleans(), st.integers(0, 3000), st.integers(-limit_s, limit_s))

    def read(steps: list[tuple[bool, int, int]]) -> list[tuple[bool, int]]:
        passed = accumulate(passed_s for _, passed_s, _ in steps)
        return [(moves, now + wrong_s) for now, (moves, _, wrong_s) in zip(passed, steps, strict=True)]

    return st.lists(step, min_size=1).map(read)


def all_times(readings: list[tuple[bool, int]]) -> list[float]:
    last = max(after_s for _, after_s in readings)
    return [START + number * 600.0 for number in range(1, last // 600 + 1)]


@given(clocks(2 * 86_400))
def test_a_job_that_must_not_repeat_runs_once_for_each_time_whatever_the_clocks_show(
    readings: list[tuple[bool, int]],
) -> None:
    assert runs(Period("all", False, "UTC", 600.0), readings) == all_times(readings)
    once = runs(Period("once", False, "UTC", 600.0), readings)
    assert once == sorted(set(once))


@given(clocks(int(CLOCKS_S / 2)))
def test_a_job_that_may_repeat_runs_once_for_each_time_too_if_the_clocks_are_about_right(
    readings: list[tuple[bool, int]],
) -> None:
    assert runs(Period("all", True, "UTC", 600.0), readings) == all_times(readings)


@pytest.mark.parametrize("repeat", [False, True])
def test_a_clock_that_is_behind_for_two_minutes_does_not_make_a_job_run_again_for_half_a_day(
    repeat: bool,
) -> None:
    behind_s = -12 * 3600
    readings = [(True, behind_s), (False, behind_s + 60), (False, behind_s + 120), (False, 180)]
    again = [behind_s + 60, behind_s + 120] if repeat else []
    found = runs(Period("all", repeat, "UTC", 60.0), readings)
    assert [at - START for at in found] == [*again, 60, 120, 180]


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
