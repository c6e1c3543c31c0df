"""Refuses a lock whose holder waits for the caller. Both would wait for ever, and keep the name from the whole cluster.

A block is known by its context, because a pool lends the thread of an open block to other requests. But background work inherits
that context too, and may wait for its turn. So a caller is refused only if the holder's wait can be seen, and shows no timeout. Otherwise a warning follows.

A block whose claim has ended holds nothing. A synchronous one gives way, so the caller can take the lock. An asynchronous one is being
cancelled, and its name stays until its work has ended. So its caller gets `ClaimLost`.
"""

import asyncio
import logging
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar

from quorate.core import Kernel
from quorate.core.deadlocks.awaiters import asgiref_caller, blocks_thread, tasks_awaiting
from quorate.core.runtime.ports import Timer
from quorate.core.servers.offshoots import WATCHERS, ThreadCall, current_thread_call

from .owned_work import timers_of
from .sentry import Sentry

log = logging.getLogger("quorate.registry")

T = TypeVar("T")

PROBE_S = 1.0  # between two looks at what the holder waits for
WARNING_PROBE = 10


def _current_task() -> "asyncio.Task[Any] | None":
    return asyncio.current_task() if asyncio._get_running_loop() else None


@dataclass(eq=False)
class SyncBlock:
    """A block of synchronous code. Its `Sentry` stands for an asynchronous one."""

    kernel: Kernel
    key: bytes
    gives_way: Callable[[], bool] = lambda: False  # frees the name if the claim has ended
    thread: threading.Thread = field(default_factory=threading.current_thread)
    task: "asyncio.Task[Any] | None" = field(default_factory=_current_task)
    ended: bool = False

    def begin(self) -> None:
        SYNC_BLOCKS.set((*(one for one in SYNC_BLOCKS.get() if not one.ended), self))


SYNC_BLOCKS: ContextVar[tuple[SyncBlock, ...]] = ContextVar("quorate_sync_blocks", default=())


def held_already(name: object) -> RuntimeError:
    return RuntimeError(
        f"this code, or a block that waits for it, holds the lock {name!r} already, so it would wait for itself. "
        "Take it once, and pass the claim on"
    )


def unless_nested(
    kernel: Kernel, key: bytes, name: object, acquiring: Coroutine[Any, Any, T], *, blocking: bool = False
) -> Coroutine[Any, Any, T]:
    """Wrap the wait for a lock. Call this in the code that wants it. `blocking`: that code blocks its thread meanwhile."""
    call = current_thread_call()
    # The innermost block comes first, because those around it may have lost the lock that it holds.
    for block in (*WATCHERS.get(), *reversed(SYNC_BLOCKS.get()), *(call.watchers if call else ())):
        if (
            isinstance(block, Sentry | SyncBlock)
            and not block.ended
            and (block.kernel, block.key) == (kernel, key)
        ):
            return _NestedWait(block, name, call, blocking=blocking).run(acquiring)
    return acquiring


class _NestedWait:
    """The wait of code that runs in the holder's block, or was started there."""

    def __init__(
        self, holder: Sentry | SyncBlock, name: object, call: ThreadCall | None, *, blocking: bool
    ) -> None:
        self._holder = holder
        self._name = name
        self._call = call
        self._blocking = blocking
        self._task = _current_task()
        self._caller_id = asgiref_caller()
        self._on_its_loop = holder.task is not None and holder.task.get_loop() is asyncio._get_running_loop()
        self._in_its_thread = isinstance(holder, SyncBlock) and holder.thread is threading.current_thread()

    def _is_awaited(self) -> bool:
        holder = self._holder
        tasks = [] if self._task is None else [self._task, *tasks_awaiting(self._task, endless=True)]
        if self._on_its_loop:
            return holder.task in tasks
        if isinstance(holder, SyncBlock):
            return self._in_its_thread or any(
                blocks_thread(one, holder.thread.ident, self._caller_id) for one in tasks
            )
        future = None if self._call is None else self._call.future
        return future is not None and holder.task in tasks_awaiting(future, endless=True)

    def _refusal(self) -> Exception | None:
        """For a caller for which the holder waits. None if the holder has given way."""
        if isinstance(self._holder, Sentry):
            return self._holder.loss() or held_already(self._name)
        return None if self._holder.gives_way() else held_already(self._name)

    async def run(self, acquiring: Coroutine[Any, Any, T]) -> T:
        refusal: Exception | None = None
        if self._blocking and (self._on_its_loop or self._in_its_thread):
            if (refusal := self._refusal()) is None:
                return await acquiring
            acquiring.close()
            raise refusal
        task = asyncio.current_task()
        assert task is not None
        call_later = timers_of(self._holder.kernel, task.get_loop())
        earlier = task.cancelling()
        timer: Timer

        def probe(number: int) -> None:
            nonlocal timer, refusal
            if self._holder.ended:
                return
            with suppress(ValueError):  # another thread is just setting up the holder's wait
                if self._is_awaited():
                    if (refusal := self._refusal()) is not None:
                        task.cancel()
                    return
            if number == WARNING_PROBE:
                log.warning(
                    "code that was started in the block of the lock %r is waiting for the same lock. If that block waits for "
                    "this code, neither will go on. Then take the lock once, and pass the claim on [advice]",
                    self._name,
                )
            timer = call_later(PROBE_S, probe, number + 1)

        # In another thread, an attempt that does not wait gets the time to fail with `NameTaken`.
        timer = call_later(0 if self._on_its_loop else PROBE_S, probe, 1)
        try:
            return await acquiring
        except asyncio.CancelledError:
            if refusal is None or task.uncancel() > earlier:
                raise
            raise refusal from None
        finally:
            timer.cancel()
