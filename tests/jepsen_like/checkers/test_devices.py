"""The checkers `newest` and `presence`, on histories whose verdicts are known."""

from typing import Any

import pytest

from quorate.jepsen_like.checkers.newest import check_newest
from quorate.jepsen_like.checkers.presence import check_presence
from quorate.jepsen_like.history import History, HistoryError

Step = tuple[float, str, dict[str, Any]]

OLD, NEW = ["d", 1], ["d", 2]
SETTLED = {"owners": {"d": 2}, "serving": [NEW], "members": [NEW], "complete": True, "watched": [NEW]}


def begins(
    at_s: float, owner: str, *, seen: str | None = None, skew_s: float = 0.0, takes_s: float = 0.0
) -> list[Step]:
    return [
        (at_s, "replacing", {"owner": owner, "number": 1, "seen": seen, "skew_s": skew_s}),
        (at_s + takes_s, "begun", {"owner": owner, "skew_s": skew_s}),
    ]


def accepted(owner: str, fence: int) -> list[Step]:
    return [(5.0, "accepted", {"owner": owner, "fence": fence})]


def refused(owner: str, by: str) -> list[Step]:
    return [(6.0, "refused", {"owner": owner, "by": by})]


def displaced(owner: str, by: str, fence: int, *, held: bool = True) -> list[Step]:
    return [(6.0, "displaced", {"owner": owner, "by": by, "fence": fence, "held": held})]


def listed(**lists: list[list[Any]]) -> list[Step]:
    return [(1.0, "listed", {"claims": [NEW], "local": [NEW], "members": [NEW], **lists})]


def history_of(steps: list[Step], **at_the_end: object) -> History:
    history = History()
    for at_s, f, value in sorted(steps, key=lambda step: step[0]):
        history.note(at_s, "n1", f, "d", value)
    history.note(9.0, "witness", "devices", None, {"newest": {"d": 2}, "nodes": {"n1": SETTLED | at_the_end}})
    return history


A, B = begins(1.0, "a"), begins(1.01, "b")
A_THEN_B = A + B + accepted("a", 1) + accepted("b", 2)
B_THEN_A = A + B + accepted("b", 1) + accepted("a", 2)
CASES = {
    "the older is refused": (A + B + refused("a", "b"), ""),
    "the older is displaced": (A_THEN_B + displaced("a", "b", 1), ""),
    "the newer is refused": (A + B + refused("b", "a"), "began 10.0 ms earlier"),
    "the newer is displaced": (B_THEN_A + displaced("b", "a", 1), "began 10.0 ms earlier"),
    "by a call that never returns": (A + B + accepted("b", 1) + displaced("b", "a", 1), "ms earlier"),
    "from an available name": (
        A + B + accepted("a", 0) + accepted("b", 0) + displaced("b", "a", 0),
        "ms earlier",
    ),
    "under a wrong clock": (begins(0.0, "a", skew_s=0.5) + B + refused("b", "a"), ""),
    "a small skew exceeds the lead": (begins(1.0, "a", skew_s=0.03) + B + refused("b", "a"), ""),
    "a small skew does not": (begins(0.9, "a", skew_s=0.03) + B + refused("b", "a"), "ms earlier"),
    "the older was paused at its beginning": (begins(1.0, "a", takes_s=1.0) + B + refused("b", "a"), ""),
    "a seen claim wins by its clock": (
        begins(1.0, "a", skew_s=300.0) + begins(2.0, "b", seen="a") + refused("b", "a"),
        "its node had seen",
    ),
    "a regain displaces a later claim": (A_THEN_B + displaced("b", "a", 2), "whose claim is earlier"),
    "a regain beats a later one": (A_THEN_B + displaced("b", "a", 2, held=False), "whose claim is earlier"),
    "an older call gets a lost name": (B_THEN_A + displaced("b", "a", 1, held=False), ""),
    "and regains it": (B_THEN_A + displaced("b", "a", 3), ""),
}


@pytest.mark.parametrize(("steps", "problem"), CASES.values(), ids=CASES)
def test_a_connection_loses_only_to_a_newer_one(steps: list[Step], problem: str) -> None:
    verdict = check_newest(history_of(steps))
    assert verdict.outcome == ("invalid" if problem else "valid"), verdict
    assert problem in verdict.summary


@pytest.mark.parametrize(
    ("end", "problem"),
    [
        ({"owners": {}}, "finds no connection"),
        ({"owners": {"d": 1}}, "finds connection 1"),
        ({"serving": [OLD, NEW]}, "still serves connection 1"),
    ],
)
def test_a_device_ends_with_its_newest_connection(end: dict[str, Any], problem: str) -> None:
    verdict = check_newest(history_of(A, **end))
    assert verdict.outcome == "invalid" and problem in verdict.summary


def test_a_winner_must_have_asked() -> None:
    with pytest.raises(HistoryError, match="stranger has never asked"):
        check_newest(history_of(A + refused("a", "stranger")))


@pytest.mark.parametrize(
    ("steps", "end", "problem"),
    [
        (listed(), {}, ""),
        (listed(local=[], members=[OLD]), {}, ""),
        (listed(claims=[]), {}, "without a claim"),
        (listed(local=[OLD]), {}, "without a claim"),
        (listed(members=[OLD, NEW]), {}, "2 members"),
        (listed(), {"complete": False}, "does not become complete"),
        (listed(), {"members": []}, "the complete list"),
        (listed(), {"members": [OLD]}, "the complete list"),
        (listed(), {"watched": []}, "the watch"),
    ],
)
def test_lists_follow_the_claims(steps: list[Step], end: dict[str, Any], problem: str) -> None:
    verdict = check_presence(history_of(steps, **end))
    assert verdict.outcome == ("invalid" if problem else "valid"), verdict
    assert problem in verdict.summary


def test_a_history_without_its_end_proves_nothing() -> None:
    history = History.of(list(history_of(A + listed()))[:-1])
    assert (check_newest(history).outcome, check_presence(history).outcome) == ("unknown", "unknown")
