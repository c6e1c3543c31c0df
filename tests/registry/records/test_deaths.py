from pathlib import Path

from quorate.consensus import KeyValue
from quorate.core import Codec, unpack
from quorate.registry.records.deaths import LONGEST_S, NO_DEATHS, Death, Row, scattered
from quorate.registry.records.singleton_records import (
    History,
    StartFailure,
    decode_failure,
    decode_history,
)

STORED = Path(__file__).parents[2] / "released" / "deaths-1.msgpack"
NAMES = [b"s%d" % number for number in range(50)]


def after(*lives_s):
    row = NO_DEATHS
    for fence, lived_s in enumerate(lives_s):
        row = row.after(Death("a", fence), row.at + lived_s, soon_s=13)
    return row


def waits_s(row):
    return [row.wait_s(name, row.at, quick_s=5) for name in NAMES]


def test_the_third_death_costs_at_most_5_s_and_neighbours_wait_for_different_times():
    assert set(waits_s(after(1, 1))) == {0}
    waits = waits_s(after(1, 1, 1))
    assert 1 < min(waits) < 2
    assert 4 < max(waits) < 5


def test_the_wait_grows_but_is_never_endless():
    assert 10 < min(waits_s(after(*[1] * 5))) < max(waits_s(after(*[1] * 100))) <= LONGEST_S


def test_the_wait_of_a_shard_that_lives_for_some_seconds_grows_slowly():
    assert max(waits_s(after(*[8] * 7))) < 12
    assert min(waits_s(after(*[8] * 100))) > 100


def test_a_late_death_begins_a_new_row():
    assert len(after(1, 1, 1, 1, 14).deaths) == 1


def test_a_longer_life_than_usual_does_not_count():
    assert [len(after(1, 4, 1, last_s).deaths) for last_s in (1.5, 3)] == [4, 3]


def test_a_killer_that_has_become_slower_is_excused_only_a_few_times():
    assert len(after(0, 0, 0, *[8] * 5).deaths) == 5


def test_a_clock_that_is_behind_does_not_prolong_the_wait():
    row = after(1, 1, 1)
    assert row.wait_s(b"sa", row.at - 3600, quick_s=5) == 0


def test_neighbours_are_scattered():
    assert {scattered(name, 3, "abc") for name in NAMES} == set("abc")


def test_the_stored_records_are_read():
    history, failure = (KeyValue(b"k", data, 1, 1, 1) for data in unpack(STORED.read_bytes()))
    row = Row((Death("a", 5), Death("b", 7)), 100.0, 2.5)
    assert decode_history(Codec(), history) == History(9, "c", row=row)
    assert decode_failure(Codec(), failure) == StartFailure("c", "held back", 3, 4.0, 2, deaths=3)
