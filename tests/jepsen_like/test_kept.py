"""A kept history holds the whole record, and is still a history."""

from dataclasses import replace

import pytest

from quorate.jepsen_like.history import HistoryError
from quorate.jepsen_like.kept import LOG_LIMIT, kept, parse_kept, shortened
from quorate.jepsen_like.linear import parse_history
from quorate.jepsen_like.record import Candidate, Delivery, Window

from .report.synthetic import synthetic_run

RECORD = replace(
    synthetic_run(40),
    windows=(Window(None, (0, 1), 1, "why", (Candidate((0,), "because"),)),),
    logs={"n1": "one\u2028two\n"},
    where="real processes, proxy",
    homes={0: "n1", "0": "n2"},
    deliveries=(Delivery(5, "n1", "n2", 60),),
    carried=("claims",),
)


def test_a_record_is_read_back_as_it_was_kept() -> None:
    again = parse_kept(kept(RECORD))
    assert again is not None and list(again.history) == list(RECORD.history)
    assert replace(again, history=RECORD.history) == RECORD


def test_a_kept_history_is_read_like_any_other() -> None:
    assert list(parse_history(kept(RECORD))) == list(RECORD.history)
    assert parse_kept(RECORD.history.dump()) is None


def test_a_file_that_was_cut_short_is_rejected() -> None:
    with pytest.raises(HistoryError, match=f"the run had {len(RECORD.history)} entries, but the file has 9"):
        parse_kept("\n".join(kept(RECORD).splitlines()[:10]))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"seed":7', '"seed":"<b>"'),
        ('"outcome":"invalid"', '"outcome":"fine"'),
        ('"nodes":["n1"', '"nodes":[1'),
        ('"verdicts"', '"opinions"'),
        ('"entries":', '"entries"'),
    ],
)
def test_a_malformed_header_is_rejected(old: str, new: str) -> None:
    with pytest.raises(HistoryError, match="line 1 does not describe a run"):
        parse_kept(kept(RECORD).replace(old, new, 1))


@pytest.mark.parametrize("log", ["x" * 10**6, "a line\n" * 10**5], ids=["one line", "many lines"])
def test_a_log_is_shortened_only_once(log: str) -> None:
    assert LOG_LIMIT * 0.9 < len(shortened(log)) <= LOG_LIMIT
    assert shortened(shortened(log)) == shortened(log)
