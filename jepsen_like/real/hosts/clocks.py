"""A wall clock for real processes that the harness can set, through libfaketime on Linux.

The monotonic clock and the times of files stay the system's. One thing breaks: with libfaketime 0.9.10, `time.sleep`
raises EINVAL (wolfcw/libfaketime#426). A process that needs it calls `repair_sleep` first.
"""

import os
import select
import sys
import sysconfig
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from quorate.jepsen_like.real.errors import HarnessError

_NOT_INSTALLED = "Clock faults need Linux with libfaketime (package faketime or libfaketime)."


class FakeClock:
    """The system's wall clock plus an offset, which is kept in `file` and starts at zero."""

    def __init__(self, file: Path) -> None:
        self._file = file.absolute()
        self.set(0.0)

    @staticmethod
    def unavailable() -> str | None:
        """Return why this machine cannot have such a clock. None if it can."""
        return None if _library() else _NOT_INSTALLED

    def environment(self) -> dict[str, str]:
        """Return the variables that give a process and its descendants this clock. Raises `HarnessError`."""
        if (library := _library()) is None:
            raise HarnessError(_NOT_INSTALLED)
        return {
            "LD_PRELOAD": f"{library} {os.environ.get('LD_PRELOAD', '')}".strip(),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_NO_CACHE": "1",  # the cache lasts whole seconds
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # the fix disturbs timed waits, which the GIL uses
            "NO_FAKE_STAT": "1",
        }

    @staticmethod
    def reaches(pids: Sequence[int]) -> bool:
        """Return whether all these processes have loaded libfaketime. Blocks."""
        for pid in pids:
            with suppress(FileNotFoundError, ProcessLookupError):  # it has exited
                if (maps := Path(f"/proc/{pid}/maps").read_text()) and "libfaketime" not in maps:
                    return False
        return True

    def set(self, offset_s: float) -> None:
        """Set the offset atomically. The next reading of the clock has it."""
        draft = self._file.with_name(f"{self._file.name}.new")
        draft.write_text(f"{offset_s:+.6f}\n")
        draft.replace(self._file)


def repair_sleep() -> None:
    """If the calling process has a `FakeClock`, replace `time.sleep` with a function that works there."""

    def sleep(seconds: float, /) -> None:
        select.select([], [], [], seconds)

    if "FAKETIME_TIMESTAMP_FILE" in os.environ:
        setattr(time, "sleep", sleep)  # noqa: B010 - type checkers reject the assignment


def _library() -> Path | None:
    if sys.platform != "linux":
        return None
    folders = [
        f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}",
        "/usr/lib64",
        "/usr/lib",
        "/usr/local/lib",
    ]
    candidates = (Path(folder, "faketime", "libfaketimeMT.so.1") for folder in folders)
    return next((path for path in candidates if path.exists()), None)
