"""An event loop in a thread of its own, on which other threads run coroutines."""

import asyncio
import os
import threading
from collections.abc import Coroutine, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import contextmanager
from typing import Any, TypeVar

from .launchers import require_real_threads
from .loop import loop_factory

R = TypeVar("R")
_CLOSED_IN_CALL = "the connection was closed during this call, so its outcome is unknown: let calls return before the `with` block ends"


class LoopThread:
    """An event loop in a thread of its own. It does not exist in forked processes. Raises `ConfigError` under gevent."""

    def __init__(self, name: str = "quorate client") -> None:
        require_real_threads()
        self._loop = (loop_factory() or asyncio.new_event_loop)()
        self._process = os.getpid()
        self._ended = False
        self._lock = threading.Lock()  # so that nothing is submitted after the end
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

    def submit(self, work: Coroutine[Any, Any, R]) -> Future[R]:
        """Start a coroutine. Raises `RuntimeError` if the thread has ended."""
        if self.forked():
            work.close()
            raise RuntimeError(
                "this process was forked after quorate.connect(), and only its parent can use that connection. Nothing was "
                "sent. Call quorate.connect() in each process, after the fork"
            )
        with self._lock:
            if self._ended:
                work.close()
                raise RuntimeError(
                    "this connection is closed, so nothing was sent: call quorate.connect() again"
                )
            return asyncio.run_coroutine_threadsafe(work, self._loop)

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine and return its result. Raises `RuntimeError` if the thread has ended, or ends meanwhile.

        If the wait is interrupted, as by Ctrl-C or a signal handler that raises, the coroutine is cancelled.
        """
        with closed_on_error(work):
            self.require_other_thread()
            require_real_threads()  # the process may have been patched since
        future = self.submit(work)
        try:
            return future.result()
        except CancelledError:
            if not self._ended:
                raise
            raise RuntimeError(_CLOSED_IN_CALL) from None
        except BaseException:
            future.cancel()
            raise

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
        with self._lock:
            self._ended = True
            ended = asyncio.run_coroutine_threadsafe(_cancel_others(), self._loop)
        ended.result()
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
