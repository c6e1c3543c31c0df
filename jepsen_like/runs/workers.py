"""The pool of child processes that make runs.

Each child (`worker.py`) gets one run at a time as a line of JSON, and replies with one. It has a process group of its own, so that
Ctrl-C at a terminal reaches only the parent, which then kills the children. `Workers` keeps track of which child has which spec. No
child outlives it, and if a child dies, the spec that it had still gets a result.

Threads read the pipes, because on Windows a selector takes only sockets.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from queue import Empty, SimpleQueue
from types import TracebackType
from typing import Any, Self

from quorate.core import QuorateError
from quorate.core.host.real import RealClock

from .results import Keep, Result, lost, result_from_json
from .spec import RunSpec

CHILD = "quorate.jepsen_like.runs.worker"
LOOK_S = 1.0  # how often overdue children are looked for
START_LIMIT_S = 60.0
CHUNK_BYTES = 1 << 18
LAST_WORDS_BYTES = 4_000
LAST_WORDS_S = 1.0  # how long to wait for the end of stderr, which another process may hold open


def default_jobs() -> int:
    """Return the number of cores that this process may use."""
    if sys.platform == "linux" and hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


class WorkerError(QuorateError):
    """Child processes cannot be started, or cannot run a spec. The message includes the last line of their stderr."""


@dataclass(slots=True, eq=False)
class _Child:
    """A child and its current spec. `overdue` is set when it was killed for taking too long."""

    process: subprocess.Popen[bytes]
    spec: RunSpec | None = None
    command: str | None = None
    until_s: float = 0.0
    ready: bool = False
    overdue: bool = False
    last_words: bytes = b""
    stderr_ended: threading.Event = field(default_factory=threading.Event)

    def read_stdout(self, lines: "SimpleQueue[tuple[_Child, bytes]]") -> None:
        """For a thread: pass on each whole line, and b"" at the end."""
        assert self.process.stdout is not None
        with self.process.stdout as pipe:
            for line in pipe:
                if line.endswith(b"\n"):
                    lines.put((self, line))
        lines.put((self, b""))

    def read_stderr(self) -> None:
        """For a thread: keep the `last_words`."""
        assert self.process.stderr is not None
        with self.process.stderr as pipe:
            while data := os.read(pipe.fileno(), CHUNK_BYTES):
                self.last_words = (self.last_words + data)[-LAST_WORDS_BYTES:]
        self.stderr_ended.set()

    def said(self) -> str:
        """Return its last line on stderr."""
        lines = self.last_words.decode("utf-8", "backslashreplace").split("\n")
        return next((line.strip() for line in reversed(lines) if line.strip()), "")


class Workers:
    """Up to `count` child processes. A context manager that kills them on exit."""

    def __init__(self, count: int, *, keep: Keep, modules: Sequence[str] = (), run_limit_s: float) -> None:
        self._count = count
        self._hello = {"keep": asdict(keep), "modules": list(modules)}
        self._run_limit_s = run_limit_s
        self._clock = RealClock()
        self._children: list[_Child] = []
        self._lines: SimpleQueue[tuple[_Child, bytes]] = SimpleQueue()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for child in list(self._children):
            self._bury(child)

    @property
    def pids(self) -> tuple[int, ...]:
        """The process ids of the current children."""
        return tuple(child.process.pid for child in self._children)

    def results(
        self, specs: Iterable[RunSpec], command: Callable[[RunSpec], str] | None = None
    ) -> Generator[Result, None, None]:
        """Yield the result of each spec, in the order in which they finish. Raises `WorkerError`."""
        waiting = iter(specs)
        while True:
            while len(self._children) < self._count and (spec := next(waiting, None)) is not None:
                self._start(spec, None if command is None else command(spec))
            if not self._children:
                return
            child, line = self._next_line()
            yield from self._attend(child, line) if line else self._died(child)
            if child.ready and child.spec is None:
                if (spec := next(waiting, None)) is not None:
                    self._give(child, spec, None if command is None else command(spec))
                else:
                    self._bury(child)

    # -- children ------------------------------------------------------------------------------------------

    def _start(self, spec: RunSpec, command: str | None) -> None:
        """Start a child with its first spec."""
        process = subprocess.Popen(
            [sys.executable, "-P", "-m", CHILD],  # PYTHONPATH below is its whole module path
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(path or os.curdir for path in sys.path)},
            process_group=0,
            creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),  # the same on Windows
        )
        child = _Child(process)
        self._children.append(child)
        threading.Thread(
            target=child.read_stdout, args=[self._lines], name="quorate stdout", daemon=True
        ).start()
        threading.Thread(target=child.read_stderr, name="quorate stderr", daemon=True).start()
        self._tell(child, self._hello)
        self._give(child, spec, command)

    def _give(self, child: _Child, spec: RunSpec, command: str | None) -> None:
        child.spec, child.command = spec, command
        limit_s = self._run_limit_s if child.ready else max(self._run_limit_s, START_LIMIT_S)
        child.until_s = self._clock.monotonic() + limit_s
        self._tell(child, {"spec": spec.dump(), "command": command})

    def _tell(self, child: _Child, message: dict[str, Any]) -> None:
        assert child.process.stdin is not None
        with contextlib.suppress(OSError):  # it is dead; the end of its output will report that
            child.process.stdin.write(json.dumps(message).encode("ascii") + b"\n")
            child.process.stdin.flush()

    def _bury(self, child: _Child) -> None:
        """Kill a child. Its threads then close the pipes that they read."""
        self._children.remove(child)
        process = child.process
        process.kill()
        assert process.stdin is not None
        with contextlib.suppress(OSError):  # the pipe is broken
            process.stdin.close()
        process.wait()
        child.stderr_ended.wait(LAST_WORDS_S)

    # -- their replies -------------------------------------------------------------------------------------

    def _next_line(self) -> tuple[_Child, bytes]:
        """Wait for a line of a current child, or for b"" at the end of its output."""
        while True:
            if self._lines.empty():  # a child whose reply waits here is not overdue
                self._kill_overdue()
            with contextlib.suppress(Empty):
                child, line = self._lines.get(timeout=LOOK_S)
                if child in self._children:
                    return child, line

    def _kill_overdue(self) -> None:
        now_s = self._clock.monotonic()
        for child in self._children:
            if child.spec is not None and now_s > child.until_s and not child.overdue:
                child.overdue = True
                child.process.kill()

    def _attend(self, child: _Child, line: bytes) -> Iterator[Result]:
        """Yield the result in a child's line, if it has one."""
        answer = json.loads(line)
        if "error" in answer:
            raise WorkerError(answer["error"])
        if not child.ready:
            child.ready = True
            child.until_s = self._clock.monotonic() + self._run_limit_s  # its first run begins now
        if "summary" in answer:
            assert child.spec is not None, "a result without a spec"
            spec, child.spec = child.spec, None
            yield result_from_json(spec, answer)

    def _died(self, child: _Child) -> Iterator[Result]:
        self._bury(child)
        if not child.ready and child.process.returncode > 0:  # the next one would fail, too
            raise WorkerError(f"a child process {_end(child)} before its first run")
        spec, child.spec = child.spec, None
        child.ready = False
        if spec is not None:
            why = (
                f"the run was not finished after {self._run_limit_s:g} s of real time"
                if child.overdue
                else f"its process {_end(child)}"
            )
            yield lost(spec, why, child.command)


def _end(child: _Child) -> str:
    code = child.process.returncode
    end = f"was killed ({signal.Signals(-code).name})" if code < 0 else f"exited with code {code}"
    said = child.said()
    return f"{end}: {said}" if said else end
