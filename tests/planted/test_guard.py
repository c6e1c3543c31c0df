"""The planted bug "a guard that waits for its paused parent".

No simulation has a guard, so this runs two copies of `quorate once`, and pauses the owner. The command of each takes a file lock,
and says so if the other still has it.
"""

import os
import signal
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from quorate.core.children import guard
from tests.quorate.blocking.programs import Programs

RIGHT = "events.poll(1000 * max(0.0, min(left_s, LOOK_S)))"
WRONG = "events.poll()"

# On a machine that stalls, a copy may lose its lease before the pause. Then it tries again.
COPY = """
    import os, sys
    from quorate.cli import main
    from quorate.core.children import guard
    guard.__file__ = os.path.abspath("planted_guard.py")
    while main(["once", "work", "--store", "sqlite://" + os.path.abspath("quorate.db"), "--", sys.executable, "work.py"]) in (3, 75):
        pass
"""
WORK = "from tools import *; hold(); say('runs'); wait()"


def source(*, planted: bool) -> str:
    text = Path(guard.__file__).read_text()
    assert text.count(RIGHT) == 1
    return text.replace(RIGHT, WRONG) if planted else text


def has_two_owners(*, planted: bool) -> bool:
    with tempfile.TemporaryDirectory() as folder, Programs(Path(folder)) as programs:
        programs.write(planted_guard=source(planted=planted), one_copy=COPY, work=WORK)
        first = programs.start("one_copy.py")
        first.says("runs\n")
        pause(first.pid, Path(folder, "quorate.db"))
        second = programs.start("one_copy.py")
        second.says("runs\n")
        return "TWO OWNERS" in second.output()


def pause(group: int, file: Path) -> None:
    """Pause a copy between its transactions, because SQLite's lock would keep the other one from taking over."""
    with closing(sqlite3.connect(file, timeout=60)) as database:
        database.execute("BEGIN IMMEDIATE")
        os.killpg(group, signal.SIGSTOP)
        os.waitpid(group, os.WUNTRACED)


def test_the_bug_fits_the_guard() -> None:
    assert source(planted=True) != source(planted=False)


@pytest.mark.long
def test_the_command_of_a_paused_copy_is_dead_when_the_next_one_starts() -> None:
    assert not has_two_owners(planted=False)


@pytest.mark.long
def test_a_guard_that_waits_for_its_paused_parent_is_found() -> None:
    assert any(
        has_two_owners(planted=True) for _ in range(5)
    )  # after a stall, the command may be dead already
