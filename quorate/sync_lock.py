"""A lock for code outside of the node's event loop: in a thread, or on another loop."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol, cast

from quorate.consensus.node_session import NodeSession
from quorate.core import Pid
from quorate.core.children.commands import KILLED_S
from quorate.registry import Claim, ClaimLost
from quorate.registry.names.lock import Lock, pop_block
from quorate.registry.names.nesting import SYNC_BLOCKS, SyncBlock, unless_nested
from quorate.registry.names.owned_work import LOOK_S
from quorate.registry.names.sentry import Sentry, lost_in_block

from .loop_thread import LoopThread
from .node import Node


class _Client(Protocol):
    """See `SyncClient`."""

    def _stays_for_threads(self) -> bool: ...
    def _running(self) -> tuple[Node, LoopThread]: ...
    def _if_running(self) -> tuple[Node, LoopThread] | None: ...


class SyncClaim:
    """The `Claim` of a `SyncLock`. Any thread may use it."""

    name: object
    fence: int

    def __init__(self, node: Node, thread: LoopThread, lock: Lock, holder: object) -> None:
        self._session = cast(NodeSession, node.store.session)
        self._thread = thread
        self._lock = lock
        self._holder = holder
        self._claim: Claim | None = None
        self._session_id = self._resumptions = 0
        self._sentry: Sentry | None = None
        self._over = False
        self._successor: Callable[[], Pid | None] = lambda: None

    def valid(self) -> bool:
        """Whether the lock is certainly held at this moment. It does not wait."""
        claim = self._claim
        if claim is None or claim.ended or claim.leaving or self._over or self._thread.forked():
            return False
        return self._leased()

    def check(self) -> None:
        """Raise `ClaimLost` unless the claim is valid."""
        if not self.valid():
            raise lost_in_block(self.name, self.fence, self._successor())

    def _leased(self) -> bool:
        """Like `Claim.leased`, for any thread. A resumption is counted before it gives a lease, so the count is read last."""
        return self._session.peek() == self._session_id and self._session.resumptions == self._resumptions

    async def _acquire(self, on_lost: Callable[[], object], is_awaited: Callable[[], bool] = bool) -> None:
        self._claim = claim = await self._lock._acquire(self._holder, on_lost, is_awaited)
        self.name, self.fence = claim.name, claim.fence
        self._session_id, self._resumptions = claim.session_id, claim.resumptions
        self._successor = lambda: claim.successor
        if self._over:
            await self._release(waits=False)

    async def _release(self, *, waits: bool) -> None:
        claim, self._claim = self._claim, None
        if claim is not None:
            await self._lock._release(self._holder, claim, waits=waits)

    async def _outlive_block(self) -> None:
        """The block's task may wait for the lock again. Its loop may close before its work has ended, so set a deadline."""
        kernel = self._lock._kernel
        if self._claim is not None:
            self._lock._forget(self._holder, self._claim)
        self._holder = None
        kernel.clock.call_later(kernel.config.exit_deadline_s + KILLED_S, self._drop)

    def _gives_way(self) -> bool:
        """If the claim has ended, free its name for code for which the block waits."""
        if self.valid():
            return False
        if (claim := self._claim) is not None:
            if self._thread.is_current():
                self._lock._give_way(claim)
            else:
                with suppress(RuntimeError):  # the node has stopped
                    self._lock._kernel.loop.call_soon_threadsafe(self._lock._give_way, claim)
        return True

    def _drop(self) -> None:
        """Release the lock without waiting, also if it is being acquired at this moment."""
        self._over = True
        with suppress(RuntimeError):  # the node has stopped
            self._thread.submit(self._release(waits=False))


class SyncLock:
    """What `SyncClient.lock` returns. It can be used again, and by several threads or tasks at the same time.

    `async with` stops its block at a loss, and ends what the block has started. A plain `with` stops nothing, so check `claim.valid()`.
    """

    def __init__(self, client: _Client, find: Callable[[Node], Lock]) -> None:
        self._client = client
        self._find = find
        self._blocks: dict[object, SyncClaim] = {}  # by their tasks
        self._sync_blocks: dict[SyncBlock, SyncClaim] = {}

    def __enter__(self) -> SyncClaim:
        node, thread = self._client._running()
        if thread.is_current():
            raise RuntimeError(
                "`with` would block the node's event loop, so nothing was locked: write `async with`"
            )
        lock = self._find(node)
        block = SyncBlock(node.lowlevel.kernel, lock._key)
        # A second block on the same event loop would keep the first one from ending.
        claim = SyncClaim(node, thread, lock, block if block.task is None else block.thread)
        block.gives_way = claim._gives_way
        try:
            acquiring = claim._acquire(lambda: None, partial(self._delays_exit, block.thread))
            thread.run(unless_nested(node.lowlevel.kernel, lock._key, lock.name, acquiring, blocking=True))
            block.begin()
            self._sync_blocks[block] = claim
        except BaseException:
            block.ended = True
            claim._drop()
            raise
        return claim

    def _delays_exit(self, thread: threading.Thread) -> bool:
        """Whether the program is ending, and Python is going to wait for this thread. Its block would then go on without the lock."""
        is_joined = thread.is_alive() and not thread.daemon and thread is not threading.main_thread()
        return is_joined and self._client._stays_for_threads()

    def _ending_block(self) -> SyncBlock:
        """There are several only after a loss. A generator may end in another context than it has begun in."""
        blocks = list(self._sync_blocks)
        return next((one for one in reversed(SYNC_BLOCKS.get()) if one in blocks), blocks[0])

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        block = claim = None
        try:
            block = self._ending_block()
            claim = self._sync_blocks[block]
            del self._sync_blocks[block]
            lost = error is None and not claim.valid()
            with suppress(RuntimeError):
                claim._thread.run(claim._release(waits=True))
        finally:  # a signal handler may have raised in any of these calls
            block = block or self._ending_block()
            block.ended = True
            claim = claim or self._sync_blocks.pop(block)
            claim._drop()
        if lost:
            raise lost_in_block(claim.name, claim.fence, claim._successor())

    async def __aenter__(self) -> SyncClaim:
        node, thread = self._client._if_running() or await asyncio.to_thread(self._client._running)
        loop, lock = asyncio.get_running_loop(), self._find(node)
        claim = SyncClaim(node, thread, lock, asyncio.current_task())

        def on_lost() -> None:
            if claim._sentry is not None and not loop.is_closed():
                loop.call_soon_threadsafe(claim._sentry.check)

        try:
            await unless_nested(
                node.lowlevel.kernel, lock._key, lock.name, thread.await_(claim._acquire(on_lost))
            )
            if claim._claim is None or not claim.valid():
                raise ClaimLost(claim.name, claim.fence, claim._successor())
        except BaseException:
            claim._drop()
            raise
        # This loop looks at the lease itself, because the node's may be blocked.
        claim._sentry = Sentry(
            node.lowlevel.kernel, claim._claim, lambda: LOOK_S if claim.valid() else 0, claim._leased
        )
        self._blocks[claim._holder] = claim
        return claim

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        _, claim = pop_block(self._blocks, asyncio._get_running_loop() and asyncio.current_task())
        assert claim._sentry is not None
        lost = claim._sentry.end(error)
        if claim._sentry.has_work:
            with suppress(RuntimeError):
                claim._thread.submit(claim._outlive_block())
            if not await claim._sentry.end_work(error, claim._drop):
                return
        try:
            if claim._thread.is_current() or isinstance(error, Exception | None):
                with suppress(RuntimeError):
                    await claim._thread.await_(claim._release(waits=isinstance(error, Exception | None)))
        finally:
            claim._drop()
        if lost:
            raise lost_in_block(claim.name, claim.fence, claim._successor()) from error
