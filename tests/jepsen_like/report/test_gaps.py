"""A gap is a long time in which no client was served."""

from collections.abc import Callable
from typing import Any

from quorate.jepsen_like.history import Completion, History
from quorate.jepsen_like.report.gaps import Gap, gaps_of
from quorate.jepsen_like.report.marks import marks_of

S = 1_000_000_000
REFUSED: tuple[Completion, Any] = ("fail", {"error": "NoQuorum"})
SERVED: tuple[Completion, Any] = ("ok", 1)


def gaps(reply: Callable[[float, str], tuple[Completion, Any]], every_s: float = 0.1) -> list[Gap]:
    """Return the gaps of a client that asks for two keys, a hundred times each."""
    history = History()
    for time_s in (round(number * every_s, 3) for number in range(100)):
        for key in "ab":
            history.complete(time_s, history.invoke(time_s, 0, "cas", key), *reply(time_s, key))
    return gaps_of(marks_of(history))


def test_a_gap_lasts_from_one_served_operation_to_the_next() -> None:
    assert gaps(lambda time_s, _: REFUSED if 2 < time_s < 5 else SERVED) == [Gap(None, 2 * S, 5 * S, 60)]


def test_a_key_has_its_own_gap_while_others_are_served() -> None:
    found = gaps(lambda time_s, key: REFUSED if key == "b" and 2 < time_s < 5 else SERVED)
    assert found == [Gap("b", 2 * S, 5 * S, 30)]


def test_a_negative_answer_is_service() -> None:
    assert gaps(lambda time_s, _: ("fail", [1, 2]) if 2 < time_s < 5 else SERVED) == []


def test_the_pauses_of_slow_clients_are_no_gaps() -> None:
    assert gaps(lambda *_: SERVED, every_s=2.0) == []


def test_a_time_in_which_nobody_asks_is_no_gap() -> None:
    history = History()
    for start_s, refused_s in ((0, 99), (70, 2), (140, 99)):
        for time_s in (number / 10 for number in range(31)):
            reply = REFUSED if time_s > refused_s else SERVED
            history.complete(start_s + time_s, history.invoke(start_s + time_s, 0, "cas", "a"), *reply)
    assert [(gap.from_ns, gap.until_ns) for gap in gaps_of(marks_of(history))] == [(72 * S, 73 * S)]


def test_a_run_without_any_service_is_one_gap() -> None:
    assert [(gap.key, gap.ns) for gap in gaps(lambda *_: REFUSED)] == [(None, 9_900_000_000)]
