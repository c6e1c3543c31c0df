"""A stranger's command gets the bug, and a tool gets the score that the rules say."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from tests.core.links.support import COOKIE, free_port
from tests.docs.pages import ROOT, blocks, run

from .__main__ import TABLE, main
from .bugs import BUGS
from .contest import CONTROLS, LIMIT_S, Trial, counts, planting, shuffled, trial

PAGE = TABLE.read_text()
COMMANDS = "".join(blocks(PAGE, "sh")).splitlines()
BUG = "leader-waits-for-its-disk"
DETECT = "from quorate.consensus.raft import leader; raise SystemExit(leader.DISK_PATIENCE == 1 << 30)"


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: " ".join(command.split()[3:5]))
@pytest.mark.nightly
def test_every_command_on_the_page_does_what_the_page_says(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(ROOT))  # the clone stays clean
    code, output = run(command, tmp_path)
    assert code == (1 if "# exits with 1" in command else 0), output
    if code == 1:
        assert "downs" in output
    if " score " in command:
        assert output.endswith(blocks(PAGE, "text")[0])
        runs = json.loads((tmp_path / "score/score.json").read_text())["runs"]
        outcomes = {one["bug"]: one["outcome"] for one in runs}
        assert outcomes == {None: "clean", "lost-down": "found", "stale-read": "missed"}
        assert all("messages" in (tmp_path / "score" / one["log"]).read_text() for one in runs)


def test_the_page_has_the_real_limits() -> None:
    assert CONTROLS == 10 and "all ten controls" in PAGE
    assert re.search(rf"Each run has {LIMIT_S:g} s", PAGE)


def test_the_list_has_every_bug(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["list", "--json"]) == 0
    assert [bug["name"] for bug in json.loads(capsys.readouterr().out)] == list(BUGS)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(("bug", "code"), [(BUG, 1), ("none", 0)])
def test_a_grandchild_has_the_bug_even_beside_another_package_named_tests(
    bug: str, code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "tests.py").touch()
    monkeypatch.chdir(tmp_path)
    script = '"$0" -c "import tests; $1"; exit $?'
    assert main(["with", bug, "--", "sh", "-c", script, sys.executable, DETECT]) == code


@pytest.mark.long
def test_a_real_node_has_the_bug(tmp_path: Path) -> None:
    """The node exits at a signal, through a handler that a `sitecustomize` of the user has set."""
    (tmp_path / "sitecustomize.py").write_text(
        "import os, signal, sys\n"
        "patience = lambda: sys.modules['quorate.consensus.raft.leader'].DISK_PATIENCE\n"
        "signal.signal(signal.SIGUSR2, lambda *_: os._exit(42 if patience() == 1 << 30 else 0))\n"
    )
    name = f"a@127.0.0.1:{free_port()}"
    with planting(BUG) as planted:
        path = os.pathsep.join([planted.environment["PYTHONPATH"], str(tmp_path)])
        with subprocess.Popen(
            [sys.executable, "-m", "quorate", "node", "--name", name],
            env=planted.environment | {"PYTHONPATH": path, "QUORATE_COOKIE": COOKIE, "HOME": str(tmp_path)},
            cwd=tmp_path,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as node:
            try:
                assert any(name in line for line in node.stdout or ())
                node.send_signal(signal.SIGUSR2)
                assert node.wait() == 42
            finally:
                node.kill()


@pytest.mark.long
def test_a_command_that_never_imports_quorate_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["with", BUG, "--", sys.executable, "-c", "raise SystemExit(1)"]) == 125
    assert "no bug was planted" in capsys.readouterr().err


@pytest.mark.long
def test_a_crash_of_the_planting_finds_nothing(tmp_path: Path) -> None:
    one = trial("no-such-bug", [sys.executable, "-c", "import quorate"], LIMIT_S, tmp_path / "log")
    assert (one.exit_code, one.outcome) == (1, "not planted")


@pytest.mark.long
@pytest.mark.nightly
def test_a_tool_that_always_raises_the_alarm_has_no_score(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--bug", BUG, "--controls", "1", "--out", str(tmp_path / "out")]
    assert main(["score", *options, "--", sys.executable, "-c", "import quorate; raise SystemExit(1)"]) == 1
    assert "false alarms: 1 of 1\nThe score does not count" in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.parametrize(("end", "limit_s", "code"), [("wait", 0.2, None), ("exit 3", LIMIT_S, 3)])
def test_a_run_ends_with_the_processes_that_it_has_started(
    end: str, limit_s: float, code: int | None, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    assert trial(BUG, ["sh", "-c", f"sleep 600 & echo $!; {end}"], limit_s, log).exit_code == code
    for pid in log.read_text().split():
        with suppress(psutil.NoSuchProcess):
            while psutil.Process(int(pid)).status() != psutil.STATUS_ZOMBIE:
                time.sleep(0.01)


@pytest.mark.parametrize(
    ("code", "with_bug", "control"),
    [
        (1, "found", "false alarm"),
        (0, "missed", "clean"),
        (2, "no verdict", "no verdict"),
        (None, "out of time", "out of time"),
    ],
)
def test_the_exit_code_decides_the_outcome(code: int | None, with_bug: str, control: str) -> None:
    trials = [Trial(BUG, code, True, 1.0), Trial(None, code, True, 1.0)]
    assert [one.outcome for one in trials] == [with_bug, control]
    assert counts(trials) == (code == 0)
    assert not counts(trials[:1])


def test_the_order_of_the_runs_differs_each_time() -> None:
    first, second = shuffled(list(BUGS), CONTROLS), shuffled(list(BUGS), CONTROLS)
    assert first != second
    assert first.count(None) == CONTROLS and set(first) == {*BUGS, None}
