"""Sends independent transactions of this node together, as one transaction of etcd, because each request has a cost of its own.

In etcd, a transaction may consist of others, each with its own conditions and branches. It examines all conditions before it
changes anything. So only transactions go together of which none reads what another one writes.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from aetcd import rpc

from quorate.consensus.errors import NoQuorum, OutcomeUnknown, StoreStopped, cause_of
from quorate.core import Clock, QuorateError, timeout

from .connection import Connection

AT_ONCE: Final = 32  # transactions in one request
SMALL: Final = 16  # operations or conditions in one of them; etcd limits all levels together
BYTES: Final = 256 * 1024  # in one request, about; etcd takes 1.5 MiB by default
UNDER_WAY: Final = 2  # requests of several transactions
LEAST_S: Final = 1.0  # if there is less time for a transaction, it goes alone, because a group has the shortest time of its parts
LATE_S: Final = (
    0.1  # after the time of a transaction, in which the connection may still say what has become of it
)


@dataclass(slots=True, eq=False)
class _Part:
    """A transaction that has the same effect however often it arrives. It reads and writes these keys."""

    request: Any
    reads: Collection[bytes]
    writes: Collection[bytes]
    size: int
    deadline: float
    done: asyncio.Future[tuple[Any, int]]


class Groups:
    """The transactions that wait to be sent together. `start` runs a coroutine as a task."""

    def __init__(
        self, connection: Connection, clock: Clock, start: Callable[[Coroutine[Any, Any, None]], object]
    ) -> None:
        self._connection = connection
        self._clock = clock
        self._start = start
        self._waiting: dict[_Part, None] = {}  # in order of arrival
        self._sent: dict[_Part, None] = {}
        self._under_way = 0

    async def send(
        self,
        request: Any,
        reads: Collection[bytes],
        writes: Collection[bytes],
        size: int,
        deadline: float,
        *,
        urgent: bool,
    ) -> tuple[Any, int]:
        """Send a transaction that has the same effect however often it arrives. Returns etcd's reply and revision.

        It has at most `size` operations or conditions at a level. An urgent one is sent immediately, by itself. Raises as
        `Connection.write` does, and `StoreStopped`.
        """
        done: asyncio.Future[tuple[Any, int]] = asyncio.get_running_loop().create_future()
        part = _Part(request, reads, writes, size, deadline, done)
        if urgent:
            self._send_alone(part)
        else:
            self._waiting[part] = None
            if self._under_way < UNDER_WAY:
                self._under_way += 1
                self._start(self._run())
        try:
            async with timeout(self._clock, max(0.0, deadline - self._clock.monotonic()) + LATE_S):
                return await done
        except TimeoutError:
            if part in self._waiting:
                raise NoQuorum("etcd does not reply; nothing happened") from None
            raise OutcomeUnknown("etcd did not reply in time") from None
        finally:
            self._waiting.pop(part, None)
            self._sent.pop(part, None)

    def close(self) -> None:
        """Fail all transactions."""
        for part in self._waiting:
            _fail(part, StoreStopped("the store was closed; nothing happened"))
        for part in self._sent:
            _fail(part, OutcomeUnknown("the store was closed before etcd replied"))

    async def _run(self) -> None:
        try:
            while self._waiting:
                group = self._next()
                if group:
                    await self._send(group)
        finally:
            self._under_way -= 1

    def _next(self) -> list[_Part]:
        """Take the next transactions that can go together, possibly none, and send those alone that cannot."""
        group: list[_Part] = []
        read: set[bytes] = set()
        written: set[bytes] = set()
        size_bytes, soon = 0, self._clock.monotonic() + LEAST_S
        for part in list(islice(self._waiting, AT_ONCE)):
            size_bytes += part.request.ByteSize()
            if group and size_bytes > BYTES:
                break
            del self._waiting[part]
            conflicts = not (
                written.isdisjoint(part.reads)
                and written.isdisjoint(part.writes)
                and read.isdisjoint(part.writes)
            )
            if conflicts or part.size > SMALL or part.deadline < soon:
                self._send_alone(part)
                continue
            read.update(part.reads)
            written.update(part.writes)
            self._sent[part] = None
            group.append(part)
        return group

    def _send_alone(self, part: _Part) -> None:
        self._sent[part] = None
        self._start(self._send([part]))

    async def _send(self, group: list[_Part], *, again: bool = False) -> None:
        """Send a group. If it fails, its halves are sent, because one transaction may be to blame.

        `again`: a first copy may have arrived.
        """
        deadline = min(part.deadline for part in group)
        request = group[0].request
        if len(group) > 1:
            request = rpc.TxnRequest(success=[rpc.RequestOp(request_txn=part.request) for part in group])
        try:
            reply = await self._connection.write(
                lambda channel: rpc.KVStub(channel).Txn, request, deadline, report=len(group) == 1
            )
        except QuorateError as error:
            again = again or isinstance(error, OutcomeUnknown)
            if len(group) > 1:
                middle = len(group) // 2
                await asyncio.gather(
                    self._send(group[:middle], again=again), self._send(group[middle:], again=again)
                )
            elif again:
                text = f"it may have happened; at last, there was this error: {cause_of(error)}"
                _fail(group[0], OutcomeUnknown(text))
            else:
                _fail(group[0], error)
            return
        replies = [one.response_txn for one in reply.responses] if len(group) > 1 else [reply]
        for part, one in zip(group, replies, strict=True):
            if not part.done.done():
                part.done.set_result((one, reply.header.revision))


def _fail(part: _Part, error: Exception) -> None:
    if not part.done.done():
        part.done.set_exception(error)
