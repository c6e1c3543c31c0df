"""The keeper: a program that is the parent of one runner of `Subprocess`, and keeps its output.

    starter ── keeper ── runner

It runs as a script, with the standard library only, in a session of its own. Its stdin is a named pipe, and its stdout leads to
the starter, which may die. Invariants:

* The named pipe has a reader for as long as the runner lives. A byte on it stops the runner.
* Only the keeper signals the runner, which is its own child. So no signal reaches a process that has got the same pid.
* On Linux, the runner's process group is killed when the keeper exits or is killed.
* The files are removed with the runner. Only the log of one that has failed stays, for `Subprocess.output`. See also `kept_log.py`.
"""

import os
import select
import signal
import sys
import time
from contextlib import suppress

if sys.platform != "win32":
    import fcntl

LOG = ".log"  # after the path of the named pipe
LOG_BYTES = 1 << 20
LOST = 4  # the exit code of a runner that has lost its cluster, so that no manager will ask for its log
_CHUNK_BYTES = 1 << 16
_STALL_S = 1.0  # output is dropped for a starter that does not read for this long
_STDIN, _STDOUT = 0, 1


class Output:
    """The end of the runner's output in a file, and all of it for the starter. Neither can block the runner for long."""

    def __init__(self, path: str) -> None:
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        self._patience_s = _STALL_S
        os.set_blocking(_STDOUT, False)

    def write(self, data: bytes) -> None:
        with suppress(OSError):  # the disk is full
            if (size := os.fstat(self._file).st_size) + len(data) > LOG_BYTES:
                end = os.pread(self._file, LOG_BYTES // 2, size - LOG_BYTES // 2)
                os.ftruncate(self._file, 0)
                os.write(self._file, end)
            os.write(self._file, data)
        with suppress(OSError):  # the starter is dead
            while data and select.select([], [_STDOUT], [], self._patience_s)[1]:
                data = data[os.write(_STDOUT, data) :]
            self._patience_s = 0.0 if data else _STALL_S


class Runner:
    """The child process. `output` is the pipe with its stdout and stderr, and `stopped` says whether it was told to stop."""

    def __init__(self, command: list[str]) -> None:
        self.stopped = False
        self.output, theirs = os.pipe()
        os.set_blocking(self.output, False)
        lifeline, _ = os.pipe()  # the other end closes with this process
        os.set_inheritable(lifeline, True)
        files = [
            (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
            (os.POSIX_SPAWN_DUP2, theirs, 1),
            (os.POSIX_SPAWN_DUP2, theirs, 2),
        ]
        self._pid = os.posix_spawn(command[0], command, os.environ, file_actions=files, setpgroup=0)
        if sys.platform == "linux":
            with suppress(OSError):  # a sandbox may not allow it
                fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(lifeline, fcntl.F_SETOWN, -self._pid)
                fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)

    def attend(self, output: Output, signals: int, grace_s: float) -> int:
        """Copy the output and obey a stop, until the runner has exited. Returns its exit code."""
        kill_at = None
        while not (ended := os.waitpid(self._pid, os.WNOHANG))[0]:
            if kill_at is not None and time.monotonic() >= kill_at:
                os.killpg(self._pid, signal.SIGKILL)
                kill_at = None
            wait_s = None if kill_at is None else max(0.0, kill_at - time.monotonic())
            for fd in select.select([self.output, signals, _STDIN], [], [], wait_s)[0]:
                data = os.read(fd, _CHUNK_BYTES)
                if fd == self.output:
                    output.write(data)
                elif fd == _STDIN and not self.stopped:
                    self.stopped, kill_at = True, time.monotonic() + grace_s
                    os.kill(self._pid, signal.SIGTERM)
        with suppress(BlockingIOError):
            output.write(os.read(self.output, _CHUNK_BYTES))
        return os.waitstatus_to_exitcode(ended[1])


def main(path: str, grace_s: str, *command: str) -> None:
    signals, wake = os.pipe()
    os.set_blocking(wake, False)
    signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
    # A signal for the whole service reaches the runner by itself, and the keeper has to outlast it.
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    output = Output(path + LOG)
    try:
        runner = Runner(list(command))
    except OSError as error:
        output.write(f"cannot start {command[0]}: {error}\n".encode(errors="replace"))
    else:
        code = runner.attend(output, signals, float(grace_s))
        if code < 0 and not runner.stopped:
            output.write(f"the runner was ended by signal {-code} ({signal.strsignal(-code)})\n".encode())
        if runner.stopped or code in (0, LOST):
            remove(path + LOG)
    remove(path)


def remove(path: str) -> None:
    with suppress(FileNotFoundError):
        os.unlink(path)


if __name__ == "__main__":
    main(*sys.argv[1:])
