"""Lets concurrent requests to a database share a round trip, because a node has few connections."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Generic, TypeVar

from quorate.consensus.engines.sql.limits import within
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import RealClock
from quorate.registry.records.batcher import Batcher

Q = TypeVar("Q")
R = TypeVar("R")

SHARED_S = 10.0  # for a round trip that has several callers


class Shared(Generic[Q, R]):
    """Lets concurrent requests share a call of `answer`, which returns a result for each. `start` makes a task."""

    def __init__(
        self,
        start: Callable[[Coroutine[Any, Any, None]], object],
        answer: Callable[[Sequence[Q]], Awaitable[Sequence[R]]],
        most: int,
    ) -> None:
        self._start = start
        self._answer = answer
        self._most = most
        self._asked: dict[asyncio.Future[R | Exception], Q] = {}
        self._batcher: Batcher[asyncio.Future[R | Exception], list[asyncio.Future[R | Exception]]] | None = (
            None
        )

    async def ask(self, request: Q) -> R:
        if self._batcher is None:
            self._batcher = Batcher(RealClock(), self._start, self._take, self._send)
        reply: asyncio.Future[R | Exception] = asyncio.get_running_loop().create_future()
        self._asked[reply] = request
        self._batcher.add(reply)
        try:
            result = await reply
        finally:
            del self._asked[reply]
        if isinstance(result, Exception):
            raise result
        return result

    def close(self) -> None:
        self._batcher = None
        for reply in self._asked:
            if not reply.done():
                reply.set_result(DatabaseProblem("the state store was closed", in_doubt=True))

    def _take(self, waiting: deque[asyncio.Future[R | Exception]]) -> list[asyncio.Future[R | Exception]]:
        taken = (waiting.popleft() for _ in range(min(self._most, len(waiting))))
        return [reply for reply in taken if not reply.done()]

    async def _send(self, replies: list[asyncio.Future[R | Exception]]) -> None:
        if not replies:
            return
        results: Sequence[R | Exception]
        try:
            results = await within(RealClock(), SHARED_S, self._answer([self._asked[one] for one in replies]))
        except Exception as error:  # noqa: BLE001 -- the callers raise it
            results = [error] * len(replies)
        for place, reply in enumerate(replies):
            if not reply.done():
                reply.set_result(results[place])
