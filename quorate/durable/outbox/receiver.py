"""The marks of one running `Durable`, by which it handles each message of an outbox once. The shell of `receiver_machine.py`.

It keeps about `MARKS_LIMIT` marks. Beyond those, it has one only while the sender may repeat its message, or cannot be asked.
The same holds for the mark of a refusal, because that has the user's data.
"""

from asyncio import Task
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import islice

from quorate.core import CallRejected, Exit, NotCallable, QuorateError, Timer
from quorate.core.servers.repeats import STORED
from quorate.durable.stores.losses import NO_PART
from quorate.durable.stores.owned import CLAIM_ID_BYTES
from quorate.durable.stores.remains import LEFT, WANTED
from quorate.durable.transactions.callers import undo_for
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.messages import Method
from quorate.durable.transactions.transaction_machine import Transaction
from quorate.durable.transactions.way import running_way
from quorate.registry.records.addresses import Address, is_entity
from quorate.registry.routing.messages import encode_failure
from quorate.registry.routing.outbox_calls import (
    BEGUN,
    BY_CALL,
    DONE,
    STILL_RUNNING,
    TICKET,
    TOUCH,
    Answer,
    Attempt,
)

from .delivery import Delivery
from .post import Post, can_save, touch
from .receiver_machine import ReceiverMachine, Verdict
from .rows import MARKS, Mark, decode_mark, encode, is_of_deleted, mark_part
from .sender import Sender

MARKS_LIMIT = 256
ASKED_AT_ONCE = 32
REFUSAL_S = 1.0  # after which the sender is asked whether it still needs a refusal
MIDWAY = (
    "lets {} commit before its message is complete. After a crash or an error there, the message is PartlyDone, and later ones wait "
    "for an operator. Save all its changes together, in `async with quorate.transaction(last=True):`. "
    "If the method can run again after that commit, mark it @quorate.idempotent [advice]"
)
KEEPS = (
    "saves changes of {}, although it refuses its message, so the sender may compensate for what has happened. Refuse without "
    "a change: raise the error, which undoes the message [advice]"
)


class MarkedDelivery(Delivery):
    """A message for a `Durable`, whose mark goes with the method's last commit."""

    # `begun` is about earlier attempts, and these are about this one.
    retires = _commits = _overtaken = False
    _first_key = ""

    def __init__(
        self,
        receiver: "Receiver",
        sender: Sender,
        method: Method,
        attempt: Attempt,
        failures: int,
        *,
        dormant: bool,
    ) -> None:
        self._receiver = receiver
        self._journal = journal = receiver._journal
        super().__init__(journal.codec, method, attempt, failures)
        self._net: dict[bytes, tuple[bytes | None, bytes | None]] = {}  # each part, as found and as left
        self.dormant = self.must_wait = dormant
        if attempt.entity == journal.key and attempt.shard == journal.owned.name:
            # An object sends itself its effects outside, so these do not run ahead of a commit.
            self.is_own = True
            self.of_deleted = sender.has_deleted and is_of_deleted(journal.parts.get, self.key())
            self.must_wait |= journal.runs_ahead or journal.machine.failure is not None
            self.watch = partial(sender.own_method_raised, self.key())
            if (row := sender.rows.get(attempt.number)) and row.stream == attempt.stream:
                self._first_key = row.first_key

    def key(self) -> str:
        return self._first_key or super().key()

    def fail(self, error: Exception) -> None:
        super().fail(error)
        undo_for(self._journal, self._journal.writer() if running_way() is self else None, error)

    async def admit(self) -> Answer | None:
        if (answer := self._receiver.judge(self) or await super().admit()) is None:
            self._receiver.running[self.attempt.stream] = self
        return answer

    def close(self) -> None:
        del self._receiver.running[self.attempt.stream]

    def commits_midway(self, saved: Transaction) -> None:
        """If that changes nothing, the message can still be repeated."""
        if (journal := self._journal).machine.unsaved[saved].before:
            self._commits = True
            self._add_up(saved)
            self._receiver.keep(journal.change_apart, self.attempt, (BEGUN, b""))
            if not (journal.retired or hasattr(self.method, "_quorate_idempotent")):
                self._warn_once(MIDWAY)

    def _add_up(self, one: Transaction | None) -> None:
        if one is not None and (work := self._journal.machine.unsaved.get(one)) is not None:
            for part, before in work.before.items():
                found, left = self._net.get(part, (before, before))
                self._overtaken |= left != before  # so the sum of its own changes is unknown
                self._net[part] = found, work.after[part]

    def _leaves_changes(self) -> bool:
        self._add_up(self._journal.current())
        return self._overtaken or any(
            found != left and not (found is None and self._journal.view.is_default(part, left))
            for part, (found, left) in self._net.items()
        )

    def _warn_once(self, text: str) -> None:
        if (self.method, text) not in (warned := self._receiver._post.warned):
            warned.add((self.method, text))
            self._warn(text)

    def _warn(self, text: str, *, loss: bool = False) -> None:
        self._journal.host.warn(text.format(self.method.__name__), loss=loss)

    def complete(self) -> None:
        self._completion, self.completed = self._answer(self._error), True
        self._error = None

    def _answer(self, refusal: Exception | None) -> Answer:
        journal, answer = self._journal, (DONE, b"")
        if refusal is not None:  # the sender must not compensate for a message that has had an effect
            kind, retired = type(refusal).__name__, self.retires and journal.retired is not None
            leaves = self.begun or self._leaves_changes()
            if self.completed or retired:
                cause = "last block" if self.completed else "retirement"
                journal.host.warn(
                    f"drops a {kind} of {self.method.__name__}, whose {cause} has completed its message [advice]"
                )
            elif self.begun or (leaves and self._commits):
                answer = BEGUN, kind.encode()
            else:
                answer = encode_failure(self.codec, refusal)
                if leaves:
                    self._warn(KEEPS, loss=True)
        return (
            self._completion if self.completed else self._receiver.keep(journal.change, self.attempt, answer)
        )


class Receiver:
    """`confirm` is as in `Post`. `emptied` is called after the last mark."""

    def __init__(
        self,
        journal: Journal,
        post: Post,
        confirm: Callable[[Address, bytes, int], Awaitable[bool]],
        emptied: Callable[[], object],
    ) -> None:
        self._journal = journal
        self._post = post
        self._confirm = confirm
        self._emptied = emptied
        self._machine = ReceiverMachine(post.token(12))
        self._limit = MARKS_LIMIT
        self.running: dict[bytes, MarkedDelivery] = {}  # by stream
        # By stream. The least recently used is first, with the number of times that its sender was asked in vain.
        self._unasked = OrderedDict.fromkeys(journal.parts.rows(MARKS), 0)
        self._asking: dict[bytes, Task[None]] = {}
        self._confirmed: set[bytes] = set()  # streams without an attempt since their sender was last asked
        self._resting: dict[bytes, Timer] = {}
        self._timer: Timer | None = None
        if self._unasked:
            self._review_later()

    def close(self) -> None:
        self._unasked.clear()
        if self._timer is not None:
            self._timer.cancel()
        while self._asking:
            self._asking.popitem()[1].cancel()
        while self._resting:
            self._resting.popitem()[1].cancel()

    def judge(self, delivery: MarkedDelivery) -> Answer | None:
        """The answer to an attempt, or None if its method has to run."""
        journal, attempt, stream = self._journal, delivery.attempt, delivery.attempt.stream
        if stream in self.running:  # the method is `@reentrant`
            raise CallRejected(NotCallable(STILL_RUNNING))
        self._confirmed.discard(stream)
        claim = journal.token.claim_id
        if attempt.ticket == TOUCH:
            if journal.retired is not None:
                raise CallRejected(NotCallable("the receiver is retiring"))
            journal.change_apart(NO_PART, None)
            return TICKET, claim + self._machine.ticket
        mark = self._mark(stream)
        its_claim, ticket = attempt.ticket[:CLAIM_ID_BYTES], attempt.ticket[CLAIM_ID_BYTES:]
        verdict = self._machine.judge(stream, attempt.number, ticket, None if mark is None else mark.number)
        if verdict is Verdict.NEEDS_TICKET or (verdict is Verdict.RUN and its_claim != claim):
            return TICKET, claim + self._machine.ticket
        if verdict is Verdict.EARLIER:
            return self._repeat((DONE, b""))
        if verdict is Verdict.LAST:
            assert mark is not None
            if mark.kind != BEGUN:
                return self._repeat((mark.kind, mark.body))
            error = b"" if mark.body == BY_CALL else mark.body
            is_idempotent = hasattr(delivery.method, "_quorate_idempotent") and not error
            if not (attempt.again or is_idempotent):
                return BEGUN, error
            delivery.begun = True
        if delivery.dormant:
            if not is_entity((journal.owned.name, journal.key)):
                raise CallRejected(NotCallable("the singleton has retired"))
            journal.change_apart(LEFT, WANTED)
            raise Exit(reply=(TICKET, b""))  # the next attempt starts a new life
        return None

    async def touch(self) -> Answer | None:
        """Answer a `TOUCH` outside of the object's process. None if it can no longer save."""
        ticket = self._journal.token.claim_id + self._machine.ticket
        return (TICKET, ticket) if await touch(self._journal) else None

    def _repeat(self, answer: Answer) -> Answer:
        if self._journal.listener is not None:
            self._journal.listener.recognises_repeat()
        return answer

    def marks_of(self, retiring: Collection[Transaction]) -> dict[bytes, bytes]:
        """A message that retires its receiver has had its effect by that, even if its method has not returned."""
        for one in self.running.values():
            one.retires = one.message in retiring
        attempts = [one.attempt for one in self.running.values() if one.retires]
        return {mark_part(attempt.stream): _encoded(attempt, (DONE, b"")) for attempt in attempts}

    def _mark(self, stream: bytes) -> Mark | None:
        data = self._journal.parts.rows(MARKS).get(stream)
        return None if data is None else decode_mark(data)

    def keep(self, change: Callable[[bytes, bytes], object], attempt: Attempt, answer: Answer) -> Answer:
        change(mark_part(stream := attempt.stream), _encoded(attempt, answer))
        if answer[1]:
            self._review_later()
        if stream not in self._asking and stream not in self._resting:
            self._unasked[stream] = 0
            self._unasked.move_to_end(stream)
            self._ask_some()
        return answer

    # Forgetting

    def forget_all(self) -> None:
        """From now on, keep no mark for longer than its sender needs it."""
        self._limit = 0
        self._ask_some()

    def _review_later(self) -> None:
        self._timer = self._timer or self._journal.clock.call_later(REFUSAL_S, self._ask_about_refusals)

    def _ask_about_refusals(self) -> None:
        self._timer = None
        for stream in list(islice(self._unasked, MARKS_LIMIT)):
            if (mark := self._mark(stream)) is not None and mark.kind not in (DONE, BEGUN):
                if len(self._asking) >= ASKED_AT_ONCE:
                    self._review_later()
                    return
                self._asking[stream] = self._post.task(self._ask(stream, self._unasked.pop(stream)))

    def _ask_some(self) -> None:
        while len(self._unasked) > self._limit and len(self._asking) < ASKED_AT_ONCE:
            stream, failures = self._unasked.popitem(last=False)
            self._asking[stream] = self._post.task(self._ask(stream, failures))

    async def _ask(self, stream: bytes, failures: int) -> None:
        journal = self._journal
        with suppress(QuorateError):
            asked = self._mark(stream)
            if asked is not None and await self._is_needless(stream, asked):
                mark = self._mark(stream) if can_save(journal) else None
                if mark is not None and self._machine.forget(stream, asked.number, mark.number):
                    journal.change_apart(mark_part(stream), None)
                    if mark.body:
                        journal.save_later()
        del self._asking[stream]
        self._confirmed.discard(stream)
        if stream in journal.parts.rows(MARKS):
            failures += 1
            self._resting[stream] = journal.clock.call_later(
                STORED.delay_s(failures), self._rested, stream, failures
            )
        elif not journal.parts.rows(MARKS):
            self._emptied()
        self._ask_some()

    async def _is_needless(self, stream: bytes, mark: Mark) -> bool:
        """An attempt between the two questions may mean that the first answer was lost, and the second is about a later write."""
        journal, ask = self._journal, partial(self._confirm, (mark.shard, mark.entity), stream, mark.number)
        if not journal.owned.needs_anchors:
            return await ask()
        self._confirmed.add(stream)
        return await ask() and await touch(journal) and await ask() and stream in self._confirmed

    def _rested(self, stream: bytes, failures: int) -> None:
        del self._resting[stream]
        self._unasked[stream] = failures
        self._review_later()
        self._ask_some()


def _encoded(attempt: Attempt, answer: Answer) -> bytes:
    return encode(Mark(attempt.number, *answer, attempt.shard, attempt.entity))
