"""The processes and files that a test of real runners has on this machine."""

import os
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from .application import DIRECTORY

PATIENCE_S = 60.0
ROOT = Path(__file__).parents[3]


def _command(process: psutil.Process) -> list[str]:
    """Empty if the process has ended since it was listed."""
    try:
        return process.cmdline()
    except psutil.NoSuchProcess:
        return []


class Machine:
    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def processes(self) -> list[psutil.Process]:
        """All that this test has started, however indirectly."""
        found = []
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if process.pid != os.getpid() and process.environ().get(DIRECTORY) == str(self.directory):
                    found.append(process)
        return found

    def runner(self, id: str) -> psutil.Process:
        (found,) = [one for one in self.processes() if id in (words := _command(one)) and "-S" not in words]
        return found

    def files(self) -> list[Path]:
        return sorted(self.directory.glob("quorate-runners-*/*"))

    def wait_until_only(self, pids=()) -> None:
        """Processes that are no children of this one announce their end by no event."""
        until = time.monotonic() + PATIENCE_S
        while left := [one for one in self.processes() if one.pid not in pids]:
            assert time.monotonic() < until, [_command(one) for one in left]
            time.sleep(0.1)


@contextmanager
def machine_in(directory: Path, monkeypatch):
    monkeypatch.setenv(DIRECTORY, str(directory))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.syspath_prepend(directory)
    monkeypatch.chdir(directory)
    machine = Machine(directory)
    try:
        yield machine
    finally:
        while left := machine.processes():
            for process in left:
                with suppress(psutil.Error):
                    process.kill()
