"""The decisions about one job, under any order of runs, deaths, moves, commands and wrong clocks."""

from collections import Counter
from dataclasses import replace
from itertools import accumulate, count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import Codec, DecodeError
from quorate.registry.objects.job_machine import ATTEMPTS, CLOCKS_S, JobMachine
from quorate.registry.objects.schedule import Period, Schedule
from quorate.registry.records.job_records import (
    GIVEN_UP,
    OK,
    JobRecord,
    Run,
    decode_both,
    decode_jobs,
    encode_jobs,
)

START = 1.2e9  # a multiple of the periods below
YEAR = 365 * 86_400


class Owners:
    """The owners of one job, one after the other. `begun` has all attempts."""

    def __init__(self, schedule: Schedule) -> None:
        self.schedule = schedule
        self.begun: list[Run] = []
        self.open: Run | None = None
        self._numbers = count()
        self.record = JobRecord()
        self.replace_owner(START)

    def replace_owner(self, now: float) -> None:
        self.machine, self.open = JobMachine(self.schedule, next(self._numbers), "a", now), None
        self.settle(now)

    def settle(self, now: float) -> None:
        record = self.machine.settled(self.record, now)
        assert self.machine.settled(record, now) == record, "or the owner would write without end"
        self.record = decode_jobs(encode_jobs({"job": record}))["job"]
        assert self.record == record

    def begin(self, now: float) -> Run | None:
        self.settle(now)
        if (run := self.machine.next(self.record, now)) is not None:
            assert self.open is None and (self.record.asked or not self.record.paused)
            assert self.record.asked or run.at <= now or self.record.run is not None
            self.record, self.open = self.machine.begun(self.record, run, now), run
            self.begun.append(run)
        return run

    def end(self, now: float) -> None:
        if self.open is not None:
            self.record, self.open = self.machine.ended(self.record, self.open, OK, None, now), None

    def move(self, now: float) -> None:
        if self.open is not None:
            self.record = self.machine.put_back(self.record, self.open, now)
        self.replace_owner(now)

    def catch_up(self, now: float) -> None:
        self.end(now)
        while self.begin(now) is not None:
            self.end(now)

    def times(self) -> list[float]:
        return [run.at - START for run in self.begun]


EVENTS = ["begin", "begin", "begin", "end", "die", "die", "move", "ask", "pause", "resume"]


@pytest.mark.long
@given(
    st.sampled_from(["skip", "once", "all"]),
    st.booleans(),
    st.lists(
        st.tuples(st.sampled_from(EVENTS), st.sampled_from([0, 0, 7, 60, 400]), st.integers(-20, 20)),
        max_size=60,
    ),
)
def test_runs_differ_in_their_time_and_their_attempts_are_bounded(missed, repeat, events) -> None:
    owners, time = Owners(Period(missed, repeat, "UTC", 60.0)), START
    firsts: list[Run] = []
    deaths: Counter[float] = Counter()
    for event, passed_s, wrong_s in events:
        time += passed_s
        now, record = time + wrong_s, owners.record
        if event == "begin" and (run := owners.begin(now)) is not None:
            if record.run is None:
                firsts.append(run)
                assert run.by_hand or missed == "all" or now - run.at < 60, "it is the latest time"
            else:
                assert owners.schedule.repeats and run.at == firsts[-1].at
        elif event == "end":
            owners.end(now)
        elif event == "die":
            deaths.update([owners.open.at] if owners.open else [])
            owners.replace_owner(now)
        elif event == "move":
            owners.move(now)
        elif event != "begin":
            flags = {"ask": {"asked": True}, "pause": {"paused": True}}
            owners.record = replace(record, **flags.get(event, {"paused": False, "restart": record.paused}))
        assert owners.record.done >= record.done
        if owners.record.last is not None and owners.record.last.result == GIVEN_UP:
            assert deaths[owners.record.last.at] == ATTEMPTS, "a move does not count"
    assert max(deaths.values(), default=0) <= ATTEMPTS
    assert len({round(run.at, 6) for run in firsts}) == len(firsts)
    assert all(run.by_hand != (run.at % 60 == 0) for run in firsts)
    scheduled = [run.at for run in firsts if not run.by_hand]
    assert scheduled == sorted(scheduled)
    if missed == "all":
        assert scheduled == [START + 60 * number for number in range(1, len(scheduled) + 1)]


def test_cancellations_are_counted_until_an_attempt_ends_except_those_at_its_very_beginning() -> None:
    owners, counts = Owners(Period("once", True, "UTC", 1000.0)), []
    for begins, moves in ((1000, 1010), (1010, 1010.01), (1011, 1020)):
        owners.begin(START + begins)
        owners.move(START + moves)
        counts.append(owners.record.cancellations)
    owners.begin(START + 1020)
    owners.end(START + 1030)
    assert (counts, owners.record.cancellations) == ([1, 1, 2], 0)


def test_a_run_that_is_always_interrupted_is_repeated_ever_later_and_then_given_up() -> None:
    owners = Owners(Period("once", True, "UTC", 1000.0))
    for second in range(1000, 2001):
        if owners.begin(START + second) and second < 2000:
            owners.replace_owner(START + second)
    assert [run.began - START for run in owners.begun] == [1000, 1001, 1011, 1071, 1371, 2000]
    assert owners.times() == [1000] * ATTEMPTS + [2000] and owners.record.last.result == GIVEN_UP


@pytest.mark.parametrize(
    "other", [("all", True, "UTC", 60.0), ("once", False, "UTC", 60.0), ("once", True, "UTC", 30.0)]
)
def test_another_declaration_begins_with_its_next_time_also_if_two_own_the_job_in_turn(other) -> None:
    schedules = Period("once", True, "UTC", 60.0), Period(*other)
    owners = Owners(schedules[0])
    for turn in (1, 2, 3):
        owners.schedule = schedules[turn % 2]
        owners.replace_owner(START + 600 * turn + 40)
        owners.catch_up(START + 600 * turn + 40)
        owners.catch_up(START + 600 * turn + 60)
    assert owners.times() == [660, 1260, 1860]


def runs(schedule: Schedule, readings: list[tuple[bool, int]]) -> list[float]:
    """Each reading says whether the job has moved to another node, and how many seconds after `START` the clock there shows."""
    owners = Owners(schedule)
    for moves, after_s in readings:
        if moves:
            owners.move(START + after_s)
        owners.catch_up(START + after_s)
    return owners.times()


def clocks(limit_s: int) -> st.SearchStrategy[list[tuple[bool, int]]]:
    """Readings of clocks that are wrong by at most `limit_s`."""
    step = st.tuples(st.booleans(), st.integers(0, 3000), st.integers(-limit_s, limit_s))

    def read(steps: list[tuple[bool, int, int]]) -> list[tuple[bool, int]]:
        passed = accumulate(passed_s for _, passed_s, _ in steps)
        return [(moves, now + wrong_s) for now, (moves, _, wrong_s) in zip(passed, steps, strict=True)]

    return st.lists(step, min_size=1, max_size=20).map(read)


def all_times(readings: list[tuple[bool, int]]) -> list[float]:
    last = max(after_s for _, after_s in readings)
    return [number * 600.0 for number in range(1, last // 600 + 1)]


@pytest.mark.long
@given(clocks(30_000))
def test_a_job_that_must_not_repeat_runs_once_for_a_time_whatever_the_clocks_show(readings) -> None:
    assert runs(Period("all", False, "UTC", 600.0), readings) == all_times(readings)
    once = runs(Period("once", False, "UTC", 600.0), readings)
    assert len(once) == len(set(once))


@pytest.mark.long
@given(clocks(int(CLOCKS_S / 2)))
def test_a_job_that_may_repeat_runs_once_for_each_time_too_if_the_clocks_are_about_right(readings) -> None:
    assert runs(Period("all", True, "UTC", 600.0), readings) == all_times(readings)


@pytest.mark.parametrize("repeat", [False, True])
def test_a_clock_that_is_behind_for_two_minutes_does_not_make_a_job_run_again_for_half_a_day(repeat) -> None:
    behind_s = -12 * 3600
    readings = [(True, behind_s), (False, behind_s + 60), (False, behind_s + 120), (False, 180)]
    again = [behind_s + 60, behind_s + 120] if repeat else []
    assert runs(Period("all", repeat, "UTC", 60.0), readings) == [*again, 60, 120, 180]


@pytest.mark.parametrize(("missed", "repeat"), [("once", True), ("once", False), ("skip", True)])
def test_a_job_goes_on_after_its_clock_was_a_year_ahead_and_leaves_that_time_out_later(
    missed, repeat
) -> None:
    readings = [(False, after_s) for after_s in (YEAR, 10, 60, 120, YEAR - 60, YEAR, YEAR + 60)]
    assert runs(Period(missed, repeat, "UTC", 60.0), readings) == [YEAR, 60, 120, YEAR - 60, YEAR + 60]


@pytest.mark.parametrize("free", [Owners.end, Owners.move])
def test_a_skipped_time_stays_skipped_if_the_clock_is_set_back_for_a_moment(free) -> None:
    owners = Owners(Period("skip", True, "UTC", 600.0))
    owners.begin(START + 600)
    free(owners, START + 1300)
    for after_s in (1100, 900, 1310, 1800):
        owners.catch_up(START + after_s)
    assert owners.times() == [600, 1800]


def test_earlier_releases_can_read_a_record_and_later_ones_can_extend_it() -> None:
    parts = Codec().decode(encode_jobs({"job": JobRecord(done=5.0)}, {"job: 60 s": 4.0}))
    assert dict(zip(parts[::2], parts[1::2], strict=False)) == {"job: 60 s": 4.0}
    parts[-1]["job"].append("a later field")
    assert decode_both(Codec().encode(parts)) == ({"job": JobRecord(done=5.0)}, {"job: 60 s": 4.0})
    with pytest.raises(DecodeError):
        decode_jobs(Codec().encode([5]))
