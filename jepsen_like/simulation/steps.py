"""Runs a simulation in steps, for a test without an event loop of its own. Between the steps, nothing is simulated."""

import asyncio
import logging
import random
from asyncio import _enter_task, _leave_task, events
from collections import defaultdict
from collections.abc import Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, NamedTuple, TypeVar

from quorate.core.runtime.safe_logger import mark_of
from quorate.loop_thread import LoopThread

from .errors import SimulationError, described
from .guard import entered
from .program import RUNNING, Program
from .resting import RestingLoop

R = TypeVar("R")

PROBLEMS_LIMIT = 1000
LOST = "lost"  # in place of the mark of a record that tells of lost or doubled data
_LOGGERS = [logging.getLogger(f"quorate.{name}") for name in ("process", "registry", "supervisor")]


class Problem(NamedTuple):
    text: str
    loss: logging.LogRecord | None  # its record, if that tells of lost or doubled data

    def fetch(self) -> str:
        """Return the text for the test. pytest's summary then leaves it out."""
        if self.loss is not None:
            self.loss.quorate_fetched = True
        return self.text


class _Heard(logging.Handler):
    def __init__(self, level: int) -> None:
        super().__init__(level)
        self.problems = defaultdict[str, list[Problem]](list)

    def emit(self, record: logging.LogRecord) -> None:
        loss = record if hasattr(record, "quorate_loss") else None
        mark = mark_of(record.getMessage()) if record.levelno == logging.WARNING else ""
        if len(problems := self.problems[LOST if loss else mark]) < PROBLEMS_LIMIT:
            problems.append(Problem(self.format(record), loss))


class Steps(LoopThread):
    """Stands in for the thread of a `SyncClient`. A step that is not over after `limit_s` simulated seconds raises `Hang`."""

    def __init__(self, limit_s: float) -> None:
        self.loop = RestingLoop()
        self.limit_s = limit_s
        # The warnings and errors that the nodes have logged about objects, by `mark_of` or `LOST`.
        self.problems = defaultdict[str, list[Problem]](list)
        self._program = Program(self.loop)
        self._random: tuple[Any, ...] | None = None  # the state of the module `random` in the simulation
        self._unhandled: list[dict[str, Any]] = []
        self.loop.set_exception_handler(lambda _, context: self._unhandled.append(context))

    @property
    def has_failed(self) -> bool:
        """Whether no further step can run."""
        return self._program.failure is not None

    def forked(self) -> bool:
        return False

    async def await_(self, work: Coroutine[Any, Any, R]) -> R:
        return await work if self.loop.is_running() else self.run(work)

    def submit(self, work: Coroutine[Any, Any, R]) -> Future[R]:
        """The work goes on in the next step. A finalizer may call this at any moment."""
        if self.loop.is_closed():
            work.close()
            raise RuntimeError("this sandbox is closed, so nothing was done: use it inside its `with` block")
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def run(self, work: Coroutine[Any, Any, R], more_s: float = 0.0) -> R:
        """`more_s` is added to the limit."""
        if self.loop.is_closed():
            self.submit(work)
        if self.loop.is_running():
            work.close()
            raise RuntimeError(
                "this call blocks, and was made inside the sandbox, so nothing was done. There, await the methods of the node"
            )
        self.loop.limit_s = self.loop.now + self.limit_s + more_s
        self.loop.wake()
        with self._entered(), self._listening():
            result = self.loop.run_until_complete(work)
        unhandled, self._unhandled = self._unhandled, []
        if unhandled:
            error = SimulationError(f"an error was not handled: {described(unhandled[0])}")
            raise error from unhandled[0].get("exception")
        return result

    def end(self) -> None:
        self._program.failure = None  # its step has raised it
        try:
            with self._entered():
                self.loop.finish()
                RUNNING.program = None
                self._program.close()
        finally:
            self.loop.close()

    @contextmanager
    def _listening(self) -> Iterator[None]:
        """A step that raises has told the test of its problems, but not of losses and marked warnings."""
        handler = _Heard(logging.WARNING)
        for logger in _LOGGERS:
            logger.addHandler(handler)
        try:
            yield
        except BaseException:
            handler.problems.pop("", None)
            raise
        finally:
            for logger in _LOGGERS:
                logger.removeHandler(handler)
            for mark, problems in handler.problems.items():
                self.problems[mark] += problems[: PROBLEMS_LIMIT - len(self.problems[mark])]

    @contextmanager
    def _entered(self) -> Iterator[None]:
        with _outside_of_running_loop(), entered(self._program):
            if self._random is not None:
                random.setstate(self._random)
            try:
                yield
            finally:
                self._random = random.getstate()


@contextmanager
def _outside_of_running_loop() -> Iterator[None]:
    """Sets aside the loop and the task of an `async def` test, so that another loop can run in this thread.

    The current task belongs to the thread, and no task of any loop can run until it has left.
    """
    loop = events._get_running_loop()
    task = asyncio.current_task(loop) if loop is not None else None
    if task is not None:
        _leave_task(task.get_loop(), task)
    events._set_running_loop(None)
    try:
        yield
    finally:
        events._set_running_loop(loop)
        if task is not None:
            _enter_task(task.get_loop(), task)
