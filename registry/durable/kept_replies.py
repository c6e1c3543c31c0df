"""The replies that a `Durable` keeps for calls with a key. `routing/once.py` is the caller's side.

A reply is a part of the state, so one write has both the changes of a call and its reply. If changes of the call are saved before it has
returned, a mark goes with them. So a state never has a change of a call without a record of its key.

    \\0once<digest of the key>    when the call began, the kind of its reply or BEGUN, the digest of its arguments; then the reply
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from struct import Struct
from typing import Any

from quorate.core import CallerError, CallRejected, Exit, From, Pid, encode_value, slices
from quorate.core.goals import reachable
from quorate.core.scheduling.call_context import CALL_CONTEXT, current_call_chain
from quorate.core.servers.replies import LATER, as_raised_in_caller, for_the_caller
from quorate.core.values.pid import NO_REPLY
from quorate.registry.routing.messages import encode_failure
from quorate.registry.routing.once import BEGUN, DIGEST_BYTES, FORGOTTEN, FULL, REUSED
from quorate.registry.states.buckets import REPLY
from quorate.registry.transactions.callers import undo_for
from quorate.registry.transactions.journal import Journal
from quorate.registry.transactions.parts import AT_ONCE
from quorate.registry.transactions.transaction_machine import Phase, Transaction

ROW = REPLY[1:]  # in the table without a name
HEAD = Struct(f">dh{DIGEST_BYTES}s")
EXPIRED_AT_ONCE = 2  # more than a call adds
BYTES_A_KEY, LEAST_BYTES = 160, 16 * 1024 * 1024  # what the replies may take together
NEARLY_FULL = 0.8

Answer = tuple[int, bytes]


@dataclass(slots=True, eq=False)
class KeyedCall:
    """A call with a key, while its method runs."""

    message: Transaction
    answer: Answer | None = None  # see `KeyedCaller`


class KeyedCaller(From[Any]):
    """The caller of a call with a key. Its first reply takes the place of the method's result, so it is saved with the changes."""

    __slots__ = ("_call", "_journal")

    def __init__(self, caller: From[Any], call: KeyedCall, journal: Journal) -> None:
        super().__init__(caller._cell, caller._request)
        self._call = call
        self._journal = journal

    @property
    def waiting(self) -> bool:
        return self._call.answer is None and self._call.message.phase is not Phase.OVER

    def reply(self, value: Any) -> None:
        if self.waiting:
            self._answer(encode_value(self._journal.codec, self._journal.view.detached(value)))

    def fail(self, error: Exception) -> None:
        told = as_raised_in_caller(CallerError(error).error)  # raises `TypeError` for any other value
        if self.waiting:
            undo_for(self._journal, self._call.message, error)
            self._answer(encode_failure(self._journal.codec, told))

    def _answer(self, answer: Answer | None) -> None:
        self._call.answer = answer
        if answer is not None and self._journal.typed:
            self._journal.on_undo(partial(self._answer, None))


class KeptReplies:
    """Those of one activation. A key is kept for `for_s` seconds. With `limit` keys, new ones are refused, and none is given up."""

    __slots__ = ("_by_age", "_calling", "_calls", "_for_s", "_journal", "_limit", "_running", "_size_bytes")

    def __init__(self, journal: Journal, for_s: float, limit: int) -> None:
        self._journal = journal
        self._for_s = for_s
        self._limit = limit
        self._calls: dict[Transaction, KeyedCall] = {}
        self._by_age: list[tuple[float, bytes]] = []  # a heap, with one entry for each row
        self._size_bytes = 0
        self._calling: dict[Pid, Transaction] = {}  # see `follow`
        self._running: dict[bytes, asyncio.Future[None] | None] = {}  # with what repetitions wait for

    @staticmethod
    def any_in(journal: Journal) -> bool:
        return any(row.startswith(ROW) for row in journal.parts.rows(b""))

    async def load(self) -> None:
        async for some in slices(self._journal.parts.rows(b"").items(), AT_ONCE):
            for row, data in some:
                if row.startswith(ROW):
                    heappush(self._by_age, (HEAD.unpack_from(data)[0], row))
                    self._size_bytes += len(data)

    @contextmanager
    def follow(self, message: Transaction, sign: Pid) -> Iterator[None]:
        """While a `@reentrant` call runs, it may change the state by calling its own object. Its calls carry `sign` in their chain."""
        handling = CALL_CONTEXT.get()
        assert handling is not None
        handling.chain, self._calling[sign] = (sign, *handling.chain), message
        try:
            yield
        finally:
            del self._calling[sign]

    def follows(self) -> bool:
        """Whether `served` needs the chain of the call."""
        return bool(self._calling)

    def is_busy(self) -> bool:
        """Whether a call with a key is in progress, for which `answer` might wait."""
        return bool(self._running)

    def served(self) -> tuple[Transaction, ...]:
        """The calls with a key that wait for the running code. Its changes count as theirs too."""
        return (
            tuple(self._calling[pid] for pid in current_call_chain() if pid in self._calling)
            if self._calling
            else ()
        )

    def call_of(self, message: Transaction | None) -> KeyedCall | None:
        """The call with a key that a transaction handles, or serves."""
        messages = () if message is None else (message, *message.serves)
        return next((self._calls[one] for one in messages if one in self._calls), None)

    def is_answering(self) -> bool:
        """Whether the running code belongs to a call with a key, or such a call waits for it."""
        return self.call_of(self._journal.current()) is not None or bool(self.served())

    async def answer(
        self,
        token: bytes,
        first: float | None,
        method: object,
        message: Transaction,
        run: Callable[[], Awaitable[object]],
        former_digests: Callable[[], Iterator[bytes]],
    ) -> Answer:
        """Return the kept reply, or a refusal, or else `run` the method. The reply counts when the state is saved."""
        row, arguments, journal = ROW + token[:DIGEST_BYTES], token[DIGEST_BYTES:], self._journal
        while row in self._running:  # the method is `@reentrant`
            ended = self._running[row] = self._running[row] or asyncio.get_running_loop().create_future()
            await asyncio.shield(ended)
        now, data = journal.clock.wall(), journal.parts.rows(b"").get(row)
        if data is not None:
            at, kind, known = HEAD.unpack_from(data)
            if first is not None or now < at + self._for_s:
                if known != arguments and known not in former_digests():
                    return (
                        REUSED,
                        b"was refused: an earlier call with that key was carried out, with another method or other arguments. This one has changed nothing",
                    )
                if kind != BEGUN:
                    reachable("keys: a repeated call gets the kept reply")
                    if journal.listener is not None:
                        journal.listener.recognises_repeat()
                    return kind, data[HEAD.size :]
                reachable("keys: a repeated call finds that it was partly done")
                if not hasattr(method, "_quorate_idempotent"):
                    return BEGUN, (
                        b"has ended without a reply, after a part of its changes was saved, and is not run again. Read the "
                        b"state, then decide; if the method can go on from there, mark it @idempotent"
                    )
        elif first is not None and now >= first + self._for_s:
            return FORGOTTEN, b"was first made more than once_for_s ago, so its outcome is unknown"
        elif (refusal := self._make_room(now)) is not None:
            return FULL, refusal
        keep = partial(self._keep, journal.change, row, now, arguments)
        message.before_write = partial(self._keep, journal.change_apart, row, now, arguments, BEGUN, b"")
        self._calls[message] = call = KeyedCall(message)
        self._running[row] = None
        try:
            result = await run()
            if call.answer is not None:
                return keep(*call.answer)
            if result is LATER:
                raise TypeError(
                    "a call with a key cannot reply later, because its reply is saved with its changes"
                )
            return keep(*encode_value(journal.codec, result))
        except Exit as end:
            if call.answer is not None:
                end.reply = keep(*call.answer)
            elif end.reply is NO_REPLY:
                keep(BEGUN, b"")
            else:
                end.reply = keep(*encode_value(journal.codec, end.reply))
            raise
        except CallRejected:
            raise
        except BaseException as error:
            if (told := for_the_caller(method, error)) is None:
                raise
            return keep(*(call.answer or encode_failure(journal.codec, told)))
        finally:
            message.before_write = None
            del self._calls[message]
            if (waited := self._running.pop(row)) is not None:
                waited.set_result(None)

    def _keep(
        self,
        change: Callable[[bytes, bytes], object],
        row: bytes,
        at: float,
        arguments: bytes,
        kind: int,
        body: bytes,
    ) -> Answer:
        before, data = self._journal.parts.rows(b"").get(row), HEAD.pack(at, kind, arguments) + body
        if before is None:
            heappush(self._by_age, (at, row))
        self._size_bytes += len(data) - len(before or b"")
        change(b"\0" + row, data)
        return kind, body

    def _make_room(self, now: float) -> bytes | None:
        """Delete the oldest keys if they have expired. Returns why there is no room for another, or None."""
        by_age, limit_bytes, deleted = self._by_age, max(LEAST_BYTES, BYTES_A_KEY * self._limit), 0
        while True:
            share = max(len(by_age) / self._limit, self._size_bytes / limit_bytes)
            if (
                not by_age
                or now < by_age[0][0] + self._for_s
                or deleted >= (EXPIRED_AT_ONCE if share < 1 else AT_ONCE)
            ):
                break
            row, deleted = heappop(by_age)[1], deleted + 1
            if (data := self._journal.parts.rows(b"").get(row)) is None:  # its message was undone
                continue
            if now < (at := HEAD.unpack_from(data)[0]) + self._for_s or row in self._running:
                heappush(by_age, (now if row in self._running else at, row))  # it was used again
            else:
                self._size_bytes -= len(data)
                self._journal.change_apart(b"\0" + row, None)
        if share < NEARLY_FULL:
            return None
        kept = (
            f"keeps {len(by_age):,} keys of calls, with {self._size_bytes:,} bytes of replies. Its limits are {self._limit:,} keys "
            f"and {limit_bytes:,} bytes: raise once_limit of its class, or lower once_for_s ({self._for_s:g})"
        )
        self._journal.host.warn(kept)
        return None if share < 1 else f"was refused, and nothing happened. The object {kept}".encode()
