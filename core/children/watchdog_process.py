"""A child process that learns from the kernel that its parent has died. Both sides are here.

The parent writes lines into a pipe. The end of that pipe only wakes the child: a process that lives can close it too, and so
does `exec`. The proof is that the child has another parent, which happens only after the last thread of the old one has
exited. A process that is stopped, slow or cut off keeps its children. The proof is complete when the parent's guards have
exited too (`lifelines.py`).
"""

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from math import ceil
from pathlib import Path

from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.lifelines import ROLL

from .guard import process_exists

_ROLL = "QUORATE_ROLL"  # in the environment: its descriptor
LOOK_S = 1.0  # between looks at the parent, in case that another process holds the pipe open
EXIT_S = 5.0  # for the parent to exit after the pipe has ended
_BRIEF_INITS = (b"tini", b"tini-static", b"docker-init", b"dumb-init", b"catatonit", b"podman-init")
_SHELLS = (b"sh", b"ash", b"dash", b"bash", b"zsh")
# All else is left out, because it may contain secrets.
_ENVIRONMENT = (
    "PYTHONHOME",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONPYCACHEPREFIX",
    "LD_LIBRARY_PATH",
    "DYLD_LIBRARY_PATH",
    "LOCALDOMAIN",
    "RES_OPTIONS",
)
# The imports take a while, so the child first notes its parent, and ignores the signals that are meant for a whole service.
_PROGRAM = (
    "import os, signal; parent = os.getppid(); "
    "[signal.signal(one, signal.SIG_IGN) for one in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)]; "
    "import {module}; {module}.{function}(parent)"
)


def can_be_watched() -> bool:
    """Whether orphans get another parent on this system, and there is an interpreter to start."""
    return os.name == "posix" and bool(sys.executable) and not getattr(sys, "frozen", False)


def ends_its_container() -> bool:
    """Whether this is process 1, or all its ancestors normally exit with their child. The kernel then kills a watchdog too."""
    process = os.getppid()
    with suppress(OSError):
        while process and _is_brief(process):
            if process == 1:
                return True
            process = int(Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2].split()[1])
    return os.getpid() == 1


def _is_brief(process: int) -> bool:
    """Whether it is a minimal init, or a shell with a command or a script. Raises `OSError`."""
    program, *arguments = Path(f"/proc/{process}/cmdline").read_bytes().rstrip(b"\0").split(b"\0")
    if program.rpartition(b"/")[2] in _SHELLS:
        return any(not one.startswith(b"-") for one in arguments)
    return Path(f"/proc/{process}/comm").read_bytes().strip() in _BRIEF_INITS


class WatchdogProcess:
    """The parent's side. The child runs `main(parent)`, which calls `last_line_of`. `label` is for `ps`.

    The child is in a session of its own, so signals to the parent's process group do not reach it. Raises `OSError`.
    """

    def __init__(self, main: Callable[[int], object], label: str) -> None:
        program = _PROGRAM.format(module=main.__module__, function=main.__name__)
        environment = {name: os.environ[name] for name in _ENVIRONMENT if name in os.environ}
        environment["PYTHONPATH"] = os.pathsep.join(map(os.path.abspath, sys.path))
        environment[_ROLL] = str(ROLL.open())
        # The end for reading stays open here too, so that a write never raises SIGPIPE.
        self._reading, self._writing = os.pipe()
        try:
            FORK_GUARD.add(self._writing)
            os.set_blocking(self._writing, False)
            self._child = subprocess.Popen(
                [sys.executable, "-P", "-c", program, label, str(os.getpid())],
                stdin=self._reading,
                stdout=subprocess.DEVNULL,
                env=environment,
                pass_fds=[ROLL.fd()],
                start_new_session=True,
            )
        except BaseException:
            self._close_pipe()
            raise

    def exit_code(self) -> int | None:
        """None while the child runs."""
        return self._child.poll()

    def tell(self, line: bytes) -> bool:
        """Send a line, without its line break. Returns False if the pipe is full."""
        try:
            return os.write(self._writing, line + b"\n") > len(line)
        except OSError:
            return False

    def end(self) -> None:
        """Kill the child, unless it has exited. Call this once."""
        self._child.kill()
        self._close_pipe()

    def _close_pipe(self) -> None:
        os.close(self._reading)
        os.close(self._writing)


def last_line_of(parent: int, meanwhile: Callable[[bytes], object] = lambda line: None) -> bytes | None:
    """The child's side: block until the process that started it is dead, and return the last line that it wrote.

    `parent` is the parent that the child had at first. Returns None if there was no line, or the death cannot be proven.
    `meanwhile` gets the latest line when it arrives, and again every `LOOK_S`.
    """
    if parent != int(sys.argv[-1]):
        return None  # it has died already, or it lives, and a wrapper around the interpreter is the parent
    last, rest = None, b""
    while True:
        if select.select([0], [], [], LOOK_S)[0]:
            data = os.read(0, 1 << 16)
            if not data:
                break
            *lines, rest = (rest + data).split(b"\n")
            last = lines[-1] if lines else last
        elif os.getppid() != parent:
            break
        if last is not None:
            meanwhile(last)
    give_up_at = time.monotonic() + EXIT_S
    while _lives(parent) or not ROLL.is_empty(int(os.environ[_ROLL])):
        if time.monotonic() > give_up_at:
            return None
        time.sleep(0.001)
    return last


def _lives(parent: int) -> bool:
    # Outside of Linux, a debugger may adopt this process.
    return os.getppid() == parent or (sys.platform != "linux" and process_exists(parent))


def exit_after(seconds: float) -> None:
    """Have the kernel end this process, even if it is stuck in a look-up of a host name."""
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    signal.alarm(ceil(seconds))
