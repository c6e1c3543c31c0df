"""Cron expressions have the times that their authors mean, in each zone, and also when the clocks change."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import pairwise
from zoneinfo import ZoneInfo, available_timezones

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import cron
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.objects.crontab import doubt_about, time_after

TUESDAY = datetime(2023, 11, 14, 22, 13, tzinfo=UTC).timestamp()
HOUR, DAY = 3600, 86_400


def following(expression: str, count: int, zone: str = "UTC", time: float = TUESDAY) -> list[float]:
    return [time := time_after(expression, zone, time) for _ in range(count)]


@pytest.mark.parametrize(
    ("typed", "plain"),
    [
        ("@hourly", "0 * * * *"),
        (" @Daily\n", "0 0 * * *"),
        ("@midnight", "0 0 * * *"),
        ("@WEEKLY", "0 0 * * 7"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 1 *"),
        ("@annually", "0 0 1 1 *"),
        (" 00  03\t* nov * ", "0 3 * 11 *"),
        ("0, 30 3 ,4 * * Mon,\twed", "0,30 3,4 * * 1,3"),
        ("0 3 1 January,SEPT *", "0 3 1 1,9 *"),
        ("0 3 * * monday-Thurs", "0 3 * * 1,2,3,4"),
        ("0 3 * * sat-sun", "0 3 * * 6,0"),
        ("0 3 * * mon-sun/2", "0 3 * * 1,3,5,0"),
        ("0 3 * * fri-mon", "0 3 * * 5,6,0,1"),
        ("0 22-1 1 nov-feb *", "0 22,23,0,1 1 11,12,1,2 *"),
        ("0 0 3 * * ?", "0 3 * * *"),
        ("0 0 3 15 * ?", "0 3 15 * *"),
        ("0 0 3 ? * FRI#2", "0 3 8-14 * */5,5"),
        ("0 3 ? * mon-fri", "0 3 * * 1-5"),
        ("0 3 * * * *", "3 * * * *"),
    ],
)
def test_a_spelling_has_the_times_of_its_plain_form(typed: str, plain: str) -> None:
    times = following(plain, 40)
    if "#" in typed:  # a star in front of the weekdays means "and", and brings the Sundays
        times = [at for at in times if datetime.fromtimestamp(at, UTC).weekday() == 4]
    assert following(typed, len(times)) == times


@pytest.mark.parametrize(
    ("expression", "cause"),
    [
        ("@reboot", "only_one"),
        ("@every 5m", "quorate.every"),
        ("@nightly", "one of @yearly"),
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", "as `tz`"),
        ("", "five fields .* not 0"),
        ("0 0 3 * * ? 2030", "none for a year"),
        ("0 3 * * ? *", "as in AWS"),
        ("0 0 3 ? * 2-6", "Sunday is 1"),
        ("0 24 * * *", "the hour cannot be '24'; its values are 0 to 23$"),
        ("0 3 * * * 30", "the day of the week cannot be '30'.* the first is the second"),
        ("0 3 * mon *", "the month cannot be 'mon'"),
        ("0 3 * * 5#2/2", "the day of the week cannot"),
        ("0 99-3 * * *", "the hour cannot"),
        ("0 22-4/2 * * *", "list the values"),
        ("0 3 30 2 *", "never run"),
        ("0 3 */31 2 mon#5", "never run"),
    ],
)
def test_an_invalid_expression_is_refused_with_its_cause(expression: str, cause: str) -> None:
    with pytest.raises(ValueError, match=f"invalid cron expression .*{cause}"):
        cron(expression)


def test_an_expression_that_may_mean_other_times_gets_a_warning_with_the_next_three() -> None:
    times = "Tue 2023-11-14 23:03:00, Wed 2023-11-15 00:03:00, Wed 2023-11-15 01:03:00 (UTC)"
    assert times in str(doubt_about("0 3 * * * *", "UTC", TUESDAY))
    for expression in ("0 3 * * * 0", "* * * * * */5", "*/5 9-17 * * * *", "0 0 3 * * *"):
        assert "six fields" in str(doubt_about(expression, "UTC", TUESDAY)), expression
    assert "means only 0" in str(doubt_about("*/90 * * * *", "UTC", TUESDAY))
    clear = ["*/2 * * * * *", "* * * * * *", "0 3 * * * ?", "0 0 3 * * mon", "0 30 9 * * *", "@daily"]
    for expression in [*clear, "*/60 */24 * * *", "0, 30 3 * * *"]:
        assert doubt_about(expression, "UTC", TUESDAY) is None, expression


def test_the_owner_of_a_job_logs_that_warning_once(caplog: pytest.LogCaptureFixture) -> None:
    @cron("0 3 * * * *", name="doubtful")
    async def doubtful() -> None: ...

    @cron("*/2 * * * * *", name="clear")
    async def clear() -> None: ...

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[doubtful, clear]) as sim:
            await sim.run_for(10)

    simulate(main)
    [warning] = [line for line in caplog.messages if "cron expression" in line]
    assert warning.startswith("the job doubtful: the next times")


def test_an_unknown_zone_is_refused_with_a_similar_one() -> None:
    for zone in ("europe/berlim", "Berlin"):
        with pytest.raises(ValueError, match="did you mean 'Europe/Berlin'"):
            cron("@daily", tz=zone)


@pytest.mark.long
def test_without_a_database_utc_works_and_another_zone_says_what_to_install() -> None:
    program = """
import sys, zoneinfo
sys.modules["tzdata"] = None
zoneinfo.reset_tzpath([])
from quorate.registry.objects.crontab import check_expression, time_after
print(time_after("@daily", "UTC", 0), time_after("@daily", "utc", 0))
check_expression("@daily", "Europe/Berlin")
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.stdout == "86400.0 86400.0\n"
    assert "pip install tzdata" in done.stderr.splitlines()[-1]


@pytest.mark.parametrize(
    ("expression", "zone", "start", "times"),
    [
        ("30 2 * * *", "Europe/Berlin", "2024-03-30 12:00", "31 03:00+0200, 01 02:30+0200"),
        ("0 30 2 * * *", "Europe/Berlin", "2024-03-30 12:00", "31 03:00+0200, 01 02:30+0200"),
        ("0 30 2 * * *", "Europe/Berlin", "2024-10-26 12:00", "27 02:30+0200, 28 02:30+0100"),
        ("30 * * * *", "Europe/Berlin", "2024-10-27 01:45", "27 02:30+0200, 27 02:30+0100"),
        ("*/20 3 * * *", "Australia/Lord_Howe", "2024-10-06 00:00", "06 03:00+1100, 06 03:20+1100"),
        ("@daily", "America/Santiago", "2024-09-07 12:00", "08 01:00-0300, 09 00:00-0300"),
        ("0 3 * * *", "Pacific/Apia", "2011-12-29 12:00", "31 00:00+1400, 31 03:00+1400"),
    ],
)
def test_times_when_the_clocks_change(expression: str, zone: str, start: str, times: str) -> None:
    found = following(
        expression, 2, zone, datetime.fromisoformat(start).replace(tzinfo=ZoneInfo(zone)).timestamp()
    )
    assert ", ".join(f"{datetime.fromtimestamp(at, ZoneInfo(zone)):%d %H:%M%z}" for at in found) == times


# The oracle watches a clock minute by minute, as a cron daemon does. It gets sets of values, and parses nothing.

UNUSUAL = [
    ("Australia/Lord_Howe", 2024),  # by half an hour
    ("Pacific/Apia", 2011),  # a day is skipped
    ("Pacific/Kwajalein", 1993),
    ("America/Santiago", 2024),  # at midnight
    ("America/Havana", 2024),
    ("America/St_Johns", 2006),  # at 00:01, back into the day before
    ("Pacific/Chatham", 2024),  # at 02:45
    ("Antarctica/Troll", 2024),  # by two hours
    ("Asia/Kathmandu", 1985),  # by a quarter of an hour
    ("Europe/Dublin", 2024),  # its winter time is the exception
    ("Europe/Berlin", 2040),  # after the last change that the database lists
]


@cache
def changes(zone: str, year: int) -> list[int]:
    """The starts of the days in which the offset changes; of the first day if there are none."""
    start = int(datetime(year, 1, 1, tzinfo=UTC).timestamp())
    days = range(start, start + 367 * DAY, DAY)
    offsets = {day: datetime.fromtimestamp(day, ZoneInfo(zone)).utcoffset() for day in days}
    return [day for day, after in pairwise(days) if offsets[day] != offsets[after]] or [start]


def field(values: range, likely: list[int], names: str = "") -> st.SearchStrategy[tuple[str, set[int]]]:
    """The text of a field, and its values."""

    def listed(some: set[int], comma: str, named: bool) -> tuple[str, set[int]]:
        words = dict(zip(values, names.split(), strict=True)) if named and names else {}
        return comma.join(words.get(one, str(one)) for one in sorted(some)), some

    def ranged(first: int, last: int) -> tuple[str, set[int]]:
        inside = {one for one in values if (one - first) % len(values) <= (last - first) % len(values)}
        return f"{first}-{last}", inside

    value = st.sampled_from(likely) | st.sampled_from(values)
    return st.one_of(
        st.just(("*", set(values))),
        st.builds(
            listed, st.sets(value, min_size=1, max_size=3), st.sampled_from([",", ", "]), st.booleans()
        ),
        st.builds(ranged, value, value),
        st.sampled_from([2, 3, 7, 20]).map(lambda step: (f"*/{step}", set(values[::step]))),
    )


def watched(fields: list[tuple[str, set[int]]], zone: ZoneInfo, start: int, end: int) -> list[int]:
    seconds, minutes, hours, days, months, weekdays = (values for _, values in fields)
    starred = [text.startswith("*") for text, _ in fields]
    minute, found = timedelta(minutes=1), set()

    def matches(shown: datetime) -> bool:
        day = (all if starred[3] or starred[5] else any)(
            [shown.day in days, shown.isoweekday() % 7 in weekdays]
        )
        return shown.minute in minutes and shown.hour in hours and shown.month in months and day

    latest = datetime.fromtimestamp(start - 60, zone).replace(tzinfo=None)
    for instant in range(start, end, 60):
        shown = datetime.fromtimestamp(instant, zone).replace(tzinfo=None)
        by_the_clock = starred[1] or starred[2]
        if (by_the_clock or shown > latest) and matches(shown):
            found |= {instant + second for second in seconds}
        while latest < shown:
            latest += minute
            if latest < shown and not by_the_clock and matches(latest):
                found.add(instant)
    return sorted(found)


def check_against_the_oracle(data: st.DataObject, zone: str, year: int) -> None:
    day = data.draw(st.sampled_from(changes(zone, year)))
    start, end = day - DAY, day + 2 * DAY
    clock = {at: datetime.fromtimestamp(at, ZoneInfo(zone)) for at in range(start, end, 900)}
    change = next((at for at in clock if clock[at].utcoffset() != clock[start].utcoffset()), day)
    near = [clock[change - 900], clock[change], clock[change - 900] + timedelta(minutes=15)]
    every_day = data.draw(st.booleans())
    fields = [
        data.draw(st.just(("", {0})) | field(range(60), [0, 59])),
        data.draw(field(range(60), [0, 1, 15, 30, 45, 59])),
        data.draw(field(range(24), [one.hour for one in near])),
        ("*", set(range(32))) if every_day else data.draw(field(range(1, 32), [one.day for one in near])),
        data.draw(st.sampled_from([("*", set(range(13))), (f"{near[1]:%B}, jan", {near[1].month, 1})])),
        ("*", set(range(7)))
        if every_day
        else data.draw(field(range(7), [0, 6], "SUN Mon tue wed thu fri sat")),
    ]
    expression = " ".join(text for text, _ in fields)
    times = watched(fields, ZoneInfo(zone), start, end)
    moments = [change + data.draw(st.floats(-2 * HOUR, 2 * HOUR)), change - 1, change, day - HOUR]
    moments += [at - early for at in sorted(times, key=lambda at: abs(at - change))[:6] for early in (0, 0.5)]
    for now in moments:
        found = time_after(expression, zone, now)
        assert min(found, end) == next((at for at in times if at > now), end), (expression, now)


@pytest.mark.long
@settings(max_examples=30, deadline=None)
@given(st.data(), st.sampled_from(UNUSUAL))
@pytest.mark.timeout(600)
def test_the_times_are_those_of_a_watched_clock_at_unusual_changes(
    data: st.DataObject, place: tuple[str, int]
) -> None:
    check_against_the_oracle(data, *place)


@pytest.mark.long
@settings(max_examples=500, deadline=None)
@given(st.data())
@pytest.mark.timeout(600)
@pytest.mark.nightly
def test_the_times_are_those_of_a_watched_clock_in_each_zone(data: st.DataObject) -> None:
    anywhere = st.tuples(st.sampled_from(zones()), st.integers(1980, 2045))
    check_against_the_oracle(data, *data.draw(st.sampled_from(UNUSUAL) | anywhere))


@cache
def zones() -> list[str]:
    return sorted(available_timezones())
