"""`quorate jobs` with nothing but the store, and the time limit of jobs in child processes. On SQLite."""

import json
import sys

import pytest

from quorate.cli import main

from .programs import Programs, is_free, until

STORE = "--store", "sqlite://quorate.db"
WORK = """
    from tools import *
    hold()
    say("hangs")
    wait()
"""
APP = """
    import pathlib, quorate
    from tools import *

    @quorate.cron("0 0 29 2 *", name="sync", timeout_s=5)
    def sync():
        hold()
        say("hangs")
        wait()

    if __name__ == "__main__":
        quorate.start(exports=[sync], store=pathlib.Path.cwd() / "quorate.db", preset="wan")
        wait()
"""
ONCE = "-m", "quorate", "once", "sync", "--preset", "wan", "--cron", "0 0 29 2 *", "--timeout-s", "5"


@pytest.mark.long
@pytest.mark.parametrize("line", [("app.py",), (*ONCE, "--", sys.executable, "work.py")], ids=["def", "once"])
@pytest.mark.nightly
def test_a_child_that_hangs_is_ended_and_the_commands_show_and_steer_its_job(
    line: tuple[str, ...],
    programs: Programs,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def jobs(*words: str) -> str:
        main(["jobs", *words, *STORE])
        return "".join(capsys.readouterr())

    monkeypatch.chdir(programs.folder)
    monkeypatch.setenv("QUORATE_STORE", f"sqlite://{programs.folder}/quorate.db")
    programs.write(work=WORK, app=APP)
    node = programs.start(*line)
    until(lambda: "scheduled" in jobs() or None, node.output)
    assert "sync runs as soon as it can" in jobs("run", "sync")
    node.says("hangs")
    until(lambda: "timed out" in jobs() or None, node.output)
    assert is_free(programs.folder / "lock") and "has not ended within 5 s" in jobs()
    states = [
        json.loads(jobs(action, "sync", "--json"))[0]["state"] for action in ("pause", "resume", "reset")
    ]
    assert states == ["paused", "failed", "scheduled"]
    assert json.loads(jobs("--json"))[0]["schedule"] == "0 0 29 2 * UTC"
    assert "no singleton or scheduler 'synk' has jobs" in jobs("pause", "synk")
