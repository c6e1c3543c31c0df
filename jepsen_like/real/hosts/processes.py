"""A program and its descendants, which the harness can kill, pause and resume together."""

import asyncio
import functools
import os
import secrets
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Self

import psutil

from quorate.consensus.lock_files import machine_folder
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.workspace import Workspace, find_processes, is_alive, kill_processes


class ProcessGroup:
    """A leader in a session of its own, and its descendants. When the leader exits, the others are killed."""

    def __init__(self, leader: subprocess.Popen[bytes], marker: str, value: str) -> None:
        self.pid = leader.pid
        self._leader = leader
        self._find = functools.partial(find_processes, marker, value, {leader.pid})
        self._paused = False
        self._descendants: set[psutil.Process] = set()
        self._exit: Future[int] = Future()
        self._exit.set_running_or_notify_cancel()  # from now on, a cancelled waiter cannot cancel it
        # A thread reaps the leader, because the workspace may kill it after the event loop has closed.
        threading.Thread(target=self._reap, name=f"reaper of {self.pid}", daemon=True).start()

    @classmethod
    async def start(
        cls,
        workspace: Workspace,
        argv: Sequence[str],
        *,
        env: Mapping[str, str | None],
        log: Path,
        pass_fds: Sequence[int] = (),
        cwd: Path | str | None = None,
    ) -> Self:
        """Start `argv` with `env` added to this process's environment (None removes a variable), and append its output to `log`.

        On Linux with `setpriv`, the leader dies with the calling thread. Raises `HarnessError`.
        """
        prefix = await asyncio.to_thread(die_with_parent)
        value = secrets.token_hex(6)
        wanted = {**os.environ, **env, workspace.marker: value}
        environment = {name: text for name, text in wanted.items() if text is not None}
        program = os.path.join(cwd or "", argv[0]) if os.sep in argv[0] else argv[0]
        if shutil.which(program, path=environment.get("PATH")) is None:
            raise HarnessError(f"Cannot start {argv[0]}: there is no such program.")
        try:
            with log.open("ab") as output:
                leader = subprocess.Popen(  # noqa: ASYNC220 - returns at exec, as in asyncio's own subprocesses
                    [*prefix, *argv],
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env=environment,
                    cwd=cwd,
                    pass_fds=pass_fds,
                    start_new_session=True,
                )
            workspace.record(leader.pid)
        except OSError as error:
            raise HarnessError(f"Cannot start {argv[0]}: {error}") from error
        return cls(leader, workspace.marker, value)

    @property
    def running(self) -> bool:
        """Whether the leader has not exited. A paused group is running."""
        return self._leader.returncode is None

    @property
    def paused(self) -> bool:
        """Whether `pause` was called, and `resume` has not been since."""
        return self._paused

    def pids(self) -> list[int]:
        """Return the leader, then its descendants. This reads the system's whole table of processes."""
        if not self.running:
            return []
        return [self.pid, *sorted(process.pid for process in self._find() if process.pid != self.pid)]

    async def wait(self) -> int:
        """Return the leader's exit code, or minus the signal that ended it, when the whole group is gone."""
        return await asyncio.wrap_future(self._exit)

    async def kill(self) -> None:
        """Send SIGKILL to the group, and wait until it is gone."""
        self._signal_group(signal.SIGKILL)
        await self.wait()

    def terminate(self, number: signal.Signals = signal.SIGTERM) -> None:
        """Send a signal to the leader only."""
        if self.running:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    async def find_descendants(self) -> None:
        """Let `pause` reach those that have left the process group by now, as the children of `timeout` do."""
        self._descendants = await asyncio.to_thread(self._find)

    def pause(self) -> None:
        """Send SIGSTOP to the process group, and to the descendants that were found."""
        self._paused = True
        self._signal_all(signal.SIGSTOP)

    def resume(self) -> None:
        """Send SIGCONT to the same."""
        self._paused = False
        self._signal_all(signal.SIGCONT)

    def stopped(self) -> bool:
        """Return whether the system reports all of them as stopped. That takes a moment after `pause`."""
        # A traced process has the same state when it is paused and when it waits for its tracer.
        states = {psutil.STATUS_STOPPED, *([psutil.STATUS_TRACING_STOP] if self._paused else [])}
        try:
            processes = [psutil.Process(self.pid), *filter(is_alive, self._descendants)]
            return self.running and all(process.status() in states for process in processes)
        except psutil.Error:
            return False

    def _signal_all(self, number: signal.Signals) -> None:
        self._signal_group(number)
        for process in self._descendants:
            with suppress(psutil.Error):
                process.send_signal(number)

    def _signal_group(self, number: signal.Signals) -> None:
        if self.running:  # afterwards the id may be another process's
            with suppress(ProcessLookupError, PermissionError):  # macOS refuses to signal zombies
                os.killpg(self.pid, number)

    def _reap(self) -> None:
        code = self._leader.wait()
        try:
            kill_processes(self._find)
        except Exception as error:  # noqa: BLE001 - the waiters raise it
            self._exit.set_exception(error)
        else:
            self._exit.set_result(code)


def failure_of(argv: Sequence[str]) -> str | None:
    """Run a short command, and return why it failed. None if it succeeded. Blocks."""
    try:
        result = subprocess.run(
            argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=30, check=False
        )
    except FileNotFoundError:
        return f"{argv[0]} is not installed"
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    if result.returncode == 0:
        return None
    return result.stderr.strip().rpartition("\n")[2] or f"{argv[0]} exited with code {result.returncode}"


@functools.cache
def die_with_parent() -> tuple[str, ...]:
    """Return a prefix for commands. Python's own way, `preexec_fn`, can deadlock in a process with threads."""
    prefix = (shutil.which("setpriv") or "setpriv", "--pdeathsig", "KILL", "--")
    return () if failure_of([*prefix, "true"]) else prefix


def delete_lock_files(pids: Iterable[int]) -> int:
    """Let the death of these processes look like that of their machine, except on SQLite. Returns the number of files."""
    deleted = 0
    for pid in pids:
        with suppress(psutil.Error, OSError):
            for path in {Path(one.path) for one in psutil.Process(pid).open_files()}:
                if path.parent == machine_folder():
                    path.unlink()
                    deleted += 1
    return deleted
