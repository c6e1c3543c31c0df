"""The commands that some code has started, with all their descendants, and the reaper that ends them.

A command gets a random mark in its environment, which its descendants inherit. So they are found after their parent has
exited, and in a session of their own. A process group would not do: it changes which signals reach a command. Invariants:

* A signal goes only to a process that was added, that has the mark, or that descends from one of these.
* A process is known by its id and its start time, so no signal reaches a later process with the same id.
* The loop never searches the table of processes. One thread does that, for all who wait.
"""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from contextvars import Context
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from quorate.core.runtime.safe_logger import SafeLogger

if TYPE_CHECKING:
    from psutil import Process

log = SafeLogger("quorate.process")

MARKS = "QUORATE_STARTED_BY"  # in the environment
KILLED_S = 1.0  # for killed processes to be gone
PAUSE_S = (0.005, 0.1)  # the least and the most time between two searches


class Commands:
    """A set of commands. Any thread may add to it. `unswept`: it may have processes that the reaper has not seen."""

    def __init__(self) -> None:
        self.mark = os.urandom(8).hex()
        self.unswept = False
        self.kills = False  # the reaper sends SIGKILL
        self._known: dict[Process, bool] = {}  # and whether it has got SIGTERM
        self._interrupted: WeakKeyDictionary[Process, Callable[[], bool]] = WeakKeyDictionary()
        # The programs that the reaper has found running, each with the result of its `interrupted`.
        self.stopped: list[tuple[str, bool]] = []
        self._told = False  # the reaper has sent SIGTERM
        self._killed_at: float | None = None

    def add(self, pid: int, interrupted: Callable[[], bool]) -> None:
        """Add a new child of this process. At its stop, `interrupted` says whether the code that has started it was still at work."""
        import psutil

        for dead in [one for one in list(self._known) if not _lives(one)]:
            self._known.pop(dead, None)
        with suppress(psutil.Error):
            if _sees_own_processes() and (process := psutil.Process(pid)).ppid() == os.getpid():
                self._known[process], self._interrupted[process] = False, interrupted
        self.unswept = True

    def running(self) -> bool:
        """Whether one of the commands themselves is alive."""
        for process in list(self._known):
            if _lives(process):
                return True
            self._known.pop(process, None)
        return False

    def sweep(self, table: "_Table") -> bool:
        """In the reaper's thread: signal the processes. Returns whether there is none to wait for."""
        import psutil

        found = dict.fromkeys([*filter(_lives, list(self._known)), *table.marked.get(self.mark, ())])
        for process in (queue := list(found)):
            children = [one for one in table.children.get(process, ()) if one not in found]
            found.update(dict.fromkeys(children))
            queue += children
        if not self._told:
            self._note_stopped(found)
        for process in found:
            with suppress(psutil.Error):
                told = self._known.setdefault(process, False)
                if self.kills:
                    process.kill()
                # A command may clean up with further commands. But nobody else would tell an orphan.
                elif not told and not (self._told and _has_parent(process, found)):
                    self._known[process] = True
                    process.terminate()
        self._told = True
        if self.kills and self._killed_at is None:
            self._killed_at = time.monotonic()
        if found and (self._killed_at is None or time.monotonic() < self._killed_at + KILLED_S):
            return False
        if found:
            log.warning(
                "the processes %s, which a stopped owner or a pool's work has started, cannot be killed. They may run as "
                "another user. End them yourself",
                [one.pid for one in found],
            )
        self._told, self._killed_at = False, None
        return True

    def _note_stopped(self, found: "Collection[Process]") -> None:
        import psutil

        pids = {one.pid for one in found}
        for process in found:
            with suppress(psutil.Error):
                if process.ppid() not in pids:
                    interrupted = self._interrupted.get(process)
                    self.stopped.append((process.name(), interrupted is not None and interrupted()))


def marked(environment: Mapping[Any, Any] | None, sets: Iterable[Commands]) -> dict[Any, Any]:
    """The environment for a new command of these sets. None stands for that of this process."""
    variables: dict[Any, Any] = dict(os.environ if environment is None else environment)
    marks = os.fsdecode(variables.pop(MARKS.encode(), variables.get(MARKS, ""))).split()
    for one in sets:
        one.unswept = True  # also if its start is cancelled half-way
        marks.append(one.mark)
    return variables | {MARKS: " ".join(marks)}


class Reaper:
    """Ends sets of commands for one event loop: with SIGTERM, and with SIGKILL once a set `kills`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: dict[Commands, Callable[[], None]] = {}
        self._searches = False
        self._pause_s = 0.0
        self._hurry = threading.Event()

    def end(self, commands: Commands, then: Callable[[], None]) -> None:
        """Call `then` when nothing is left of the commands. Call this again after a change of `kills`."""
        self._waiting[commands] = then
        commands.unswept = True
        self._pause_s = 0.0
        self._hurry.set()
        self._search()

    def _search(self) -> None:
        if self._searches or not self._waiting:
            return
        self._searches, sets, pause_s = True, list(self._waiting), self._pause_s
        self._pause_s = min(max(2 * pause_s, PAUSE_S[0]), PAUSE_S[1])
        self._hurry.clear()
        try:
            threading.Thread(target=self._sweep, args=(sets, pause_s), name="quorate-reaper").start()
        except RuntimeError:  # there are too many threads, or the interpreter exits
            self._sweep(sets, min(pause_s, PAUSE_S[0]))

    def _sweep(self, sets: list[Commands], pause_s: float) -> None:
        self._hurry.wait(pause_s)
        for one in sets:
            one.unswept = False
        try:
            table = _Table()
            sets = [one for one in sets if one.sweep(table)]
        except Exception:
            log.exception(
                "the commands of a stopped owner or of a pool's work cannot be found, so they may go on"
            )
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._swept, sets, context=Context())

    def _swept(self, sets: list[Commands]) -> None:
        self._searches = False
        ended = [self._waiting.pop(one) for one in sets if not one.unswept]
        self._search()
        for then in ended:
            then()


class _Table:
    """The living processes of this machine, by their parents and by their marks."""

    def __init__(self) -> None:
        import psutil

        self.children: dict[Process, list[Process]] = {}
        self.marked: dict[str, list[Process]] = {}
        if not _sees_own_processes():
            raise OSError("/proc is missing, or belongs to another namespace")
        processes: dict[int, tuple[Process, int]] = {}
        for pid in psutil.pids():
            with suppress(psutil.Error, OSError):
                with (process := psutil.Process(pid)).oneshot():
                    if process.status() == psutil.STATUS_ZOMBIE:
                        continue
                    processes[pid] = process, process.ppid()
                for mark in process.environ().get(MARKS, "").split():
                    self.marked.setdefault(mark, []).append(process)
        for process, parent in processes.values():
            if parent in processes:
                self.children.setdefault(processes[parent][0], []).append(process)


def _lives(process: "Process") -> bool:
    import psutil

    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.Error:
        return False


def _has_parent(process: "Process", among: "Iterable[Process]") -> bool:
    return process.ppid() in (os.getpid(), *(one.pid for one in among))


def _sees_own_processes() -> bool:
    try:
        return sys.platform != "linux" or os.readlink("/proc/self") == str(os.getpid())
    except OSError:
        return False
