"""Programs as real processes, whose output a test waits for."""

import fcntl
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from textwrap import dedent
from typing import Any, Self, TypeVar

T = TypeVar("T")
ROOT = Path(__file__).parents[3]

# `hold` takes a lock that its process keeps until it is dead. Two owners cannot both get it.
TOOLS = """
import fcntl, os, time

def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())

def hold(name="lock"):
    try:
        fcntl.flock(os.open(name, os.O_CREAT | os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        say("TWO OWNERS")

def wait(name="never"):
    for _ in range(15_000):
        if os.path.exists(name):
            return
        time.sleep(0.02)
"""


def until(condition: Callable[[], T | None], why: Callable[[], str] = str) -> T:
    deadline = time.monotonic() + 90
    while not (found := condition()):
        assert time.monotonic() < deadline, why()
        time.sleep(0.02)
    return found


def is_free(path: Path) -> bool:
    with path.open() as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
    return True


class Program(subprocess.Popen[bytes]):
    log: Path

    def output(self) -> str:
        return self.log.read_text()

    def says(self, pattern: str) -> re.Match[str]:
        def look() -> re.Match[str] | None:
            ended, found = self.poll() is not None, re.search(pattern, self.output())
            assert found or not ended, self.output()
            return found

        return until(look, self.output)


class Programs:
    """Runs Python in a folder, each time in a process group of its own."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._started: list[Program] = []
        self.write(tools=TOOLS)

    def write(self, **modules: str) -> None:
        for name, text in modules.items():
            (self.folder / f"{name}.py").write_text(dedent(text))

    def start(self, *arguments: str, stdin: Any = subprocess.DEVNULL) -> Program:
        log = self.folder / f"{len(self._started)}.log"
        with log.open("ab") as file:
            program = Program(
                [sys.executable, *arguments],
                cwd=self.folder,
                env={**os.environ, "PYTHONPATH": str(ROOT)},
                stdin=stdin,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        program.log = log
        self._started.append(program)
        return program

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for program in self._started:
            if program.poll() is None:
                os.killpg(program.pid, 9)
            program.wait()
        (self.folder / "never").touch()
