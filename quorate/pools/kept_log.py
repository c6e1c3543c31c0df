"""Keeps the log of a runner that has lost detached work. No caller hears of that, and the starter may have exited."""

import os
from contextlib import suppress

from .keeper import LOG

VARIABLE = "QUORATE_RUNNER_LOG"  # set by `Subprocess`
KEPT = ".kept"  # in place of `LOG`
KEPT_S = 7 * 86_400.0


class KeptLog:
    """A second name for the log. It exists from when detached work begins, so it also stays if the runner is killed."""

    def __init__(self, log: str | None = None) -> None:
        self._log = log
        self._running = 0
        self._lost = False

    def begun(self) -> None:
        self._running += 1
        if self._running == 1 and self._log is not None:
            with suppress(OSError):
                os.link(self._log, self._log.removesuffix(LOG) + KEPT)

    def ended(self, *, lost: bool) -> None:
        self._running -= 1
        self._lost |= lost
        if not (self._running or self._lost) and self._log is not None:
            with suppress(OSError):
                os.unlink(self._log.removesuffix(LOG) + KEPT)
