"""`quorate once`, on SQLite."""

import sys
from typing import Any

import pytest

from quorate.cli import main

from .programs import Program, Programs

WORK = """
    import os, signal, sys
    from tools import *
    hold()
    signal.signal(signal.SIGTERM, lambda *_: (say("cleans up"), wait("clean"), sys.exit(9)))
    say("fence", os.environ["QUORATE_FENCE"], "at", os.environ.get("QUORATE_AT"), ".")
    wait()
"""
RUNS = r"fence (\d+) at (\S+) \."


def once(
    programs: Programs, *options: str, command: tuple[str, ...] = (sys.executable, "work.py"), **more: Any
) -> Program:
    if not (programs.folder / "work.py").exists():
        programs.write(work=WORK)
    store = "--store", f"sqlite://{programs.folder}/quorate.db", "--preset", "wan", "--grace-s", "600"
    return programs.start("-m", "quorate", "once", "sync", *store, *options, "--", *command, **more)


@pytest.mark.long
def test_the_command_has_the_streams_and_gives_the_exit_code(programs: Programs) -> None:
    (programs.folder / "input").write_text("hello\n")
    with (programs.folder / "input").open() as stdin:
        copy = once(
            programs, command=("sh", "-c", "cat; echo $QUORATE_OWNER $0; exit 7", "--json"), stdin=stdin
        )
    assert copy.wait(90) == 7, copy.output()
    assert "hello\nsync --json\n" in copy.output()


@pytest.mark.long
@pytest.mark.nightly
def test_copies_take_turns(programs: Programs) -> None:
    first = once(programs)
    fences = [int(first.says(RUNS)[1])]
    second, impatient = once(programs), once(programs)
    for copy in (second, impatient):
        copy.says("this copy waits")
    impatient.terminate()
    assert impatient.wait(90) == 143
    first.terminate()
    first.says("cleans up")
    skipped = once(programs, "--skip")
    assert skipped.wait(90) == 0 and "is skipped" in skipped.output()
    (programs.folder / "clean").touch()
    assert first.wait(90) == 9
    fences.append(int(second.says(RUNS)[1]))
    third = once(programs)
    third.says("this copy waits")
    second.kill()
    fences.append(int(third.says(RUNS)[1]))
    assert fences == sorted(set(fences))
    assert "TWO OWNERS" not in second.output() + third.output()


@pytest.mark.long
def test_a_command_that_was_killed_for_safety_gives_75(programs: Programs) -> None:
    copy = once(programs, command=("sh", "-c", "kill -9 $PPID; sleep 600"))
    assert copy.wait(90) == 75
    copy.says("may have done a part of its work")


@pytest.mark.long
@pytest.mark.nightly
def test_another_copy_repeats_a_scheduled_run_that_was_stopped(programs: Programs) -> None:
    (programs.folder / "clean").touch()
    schedule = "--cron", "* * * * * *", "--tz", "Asia/Tokyo"
    first = once(programs, *schedule)
    before = first.says(RUNS)
    second = once(programs, *schedule)
    first.terminate()
    assert first.wait(90) == 0
    after = second.says(RUNS)
    assert int(after[1]) > int(before[1]) and after[2] == before[2] and after[2].endswith("+09:00")
    assert "TWO OWNERS" not in second.output()


@pytest.mark.parametrize(
    ("line", "code", "text"),
    [
        ("-- no-such-command", 127, "no-such-command cannot be started: No such file"),
        ("-- /", 126, "Permission denied"),
        ("--cron often -- true", 2, "invalid cron expression"),
        ("--tz UTC -- true", 2, "--cron, which is missing"),
        ("--cron often --skip -- true", 2, "--skip cannot be used"),
        ("--store memory -- true", 2, "--store must be"),
    ],
)
def test_a_mistake_is_reported_before_the_store_is_opened(
    line: str, code: int, text: str, programs: Programs, capsys: pytest.CaptureFixture[str]
) -> None:
    file = programs.folder / "quorate.db"
    assert main(["once", "sync", "--store", f"sqlite://{file}", *line.split()]) == code
    assert text in capsys.readouterr().err
    assert not file.exists()


def test_an_address_in_place_of_the_command_is_shown_without_its_password(
    programs: Programs, capsys: pytest.CaptureFixture[str]
) -> None:
    store = f"sqlite://{programs.folder}/quorate.db"
    assert main(["once", "a", "--store", store, "postgresql://me:hunter2@127.0.0.1/x", "--", "true"]) == 127
    assert "hunter2" not in capsys.readouterr().err


@pytest.mark.long
def test_the_status_shows_a_running_command(programs: Programs, capsys: pytest.CaptureFixture[str]) -> None:
    once(programs).says(RUNS)
    assert main(["status", "--store", f"sqlite://{programs.folder}/quorate.db"]) == 0
    assert "sync" in capsys.readouterr().out.split()


@pytest.mark.long
@pytest.mark.nightly
def test_a_scheduled_name_is_refused_in_the_words_of_the_command_line(programs: Programs) -> None:
    once(programs, "--cron", "* * * * * *").says(RUNS)
    by_hand = once(programs)
    assert by_hand.wait(90) == 1
    assert "--cron" in by_hand.output() and "node.singleton" not in by_hand.output()
