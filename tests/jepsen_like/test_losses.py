"""A lost end of the log excuses what the database has dropped, and nothing else."""

import pytest

from quorate.jepsen_like.checkers import check_effects
from quorate.jepsen_like.history import History, HistoryError
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.losses import LOG_LOST, lost_ends
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import render
from quorate.jepsen_like.workloads.jobs import check_jobs


def story(text: str, *, exact: bool = True) -> History:
    """One word in each second. What stands in brackets is lost."""
    history, since_s = History(), []
    for at_s, word in enumerate(text.split()):
        f, _, number = word.partition(":")
        if f == "[":
            since_s.append(at_s)
        elif f == "]":
            loss = {"since_s": since_s.pop(0), "rows": 1, "exact": exact}
            history.note(at_s, "nemesis", LOG_LOST, None, loss, type_="info")
        elif f == "fence":
            history.note(at_s, "world", "effect", "k", {"fence": int(number), "owner": "n1"})
        elif f in ("most", "least"):
            history.note(at_s, "world", f"at {f} once", "k", int(number))
        else:
            value = {"id": int(number)} if f == "act" else int(number)
            history.complete(at_s + 0.1, history.invoke(at_s, 0, f, "k", value), "ok")
    return history


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("write:1 [ write:2 read:2 ] read:1", "valid"),
        ("write:1 [ ] read:1", "valid"),
        ("write:1 [ write:2 ] write:3 [ write:4 ] read:3", "valid"),
        ("write:1 [ write:2 [ write:3 ] write:4 ] read:1", "valid"),
        ("write:1 [ write:2 ] read:0", "invalid"),
        ("write:1 [ write:2 ] read:2", "invalid"),
        ("write:1 [ write:2 read:1 ]", "invalid"),
        ("write:1 [ write:2 ] write:3 read:1", "invalid"),
    ],
)
def test_a_register_returns_to_the_state_of_the_standby(text: str, outcome: str) -> None:
    history = story(text)
    result = check_linearizable(history, "cas-register", initial=0)
    assert result.verdict.outcome == outcome
    assert "the database lost" in result.verdict.summary
    assert render(RunRecord("store", 1, ("n1",), 9.0, history, (result.verdict,), windows=result.windows))


@pytest.mark.parametrize("seen", range(4))
def test_if_the_moment_is_not_known_any_end_of_the_time_may_be_lost(seen: int) -> None:
    history = story(f"write:1 [ write:2 write:3 ] read:{seen}", exact=False)
    assert bool(check_linearizable(history, "cas-register", initial=0)) == (seen > 0)


def test_only_an_effect_of_the_lost_time_may_be_missing() -> None:
    history = story("act:1 [ act:2 ] act:3")
    verdict = check_effects(history, {"k": [1, 3]})
    assert verdict.valid and verdict.summary.endswith("excuses the loss of 2 in k")
    for ids in ([3], [1], [1, 2, 2, 3]):
        assert check_effects(history, {"k": ids}).outcome == "invalid"


@pytest.mark.parametrize(
    ("text", "outcome"),
    [
        ("fence:1 [ most:5 ] fence:2 most:5", "valid"),
        ("fence:1 most:5 fence:2 most:5", "invalid"),
        ("fence:1 most:5 [ ] fence:2 most:5", "invalid"),
        ("fence:1 [ most:5 most:5 ]", "invalid"),
        ("fence:1 [ ] fence:2 most:5 most:5", "invalid"),
        ("[ fence:1 least:1 ] least:2 fence:2 least:5 least:6", "valid"),
        ("[ least:1 ] least:5 least:7", "invalid"),
        ("least:1 [ least:2 ] least:5", "invalid"),
        ("least:1 least:3", "invalid"),
    ],
)
def test_a_job_is_excused_only_if_its_record_is_lost(text: str, outcome: str) -> None:
    assert check_jobs(story(text)).outcome == outcome


def test_a_loss_must_say_when_it_began() -> None:
    history = History()
    history.note(1.0, "nemesis", LOG_LOST, None, {"rows": 1}, type_="info")
    with pytest.raises(HistoryError, match="since_s"):
        lost_ends(history)
