"""The contest: runs any command with a planted bug, and scores a tool on all bugs. README.md has the rules."""

import os
import random
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter

from . import hook

LIMIT_S = 600.0
CONTROLS = 10

NOT_PLANTED = (
    "no bug was planted: no process of the command has imported quorate with the given PYTHONPATH, "
    "or its quorate is not that of this clone"
)


@dataclass(frozen=True, slots=True)
class Planting:
    """An environment in which each Python process has the bug."""

    environment: dict[str, str]
    folder: Path

    def took_effect(self) -> bool:
        return (self.folder / hook.PLANTED).exists() and not (self.folder / hook.FAILED).exists()


@contextmanager
def planting(bug: str | None) -> Iterator[Planting]:
    """None is a control: the same environment without a bug."""
    source = Path(hook.__file__).resolve()
    with tempfile.TemporaryDirectory(prefix="quorate-planted-") as folder:
        call = f"\n\ninstall({str(source.parent)!r}, {bug or ''!r})\n"
        Path(folder, "sitecustomize.py").write_text(source.read_text() + call)
        path = os.pathsep.join(filter(None, [folder, os.environ.get("PYTHONPATH")]))
        yield Planting(os.environ | {"PYTHONPATH": path}, Path(folder))


@dataclass(frozen=True, slots=True)
class Trial:
    """One run of a tool. `bug` is None for a control, and `exit_code` is None if the time ran out."""

    bug: str | None
    exit_code: int | None
    planted: bool
    wall_s: float

    @property
    def outcome(self) -> str:
        if not self.planted:
            return "not planted"
        if self.exit_code == 1:
            return "found" if self.bug else "false alarm"
        if self.exit_code == 0:
            return "missed" if self.bug else "clean"
        return "out of time" if self.exit_code is None else "no verdict"


def trial(bug: str | None, command: Sequence[str], limit_s: float, log: Path) -> Trial:
    """Run the tool once. Its process group is killed at the end."""
    with planting(bug) as planted, log.open("wb") as output:
        begun, exit_code = perf_counter(), None
        with subprocess.Popen(
            command,
            env=planted.environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process:
            try:
                with suppress(subprocess.TimeoutExpired):
                    exit_code = process.wait(limit_s)
            finally:
                with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
                    os.killpg(process.pid, signal.SIGKILL)
        return Trial(bug, exit_code, planted.took_effect(), round(perf_counter() - begun, 1))


def shuffled(bugs: Sequence[str], controls: int) -> list[str | None]:
    """The bugs and the controls, in an order that the tool cannot know."""
    runs: list[str | None] = [*bugs, *[None] * controls]
    random.SystemRandom().shuffle(runs)
    return runs


def counts(trials: Sequence[Trial]) -> bool:
    """Whether a score counts: all runs were planted, and there were controls, all of them clean."""
    controls = {one.outcome for one in trials if one.bug is None}
    return controls == {"clean"} and all(one.planted for one in trials)
