"""The outbox of one running object. The shell of `sender_machine.py`.

Attempts run in tasks of the node, so they take no turn of the object, and no stop waits for them.
An entity whose outbox is stalled may stop as idle. A repeated attempt goes on then, so that a slow method can finish.
"""

from asyncio import CancelledError, Future, Task, current_task, shield
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from math import inf
from typing import Any
from weakref import ref

from quorate.core import CallRejected, NotCallable, QuorateError, RemoteError, Timer, slices
from quorate.core.runtime.window import Window
from quorate.core.servers.repeats import STORED
from quorate.core.values.text import exception_parts
from quorate.durable.reminders.agenda import Agenda
from quorate.durable.stores.losses import NO_PART
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.way import running_way
from quorate.registry.errors import OutboxFull, PartlyDone, Retry
from quorate.registry.objects.deliveries import count_as_crash
from quorate.registry.records.addresses import Address, describe
from quorate.registry.records.hint import IMMEDIATELY
from quorate.registry.routing.messages import decode_answer
from quorate.registry.routing.outbox_calls import (
    DONE,
    MAX_TIMEOUT_S,
    REFUSED,
    STILL_RUNNING,
    TICKET,
    UNMARKED,
    Answer,
)

from .attempts import Anchor, deliver, outcome_of
from .post import SHOWN_BYTES, Post, Stalled, can_save
from .rows import ROWS, Row, decode_row, encode, row_part
from .sender_machine import LANE_BYTES, SenderMachine, Stage

LIMIT, LIMIT_BYTES = 10_000, 16 * 1024 * 1024
PLACES = 32  # attempts under way, so that thousands of receivers do not make the turns of the loop long
OVERTAKEN, OVERTAKE_S = 10, 0.005  # so stuck receivers delay waiting messages by half a millisecond each
QUIET_FAILURES = 2  # are not logged, because each failover causes some
LEASE_WAIT_S = 1.0
ERROR_CHARS = 500
AT_ONCE = 200


class Sender:
    """`rows` has its messages by number, oldest first. If it `has_hook`, refusals go to the object. `emptied` is called after the last row."""

    def __init__(
        self, journal: Journal, post: Post, agenda: Agenda, emptied: Callable[[], object], *, has_hook: bool
    ) -> None:
        self.rows: dict[int, Row] = {}
        self.failed: set[int] = set()
        self._journal = journal
        self._post = post
        self._agenda = agenda
        self._emptied = emptied
        self._has_hook = has_hook
        self._address = journal.owned.name, journal.key
        self._machine = SenderMachine()
        self._window: Window[int] = Window(PLACES)
        self._overtaking: Timer | None = None
        self._start = post.token(12)
        self._last = self._size_bytes = 0
        self._pending: dict[int, Task[None] | Timer] = {}  # an attempt, or the wait for the next
        self._resting: dict[int, float] = {}  # until which monotonic time
        self._calls: dict[str, Future[Answer | Exception]] = {}  # of repeated attempts, by key
        self._forced: set[int] = set()  # see `Attempt.again`
        self._anchors: dict[int, Anchor] = {}
        self._closed = self.has_deleted = False  # whether it has loaded messages of a deleted entity
        agenda.watch(lambda: IMMEDIATELY if journal.parts.rows(ROWS) else None)

    async def load(self) -> None:
        """Go on with the stored messages. Raises `DecodeError`."""
        earlier = self._post.failing.get(self._address)
        async for some in slices(sorted(self._journal.parts.rows(ROWS).items()), AT_ONCE):
            for _, data in some:
                row = decode_row(data)
                self.has_deleted |= row.sender_deleted
                self._machine.join(row.stream, _lane_to(row.to))
                self._enter(self._resumed(row, earlier) if isinstance(earlier, Stalled) else row)
        self._post.backlog.add(self._saved, self.rows)

    def _resumed(self, row: Row, stalled: Stalled) -> Row:
        """The store has only some of the failures."""
        known = stalled.rows.get(row.number)
        if known is None or known.stream != row.stream or known.refused or row.refused:
            return row
        anchor = stalled.anchors.get(row.number)
        if isinstance(anchor, Anchor) and anchor.suits(self._journal):
            self._anchors[row.number] = anchor
        if row.key in stalled.calls and anchor is self._anchors.get(row.number):
            self._calls[row.key] = stalled.calls.pop(row.key)
        return known._replace(arguments=row.arguments, sender_deleted=row.sender_deleted)

    @property
    def is_stalled(self) -> bool:
        """Whether it has messages, and each is refused, has failed, or waits behind one that has."""
        if self._anchors and self._journal.machine.writes:  # an attempt is about to follow this touch
            return False
        waiting = len(self._resting) + sum(not call.done() for call in self._calls.values())
        return bool(self.failed) and not self._forced and waiting == self._machine.lanes

    def suspend(self) -> Stalled:
        """Close a stalled outbox, and keep it listed."""
        failed = (self.rows[number] for number in self.failed)
        rows = {
            row.number: row if len(row.arguments) <= SHOWN_BYTES else row._replace(arguments=b"")
            for row in failed
        }
        calls, self._calls = self._calls, {}
        anchors = {number: self._anchors[number] for number in rows if number in self._anchors}
        until = min(self._resting.values(), default=inf)
        stalled = Stalled(self._address, rows, set(rows), calls, anchors, until)
        self.close()
        self._post.failing[self._address] = stalled
        return stalled

    def close(self) -> None:
        self._closed = True
        if self._overtaking is not None:
            self._overtaking.cancel()
            self._overtaking = None
        self._post.backlog.add(self._cancel, self._pending)
        if self._calls:
            self._post.backlog.add(lambda call: call.cancel(), list(self._calls.values()))
        self._unlist()

    def own_method_raised(self, key: str, error: BaseException | None) -> BaseException | None:
        """If one of its own messages crashes the object, nothing can be saved. So the node tells the next start of that failure."""
        if isinstance(error, CancelledError) and (task := current_task()) is not None and task.cancelling():
            return error  # the object stops
        if isinstance(error, Exception | CancelledError) and not isinstance(error, CallRejected):
            for row in self.find(key):
                self._post.keep_crash(_after_failure(row, error))
                count_as_crash(error)  # its outbox is not listed until that start
        return error

    async def confirm(self, stream: bytes, number: int) -> bool:
        """See `Post.confirm`."""
        if self._machine.may_repeat(stream, number) or not can_save(self._journal):
            return False
        await self._journal.save_apart({NO_PART: None} if self._journal.owned.needs_anchors else {})
        return True

    # In a transaction of the object

    def require_room(self, size_bytes: int) -> None:
        count = len(self._journal.parts.rows(ROWS))
        if count >= LIMIT or self._size_bytes + size_bytes > LIMIT_BYTES:
            first = next(iter(self.rows.values()))
            why = f", and has failed with {first.error_type}" if first.attempts else ""
            raise OutboxFull(
                f"the outbox of {self._journal.host} is full, so nothing was added: it has {count:,} of {LIMIT:,} messages, and "
                f"{self._size_bytes:,} of {LIMIT_BYTES:,} bytes. The oldest is {_named(first)}{why}. Try again when the receivers "
                "have caught up; `quorate outbox` shows what fails"
            )

    def add(self, to: Address, method: str, arguments: bytes, first_key: str = "") -> None:
        journal, number, now = self._journal, self._last + 1, self._journal.clock.wall()
        stream = self._start + _lane_to(to)
        row = Row(stream, number, *to, method, arguments, now, first_key=first_key)
        if self.has_deleted and (way := running_way()) is not None:
            row = row._replace(sender_deleted=way.of_deleted)
        journal.change(row_part(number), encode(row))
        if journal.listener is not None:
            journal.listener.posts(row.key, method, arguments, to)
        self._agenda.need(IMMEDIATELY)
        self._enter(row)
        journal.on_undo(partial(self._remove, number))
        journal.after_commit(partial(self._post.backlog.add, self._saved, (number,)))

    def find(self, key: str | None) -> list[Row]:
        """The message with this key. None: all that have failed."""
        if key is None:
            return [self.rows[number] for number in sorted(self.failed) if self._is_stored(number)]
        number = key.rpartition("-")[2]
        row = self.rows.get(int(number)) if number.isdecimal() else None
        return [row] if row is not None and row.key == key and self._is_stored(row.number) else []

    def take(self, row: Row) -> None:
        """Remove a message. It holds its lane until that is durable."""
        self._journal.change(row_part(row.number), None)
        self._journal.after_commit(partial(self._post.backlog.add, self._remove, (row.number,)))

    def drop(self, row: Row) -> None:
        self._cancel(row.number)
        if not row.refused:
            self._machine.leave(row.number)
        self.take(row)
        self._journal.host.warn(f"drops its message {_named(row)}, as an operator has asked")

    def retry(self, row: Row, *, named: bool) -> None:
        if row.refused:
            self.take(row)
            may_have_acted = row.sender_deleted and row.to == self._address
            self.add(row.to, row.method, row.arguments, (row.first_key or row.key) if may_have_acted else "")
            return
        if named and row.error_type == PartlyDone.__name__:
            self._forced.add(row.number)
        if self._machine.stage(row.number) is Stage.RESTING:
            self._cancel(row.number)
            self._rested(row.number)

    # The rows in memory

    def _enter(self, row: Row) -> None:
        self.rows[row.number], self._last = row, row.number
        self._size_bytes += len(row.arguments)
        if not row.refused:
            self._machine.add(row.number, row.stream)
        if row.attempts:
            self._list(row.number)

    def _remove(self, number: int) -> None:
        if (row := self.rows.pop(number, None)) is None:
            return
        self._size_bytes -= len(row.arguments)
        self._anchors.pop(number, None)
        self._cancel(number)
        if row.attempts:
            self.failed.discard(number)
            self._forced.discard(number)
            if not self.failed:
                self._unlist()
        if (following := self._machine.remove(number)) is not None:
            self._send(following)
        if not self.rows:
            self._emptied()

    def _is_stored(self, number: int) -> bool:
        return self._journal.parts.get(row_part(number)) is not None

    def _list(self, number: int) -> None:
        self.failed.add(number)
        self._post.failing[self._address] = self

    def _unlist(self) -> None:
        if self._post.failing.get(self._address) is self:
            del self._post.failing[self._address]

    # Attempts

    def _saved(self, number: int) -> None:
        self._send(self._machine.saved(number))

    def _rested(self, number: int) -> None:
        self._resting.pop(number, None)
        self._send(self._machine.rested(number))

    def _send(self, number: int | None) -> None:
        if number is None or self._closed:
            return
        if self._window.enter(number):
            self._begin(number)
        elif self._overtaking is None:
            self._overtaking = self._journal.clock.call_later(OVERTAKE_S, self._overtake)

    def _overtake(self) -> None:
        self._overtaking = None
        for number in self._window.overtake(min(OVERTAKEN, len(self._window.waiting))):
            self._begin(number)
        if self._window.waiting:
            self._overtaking = self._journal.clock.call_later(OVERTAKE_S, self._overtake)

    def _begin(self, number: int | None) -> None:
        if number is not None and not self._closed:
            self._pending[number] = self._post.task(self._attempt(self.rows[number]))

    def _cancel(self, number: int) -> None:
        if (pending := self._pending.pop(number, None)) is not None:
            self._resting.pop(number, None)
            pending.cancel()
        if (following := self._window.leave(number)) is not None:
            self._begin(following)

    async def _attempt(self, row: Row) -> None:
        journal, number = self._journal, row.number
        if self._post.crashes and (crash := self._post.crashes.pop(row.key, None)) is not None:
            self._failed(crash._replace(arguments=row.arguments, sender_deleted=row.sender_deleted))
            return
        await self._post.lease_decided()
        try:
            kind, body = await (self._repeat(row) if row.attempts else self._deliver(row))
            if journal.listener is not None:
                journal.listener.answered(row.key, row.method, row.to, kind, body)
            if kind == TICKET or not can_save(journal):
                self._rest(number, LEASE_WAIT_S)
            elif kind in (DONE, UNMARKED):
                del self._pending[number]
                journal.change_apart(row_part(number), None)  # at the latest, the agenda's review saves it
                self._remove(number)
                if kind == UNMARKED:
                    journal.save_later()
            elif self._has_hook and not row.sender_deleted:
                await self._post.call(self._address, MAX_TIMEOUT_S, REFUSED, row.key, kind, body)
            else:
                await self._set_aside(row, decode_answer(journal.codec, kind, body)[1])
        except Exception as error:  # noqa: BLE001 -- whatever a receiver or the hook raises
            age_s = journal.clock.wall() - row.saved_at
            if isinstance(error, NotCallable) and STILL_RUNNING in str(error) and age_s < MAX_TIMEOUT_S:
                self.rows[number] = row._replace(error=STILL_RUNNING)
                self._rest(number, min(max(LEASE_WAIT_S, age_s / 10), STORED.max_delay_s))
            else:
                self._failed(_after_failure(row, error))

    async def _repeat(self, row: Row) -> Answer:
        """Like `_deliver`, in a task that `suspend` can pass on to the next start."""
        if row.key not in self._calls:
            self._calls[row.key] = call = self._post.task(outcome_of(steps := self._deliver(row)))
            call.add_done_callback(lambda _: steps.close())  # it may be cancelled before it begins
        try:
            outcome = await shield(self._calls[row.key])
        finally:
            if row.key in self._calls:
                self._calls.pop(row.key).cancel()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _deliver(self, row: Row) -> Coroutine[Any, Any, Answer]:
        again = row.number in self._forced
        self._forced.discard(row.number)
        if not self._journal.owned.needs_anchors:
            return deliver(self._post, ref(self._journal), self._address, row, again=again)
        if row.number not in self._anchors:
            durable = self._machine.durable(row.stream, AT_ONCE)
            self._anchors |= dict.fromkeys(durable, Anchor(self._post, self._journal))
        anchor = self._anchors[row.number]
        following = () if row.attempts else self._following(row, anchor)
        return anchor.deliver(ref(self._journal), row, following, again=again)

    def _following(self, first: Row, anchor: Anchor) -> Iterator[Row]:
        """The next messages of its lane, for as long as each has this anchor, and waits for its first attempt."""
        for number in self._machine.durable(first.stream, AT_ONCE)[1:]:
            is_ready = self._machine.stage(number) is Stage.READY and not self._closed
            if not is_ready or self._anchors.get(number) is not anchor or self.rows[number].attempts:
                return
            yield self.rows[number]

    def _failed(self, row: Row) -> None:
        """`row` includes the failure."""
        journal = self._journal
        if journal.listener is not None:
            journal.listener.undelivered(row.key, row.method, row.to, str(row.error_type), str(row.error))
        if self._post.may_send(journal) and self._is_stored(row.number):  # else the outage has caused it
            before, self.rows[row.number] = self.rows[row.number], row
            self._list(row.number)
            if row.error_type == Retry.__name__:  # the method may give up by this count
                journal.change_apart(row_part(row.number), encode(row))
                journal.save_later()
            # A long outage must not cost a write and a line of the log for each attempt.
            if row.attempts.bit_count() == 1 or row.error_type != before.error_type:
                journal.change_apart(row_part(row.number), encode(row))
                if row.attempts > QUIET_FAILURES:
                    journal.host.warn(
                        f"cannot deliver its message {_named(row)} after {row.attempts} attempts, and keeps trying. Later ones "
                        f"to that receiver wait; see `quorate outbox`. {row.error_type}: {row.error}"
                    )
        self._rest(row.number, STORED.delay_s(row.attempts))

    def _rest(self, number: int, delay_s: float) -> None:
        self._machine.failed(number)
        self._begin(self._window.leave(number))
        self._resting[number] = self._journal.clock.monotonic() + delay_s
        self._pending[number] = self._journal.clock.call_later(delay_s, self._rested, number)

    async def _set_aside(self, row: Row, error: Exception | None) -> None:
        assert error is not None
        self._begin(self._window.leave(row.number))
        row = self.rows[row.number] = _after_failure(row._replace(refused=True), error)
        self._list(row.number)
        self._machine.leave(row.number)
        advice = "To handle refusals, mark a method of the sender with @quorate.on_refused"
        self._journal.host.warn(
            f"keeps the refused message {_named(row)} until `quorate outbox` retries or drops it. "
            f"{'A retry may create its deleted sender again' if row.sender_deleted else advice}. {row.error_type}: {row.error}"
        )
        with suppress(QuorateError):  # the object starts again
            await self._journal.save_apart({row_part(row.number): encode(row)})
            del self._pending[row.number]
            self._send(self._machine.remove(row.number))


def _after_failure(row: Row, error: BaseException) -> Row:
    kind, text = type(error).__name__, exception_parts(error)[1]
    if isinstance(error, RemoteError):
        kind, text = error.type_name.rpartition(".")[2], error.text
    elif isinstance(error, NotCallable) and error.reason == "no method":
        text = f"the receiver has no public method {row.method!r}"
    text = text[:ERROR_CHARS].encode(errors="replace").decode()
    return row._replace(attempts=row.attempts + 1, error_type=kind, error=text)


def _lane_to(to: Address) -> bytes:
    return blake2b(to[0] + to[1], digest_size=LANE_BYTES).digest()


def _named(row: Row) -> str:
    return f"{row.method} to {describe(row.to)} ({row.key})"
