"""Summaries of records about many names."""

import logging
from collections.abc import Callable

import pytest

from quorate.core import Subject
from quorate.core.host.real import real_runtime
from quorate.core.runtime.safe_logger import NAMES_LIMIT, SafeLogger, Summaries
from quorate.jepsen_like import Simulation, simulate
from tests.support import ManualClock, run


def fail(summaries: Summaries, name: object, error: Exception | None = None, kind: str = "") -> None:
    summaries.about("quorate.registry", Subject("a", name), kind).error("%s failed", name, exc_info=error)


def test_a_series_has_one_record_in_full_and_ever_rarer_summaries(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with Simulation(nodes=1, start=False) as sim:
            summaries = Summaries(sim.clock)
            for number in range(28):
                fail(summaries, number)
                await sim.run_for(0.24)
            await sim.run_for(10)
            fail(summaries, "later")

    simulate(main)
    assert caplog.messages == [
        "0 failed",
        "4 more (1, 2, 3, ...) like this: 0 failed",
        "8 more (5, 6, 7, ...) like this: 0 failed",
        "15 more (13, 14, 15, ...) like this: 0 failed",
        "later failed",
    ]


def test_other_errors_other_kinds_and_the_same_name_are_not_summarised(
    caplog: pytest.LogCaptureFixture,
) -> None:
    summaries = Summaries(ManualClock())
    fail(summaries, "a", KeyError())
    fail(summaries, "a", KeyError())
    fail(summaries, "b", OSError())
    fail(summaries, "c", KeyError(), "another class")
    fail(summaries, None, KeyError())
    assert len(caplog.records) == 5


def test_summarised_records_are_written_at_debug_and_their_names_are_limited(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG)
    summaries = Summaries(ManualClock())
    for number in range(NAMES_LIMIT + 2):
        fail(summaries, number)
    summaries.flush()
    first, *rest, summary = caplog.records
    assert (first.levelname, first.filename, summary.levelname) == ("ERROR", "test_safe_logger.py", "ERROR")
    assert [record.levelname for record in rest] == ["DEBUG"] * (NAMES_LIMIT + 1)
    facts = vars(summary)["quorate"]
    assert (facts["count"], len(facts["names"])) == (NAMES_LIMIT + 1, NAMES_LIMIT)


def test_errors_of_one_type_from_different_places_are_not_summarised(
    caplog: pytest.LogCaptureFixture,
) -> None:
    summaries = Summaries(ManualClock())
    failures: dict[str, Callable[[], int]] = {
        "first": lambda: int("bad input"),
        "second": lambda: int("corrupt"),
    }
    for name, fail in failures.items():
        with pytest.raises(ValueError) as raised:
            fail()
        summaries.about("quorate.test", Subject("a", name)).error("%s crashed", name, exc_info=raised.value)
    assert caplog.messages == ["first crashed", "second crashed"]


def test_users_text_in_a_record_is_escaped(caplog: pytest.LogCaptureFixture) -> None:
    log = SafeLogger("quorate.test")
    log.warning("%s and %r: 100%%", "a\n\x1b[2J%s", "b\n")
    log.warning("stack:\n%s", "one\ntwo\x1b", exc_info=ValueError("\x1b]0;title\x07"))
    assert caplog.messages == [r"a\n\x1b[2J%s and 'b\n': 100%", "stack:\none\ntwo\\x1b"]
    assert r"ValueError: \x1b]0;title\x07" in caplog.text


def test_a_summary_has_no_control_characters_of_names(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        summaries = Summaries(real_runtime().clock)
        for name in ("a\x1b[2J", "b\nc"):
            summaries.about("quorate.test", Subject("node", name)).warning("%s has failed", name)
        summaries.flush()

    run(main())
    assert caplog.messages[-1] == r"1 more (b\nc) like this: a\x1b[2J has failed"
    assert vars(caplog.records[0])["quorate_name"] == r"a\x1b[2J"
