"""The campaign finds planted bugs: a few of each kind here, all of them by `python -m tests.planted`."""

import re

import pytest

from .__main__ import TABLE, main, table
from .bugs import BUGS
from .campaign import Found, search

SEEDS = range(1, 41)  # one of the first few finds them, as the harness is now
QUICK = (
    "any-term-believed",
    "acknowledged-before-replication",
    "name-stays-with-the-dead",
    "acts-after-its-lease",
    "handoff-loses-state",
    "reordered-after-reconnect",
    "lost-down",
    "era-not-checked",
    "era-opened-without-the-wait",
    # Of `bank`. Its runs are costly, so these are the bugs that most seeds find.
    "sent-before-the-commit",
)
COSTLY = (
    "gate-left-open",
    "restart-keeps-its-fence",
    "receiver-forgets-at-a-start",
    "reminder-without-a-hint",
    "release-without-a-hint",
    "front-without-reminders",
)


@pytest.mark.parametrize("name", [*QUICK, *(pytest.param(one, marks=pytest.mark.nightly) for one in COSTLY)])
@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(400)
def test_the_campaign_finds_a_bug_within_a_few_seeds(name: str) -> None:
    found = search(name, SEEDS)
    assert found.seed is not None and found.checkers and found.problem
    assert found.innocent, "the same seed is invalid without the bug"


def test_a_bug_that_no_seed_finds_survives_and_the_command_fails(capsys: pytest.CaptureFixture[str]) -> None:
    found = search("stale-read", range(0))
    assert found.seed is None
    assert "**survives**" in table([found])
    assert main(["--bug", "stale-read", "--seeds", "1..0", "--processes", "1"]) == 1
    assert "SURVIVED: stale-read" in capsys.readouterr().out


def test_a_seed_that_is_invalid_without_the_bug_too_proves_nothing() -> None:
    rows = table([Found("lost-down", 7, 7, ("downs",), "a problem", 1.0, innocent=False)])
    assert "downs (also invalid without it)" in rows


def test_the_document_is_what_the_command_writes_when_every_bug_is_found() -> None:
    text = TABLE.read_text()
    checkers = dict(re.findall(r"^\| ([a-z-]+) \|.*\| ([a-z, ]+) \|$", text, re.MULTILINE))
    assert table([Found(name, 1, 1, (checkers[name],)) for name in BUGS]) == text
