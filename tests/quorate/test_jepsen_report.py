"""`quorate jepsen report` judges kept histories again, and never makes a run better than it was."""

import re
import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from quorate.cli import main
from quorate.jepsen_like.history import History
from quorate.jepsen_like.kept import kept
from quorate.jepsen_like.record import FaultRecord, RunRecord
from quorate.jepsen_like.runs.rejudge import rejudge
from quorate.jepsen_like.verdict import Verdict, judge

VALID, INVALID, UNKNOWN, NO_VERDICT = 0, 1, 2, 254
PAGE = Path(__file__).parents[2] / "docs/harness.md"
STALE_EDN = """
{:process 0, :type :invoke, :f :write, :value 2}
{:process 0, :type :ok, :f :write, :value 2}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 1, :type :ok, :f :read, :value 1}
"""


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))


def run_of(read: int, *verdicts: Verdict) -> RunRecord:
    """A run of the register workload that wrote 2, and then read `read`."""
    history = History()
    history.complete(2, history.invoke(1, 0, "write", "k", 2), "ok")
    history.complete(4, history.invoke(3, 1, "read", "k"), "ok", read)
    history.note(5, "nemesis", "healed", type_="info")
    history.complete(6, history.invoke(5, "probe", "probe", "p"), "ok")
    return RunRecord("register", 1, ("n1",), 6.0, history, (judge("linearizable", [], 2, "fine"), *verdicts))


def report(text: str, *options: str) -> int:
    Path("run.jsonl").write_text(text)
    return main(["jepsen", "report", "run.jsonl", *options])


def test_the_verdict_is_made_again_from_the_entries() -> None:
    assert report(kept(run_of(2))) == VALID
    assert report(kept(run_of(1))) == INVALID
    assert "read 1, but the register can only be 2 here" in Path("report/run.html").read_text()


@pytest.mark.parametrize("checker", ["run", "nodes", "errors", "turns", "majority", "liveness"])
def test_a_problem_that_the_entries_do_not_show_is_carried_over(
    checker: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert report(kept(run_of(2, judge(checker, ["it broke"], 1, "once")))) == INVALID
    assert re.search(f"carried over from the run: .*{checker}", capsys.readouterr().out)
    assert "carried over from the run" in Path("report/run.html").read_text()


def test_the_evidence_is_judged_again() -> None:
    record = replace(
        run_of(2, judge("evidence", [], 1, "fine")), faults=(FaultRecord("kill-one", ("n1",), 0, 1, 0),)
    )
    again = rejudge(kept(record))
    assert again.outcome == "unknown" and again.carried == ()


def test_a_history_without_its_header_is_never_valid_by_a_workload(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert report(run_of(2).history.dump()) == NO_VERDICT
    assert "--model or --workload" in capsys.readouterr().err
    assert report(run_of(2).history.dump(), "--workload", "register") == UNKNOWN


def test_a_module_that_a_file_names_is_imported_only_if_the_user_names_it_too() -> None:
    Path("kept_workload.py").write_text(
        "from quorate.jepsen_like.workloads import RegisterWorkload\n"
        "class Needy(RegisterWorkload):\n"
        "    def check(self, context): return self.what_the_run_saw\n"
    )
    text = kept(replace(run_of(2), workload="kept_workload:Needy"))
    sys.path.insert(0, str(Path.cwd()))
    assert report(text) == NO_VERDICT and "kept_workload" not in sys.modules
    assert report(text, "--workload", "kept_workload:Needy") == UNKNOWN
    assert "cannot be checked from a history alone" in Path("report/run.html").read_text()
    del sys.modules["kept_workload"]


def test_files_of_one_name_get_a_page_each_and_an_index_with_the_worst_outcome() -> None:
    for folder, read in (("a", 1), ("b", 2)):
        Path(folder).mkdir()
        Path(folder, "index.jsonl").write_text(kept(run_of(read)))
    assert main(["jepsen", "report", "a/index.jsonl", "b/index.jsonl", "--out", "out"]) == INVALID
    links = set(re.findall(r'href="([^"]+)"', Path("out/index.html").read_text()))
    assert links == {"index-2.html", "index-3.html"} and all(Path("out", link).exists() for link in links)


@pytest.mark.long
@pytest.mark.nightly
def test_the_commands_of_the_manual_work(capsys: pytest.CaptureFixture[str]) -> None:
    Path("history.edn").write_text(STALE_EDN)
    commands = re.findall(r"^    quorate (.*)$", PAGE.read_text().split("## Reports\n")[1], re.MULTILINE)
    assert [main(shlex.split(command, comments=True)) for command in commands] == [VALID, VALID, INVALID]
    assert "linearizable" not in "".join(re.findall("carried over.*", capsys.readouterr().out))
    assert Path("again/index.html").exists() and "Candidate orders" in Path("report/history.html").read_text()
