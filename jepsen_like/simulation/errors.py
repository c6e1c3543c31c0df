"""The errors of the simulation.

QuorateError
└── SimulationError
    ├── Hang           all tasks wait and nothing is scheduled, or the run takes too long
    ├── NotSimulated   the code used something real, such as a socket, which a seed cannot decide
    ├── NodeIsDown     the node is not running, or is not open yet
    └── NodeDied       the simulated process exited before a task that was started in it was done
"""

import os
import sys
from collections.abc import Callable, Iterator
from typing import Any, ClassVar

from quorate.core import QuorateError


class SimulationError(QuorateError):
    """The simulation cannot continue, or cannot do what was requested. See `docs/harness.md#the-simulation`.

    A sandbox also raises this error if it had problems that no call has raised: see `docs/harness.md#errors-and-warnings-in-the-log`.
    """


class Hang(SimulationError):
    """The run cannot finish, or does not finish in time.

    Usually tasks wait while nothing is scheduled. Look for a lost wake-up, a deadlock, or a wait for a killed process: the message
    has the stacks of the waiting tasks. The other cause is a blocking function that never sleeps. The message then has its line.
    """


_ADVICE = {  # by a word in the name of what was used
    "the library": "Use the ports of the node's Runtime instead, so that the seed decides what happens.",
    "SQLite": "It waits in real time, while the lock's holder cannot run. Hold one threading.Lock around each transaction.",
    "second event loop": "Await the coroutine. In a thread, write `asyncio.run_coroutine_threadsafe(coroutine, loop).result()`.",
    "a thread": "Write `await asyncio.to_thread(function)`, or export the function with @quorate.only_one.",
    "an executor": "Write `await asyncio.to_thread(function)`, or pass None as the executor.",
    "subprocess": "In the test, replace the function that starts it with one that returns its result.",
    "TLS": "Connect without TLS in the test.",
    "signal": "Install the handler outside of the code under test. `await sim.stop(name)` stands for SIGTERM.",
    "uuid1": "Write uuid.uuid4().",
    "_time": "Write time.perf_counter().",
    "sleep": "Write `await asyncio.sleep(seconds)`.",
    "a lock": "Simulated processes share their globals, so create the lock in the function or in the object.",
    "a wait": "Wait in `await asyncio.to_thread(...)`, or use asyncio's Event or Queue.",
}
_OF_SOCKETS = (
    "In the test, replace the client with an object in memory, such as a FencedTable for a database. "
    "Between nodes, asyncio.open_connection and start_server work."
)


class NotSimulated(SimulationError):
    """Code in the simulation used something real, such as a socket or a subprocess.

    The message names what was used, the line of the call, and what to write instead. See `docs/harness.md#what-a-seed-decides`.

    This error ends the run even if the code catches it, because the run would no longer test that code.
    """

    listener: ClassVar[Callable[[BaseException], None] | None] = None  # set while a simulation runs

    def __init__(self, what: str, where: str = "") -> None:
        advice = next((text for word, text in _ADVICE.items() if word in what), _OF_SOCKETS)
        super().__init__(f"{what} is not simulated ({where or caller()}). {advice}")
        if NotSimulated.listener is not None:
            NotSimulated.listener(self)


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
        "queue",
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
_HOOKS = ("quorate.core.servers.offshoots", "quorate.core.children.commands")  # they pass an owner's calls on


def _is_between(frame: Any) -> bool:
    return package_of(frame) in _BETWEEN or frame.f_globals.get("__name__") in _HOOKS


def frame_of_caller(frame: Any) -> Any:
    """Return the first frame, from this one outwards, that is neither in the simulation nor in `_BETWEEN`.

    The search ends at a frame that `runs_callbacks`, because the code that has started the loop is not the caller.
    """
    while frame.f_back is not None and (_is_between(frame) or in_simulation(frame)):
        if runs_callbacks(frame):
            break
        frame = frame.f_back
    return frame


def runs_callbacks(frame: Any) -> bool:
    """Whether the frame calls what was given to the loop, or to a simulated thread."""
    return frame.f_code.co_qualname in ("SimLoop._run", "SimThread._run", "_settle") and in_simulation(frame)


def calls_by_name(frame: Any, inner: Any, name: str) -> bool:
    """Whether the code of `frame` names the function that it is calling. If not, it was given that function.

    The call has led to the frame `inner`, and there to the function `name`.
    """
    names = [name]
    while inner is not frame:
        if not in_simulation(inner):
            names = inner.f_code.co_qualname.split(".")
        inner = inner.f_back
    return any(one in frame.f_code.co_names for one in names)


def frames_of_program(frame: Any) -> Iterator[Any]:
    """Yield the frames from that of the caller outwards, as far as the simulation, which has called the outermost."""
    frame = frame_of_caller(frame)
    while frame is not None and not in_simulation(frame):
        yield frame
        frame = frame.f_back


def in_simulation(frame: Any) -> bool:
    return bool(frame.f_globals.get("__package__") == __package__)


def package_of(frame: Any) -> str:
    name: str = frame.f_globals.get("__name__", "")
    return name.partition(".")[0]


def place(frame: Any) -> str:
    return f"{short_path(frame.f_code.co_filename)}:{frame.f_lineno} in {frame.f_code.co_name}"


def caller(frame: Any = None) -> str:
    """Return the user's own line that led to a call. If there is none, return the line of the library that made it."""
    frame = frame or sys._getframe(1)
    frame = next(filter(_is_users, frames_of_program(frame)), frame_of_caller(frame))
    return (
        "in a task, callback or thread that runs no function of yours"
        if runs_callbacks(frame)
        else place(frame)
    )


def _is_users(frame: Any) -> bool:
    package, folders = package_of(frame), frame.f_code.co_filename.split(os.sep)
    installed = "site-packages" in folders or "dist-packages" in folders
    return not (installed or package == "quorate" or package in sys.stdlib_module_names)


class NodeIsDown(SimulationError):
    """The simulated node is not running, or is not open yet. `await sim.up(name)` waits until it is."""


class NodeDied(SimulationError):
    """The simulated node exited, was killed or lost power before the work of `sim.start` was done. The work's effects are unknown."""


def described(context: dict[str, Any]) -> str:
    """An unhandled error, from what the event loop gives its exception handler."""
    error, message = context.get("exception"), str(context.get("message"))
    return message if error is None or str(error) in message else f"{message}: {error!r}"
