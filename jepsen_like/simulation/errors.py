"""The errors of the simulation.

QuorateError
└── SimulationError
    ├── Hang           all tasks wait and nothing is scheduled, or the run takes too long
    ├── NotSimulated   the code used something real, such as a thread, which a seed cannot decide
    ├── NodeIsDown     the node is not running, or is not open yet
    └── NodeDied       the simulated process exited before a task that was started in it was done
"""

import os
import sys
from typing import Any

from quorate.core import QuorateError


class SimulationError(QuorateError):
    """The simulation cannot continue, or cannot do what was requested."""


class Hang(SimulationError):
    """The run cannot finish, or does not finish in time.

    Usually tasks wait while nothing is scheduled: a lost wake-up, a deadlock, or a wait for a killed process. The
    message has the stacks of the waiting tasks.
    """


class NotSimulated(SimulationError):
    """Code in the simulation used something real. The message names it and the line of the call."""

    def __init__(self, what: str, where: str = "") -> None:
        super().__init__(
            f"{what} is not simulated{f' ({where})' if where else ''}. Use the ports of the node's Runtime instead, "
            "so that the seed decides what happens."
        )


def short_path(path: str) -> str:
    """Return the path of a source file, relative to the current directory if it is below it."""
    here = os.getcwd() + os.sep
    return path.removeprefix(here)


_BETWEEN = frozenset(
    [
        "_socket",
        "asyncio",
        "concurrent",
        "contextlib",
        "multiprocessing",
        "random",
        "secrets",
        "socket",
        "ssl",
        "subprocess",
        "tempfile",
        "threading",
        "uuid",
    ]
)


def frame_of_caller(frame: Any) -> Any:
    """Return the first frame, from this one outwards, that is neither in the simulation nor in `_BETWEEN`."""
    while frame.f_back is not None and (
        package_of(frame) in _BETWEEN or frame.f_globals.get("__package__") == __package__
    ):
        frame = frame.f_back
    return frame


def package_of(frame: Any) -> str:
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def place(frame: Any) -> str:
    return f"{short_path(frame.f_code.co_filename)}:{frame.f_lineno} in {frame.f_code.co_name}"


def caller() -> str:
    """Return the line of the program that made the call."""
    return place(frame_of_caller(sys._getframe(1)))


class NodeIsDown(SimulationError):
    """The node is not running, or is not open yet. `await sim.up(name)` waits until it is."""


class NodeDied(SimulationError):
    """The simulated process exited, was killed or lost power before the work was done. Its effects are unknown."""


def described(context: dict[str, Any]) -> str:
    """An unhandled error, from what the event loop gives its exception handler."""
    error, message = context.get("exception"), str(context.get("message"))
    return message if error is None or str(error) in message else f"{message}: {error!r}"
