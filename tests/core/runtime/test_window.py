"""The window that paces work."""

from math import inf

from quorate.core.runtime.window import Window

PLACES, OVERTAKEN = 32, 10


def full_window(waiting):
    window = Window(PLACES)
    assert [window.enter(n) for n in range(PLACES + waiting)] == [True] * PLACES + [False] * waiting
    return window


def test_a_free_place_goes_to_the_oldest_message_that_still_waits():
    window = full_window(3)
    assert window.leave(PLACES) is None
    assert [window.leave(n) for n in (5, 5, 6, 7)] == [PLACES + 1, None, PLACES + 2, None]
    assert window.enter(5) and not window.enter(6)


def test_an_overtaken_attempt_frees_no_second_place():
    window = full_window(OVERTAKEN + 1)
    assert window.overtake(OVERTAKEN) == list(range(PLACES, PLACES + OVERTAKEN))
    assert window.leave(0) is None
    assert window.overtake(OVERTAKEN) == [PLACES + OVERTAKEN]
    assert window.overtake(OVERTAKEN) == []


def test_a_slow_item_stops_counting_and_its_successor_gets_the_whole_patience():
    window = Window(2, 10)
    assert [window.enter(item, now) for now, item in enumerate("abc")] == [True, True, False]
    assert (window.expire(9), window.opens_at()) == ([], 10)
    assert (window.expire(10), window.opens_at()) == (["c"], 11)
    assert (window.expire(19), window.room(), window.opens_at()) == ([], 1, -inf)


def test_an_item_that_begins_again_has_one_place_and_is_the_youngest():
    window = Window(2, 10)
    for now, item in enumerate("aba"):
        window.begin(item, now)
    window.expire(11)
    assert list(window.under_way) == ["a"]


def test_a_lowered_limit_leaves_no_room_until_enough_have_left():
    window = full_window(0)
    window.limit = PLACES - 0.5
    assert [(window.room(), window.leave(n))[0] for n in range(3)] == [0, 0, 1]
