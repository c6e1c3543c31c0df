"""A lock for code outside of the node's event loop: in a thread, or on another loop."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Protocol, cast

from quorate.consensus.node_session import NodeSession
from quorate.core import Pid
from quorate.registry import Claim, ClaimLost
from quorate.registry.names.lock import Lock, lost_in_block, pop_block
from quorate.registry.names.sentry import Sentry

from .node import Node

LOOK_S = 0.1  # how often another loop looks at the lease, because the node's may be blocked


class _Thread(Protocol):
    """See `LoopThread`."""

    def is_current(self) -> bool: ...
    def forked(self) -> bool: ...
    def submit(self, work: Coroutine[Any, Any, None]) -> object: ...
    def run(self, work: Coroutine[Any, Any, None]) -> None: ...
    async def await_(self, work: Coroutine[Any, Any, None]) -> None: ...


class _Client(Protocol):
    """See `SyncClient`."""

    def _running(self) -> tuple[Node, _Thread]: ...
    def _if_running(self) -> tuple[Node, _Thread] | None: ...


class SyncClaim:
    """The `Claim` of a `SyncLock`. Any thread may use it."""

    name: object
    fence: int

    def __init__(self, node: Node, thread: _Thread, lock: Lock, holder: object) -> None:
        self._session = cast(NodeSession, node.store.session)
        self._thread = thread
        self._lock = lock
        self._holder = holder
        self._claim: Claim | None = None
        self._sentry: Sentry | None = None
        self._over = False
        self._successor: Callable[[], Pid | None] = lambda: None

    def valid(self) -> bool:
        """Whether the lock is certainly held at this moment. It does not wait."""
        claim = self._claim
        if claim is None or claim.ended or claim.leaving or self._over or self._thread.forked():
            return False
        return self._session.peek() == claim.session_id

    def check(self) -> None:
        """Raise `ClaimLost` unless the claim is valid."""
        if not self.valid():
            raise lost_in_block(self.name, self.fence, self._successor())

    async def _acquire(self, on_lost: Callable[[], object]) -> None:
        self._claim = claim = await self._lock._acquire(self._holder, on_lost)
        self.name, self.fence = claim.name, claim.fence
        self._successor = lambda: claim.successor
        if self._over:
            await self._release(waits=False)

    async def _release(self, *, waits: bool) -> None:
        claim, self._claim = self._claim, None
        if claim is not None:
            await self._lock._release(self._holder, claim, waits=waits)

    def _drop(self) -> None:
        """Release the lock without waiting, also if it is being acquired at this moment."""
        self._over = True
        with suppress(RuntimeError):  # the node has stopped
            self._thread.submit(self._release(waits=False))


class SyncLock:
    """What `SyncClient.lock` returns. It can be used again, and by several threads or tasks at the same time."""

    def __init__(self, client: _Client, find: Callable[[Node], Lock]) -> None:
        self._client = client
        self._find = find
        self._blocks: dict[object, SyncClaim] = {}

    def __enter__(self) -> SyncClaim:
        node, thread = self._client._running()
        if thread.is_current():
            raise RuntimeError(
                "`with` would block the node's event loop, so nothing was locked: write `async with`"
            )
        claim = SyncClaim(node, thread, self._find(node), threading.current_thread())
        try:
            thread.run(claim._acquire(lambda: None))
        except BaseException:
            claim._drop()
            raise
        self._blocks[claim._holder] = claim
        return claim

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        _, claim = pop_block(self._blocks, threading.current_thread())
        lost = error is None and not claim.valid()
        try:
            with suppress(RuntimeError):
                claim._thread.run(claim._release(waits=True))
        finally:
            claim._drop()
        if lost:
            raise lost_in_block(claim.name, claim.fence, claim._successor())

    async def __aenter__(self) -> SyncClaim:
        node, thread = self._client._if_running() or await asyncio.to_thread(self._client._running)
        loop, claim = (
            asyncio.get_running_loop(),
            SyncClaim(node, thread, self._find(node), asyncio.current_task()),
        )

        def on_lost() -> None:
            if claim._sentry is not None and not loop.is_closed():
                loop.call_soon_threadsafe(claim._sentry.check)

        try:
            await Sentry.unless_awaited(node.kernel, claim._lock._key, thread.await_(claim._acquire(on_lost)))
            if claim._claim is None or not claim.valid():
                raise ClaimLost(claim.name, claim.fence, claim._successor())
        except BaseException:
            claim._drop()
            raise
        claim._sentry = Sentry(node.kernel, claim._claim, lambda: LOOK_S if claim.valid() else 0)
        self._blocks[claim._holder] = claim
        return claim

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        _, claim = pop_block(self._blocks, asyncio._get_running_loop() and asyncio.current_task())
        assert claim._sentry is not None
        lost = claim._sentry.end(error)
        try:
            if claim._thread.is_current() or isinstance(error, Exception | None):
                with suppress(RuntimeError):
                    await claim._thread.await_(claim._release(waits=isinstance(error, Exception | None)))
        finally:
            claim._drop()
        if lost:
            raise lost_in_block(claim.name, claim.fence, claim._successor()) from error
