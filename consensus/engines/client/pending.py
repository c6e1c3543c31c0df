"""Requests to the leader that are not completed yet.

A write needs no response, because it is done when the local replica applies it. It is sent again if its copy may be
lost: the leader changed, the connection to it broke, or it refused. Every copy is one more log entry, so a slow leader
alone is no reason. Shortly before its deadline, a write is sent again in any case. It is applied once, however often it
was sent. Reads and keepalives ask the leader for an index. Nothing here sends by itself: the store passes in an `Ask`.

An error says "nothing happened" only if no copy of the write can still be applied. Every caller gets a result or an
error.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass

from quorate.consensus.errors import NoQuorum, OutcomeUnknown, Overloaded, SessionLost, StoreError
from quorate.consensus.state.machine import Outcome, Status, error_of
from quorate.core import TooLarge
from quorate.core.goals import reachable

from .applier import Applied
from .protocol import Barrier, Confirmed, LeaderRequest, Propose, RefusalReason, Refused

NEVER = float("-inf")
LAST_PART = 0.25  # of a write's time: then it is sent again, even if nothing suggests that its copy is lost

Ask = Callable[[LeaderRequest], str | None]
"""Send a request to the leader. Returns the leader's name, or None if it is not known or not connected.

Responses arrive later, never before it returns. It does not raise.
"""

NoAnswer = Callable[[int], StoreError]


def no_answer(copies: int) -> NoQuorum | OutcomeUnknown:
    """The error for an operation whose deadline passed after this many copies were sent."""
    if copies:
        return OutcomeUnknown("no majority replied in time; the write may have happened, or may still happen")
    return NoQuorum("no majority of the voters replies; nothing happened, retry later")


class ClientGone(SessionLost):
    """The session of the request has ended, and no copy was applied. It can be repeated under another session."""


@dataclass(slots=True, eq=False)
class Write:
    """A command that was sent. `copies` were sent and not refused; any of them may be in the log of some replica."""

    command: bytes
    deadline: float
    done: asyncio.Future[Outcome]
    id: int
    copies: int = 0
    first_sent_at: float = NEVER
    asked: str | None = None
    again_at: float = 0.0  # when it is sent again even without another reason
    skipped: bool = False  # entries were skipped since it was sent, so it may have been applied unnoticed


class PendingWrites:
    """Commands that this node wants to add to the log. `withdraw(id)` recalls a copy that has not left this node yet."""

    def __init__(
        self,
        ask: Ask,
        next_id: Callable[[], int],
        withdraw: Callable[[int], None],
        retry_s: float,
        no_answer: NoAnswer = no_answer,
    ) -> None:
        self._ask = ask
        self._withdraw = withdraw
        self._no_answer = no_answer
        self._next_id = next_id
        self._retry_s = retry_s
        self._by_command: dict[bytes, Write] = {}
        self._by_id: dict[int, Write] = {}

    def __len__(self) -> int:
        """How many writes are pending."""
        return len(self._by_id)

    def __contains__(self, command: bytes) -> bool:
        """Whether this command is pending."""
        return command in self._by_command

    def add(self, command: bytes, deadline: float, now: float) -> Write:
        """Send `command`, repeatedly if necessary, until it is applied or late. Commands must be unique.

        The write is `done` with its outcome if it was applied, and otherwise with an error: one of those of `Store.txn`,
        or `ClientGone`. A caller that stops waiting must `drop` it.
        """
        assert command not in self._by_command, "the command is already pending"
        write = Write(command, deadline, asyncio.get_running_loop().create_future(), self._next_id())
        self._by_command[command] = self._by_id[write.id] = write
        self._send(write, now)
        return write

    def drop(self, write: Write) -> None:
        """Stop sending it. Copies that were sent may still be applied."""
        if self._by_id.pop(write.id, None) is not None:
            del self._by_command[write.command]
            self._withdraw(write.id)

    def applied(self, entries: Sequence[Applied]) -> None:
        """The local replica applied these entries, whichever nodes sent them."""
        pending = self._by_command
        if not pending:
            return
        for entry in entries:
            write = pending.get(entry.command)
            if write is None:
                continue
            outcome = entry.outcome
            if write.copies > 1 and outcome.status is Status.OVERLOADED:
                write.copies -= 1  # this copy did nothing, another one may succeed
            elif outcome.status is not Status.DONE and (error := self._error(write, outcome)) is not None:
                self._fail(write, error)
            else:
                del pending[write.command], self._by_id[write.id]
                if write.copies > 1:
                    self._withdraw(write.id)
                if not write.done.done():
                    write.done.set_result(outcome)

    def refused(self, peer: str, refusal: Refused) -> None:
        """The store of `peer` refused a copy. It is sent again at the next tick, or when the leader changes.

        (Not immediately: two stores that take each other for the leader would never stop sending.)
        """
        write = self._by_id.get(refusal.id)
        if write is None:
            return
        write.copies -= 1
        if write.asked == peer:
            write.asked = None
        if refusal.why is RefusalReason.OVERLOADED and not write.copies:
            self._fail(write, Overloaded("the leader is overloaded; nothing happened, retry later"))

    def skipped(self, now: float) -> None:
        """The local replica installed a snapshot. The skipped entries may hold any of these writes, so resend all."""
        for write in list(self._by_id.values()):
            reachable("store: a snapshot may have skipped a pending write")
            write.skipped = True
            self._send(write, now)

    def resend(self, now: float) -> None:
        """The leader has changed: send everything that is pending to the new one."""
        for write in list(self._by_id.values()):
            self._send(write, now)

    def peer_down(self, peer: str) -> None:
        """The connection to `peer` broke, so copies sent to it may be lost."""
        for write in self._by_id.values():
            if write.asked == peer:
                write.asked = None

    def tick(self, now: float) -> None:
        """Fail the writes that are late. Resend those that may be lost."""
        for write in list(self._by_id.values()):
            if now >= write.deadline:
                if write.copies:
                    reachable("store: a write ends in doubt")
                self._fail(write, self._no_answer(write.copies))
            elif write.asked is None or now >= write.again_at:
                self._send(write, now)

    def fail_all(self, error: Callable[[int], Exception]) -> None:
        """Fail every write with `error(copies sent)`."""
        for write in list(self._by_id.values()):
            self._fail(write, error(write.copies))

    def _send(self, write: Write, now: float) -> None:
        write.asked = self._ask(Propose(write.id, write.command))
        if write.asked is not None:
            write.again_at = max(now + self._retry_s, write.deadline - LAST_PART * (write.deadline - now))
            if write.first_sent_at == NEVER:
                write.first_sent_at = now
            write.copies += 1

    def _error(self, write: Write, outcome: Outcome) -> StoreError | TooLarge | None:
        """The error for the caller of a write with this outcome; None if it was applied.

        The replica sees every copy in the order of the log. If the session had ended at the first of them, it had ended
        at all of them, unless entries were skipped.
        """
        if outcome.status is Status.CLIENT_GONE and not write.skipped:
            return ClientGone(f"{outcome.detail}; nothing happened")
        return error_of(outcome, sent_once=write.copies <= 1)

    def _fail(self, write: Write, error: Exception) -> None:
        self.drop(write)
        if not write.done.done():
            write.done.set_exception(error)


@dataclass(slots=True, eq=False)
class _Round:
    """One request to the leader for all readers that waited when it was first sent. Any copy may be answered."""

    asked: str
    copies: dict[int, float]  # id -> when it was sent
    again_at: float
    waiting: list["_Reader"]
    sent_at: float = 0.0  # of the copy that was answered
    index: int | None = None


@dataclass(slots=True, eq=False)
class _Reader:
    deadline: float
    done: asyncio.Future[None]


class ReadBarriers:
    """Linearizable reads. Those that arrive while a round is running share the next one (ReadIndex, dissertation 6.4).

    `confirmed(sent_at, index)` is called when a round was confirmed, before its readers continue. `applied_index` is
    what the local state already covers.
    """

    def __init__(
        self,
        ask: Ask,
        next_id: Callable[[], int],
        now: Callable[[], float],
        retry_s: float,
        confirmed: Callable[[float, int], None],
        applied_index: int,
        no_answer: NoAnswer = no_answer,
    ) -> None:
        self._ask = ask
        self._no_answer = no_answer
        self._next_id = next_id
        self._now = now
        self._retry_s = retry_s
        self._confirmed = confirmed
        self._loop = asyncio.get_running_loop()
        self._next: list[_Reader] = []
        self._round: _Round | None = None
        self._applied_index = applied_index
        self._starting = False

    def __len__(self) -> int:
        """How many readers are waiting."""
        return len(self._next) + (len(self._round.waiting) if self._round is not None else 0)

    async def wait(self, deadline: float) -> None:
        """Return when the local state covers everything acknowledged before the call. Raises `NoQuorum`."""
        reader = _Reader(deadline, self._loop.create_future())
        self._next.append(reader)
        if self._round is None and not self._starting:
            self._starting = True
            self._loop.call_soon(self._start, context=Context())
        await reader.done

    def answered(self, answer: Confirmed) -> None:
        """The leader answered a `Barrier`."""
        current = self._round
        if current is not None and answer.id in current.copies and current.index is None:
            current.index, current.sent_at = answer.index, current.copies[answer.id]
            self._maybe_finish()

    def refused(self, refusal: Refused) -> None:
        """A store refused a `Barrier`. It is sent again at the next tick, or when the leader changes."""
        current = self._round
        if current is not None and current.index is None and refusal.id in current.copies:
            del current.copies[refusal.id]
            if not current.copies:
                self._abandon()

    def applied(self, index: int) -> None:
        """The local state covers `index`."""
        self._applied_index = index
        if self._round is not None:
            self._maybe_finish()

    def resend(self) -> None:
        """The leader has changed."""
        if self._round is not None and self._round.index is None:
            self._abandon()
        self._start()

    def peer_down(self, peer: str) -> None:
        """The connection to `peer` broke, so a request sent to it may be lost."""
        if self._round is not None and self._round.index is None and self._round.asked == peer:
            self._abandon()

    def tick(self, now: float) -> None:
        """Fail the readers that are late. Repeat a request that was not answered."""
        if self._next:
            self._next = [reader for reader in self._next if not self._late(reader, now)]
        current = self._round
        if current is not None:
            current.waiting = [reader for reader in current.waiting if not self._late(reader, now)]
            if current.index is None and now >= current.again_at:
                self._ask_again(current)
        self._start()

    def fail_all(self, error: Callable[[], Exception]) -> None:
        """Fail every reader."""
        self._abandon()
        readers, self._next = self._next, []
        for reader in readers:
            if not reader.done.done():
                reader.done.set_exception(error())

    def _start(self) -> None:
        self._starting = False
        if self._round is not None or not self._next:
            return
        number, sent_at = self._next_id(), self._now()
        asked = self._ask(Barrier(number))
        if asked is not None:
            self._round = _Round(asked, {number: sent_at}, sent_at + self._retry_s, self._next)
            self._next = []

    def _ask_again(self, current: _Round) -> None:
        """Send the request again. The response to the first copy may be lost or only late; it counts at any time."""
        number, sent_at = self._next_id(), self._now()
        asked = self._ask(Barrier(number))
        if asked is not None:
            current.asked = asked
            current.copies[number] = sent_at
            current.again_at = sent_at + self._retry_s

    def _abandon(self) -> None:
        """Let the readers of this round wait for the next one."""
        if self._round is not None:
            self._next = self._round.waiting + self._next
            self._round = None

    def _maybe_finish(self) -> None:
        current = self._round
        assert current is not None
        if current.index is None or current.index > self._applied_index:
            return
        self._round = None
        self._confirmed(current.sent_at, current.index)
        for reader in current.waiting:
            if not reader.done.done():
                reader.done.set_result(None)
        self._start()

    def _late(self, reader: _Reader, now: float) -> bool:
        if now < reader.deadline:
            return reader.done.done()
        if not reader.done.done():
            reader.done.set_exception(self._no_answer(0))
        return True
