"""The replies that a `Durable` keeps for calls with a key. `routing/once.py` is the caller's side.

A reply is a part of the state, so one write has both the changes of a call and its reply. If changes of the call are saved before it has
returned, a mark goes with them. So a state never has a change of a call without a record of its key.

    \\0once<digest of the key>    when the call began, the kind of its reply or BEGUN, the digest of its arguments; then the reply

The part `EXPIRY` says when the owner next removes expired replies. Their digests stay for as long again: a call that began just before the
expiry may be repeated until then, and must not run twice. Such digests count towards no limit.
The entries of `way_back.py` expire with the replies.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heappop, heappush
from itertools import dropwhile
from math import inf
from struct import Struct
from typing import Any

from quorate.core import CallerError, Exit, From, TooLarge, encode_value, pack, slices, unpack
from quorate.core.goals import reachable
from quorate.core.servers.replies import LATER, as_raised_in_caller
from quorate.core.values.pid import NO_REPLY
from quorate.durable.outbox.post import can_save
from quorate.durable.reminders.reminder import LATEST
from quorate.durable.stores.buckets import REPLY
from quorate.durable.stores.hints import EXPIRY
from quorate.durable.transactions.callers import undo_for
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.messages import Method, Unsaved
from quorate.durable.transactions.parts import AT_ONCE, FORMER, VERSION, Changes
from quorate.durable.transactions.transaction_machine import Phase, Transaction
from quorate.durable.transactions.way import Way
from quorate.registry.errors import ClaimLost
from quorate.registry.records.hint import AHEAD_S, Hint
from quorate.registry.routing.messages import encode_failure
from quorate.registry.routing.once import BEGUN, DIGEST_BYTES, FORGOTTEN, FULL, REUSED

ROW = REPLY[1:]  # in the table without a name
EXPIRES = REPLY, FORMER
HEAD = Struct(f">dh{DIGEST_BYTES}s")
EXPIRED_AT_ONCE = 2  # more than a call adds
BYTES_A_KEY, LEAST_BYTES = 160, 16 * 1024 * 1024  # what the replies may take together
NEARLY_FULL = 0.8
DAY_S = 86_400.0
LATE = 1 / 24  # of `once_for_s`: replies that expire within that time share a write
TOO_LATE = FORGOTTEN, b"was first made more than once_for_s ago, so its outcome is unknown"

Answer = tuple[int, bytes]


@dataclass(eq=False)
class KeyedCall(Way):
    """A call with a key."""

    kept: "KeptReplies"
    method: Method
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    token: bytes
    first: float | None
    former_digests: Callable[[], Iterator[bytes]]
    at: float = 0.0
    answer: Answer | None = None  # see `KeyedCaller`
    repeats = False

    def __post_init__(self) -> None:
        self.row, self.digest = ROW + self.token[:DIGEST_BYTES], self.token[DIGEST_BYTES:]
        self.must_wait, self.watch = self.kept.is_busy(), self.kept.repeatable

    async def admit(self) -> Answer | None:
        return await self.kept.admit(self)

    def close(self) -> None:
        self.kept.release(self)

    def commits_midway(self, saved: Transaction) -> None:
        self.kept.keep(self, (BEGUN, b""), apart=True)

    def complete(self) -> None:
        if self.answer is not None:
            self.kept.keep(self, self.answer)
            self.completed = True

    async def returned(self, result: object) -> Answer:
        if self.answer is None and result is LATER:
            raise TypeError(
                "a call with a key cannot reply later, because its reply is saved with its changes"
            )
        return self.kept.keep(self, self.answer or encode_value(self.kept.codec, result))

    async def refused(self, error: Exception) -> Answer:
        return self.kept.keep(self, self.answer or encode_failure(self.kept.codec, error))

    async def exited(self, end: Exit) -> None:
        if self.answer is None and end.reply is NO_REPLY:
            self.kept.keep(self, (BEGUN, b""))
        else:
            await super().exited(end)


class KeyedCaller(From[Any]):
    """The caller of a call with a key. Its first reply takes the place of the method's result, so it is saved with the changes."""

    __slots__ = ("_call", "_journal")

    def __init__(self, caller: From[Any], call: KeyedCall, journal: Journal) -> None:
        super().__init__(caller._cell, caller._request)
        self._call = call
        self._journal = journal

    @property
    def waiting(self) -> bool:
        message = self._call.message
        return self._call.answer is None and message is not None and message.phase is not Phase.OVER

    def reply(self, value: Any) -> None:
        if self.waiting:
            self._answer(encode_value(self._journal.codec, self._journal.view.detached(value)))

    def fail(self, error: Exception) -> None:
        told = as_raised_in_caller(CallerError(error).error)  # raises `TypeError` for any other value
        if self.waiting:
            undo_for(self._journal, self._call.message, error)
            self._answer(encode_failure(self._journal.codec, told))

    def _answer(self, answer: Answer | None) -> None:
        if not self._call.completed:  # no undo takes back what a last block has saved
            self._call.answer = answer
        if answer is not None:
            self._journal.on_undo(partial(self._answer, None))


class KeptReplies:
    """Those of one activation. A key is kept for `for_s` seconds. With `limit` keys, new ones are refused, and none is given up."""

    __slots__ = (
        "_by_age",
        "_calls",
        "_expiry",
        "_for_s",
        "_journal",
        "_latest",
        "_limit",
        "_running",
        "_size_bytes",
        "codec",
    )

    def __init__(self, journal: Journal, for_s: float, limit: int, *, hinted: bool) -> None:
        self._journal = journal
        self.codec = journal.codec
        self._for_s = for_s
        self._limit = limit
        self._latest = LATEST if hinted else 0.0  # no later time gets a hint
        self._expiry = inf  # the time in the part `EXPIRY`
        self._calls: dict[Transaction, KeyedCall] = {}
        # A heap, with one entry for each row that is more than a digest.
        self._by_age: list[tuple[float, bytes]] = []
        self._size_bytes = 0
        self._running: dict[bytes, asyncio.Future[None] | None] = {}  # with what repetitions wait for

    async def load(self) -> None:
        if (hint := self._journal.parts.get(EXPIRY)) is not None:
            self._expiry = Hint.decode(hint).at
        async for some in slices(dict(self._journal.parts.rows(b"")).items(), AT_ONCE):
            for row, data in some:
                if row.startswith(ROW) and _counts(data):
                    heappush(self._by_age, (HEAD.unpack_from(data)[0], row))
                    self._size_bytes += len(data)
                if self._journal.token.parts is None:  # a visitor must not write
                    self.watch(b"\0" + row, data)

    def watch(self, part: bytes, data: bytes) -> None:
        """Make `EXPIRY` early enough for this part."""
        if part.startswith(EXPIRES):
            at = _aged(part, data, 0.0, self._for_s)[1]
            if at < self._expiry or self._journal.parts.get(EXPIRY) is None:
                self._expire_at(at)

    def _expire_at(self, at: float) -> None:
        self._expiry = at
        self._journal.change_apart(EXPIRY, None if at >= self._latest else Hint(at).encode())

    async def expire(self) -> None:
        """Remove what has expired, beside the object's messages. Raises as `Journal.written`."""
        journal, following = self._journal, inf
        now, self._expiry = journal.clock.wall(), inf
        while can_save(journal) and sum(self._forget_oldest(now) for _ in range(AT_ONCE)):
            await journal.save_apart({})
        async for some in slices(list(journal.parts.rows(b"")), AT_ONCE):
            rows, changes = journal.parts.rows(b""), Changes()
            for row in some:
                if (part := b"\0" + row).startswith(EXPIRES) and (data := rows.get(row)):
                    left, at = _aged(part, data, now, self._for_s, in_use=row in self._running)
                    following = min(following, at)
                    if left != data:
                        changes[part] = left
                        self._size_bytes -= len(data) if part != FORMER and _counts(data) else 0
            if changes and can_save(journal):
                await journal.save_apart(changes)
            if not can_save(journal):
                return
        if can_save(journal):
            self._expire_at(min(following, self._expiry))
            await journal.save_apart({})

    def is_busy(self) -> bool:
        """Whether a call with a key is in progress, for which `admit` might wait."""
        return bool(self._running)

    def call_of(self, message: Transaction | None) -> KeyedCall | None:
        """The call with a key that a transaction handles, or serves."""
        messages = () if message is None else (message, *message.serves)
        return next((self._calls[one] for one in messages if one in self._calls), None)

    def is_answering(self) -> bool:
        """Whether the running code belongs to a call with a key, or such a call waits for it."""
        return any(map(self.call_of, (self._journal.current(), *self._journal.served())))

    async def admit(self, call: KeyedCall) -> Answer | None:
        """Return the kept reply, or a refusal. Otherwise the call is in progress until `release`."""
        row, first, journal = call.row, call.first, self._journal
        while row in self._running:  # the method is `@reentrant`
            ended = self._running[row] = self._running[row] or asyncio.get_running_loop().create_future()
            await asyncio.shield(ended)
        now, data = journal.clock.wall(), journal.parts.rows(b"").get(row)
        if data is not None:
            at, kind, known = HEAD.unpack_from(data)
            if first is not None or now < at + self._for_s:
                if known != call.digest and known not in call.former_digests():
                    return (
                        REUSED,
                        b"was refused: an earlier call with that key was carried out, with another method or other arguments. This one has changed nothing",
                    )
                if kind == FORGOTTEN:
                    return TOO_LATE
                if kind != BEGUN:
                    reachable("keys: a repeated call gets the kept reply")
                    if journal.listener is not None:
                        journal.listener.recognises_repeat()
                    return kind, data[HEAD.size :]
                reachable("keys: a repeated call finds that it was partly done")
                if not hasattr(call.method, "_quorate_idempotent"):
                    return BEGUN, (
                        b"has ended without a reply, after a part of its changes was saved, and is not run again. Read the "
                        b"state, then decide; if the method can go on from there, mark it @idempotent"
                    )
        elif first is not None and now >= first + self._for_s:
            return TOO_LATE
        if not (data and _counts(data)) and (refusal := self._make_room(now)) is not None:
            return FULL, refusal
        assert call.message is not None
        call.at, self._calls[call.message], self._running[row] = now, call, None
        return None

    def release(self, call: KeyedCall) -> None:
        assert call.message is not None
        del self._calls[call.message]
        if (waited := self._running.pop(call.row)) is not None:
            waited.set_result(None)

    def keep(self, call: KeyedCall, answer: Answer, *, apart: bool = False) -> Answer:
        journal, data = self._journal, HEAD.pack(call.at, answer[0], call.digest) + answer[1]
        rows = journal.parts.rows(b"")
        if (before := rows.get(call.row)) and _counts(before):
            self._size_bytes -= len(before)
        else:
            heappush(self._by_age, (call.at, call.row))
        self._size_bytes += len(data)
        if (expiry := call.at + self._for_s + self._for_s * LATE) < self._expiry or EXPIRY[1:] not in rows:
            self._expire_at(expiry)
        (journal.change_apart if apart else journal.change)(b"\0" + call.row, data)
        return answer

    def repeatable(self, error: BaseException | None) -> BaseException | None:
        """Turn a failed save into `Unsaved`, after which the caller repeats its call."""
        lost = isinstance(error, ClaimLost) and error is not self._journal.retired
        if (
            error is None
            or isinstance(error, TooLarge)
            or not (lost or error is self._journal.machine.failure)
        ):
            return error
        unsaved = Unsaved(error)
        unsaved.__cause__ = error
        return unsaved

    def _forget_oldest(self, now: float) -> bool:
        """Reduce the oldest reply to its digest. Returns False if none has expired."""
        if not self._by_age or now < self._by_age[0][0] + self._for_s:
            return False
        part = b"\0" + (row := heappop(self._by_age)[1])
        if (data := self._journal.parts.get(part)) and _counts(data):  # or its message was undone
            if now < (at := HEAD.unpack_from(data)[0]) + self._for_s or row in self._running:
                heappush(self._by_age, (now if row in self._running else at, row))  # it was used again
            else:
                self._size_bytes -= len(data)
                self._journal.change_apart(
                    part, _aged(part, data, now, self._for_s)[0] if self._latest else None
                )
        return True

    def _make_room(self, now: float) -> bytes | None:
        """Forget the oldest keys if they have expired. Returns why there is no room for another, or None."""
        by_age, limit_bytes, deleted = self._by_age, max(LEAST_BYTES, BYTES_A_KEY * self._limit), 0
        while True:
            share = max(len(by_age) / self._limit, self._size_bytes / limit_bytes)
            if deleted >= (EXPIRED_AT_ONCE if share < 1 else AT_ONCE) or not self._forget_oldest(now):
                break
            deleted += 1
        if share < NEARLY_FULL:
            return None
        kept = (
            f"keeps {len(by_age):,} keys of calls, with {self._size_bytes:,} bytes of replies. Its limits are {self._limit:,} keys "
            f"and {limit_bytes:,} bytes: raise once_limit of its class, or lower once_for_s ({self._for_s:g})"
        )
        self._journal.host.warn(kept)
        return None if share < 1 else f"was refused, and nothing happened. The object {kept}".encode()


def _counts(data: bytes) -> bool:
    return bool(HEAD.unpack_from(data)[1] != FORGOTTEN)


def _aged(
    part: bytes, data: bytes, now: float, for_s: float, *, in_use: bool = False
) -> tuple[bytes | None, float]:
    """What is left of a part now, and when to look at it again."""
    if part == FORMER:
        steps = list(dropwhile(lambda step: now >= step[0] + for_s, unpack(data)))
        return (pack(steps), steps[0][0] + for_s + for_s * LATE) if steps else (None, inf)
    at, kind, digest = HEAD.unpack_from(data)
    if in_use or (kind != FORGOTTEN and now < at + for_s):
        return data, max(at + for_s, now) + for_s * LATE
    if now >= (end := at + 2 * for_s + AHEAD_S):
        return None, inf
    return HEAD.pack(at, FORGOTTEN, digest), end + for_s * LATE


async def expire_stored(now: float, for_s: float, parts: Mapping[bytes, bytes]) -> AsyncIterator[Changes]:
    """The writes that do the same as `KeptReplies.expire` for an object that does not run."""
    following, has_more = inf, False
    async for some in slices(parts, AT_ONCE):
        aged = {part: _aged(part, parts[part], now, for_s) for part in some if part.startswith(EXPIRES)}
        following = min([following, *(at for _, at in aged.values())])
        has_more = has_more or not {*some} <= {*aged, EXPIRY, VERSION}
        if changes := {part: left for part, (left, _) in aged.items() if left != parts[part]}:
            yield changes
    if following < inf:
        yield {EXPIRY: Hint(min(following, LATEST)).encode()}
    else:
        yield {EXPIRY: None} if has_more else {EXPIRY: None, VERSION: None}
