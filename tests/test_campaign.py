"""The campaign of `make sim`: its order, what makes it fail, and how its results add up."""

from dataclasses import replace
from pathlib import Path

import pytest

from quorate.jepsen_like.runs.results import Result, lost
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.workloads import WORKLOADS

from . import campaign

MARKS = {"log: torn": "log.py:1", "log: lost": "log.py:2"}


def valid(marks: dict[str, int]) -> Result:
    result = lost(RunSpec(), "")
    return replace(result, summary=replace(result.summary, outcome="valid"), marks=marks)


def test_the_first_seed_covers_every_row_and_workload() -> None:
    rows = campaign.all_rows()
    runs = campaign.schedule(rows, range(1, 101))
    assert [row for row, _ in runs[: len(rows)]] == list(rows)
    assert {spec.workload for spec in rows.values()} == set(WORKLOADS)
    assert len(set(runs)) == len(runs) == 100 * (len(rows) - 2) + 2 * campaign.LONG_SEEDS


def test_a_mark_that_no_run_has_reached_fails_the_campaign(capsys: pytest.CaptureFixture[str]) -> None:
    results = {("a", 1): valid({"log: torn": 3}), ("a", 2): valid({"log: torn": 4})}
    assert not campaign.conclude(results, MARKS, all_required=True)
    text = " ".join(capsys.readouterr().out.split())
    assert "7 2 log: torn never 0 log: lost (log.py:2)" in text and "1 of 2 marks reached" in text
    assert campaign.conclude(results, MARKS, all_required=False)
    assert campaign.conclude(results | {("b", 1): valid({"log: lost": 1})}, MARKS, all_required=True)


def test_a_run_that_is_not_valid_fails_it_and_can_be_replayed(capsys: pytest.CaptureFixture[str]) -> None:
    spec = RunSpec(seed=7)
    assert not campaign.conclude(
        {("a", 7): lost(spec, "it hung"), ("a", 8): valid({})}, {}, all_required=True
    )
    assert f"replay: {spec.command()}" in capsys.readouterr().out


def test_results_add_up_and_no_run_is_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    row = RunSpec("register", nodes=1, faults="none", time_s=1.0)
    monkeypatch.setattr(campaign, "all_rows", lambda: {"short": row})
    monkeypatch.setattr(campaign, "all_marks", dict)

    def lines(*arguments: str) -> tuple[int, str]:
        assert campaign.main(["--jobs", "1", "--report", str(tmp_path), *arguments]) == 0
        text = capsys.readouterr().out
        return text.count(" seed "), text.splitlines()[-1].partition(":")[0]

    assert lines("--seeds", "1") == (1, "1 runs")
    assert lines("--seeds", "1..2", "--add") == (1, "2 runs")
    assert lines("--seeds", "3", "--workloads") == (1, "1 runs")
    assert lines("--add") == (0, "1 runs")
