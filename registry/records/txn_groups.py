"""Runs many small transactions as one, because each request to the store has a cost of its own.

When a node has died, thousands of singletons need new assignments and new owners at the same time.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

from quorate.consensus import OPS_LIMIT, Compare, Delete, Get, Op, Put, SessionLost, Store, TxnResult
from quorate.core import BackgroundTasks, Backlog, Clock, EncodeError, TooLarge

from .batcher import UNDER_WAY, Batcher

GROUP_BYTES = 64 * 1024  # of what one group stores or deletes
RESULTS_AT_ONCE = 12  # reported in one turn of the loop, because each may start a singleton
TAKEN_AT_ONCE = 120  # looked at in one turn of the loop; those of an ended session may be thousands


@dataclass(slots=True)
class _Txn:
    if_: tuple[Compare, ...]
    then: tuple[Op, ...]
    else_: tuple[Op, ...]
    session: int
    result: asyncio.Future[TxnResult]
    start: int = 0  # of its operations among those of its group


class TxnGroups:
    """Groups the transactions of one part of a node. Those with the same time limit go together, in order of arrival.

    While no other is under way, a transaction is sent in its caller's turn. If a guard of a group fails, its transactions are
    repeated one by one. `urgent` is that of `Store.txn`.

    Nobody cancels the tasks that send the groups, because the program's own tasks may wait for them. They end when the store closes.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        *,
        urgent: bool = True,
        results_at_once: int = RESULTS_AT_ONCE,
    ) -> None:
        self._store = store
        self._clock = clock
        self._urgent = urgent
        self._batchers: dict[float | None, Batcher[_Txn, list[_Txn]]] = {}
        self._unfinished = 0  # transactions
        self._backlog = Backlog(clock, results_at_once)

    async def txn(
        self,
        session: int,
        if_: Iterable[Compare],
        then: Iterable[Op],
        else_: Iterable[Op] = (),
        *,
        timeout_s: float | None = None,
    ) -> TxnResult:
        """Like `Store.txn`. Raises `SessionLost` if this node's session is not `session` when its turn comes.

        `timeout_s` counts from then on. That is within 0.1 s, unless many urgent groups are waiting.
        """
        branches = tuple(if_), tuple(then), tuple(else_)
        self._unfinished += 1
        try:
            if self._unfinished == 1 and session == self._store.session.id:
                return await self._store.txn(*branches, timeout_s=timeout_s, urgent=self._urgent)
            result: asyncio.Future[TxnResult] = asyncio.get_running_loop().create_future()
            batcher = self._batchers.get(timeout_s) or self._new_batcher(timeout_s)
            batcher.add(_Txn(*branches, session, result))
            return await result
        finally:
            self._unfinished -= 1

    def _new_batcher(self, timeout_s: float | None) -> Batcher[_Txn, list[_Txn]]:
        if len(self._batchers) >= TAKEN_AT_ONCE:  # a program may compute its time limits
            self._batchers = {limit_s: one for limit_s, one in self._batchers.items() if one.senders}
        # Urgent groups overtake other requests, so only some are under way. The others wait in the store, within their time.
        under_way = UNDER_WAY if self._urgent else inf
        start = BackgroundTasks(asyncio.get_running_loop()).start
        batcher = Batcher(self._clock, start, self._next, partial(self._send, timeout_s), under_way)
        return self._batchers.setdefault(timeout_s, batcher)

    def _next(self, waiting: deque[_Txn]) -> list[_Txn]:
        """Take the next transactions that fit into one, possibly none. Those of an ended session fail, some at a time."""
        group: list[_Txn] = []
        written: set[bytes] = set()  # a transaction can write each key once
        session = self._store.session.id
        guards = ops = size_bytes = 0
        for _ in range(min(len(waiting), TAKEN_AT_ONCE)):
            txn = waiting[0]
            if txn.session != session and not txn.result.done():
                text = f"session {txn.session} of this node has ended; nothing happened"
                txn.result.set_exception(SessionLost(text))
            if txn.result.done():  # or its caller was cancelled
                waiting.popleft()
                continue
            txn.start, guards, ops, keys = ops, guards + len(txn.if_), ops + len(txn.then), []
            for op in txn.then:
                if not isinstance(op, Get):
                    keys.append(op.key)
                if isinstance(op, Put):
                    size_bytes += len(op.key) + len(op.value)
                elif isinstance(op, Delete) and (item := self._store.peek(op.key).value) is not None:
                    size_bytes += len(item.value)  # it is in the result
            if group and (
                max(guards, ops) > OPS_LIMIT or size_bytes > GROUP_BYTES or not written.isdisjoint(keys)
            ):
                break
            written.update(keys)
            group.append(waiting.popleft())
        return group

    async def _send(self, timeout_s: float | None, group: list[_Txn]) -> None:
        try:
            if not group:
                await asyncio.sleep(0)
            elif len(group) == 1:
                await self._alone(group[0], timeout_s)
            elif not await self._together(group, timeout_s):
                await asyncio.gather(*(self._alone(txn, timeout_s) for txn in group))
        except BaseException:
            for txn in group:
                txn.result.cancel()
            raise

    async def _together(self, group: list[_Txn], timeout_s: float | None) -> bool:
        """Run a group. Returns False if a guard has failed, or a transaction is invalid."""
        guards = [compare for txn in group for compare in txn.if_]
        ops = [op for txn in group for op in txn.then]
        try:
            done = await self._store.txn(guards, ops, timeout_s=timeout_s, urgent=self._urgent)
        except EncodeError, TooLarge:  # nothing was sent
            return False
        except Exception as error:  # noqa: BLE001 -- it is raised in the callers
            for txn in group:
                if not txn.result.done():
                    txn.result.set_exception(error)
            return True
        if not done.succeeded:
            return False
        self._backlog.add(partial(_resolve, done), group)
        if not group[-1].result.done():
            await asyncio.wait([group[-1].result])
        return True

    async def _alone(self, txn: _Txn, timeout_s: float | None) -> None:
        with suppress(asyncio.InvalidStateError):  # its caller was cancelled
            try:
                done = await self._store.txn(
                    txn.if_, txn.then, txn.else_, timeout_s=timeout_s, urgent=self._urgent
                )
            except Exception as error:  # noqa: BLE001 -- as above
                txn.result.set_exception(error)
            else:
                txn.result.set_result(done)


def _resolve(group: TxnResult, txn: _Txn) -> None:
    """Give a transaction its own results from those of its group."""
    if not txn.result.done():
        mine = group.results[txn.start : txn.start + len(txn.then)]
        txn.result.set_result(TxnResult(True, group.revision, mine))
