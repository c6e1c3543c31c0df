"""When failures are a trouble, and when that is over."""

import pytest

from quorate.core import pack
from quorate.registry.records.failures import GROUPS_LIMIT, OBJECTS_LIMIT, Failures
from quorate.registry.records.keys import encode_name, entities_partition
from quorate.registry.records.troubles import (
    CRASH,
    REMINDER,
    Failure,
    decode_troubles,
    encode_troubles,
    stored_text,
)

ERROR = Failure("OSError", "OSError('no server')")


def cart(number):
    return entities_partition("Cart", key := encode_name(number)), key


@pytest.mark.parametrize(
    ("crashes", "spans"),
    [
        ([0], []),
        ([0, 1], []),
        ([0, 1900, 3800, 5700], []),
        ([0, 1, 2], [(2, 62)]),
        ([0, 1, 2, 500], [(2, 62)]),
        ([0, 100, 200, 300], [(200, 700)]),
        ([0, 360, 720, 1080], [(720, 2520)]),
        ([0, 1700, 3400, 5100], [(3400, 8700)]),
    ],
)
def test_crashes_are_a_trouble_while_they_repeat(crashes, spans):
    failures, listed = Failures(lambda _: "Cart"), []
    for now in range(10_000):
        if now in crashes:
            failures.crashed(CRASH, cart(now), "pay", ERROR, now)
        listed += [now] * len(failures.troubles(now, now))
    assert listed == [now for span in spans for now in range(*span)]
    assert not failures.groups


def test_the_memory_is_limited_and_single_failures_push_no_trouble_out():
    failures = Failures(lambda _: "Cart")
    for number in range(10 * OBJECTS_LIMIT):
        failures.stuck(REMINDER, cart(number), "mail", "mail", ERROR, 3, 0, 100)
        failures.crashed(CRASH, cart(number), f"method{number}", ERROR, 1)
    assert len(failures.groups) == GROUPS_LIMIT
    for number in range(OBJECTS_LIMIT, 10 * OBJECTS_LIMIT):
        assert len(failures.groups[REMINDER, "Cart", "mail"].objects) <= OBJECTS_LIMIT
        failures.ended(REMINDER, cart(number), "mail", "mail")
    (one,) = failures.troubles(99, 99)  # of those for which there was no room
    assert one.more and failures.troubles(100, 100) == []


@pytest.mark.parametrize(
    ("text", "brief"),
    [
        ("run: OSError('secret')", "OSError"),
        ("cannot call Cart.mail: 'secret'", "cannot call Cart.mail"),
        ("1 validation error for Cart\nname: secret", "1 validation error for Cart"),
    ],
)
def test_the_brief_form_of_a_stored_error_has_no_values(text, brief):
    assert Failure.stored(text) == (brief, text, "")


def test_a_record_of_a_later_release_is_read_as_far_as_possible():
    failures = Failures(lambda _: "Cart")
    failures.stuck(REMINDER, cart(7), "mail", "mail", ERROR, 3, 0, 100)
    (one,) = failures.troubles(0, 0)
    assert decode_troubles(encode_troubles([one])) == decode_troubles(pack([[*one, "more"]])) == [one]
    assert decode_troubles(b"\xc1") == decode_troubles(pack([[1]])) == []


def test_the_brief_of_an_error_with_a_repr_of_its_own_is_its_type():
    class Declined(Exception):
        def __repr__(self):
            return "card 4242 was declined"

    assert Failure.stored(stored_text(Declined())) == ("Declined", "Declined: card 4242 was declined", "")
