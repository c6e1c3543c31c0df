"""An event loop in a thread of its own, on which other threads run coroutines.

A signal handler may raise between any two steps of a caller, and so leave a lock of `threading.Event` or of a concurrent `Future`
held for ever. So a synchronous call shares no lock with the loop or with other calls.
"""

import asyncio
import os
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Any, Generic, TypeVar

from quorate.core.deadlocks.awaiters import blocking_call_name

from .launchers import require_real_threads, warn_of_lost_threads
from .loop import loop_factory

R = TypeVar("R")
_WAKE_S = 0.5
_CLOSED_IN_CALL = "the connection was closed during this call, so its outcome is unknown: let calls return before the `with` block ends"


def wait(queue: SimpleQueue[R]) -> R:
    """Wait for the next item, and wake up in between to run signal handlers.

    A signal does not end a wait that begins just after it. Nor does one that another thread receives.
    """
    while True:
        try:
            return queue.get(timeout=_WAKE_S)
        except Empty:
            continue


class Latch:
    """A `threading.Event` that stays set, and whose `wait` may be interrupted at any point."""

    def __init__(self) -> None:
        self._set = False
        self._waiters: set[SimpleQueue[None]] = set()

    def is_set(self) -> bool:
        return self._set

    def set(self) -> None:
        self._set = True
        for waiter in self._waiters.copy():
            waiter.put(None)

    def wait(self, timeout_s: float | None = None) -> bool:
        if self._set:
            return True
        waiter: SimpleQueue[None] = SimpleQueue()
        try:
            self._waiters.add(waiter)
            if not self._set:
                waiter.get(timeout=None if timeout_s is None else max(timeout_s, 0))
        except Empty:
            pass
        finally:
            self._waiters.discard(waiter)
        return self._set


class _Call(Generic[R]):
    """A coroutine for which a thread waits. All methods but `wait` run on the loop."""

    def __init__(self, work: Coroutine[Any, Any, R]) -> None:
        self._work = work
        self._name = blocking_call_name(threading.get_ident())
        self._task: asyncio.Task[R] | None = None
        self._outcome: SimpleQueue[tuple[R] | BaseException | None] = (
            SimpleQueue()
        )  # None if it was cancelled

    def wait(self) -> tuple[R] | BaseException | None:
        return wait(self._outcome)

    def begin(self) -> None:
        try:
            self._task = asyncio.create_task(self._work, name=self._name)
        except Exception as error:  # noqa: BLE001 -- the caller raises it
            self._outcome.put(error)
        else:
            self._task.add_done_callback(self._done)

    def _done(self, task: "asyncio.Task[R]") -> None:
        self._task = None  # freed in the caller's thread, it would run callbacks that swallow an interrupt
        if task.cancelled():
            self._outcome.put(None)
        elif task.exception() is not None:
            self._outcome.put(task.exception())
        else:
            self._outcome.put((task.result(),))

    def cancel(self) -> None:
        if self._task is None:
            self._work.close()
        else:
            self._task.cancel()


class LoopThread:
    """An event loop in a thread of its own. It does not exist in forked processes. Raises `ConfigError` under gevent."""

    def __init__(self, name: str = "quorate client") -> None:
        require_real_threads()
        warn_of_lost_threads()
        self._loop = (loop_factory() or asyncio.new_event_loop)()
        self._process = os.getpid()
        self._ended = False
        self._thread = threading.Thread(target=self._loop.run_forever, name=name, daemon=True)
        self._thread.start()

    def is_current(self) -> bool:
        """Whether the caller runs on this loop."""
        return asyncio._get_running_loop() is self._loop

    def forked(self) -> bool:
        """Whether this is another process than that of the thread."""
        return os.getpid() != self._process

    def require_other_thread(self) -> None:
        """Raises `RuntimeError` in the thread of the loop, which would wait for itself."""
        if self.is_current():
            raise RuntimeError(
                "this call blocks, and was made on the event loop of the node, so nothing was done. "
                "There, write `await cluster.entity(...).acall(...)`, or await the methods of `cluster.node`"
            )

    def _require_running(self) -> None:
        if self.forked():
            raise RuntimeError(
                "this process was forked after quorate.connect(), and only its parent can use that connection. Nothing was "
                "sent. Call quorate.connect() in each process, after the fork"
            )
        if self._ended:
            raise RuntimeError("this connection is closed, so nothing was sent: call quorate.connect() again")

    def submit(self, work: Coroutine[Any, Any, R]) -> Future[R]:
        """Start a coroutine. Raises `RuntimeError` if the thread has ended."""
        with closed_on_error(work):
            self._require_running()
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        if self._ended:  # `end` may have missed it
            future.cancel()
        return future

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine and return its result. Raises `RuntimeError` if the thread has ended, or ends meanwhile.

        If the wait is interrupted, as by Ctrl-C or a signal handler that raises, the coroutine is cancelled.
        """
        with closed_on_error(work):
            self.require_other_thread()
            require_real_threads()  # the process may have been patched since
            self._require_running()
        call = _Call(work)
        try:
            self._loop.call_soon_threadsafe(call.begin)
            outcome = None if self._ended else call.wait()  # `end` may have missed it
        except BaseException:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(call.cancel)
            raise
        if outcome is None:
            raise RuntimeError(_CLOSED_IN_CALL) if self._ended else CancelledError()
        if isinstance(outcome, tuple):
            return outcome[0]
        try:
            raise outcome
        finally:
            del outcome  # its traceback leads to this frame

    async def await_(self, work: Coroutine[Any, Any, R]) -> R:
        """`run` for a caller on any event loop, also on this one."""
        if self.is_current():
            return await work
        try:
            return await asyncio.wrap_future(self.submit(work))
        except asyncio.CancelledError:
            if not self._ended or ((task := asyncio.current_task()) is not None and task.cancelling()):
                raise
            raise RuntimeError(_CLOSED_IN_CALL) from None

    def end(self) -> None:
        """Cancel what still runs, and end the thread."""
        self._ended = True
        asyncio.run_coroutine_threadsafe(_cancel_others(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@contextmanager
def closed_on_error(work: Coroutine[Any, Any, Any]) -> Iterator[None]:
    """Prevent the warning that a refused coroutine was never awaited."""
    try:
        yield
    except BaseException:
        work.close()
        raise


async def _cancel_others() -> None:
    """Cancel all other tasks of this event loop, and wait for their end."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
