"""Disk faults for real processes on Linux: a disk that fills up, and system calls that are slow or fail."""

import asyncio
import ctypes
import errno
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal, Self

import psutil

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.processes import ProcessGroup, failure_of
from quorate.jepsen_like.real.hosts.workspace import Workspace, is_alive

DISK_BYTES = 2**30  # it takes only the memory that its files need
START_TIMEOUT_S = 30.0

How = Literal["sync-slow", "sync-error", "write-error"]

_POLL_S = 0.02
SPARE_BYTES = 32 * 2**20  # what a node may write while its disk is made smaller
_MOUNT = f'mount -t tmpfs -o size={DISK_BYTES},mode=700 quorate "$1"'
_NEW_USER = ("--user", "--map-root-user")
_PR_SET_PTRACER = 0x59616D61
_PR_SET_PTRACER_ANY = -1


class SmallDisk:
    """A tmpfs of `DISK_BYTES` on `directory`, which only the processes of `command` see there.

    The mount is in an anonymous namespace, so the system removes it with the last process. A holder process keeps
    the namespace, and the content, while the node restarts. The holder exits when the harness does.
    """

    def __init__(self, workspace: Workspace, directory: Path) -> None:
        self._workspace = workspace
        self._directory = directory.resolve()
        self._wrap: Callable[[Sequence[str]], list[str]] = list
        self._enter: tuple[str, ...] = ()
        self._holder: ProcessGroup | None = None
        self._lifeline: int | None = None  # a pipe that the holder reads until it is closed

    @staticmethod
    def unavailable() -> str | None:
        """Return why this machine cannot have such a disk. None if it can. Blocks."""
        if sys.platform != "linux" or not (shutil.which("unshare") and shutil.which("nsenter")):
            return "A small disk needs Linux with unshare and nsenter (package util-linux)."
        with tempfile.TemporaryDirectory() as directory:
            mount = ["--mount", "sh", "-c", _MOUNT, "sh", directory]
            failure = failure_of(["unshare", *mount]) and failure_of(["unshare", *_NEW_USER, *mount])
        return failure and f"A small disk needs root or unprivileged user namespaces ({failure})."

    async def open(self, wrap: Callable[[Sequence[str]], list[str]]) -> None:
        """Mount the disk. `wrap` returns a command that runs on the node's machine. Raises `HarnessError`."""
        self._directory.mkdir(parents=True, exist_ok=True)
        self._wrap = wrap
        rootless = await asyncio.to_thread(failure_of, wrap(["unshare", "--mount", "true"])) is not None
        self._enter = ("--mount", "--user", "--preserve-credentials") if rootless else ("--mount",)
        log = self._workspace.path / f"disk-{secrets.token_hex(4)}.log"
        reading, self._lifeline = os.pipe()
        script = f"{_MOUNT} && echo mounted && exec cat /proc/self/fd/{reading}"
        unshare = ["unshare", *(_NEW_USER if rootless else ()), "--mount"]
        argv = wrap([*unshare, "sh", "-c", script, "sh", str(self._directory)])
        try:
            self._holder = await ProcessGroup.start(
                self._workspace, argv, env={}, log=log, pass_fds=[reading]
            )
            await _until_started(
                self._holder,
                log,
                lambda output: "mounted" in output.splitlines(),
                f"Cannot mount a small disk on {self._directory}",
            )
        except BaseException:
            await self.close()
            raise
        finally:
            os.close(reading)

    async def close(self) -> None:
        """Give up the disk. Its memory is free when the processes of `command` have ended too."""
        holder, self._holder = self._holder, None
        if self._lifeline is not None:
            os.close(self._lifeline)
            self._lifeline = None
        if holder is not None:
            await holder.kill()

    def command(self, argv: Sequence[str]) -> list[str]:
        """Return a command that runs `argv` on the node's machine with this disk, under the same process id."""
        # Entering a mount namespace changes to its root directory, so the inner shell changes back.
        back = """sh -c 'cd "$0" && exec "$@"' "$PWD" "$@" """
        script = f"exec nsenter --target {self._holder_pid()} {' '.join(self._enter)} {back}"
        return self._wrap(["sh", "-c", script, "sh", *argv])

    @property
    def path(self) -> Path:
        """Where the harness sees the disk's content. Do not resolve it: the result is outside the disk."""
        return Path(f"/proc/{self._holder_pid()}/root{self._directory}")

    async def fill(self, left_bytes: int) -> None:
        """Take the free space except `left_bytes`, which is rounded down to whole pages."""
        disk = os.statvfs(self.path)
        await self._resize((disk.f_blocks - disk.f_bfree) * disk.f_frsize + left_bytes + SPARE_BYTES)
        await asyncio.to_thread(_fill, self.path / ".ballast", left_bytes)

    async def free(self) -> None:
        """Give back the space that `fill` took."""
        await asyncio.to_thread((self.path / ".ballast").unlink, missing_ok=True)
        await self._resize(DISK_BYTES)

    async def _resize(self, size_bytes: int) -> None:
        remount = self.command(
            ["mount", "--options-mode=ignore", "-o", f"remount,size={size_bytes}", str(self._directory)]
        )
        if (failure := await asyncio.to_thread(failure_of, remount)) is not None:
            raise HarnessError(f"Cannot resize the small disk: {failure}")

    def full(self) -> bool:
        """Return whether no page is free. A file can still grow to the end of its last page."""
        return os.statvfs(self.path).f_bavail == 0

    def _holder_pid(self) -> int:
        if self._holder is None or not self._holder.running:
            raise HarnessError(f"The small disk on {self._directory} is not mounted.")
        return self._holder.pid


def _fill(ballast: Path, left_bytes: int) -> None:
    with ballast.open("ab", buffering=0) as file:
        while True:
            disk = os.fstatvfs(file.fileno())
            excess_bytes = (disk.f_bavail - left_bytes // disk.f_frsize) * disk.f_frsize
            if excess_bytes <= 0:
                return
            try:
                file.write(bytes(min(excess_bytes, 2**20)))
            except OSError as error:
                if error.errno != errno.ENOSPC:  # the node may take the last pages first
                    raise HarnessError(f"Cannot fill the small disk: {error}") from error
                return


class SyscallFault:
    """An strace that delays system calls of running processes, or makes them fail with EIO.

    While it is attached, every other system call of these processes is slower too. A process can have only one.
    """

    def __init__(self, tracer: ProcessGroup, how: How, trace: Path, group: ProcessGroup) -> None:
        self._tracer = tracer
        self._group = group
        self._trace = trace
        # strace writes a call's name before the delay, and the mark of an injected error after the call.
        self._evidence = b"sync(" if how == "sync-slow" else b"(INJECTED)"
        self._count = 0
        self._read_bytes = 0
        self._watcher = asyncio.create_task(self._end_with(group.pid))

    @staticmethod
    def unavailable() -> str | None:
        """Return why this machine cannot inject such faults. None if it can. Blocks."""
        if sys.platform != "linux" or not shutil.which("strace"):
            return "Slow and failing disks need Linux with strace (package strace)."
        # The probe consents as `allow_tracing` does, and exits when it has a tracer or its input ends.
        probe = (
            f"import ctypes, select; ctypes.CDLL(None).prctl({_PR_SET_PTRACER}, ctypes.c_ulong(-1), 0, 0, 0)\n"
            "print(flush=True)\n"
            "while 'TracerPid:\\t0' in open('/proc/self/status').read():\n"
            "    if select.select([0], [], [], 0.01)[0]: break"
        )
        argv = [sys.executable, "-I", "-S", "-c", probe]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as tracee:
            assert tracee.stdout is not None
            tracee.stdout.readline()
            options = _strace_options("sync-slow", 0.001)
            failure = failure_of(["strace", "-o", os.devnull, *options, "-p", str(tracee.pid)])
        return failure and f"Slow and failing disks need permission to trace processes ({failure})."

    @classmethod
    async def start(
        cls, workspace: Workspace, group: ProcessGroup, how: How, directory: Path, delay_s: float = 0.0
    ) -> Self:
        """Attach to the group's processes, with their present and future threads. Raises `HarnessError`.

        "sync-slow" and "sync-error" affect every fsync and fdatasync. "write-error" affects the files that are now
        under `directory`, as the processes name it; it does not affect files that are created later.
        The fault ends when the group's leader does.
        """
        pids, processes = await asyncio.to_thread(group.pids), []
        for pid in pids:
            with suppress(psutil.NoSuchProcess):
                processes.append(psutil.Process(pid))
        if not processes:
            raise HarnessError(f"Cannot inject {how}: process {group.pid} has ended.")
        log = workspace.path / f"strace-{secrets.token_hex(4)}.log"
        trace = log.with_suffix(".trace")
        argv = ["strace", "-o", str(trace), *_strace_options(how, delay_s)]
        if how == "write-error":
            for path in await asyncio.to_thread(_files_under, directory, processes[0].pid):
                argv += ["-P", str(path)]
        for process in processes:
            argv += ["-p", str(process.pid)]

        def attached(output: str) -> bool:
            living = [process.pid for process in processes if is_alive(process)]
            return bool(living) and all(f"Process {pid} attached" in output for pid in living)

        fault = cls(await ProcessGroup.start(workspace, argv, env={}, log=log), how, trace, group)
        try:
            await _until_started(fault._tracer, log, attached, f"Cannot inject {how} into {pids}")
        except BaseException:
            await fault.stop()
            raise
        return fault

    def count(self) -> int:
        """Return how many calls were delayed or failed so far. A delay counts when it begins."""
        with suppress(FileNotFoundError), self._trace.open("rb") as trace:
            trace.seek(self._read_bytes)
            lines, newline, unfinished = trace.read().rpartition(b"\n")
            self._read_bytes += len(lines) + len(newline)
            self._count += lines.count(self._evidence)
            return self._count + unfinished.count(self._evidence)
        return self._count

    async def stop(self) -> None:
        """Detach. Delayed calls continue, and paused processes stay paused."""
        self._tracer.terminate()  # unlike SIGKILL, this lets strace pass on a signal that it has intercepted
        try:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._tracer.wait(), 0.5)
        finally:
            self._watcher.cancel()
            await self._tracer.kill()
            if self._group.paused:  # strace drops a SIGSTOP that arrives while it detaches
                self._group.pause()

    async def _end_with(self, pid: int) -> None:
        """Kill strace when this process dies. Otherwise strace holds a dying thread until its delay is over."""
        while self._tracer.running and not _is_dying(pid):  # noqa: ASYNC110 - the system sends no event
            await asyncio.sleep(_POLL_S)
        with suppress(TimeoutError):  # unless a delay holds it, strace completes its output and exits
            await asyncio.wait_for(self._tracer.wait(), 0.05)
        await self._tracer.kill()


def allow_tracing() -> None:
    """Let `SyscallFault` attach to the calling process where Yama's `ptrace_scope` is 1, as on Ubuntu.

    Every other process of the same user may then trace it too.
    """
    if sys.platform == "linux":  # without Yama the call fails, and is not needed
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, ctypes.c_ulong(_PR_SET_PTRACER_ANY), 0, 0, 0)


def _is_dying(pid: int) -> bool:
    """Return whether the process's main thread has exited, or SIGKILL was sent to it."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    except OSError:
        return True
    status = dict(line.split(":", 1) for line in lines)
    return "Z" in status["State"] or bool(int(status["ShdPnd"], 16) & 1 << (signal.SIGKILL - 1))


def _strace_options(how: How, delay_s: float) -> list[str]:
    calls = "write,pwrite64,writev,pwritev,pwritev2" if how == "write-error" else "fsync,fdatasync"
    effect = f"delay_enter={max(1, round(delay_s * 1e6))}" if how == "sync-slow" else "error=EIO"
    return ["-f", "-s", "0", "-e", "signal=none", "-e", f"trace={calls}", "-e", f"inject={calls}:{effect}"]


def _files_under(directory: Path, pid: int) -> list[Path]:
    """Return the directory and its files as this process names them, without the process's own output."""
    directory = directory.resolve()
    root = Path(f"/proc/{pid}/root")
    outputs = {Path(os.path.realpath(f"/proc/{pid}/fd/{fd}")) for fd in (1, 2)}
    files = [
        "/" / Path(folder, name).relative_to(root)
        for folder, _, names in os.walk(f"{root}{directory}")
        for name in names
    ]
    # The list must not be empty: without any path, strace would fail all writes, also those to sockets.
    return [directory, *(file for file in files if file not in outputs)]


async def _until_started(
    group: ProcessGroup, log: Path, started: Callable[[str], bool], failure: str
) -> None:
    """Wait until `started` accepts the program's output."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + START_TIMEOUT_S
    while True:
        running = group.running
        output = await asyncio.to_thread(log.read_text, errors="replace")
        if started(output):
            return
        if not running or loop.time() > deadline:
            raise HarnessError(f"{failure}: {output.strip() or 'the program printed nothing'}")
        await asyncio.sleep(_POLL_S)
