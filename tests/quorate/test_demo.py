"""All checks of the demo pass, and it leaves nothing behind, even if it is interrupted."""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from quorate.cli.failures import DONE, INTERRUPTED
from quorate.demo import demo
from quorate.demo.steps import start_nodes


def start(tmp_path: Path, *options: str) -> "subprocess.Popen[str]":
    return subprocess.Popen(
        [sys.executable, "-m", "quorate", "demo", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(tmp_path)},
    )


def children_of(pid: int) -> list[int]:
    """Return the child processes of `pid`."""
    listed = subprocess.run(["ps", "-eo", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
    pairs = [tuple(map(int, line.split())) for line in listed.splitlines()]
    return [child for child, parent in pairs if parent == pid]


def is_running(pid: int) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False)
    return state.stdout.strip() not in ("", "Z")


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    "store", ["raft", *(pytest.param(store, marks=pytest.mark.nightly) for store in ("etcd", "pysyncobj"))]
)
@pytest.mark.timeout(400)
def test_every_check_of_the_demo_holds(tmp_path: Path, store: str) -> None:
    if store == "etcd" and shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    command = start(tmp_path, "--json", "--store", store)
    out, err = command.communicate(timeout=390)
    report = json.loads(out)
    failed = [
        check
        for step in report["steps"]
        for check in [*step["checks"], {"what": step["error"], "held": not step["error"]}]
        if not check["held"]
    ]
    assert (failed, err, command.returncode) == ([], "", DONE)
    assert len(report["steps"]) == 12
    assert list(tmp_path.glob("*/*")) == []


@pytest.mark.slow
@pytest.mark.usefixtures("children_take_sigint")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.long
@pytest.mark.nightly
def test_a_demo_that_is_ended_leaves_nothing_behind(tmp_path: Path, number: signal.Signals) -> None:
    command = start(tmp_path, "--plain")
    assert command.stdout is not None
    while not command.stdout.readline().startswith("[4/"):
        assert command.poll() is None
    nodes = children_of(command.pid)
    assert len(nodes) == 3 and len(list(tmp_path.glob("*/*"))) == 1
    command.send_signal(number)
    _, err = command.communicate(timeout=30)
    assert (err, command.returncode) == ("", INTERRUPTED)
    assert not any(is_running(pid) for pid in nodes)
    assert list(tmp_path.glob("*/*")) == []


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_a_step_that_cannot_be_finished_ends_the_demo_and_keeps_the_evidence(tmp_path, monkeypatch, capsys):
    async def wait(scene):
        await scene.until("the sun rises", lambda: False, within_s=0.1)

    monkeypatch.setattr("quorate.demo.main.STEPS", {"Start": start_nodes, "Wait": wait, "Again": wait})
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert demo(as_json=True) == 1
    report = json.loads(capsys.readouterr().out)
    errors = [step["error"] for step in report["steps"]]
    assert errors == ["", "StepFailed: this did not happen within 0.1 s: the sun rises"]
    (kept,) = tmp_path.glob("quorate-demo-*")
    assert report["verdict"].endswith(str(kept))
    assert (kept / "history.jsonl").exists() and "ready" in (kept / "n1" / "log").read_text()
    assert list((kept / "n3" / "disk" / "data").iterdir())
