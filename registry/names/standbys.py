"""The processes that wait for names. For a strong name, they form a queue in the store.

A standby stores a *ticket* in its session, with the record that its name is to have. Any node may *serve* the oldest ticket: if
the name is free, one transaction turns the ticket into the name's record. To its own node, a ticket is a registration in doubt.

A node that releases a name serves the next ticket without waiting for the release, so both usually share a commit. After any
other end of an owner, the first standby serves itself. Other registrations yield to the tickets that their node knows.

Only fairness depends on tickets.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from hashlib import blake2b
from itertools import islice
from math import ceil, inf
from typing import Protocol

from quorate.consensus import (
    Delete,
    Event,
    KeyValue,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    Put,
    SessionLost,
    Store,
    StoreError,
    StoreStopped,
    absent,
    present,
)
from quorate.core import BackgroundTasks, Kernel, Pid, Timer, sleep
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.runtime.timers import REPRIEVE_S
from quorate.registry.errors import ClaimLost, NameTaken
from quorate.registry.groups.changes import Watchers
from quorate.registry.local import local_cell
from quorate.registry.records.keys import TICKETS
from quorate.registry.records.txn_groups import TxnGroups

from .claim import Claim
from .origins import Origins, dated
from .registration import Doubt, Doubts, RegistrationRequest, encode_record, want_key_of
from .removals import RETRY_S, Removals

ATTEMPT_S, LAST_ATTEMPT_S = 5, 1  # of a limited wait

LONG_QUEUE, GATHER_S = 16, 0.02  # behind so many tickets, a new one may wait so long

# A ticket's key has a hash of the name, which may be as long as a key; the serial of the process; the session; the attempt.
_QUEUE_BYTES = len(TICKETS) + 32
_STANDBY_BYTES = _QUEUE_BYTES + 16


def _queue_of(key: bytes) -> bytes:
    return TICKETS + blake2b(key, digest_size=16).hexdigest().encode()


def _standby_of(key: bytes, pid: Pid) -> bytes:
    return b"%s%016x" % (_queue_of(key), pid.serial)


class _Scope(Protocol):
    """The strong or the available names."""

    watchers: Watchers

    def peek_owner(self, key: bytes) -> Pid | None: ...
    async def register(self, key: bytes, asked: RegistrationRequest, timeout_s: float | None) -> Claim: ...


class Standbys:
    """One node's standbys, and its copy of all queues. The arguments from `watchers` on are those of `StrongNames`."""

    def __init__(
        self,
        kernel: Kernel,
        store: Store,
        tasks: BackgroundTasks,
        watchers: Watchers,
        attempts: Iterator[int],
        origins: Origins,
        doubts: Doubts[RegistrationRequest],
        resolve_doubt: Callable[[KeyValue | None], None],
        replacer_of: Callable[[bytes], Pid | None],
    ) -> None:
        self._kernel = kernel
        self._store = store
        self._watchers = watchers
        self._attempts = attempts
        self._origins = origins
        self._doubts = doubts
        self._resolve_doubt = resolve_doubt
        self._replacer_of = replacer_of
        self._queues: dict[bytes, OrderedDict[bytes, KeyValue]] = {}  # without withdrawn tickets of this node
        self._own: dict[bytes, tuple[bytes, Doubt[RegistrationRequest]]] = {}  # with the key of the name
        self._writes = TxnGroups(store, kernel.clock, urgent=False)
        self._gathering: asyncio.Event | None = None
        self._servings = TxnGroups(store, kernel.clock, urgent=False)
        self._removals = Removals(store, kernel.clock, tasks)

    async def register(
        self,
        names: _Scope,
        key: bytes,
        asked: RegistrationRequest,
        wait_s: float | None,
        timeout_s: float | None,
    ) -> Claim:
        """Wait for a name. After `wait_s`, leave the queue, and make a last attempt."""
        kernel, pid, ticket, expired = self._kernel, asked.pid, b"", wait_s == 0
        queues = names.watchers is self._watchers  # an available name has no store to queue in
        limit = TimeLimit(kernel, wait_s)
        timer: Timer

        def expire() -> None:
            nonlocal expired, timer
            if limit.is_extended():
                timer = kernel.clock.call_later(REPRIEVE_S, expire)
            else:
                expired = True
                changed.set()

        def limit_s() -> float | None:
            """For one operation of the store. Whole seconds, so that waiters can share a transaction."""
            if timeout_s is not None or (left_s := limit.left_s()) is None:
                return timeout_s
            return min(max(ceil(left_s), LAST_ATTEMPT_S), ATTEMPT_S)

        with names.watchers.expect(_standby_of(key, pid) if queues else key) as changed, ExitStack() as stack:
            stack.callback(lambda: self._withdraw(ticket))
            stack.callback(kernel.unwatch, kernel.watch(pid, lambda _: changed.set()))
            if wait_s and wait_s < inf:
                timer = kernel.clock.call_later(wait_s, expire)
                stack.callback(lambda: timer.cancel())
            while not names.watchers.closed:
                changed.clear()
                local_cell(kernel, pid)
                try:
                    if expired:
                        if ticket in self._own:
                            await self._writes.txn(
                                self._store.session.id, [], [Delete(ticket)], timeout_s=limit_s()
                            )
                        return await names.register(key, asked, limit_s())
                    if queues and not ticket and len(self._queues.get(_queue_of(key), ())) >= LONG_QUEUE:
                        await self._gathered()
                    first, owner = self.first(key) if queues else None, names.peek_owner(key)
                    if is_next := first is not None and first.key == ticket and owner is None:
                        await self.pass_on(key, limit_s())
                    if is_next or first is None or owner == pid:
                        with suppress(NameTaken):
                            return await names.register(key, asked, limit_s())
                    if queues and ticket not in self._own:
                        put = self._new_ticket(key, asked)
                        ticket = put.key
                        await self._enqueue(put, limit_s())
                    await changed.wait()
                    # A predecessor on this node finishes first, or the next commit is split.
                    await asyncio.sleep(0)
                except (NoQuorum, OutcomeUnknown, Overloaded, ClaimLost, SessionLost) as error:
                    if expired and not isinstance(error, ClaimLost | SessionLost):
                        raise
                    if ticket and self._store.peek(ticket).value is None:
                        self._withdraw(ticket)
                        ticket = b""
                    await sleep(kernel.clock, RETRY_S)
        raise StoreStopped(f"{kernel.name} has stopped; nothing was registered")

    async def _gathered(self) -> None:
        """Let the tickets of a moment share a commit. One for each would delay the handovers of those ahead."""
        if self._gathering is None or self._gathering.is_set():
            self._gathering = asyncio.Event()
            self._kernel.clock.call_later(GATHER_S, self._gathering.set)
        await self._gathering.wait()

    def _new_ticket(self, key: bytes, asked: RegistrationRequest) -> Put:
        session, attempt = self._store.session.id, next(self._attempts)
        value = encode_record(
            self._kernel.codec, asked.pid, asked.metadata, attempt, self._origins.of(asked.pid)
        )
        if not session:
            raise SessionLost("this node has no session; nothing was registered")
        ticket = b"%s/%d/%d" % (_standby_of(key, asked.pid), session, attempt)
        self._own[ticket] = key, Doubt(attempt, session, asked, queued=True)
        self._doubts.add(*self._own[ticket])
        return Put(ticket, value, session)

    async def _enqueue(self, put: Put, timeout_s: float | None) -> None:
        try:
            await self._writes.txn(put.session, [], [put], timeout_s=timeout_s)
        except NoQuorum, Overloaded:
            self._gone(put.key)
            raise
        if self._store.peek(put.key).value is None:  # after a snapshot, no event may show it
            self._gone(put.key)

    def _withdraw(self, ticket: bytes) -> None:
        """Remove a ticket of this node, now or when it appears. If it is served first, the name is removed."""
        if ticket in self._own:
            self._own[ticket][1].wanted = False
            if (item := self._store.peek(ticket).value) is not None:
                self._removals.add(ticket, item.create_revision, item.session)
                self._dequeue(ticket)

    # Serving

    def first(self, key: bytes) -> KeyValue | None:
        """The oldest ticket for a name."""
        queue = self._queues.get(_queue_of(key)) if self._queues else None
        return next(iter(queue.values())) if queue else None

    def waiting(self, key: bytes, limit: int) -> tuple[int, list[KeyValue]]:
        """The number of tickets for a name, and the oldest of them in their order."""
        queue = self._queues.get(_queue_of(key)) if self._queues else None
        return (len(queue), list(islice(queue.values(), limit))) if queue else (0, [])

    def ahead_of(self, key: bytes, pid: Pid) -> KeyValue | None:
        """The ticket to which a registration has to yield."""
        return None if not self._queues or self._replacer_of(key) == pid else self.first(key)

    async def serve(self, key: bytes, timeout_s: float | None) -> None:
        """If the name is free, give it to its first standby. Raises `NoQuorum`."""
        if (ticket := self.first(key)) is None:
            return
        record = dated(ticket.value, self._kernel.clock.wall())
        try:
            with suppress(SessionLost):
                await self._servings.txn(
                    self._store.session.id,
                    [absent(key), absent(want_key_of(key)), present(ticket.key)],
                    [Put(key, record, ticket.session), Delete(ticket.key)],
                    timeout_s=timeout_s,
                )
        except OutcomeUnknown as error:
            raise NoQuorum(
                "nothing was registered, because the store has not confirmed that an earlier waiter has had its turn"
            ) from error

    async def pass_on(self, key: bytes, timeout_s: float | None) -> None:
        """Try to `serve`, unless the name is being replaced. Otherwise, the standby's own registration does that."""
        if self._replacer_of(key) is None:
            with suppress(StoreError):
                await self.serve(key, timeout_s)

    # Events

    def seen(self, events: Sequence[Event]) -> None:
        for event in events:
            if event.now is None:
                self._gone(event.key)
                continue
            queue = self._queues.setdefault(event.key[:_QUEUE_BYTES], OrderedDict())
            queue[event.key] = event.now
            if event.key in self._own and not self._own[event.key][1].wanted:
                self._withdraw(event.key)
            elif len(queue) == 1:
                self._wake(event.key)

    def owner_changed(self, key: bytes, owner: Pid | None) -> None:
        if owner is not None:
            self._wake(_standby_of(key, owner))
        elif (first := self.first(key)) is not None:
            self._wake(first.key)

    def session_ended(self, session: int) -> None:
        for ticket in [ticket for ticket, (_, doubt) in self._own.items() if doubt.session == session]:
            self._gone(ticket)

    def _gone(self, ticket: bytes) -> None:
        """A ticket was served, or never will be."""
        if ticket in self._own:
            key, doubt = self._own.pop(ticket)
            self._resolve_doubt(self._store.peek(key).value)
            self._doubts.settle(key, doubt.attempt)
            self._wake(ticket)
        self._dequeue(ticket)

    def _dequeue(self, ticket: bytes) -> None:
        if queue := self._queues.get(ticket[:_QUEUE_BYTES]):
            queue.pop(ticket, None)
            if queue:
                self._wake(next(iter(queue)))
            else:
                del self._queues[ticket[:_QUEUE_BYTES]]

    def _wake(self, ticket: bytes) -> None:
        self._watchers.changed(ticket[:_STANDBY_BYTES], None, 0)
