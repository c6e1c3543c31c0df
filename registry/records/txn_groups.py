"""Runs many small transactions as one, because each request to the store has a cost of its own.

When a node has died, thousands of singletons need new assignments and new owners at the same time.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Any

from quorate.consensus import OPS_LIMIT, Compare, Get, KeyValue, Op, Put, SessionLost, Store, TxnResult
from quorate.core import Backlog, Clock, QuorateError

GROUP_BYTES = 64 * 1024  # of what one group stores
RESULTS_AT_ONCE = 12  # reported in one turn of the loop, because each may start a singleton
TAKEN_AT_ONCE = 60  # looked at in one turn of the loop; those of an ended session may be thousands
UNDER_WAY = 8  # groups sent and not finished, for each time limit


@dataclass(slots=True)
class _Txn:
    if_: tuple[Compare, ...]
    then: tuple[Op, ...]
    else_: tuple[Op, ...]
    session: int
    result: asyncio.Future[TxnResult]

    def resolve(self, revision: int, results: Iterator[KeyValue | None]) -> None:
        """The transaction was carried out as part of a group. Takes its own results from those of the group."""
        mine = tuple(islice(results, len(self.then)))
        if not self.result.done():
            self.result.set_result(TxnResult(True, revision, mine))

    def written(self) -> list[bytes]:
        return [op.key for op in self.then if not isinstance(op, Get)]

    def size_bytes(self) -> int:
        return sum(len(op.key) + len(op.value) for op in self.then if isinstance(op, Put))


class TxnGroups:
    """Groups the transactions of one part of a node. Those with the same time limit go together, in order of arrival.

    If a guard of a group fails, its transactions are repeated one by one. `start` runs a coroutine as a task.
    """

    def __init__(
        self, store: Store, clock: Clock, start: Callable[[Coroutine[Any, Any, None]], object]
    ) -> None:
        self._store = store
        self._start = start
        self._waiting: dict[float | None, deque[_Txn]] = {}
        self._under_way: Counter[float | None] = Counter()
        self._backlog = Backlog(clock, RESULTS_AT_ONCE)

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

        `timeout_s` counts from then on.
        """
        result: asyncio.Future[TxnResult] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(timeout_s, deque())
        waiting.append(_Txn(tuple(if_), tuple(then), tuple(else_), session, result))
        if self._under_way[timeout_s] < UNDER_WAY:
            self._under_way[timeout_s] += 1
            self._start(self._run(waiting, timeout_s))
        return await result

    async def _run(self, waiting: deque[_Txn], timeout_s: float | None) -> None:
        group: list[_Txn] = []
        try:
            await asyncio.sleep(0)  # others of the same turn of the loop may join
            while waiting:
                group = self._next(waiting)
                if not group:
                    await asyncio.sleep(0)
                elif not await self._together(group, timeout_s):
                    await asyncio.gather(*(self._alone(txn, timeout_s) for txn in group))
        finally:
            self._under_way[timeout_s] -= 1
            for txn in group:
                txn.result.cancel()  # no effect, unless this task was cancelled

    def _next(self, waiting: deque[_Txn]) -> list[_Txn]:
        """Take the next transactions that fit into one, possibly none. Those of an ended session fail, some at a time."""
        group: list[_Txn] = []
        written: set[bytes] = set()  # a transaction can write each key once
        guards = ops = size_bytes = 0
        for txn in list(islice(waiting, TAKEN_AT_ONCE)):
            if txn.session != self._store.session.id and not txn.result.done():
                text = f"session {txn.session} of this node has ended; nothing happened"
                txn.result.set_exception(SessionLost(text))
            if txn.result.done():  # or its caller was cancelled
                waiting.popleft()
                continue
            guards += len(txn.if_)
            ops += len(txn.then)
            size_bytes += txn.size_bytes()
            keys = txn.written()
            if group and (
                max(guards, ops) > OPS_LIMIT or size_bytes > GROUP_BYTES or not written.isdisjoint(keys)
            ):
                break
            written.update(keys)
            group.append(waiting.popleft())
        return group

    async def _together(self, group: list[_Txn], timeout_s: float | None) -> bool:
        """Run a group. Returns False if a guard has failed."""
        if len(group) < 2:
            return False
        guards = [compare for txn in group for compare in txn.if_]
        ops = [op for txn in group for op in txn.then]
        try:
            done = await self._store.txn(guards, ops, timeout_s=timeout_s, urgent=True)
        except QuorateError as error:
            for txn in group:
                if not txn.result.done():
                    txn.result.set_exception(error)
            return True
        if not done.succeeded:
            return False
        results = iter(done.results)
        self._backlog.add(lambda txn: txn.resolve(done.revision, results), group)
        await asyncio.wait([txn.result for txn in group])
        return True

    async def _alone(self, txn: _Txn, timeout_s: float | None) -> None:
        with suppress(asyncio.InvalidStateError):  # its caller was cancelled
            try:
                done = await self._store.txn(txn.if_, txn.then, txn.else_, timeout_s=timeout_s, urgent=True)
            except QuorateError as error:
                txn.result.set_exception(error)
            else:
                txn.result.set_result(done)
