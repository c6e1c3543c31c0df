"""One ownership of a shard, as the right to act and to write, and the records that are written with it.

Only the owner writes the records of a shard, so while this node is the owner, its own copy of them is exact.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeVar

from quorate.consensus import (
    Compare,
    Delete,
    Get,
    KeyValue,
    NoQuorum,
    Op,
    OutcomeUnknown,
    Overloaded,
    Put,
    SessionLost,
    StoreError,
    TxnResult,
    unchanged,
)
from quorate.consensus.node_session import NodeSession
from quorate.core import ProcessControl, QuorateError, sleep
from quorate.core.goals import reachable
from quorate.core.scheduling.pause import Pause
from quorate.registry.errors import ClaimLost
from quorate.registry.grace import until_gap
from quorate.registry.logs import log_about
from quorate.registry.records.keys import OWNERS, decode_name, noun_of
from quorate.registry.records.singleton_records import Ending

from .deadline import Deadline
from .delay import Delay
from .site import Site

T = TypeVar("T")

RETRY_S = 0.2
OUTAGES = (NoQuorum, OutcomeUnknown, Overloaded)


class Lease:
    """The ownership `fence` of the shard `name`.

    `valid()` is True while its session is certainly alive, and False once the ownership has ended. In jeopardy, it is a `Pause`, which is
    true. So work that only has to last checks its truth, and work that needs the lease checks `is True`, or awaits `decided`.
    Unless it `waits`, the ownership ends with the first gap in the lease.
    """

    __slots__ = ("barrier", "delay", "fence", "hurried", "name", "session", "site", "valid", "waits")

    def __init__(self, site: Site, name: bytes, fence: int, session: int, *, waits: bool = True) -> None:
        self.site = site
        self.name = name
        self.fence = fence
        self.session = session
        self.waits = waits
        self.valid = site.gate(session) if waits else until_gap(site.store.session, site.gate(session))
        self.hurried = False
        self.barrier: asyncio.Task[None] | None = None  # no save begins before its end
        self.delay: Delay | None = None  # if the class has a loop or jobs

    def renew(self, fence: int) -> None:
        self.fence = fence

    def ending(self) -> Ending | None:
        """For the history, if this ownership ends now."""
        return None if self.delay is None else self.delay.ending()

    def is_listed(self) -> bool:
        """Whether this node's copy of the store has this ownership. Then the next fence is above all revisions in that copy."""
        return revision_of(self.site.store.peek(OWNERS + self.name).value) == self.fence

    def hurry(self) -> None:
        """The node stops, or the ownership has ended."""
        self.hurried = True

    async def decided(self) -> None:
        """In jeopardy, wait until the session has resumed or is lost."""
        while isinstance(pause := self.valid(), Pause):
            over = asyncio.Event()
            pause.then(over.set)
            await over.wait()

    def grace_s(self) -> float:
        session = self.site.store.session
        return session.grace_s if self.waits and isinstance(session, NodeSession) else 0.0

    def deadline(self) -> Deadline | None:
        """The times of the node's drain, if there is one and this ownership can still use them."""
        return self.site.deadline() if self.site.drains and self.valid() else None

    def has_time(self) -> bool:
        """Whether the node drains, and need not cancel anything yet."""
        deadline = self.deadline()
        return deadline is not None and self.site.now() < deadline.saves_at

    def patience_s(self) -> float:
        """How long a message in progress, or `hand_over`, may take from now on."""
        deadline = self.deadline()
        return max(self.usual_s(), 0.0 if deadline is None else deadline.cuts_at - self.site.now())

    def usual_s(self) -> float:
        """`patience_s` without the time of a drain."""
        config = self.site.config
        return config.park_s if self.hurried or not self.valid() else config.drain_s

    async def drained(self, control: ProcessControl) -> None:
        """Wait for the messages in progress, for at most `patience_s` without a jeopardy. Raises `CalleeExited`."""
        time, began = self.site.lease_time(), self.site.now()
        while not await control.drained(self.site.clock, self.patience_s()) and time.since(began) > began:
            await self.decided()
            began = time.since(began)

    def lasts_s(self) -> float:
        """For how many more seconds no other node can be the owner."""
        return self.site.store.session.lasts_s(self.session)

    async def pass_barrier(self) -> None:
        while self.barrier is not None and not self.barrier.done():
            await asyncio.wait([self.barrier])

    async def txn(self, guards: Sequence[Compare], then: Sequence[Op], else_: Sequence[Op] = ()) -> TxnResult:
        """Run a transaction as the owner. Raises `ClaimLost` (nothing happened), `StoreError` and `TooLarge`."""
        if self.barrier is not None:
            await self.pass_barrier()
        owner, fence = OWNERS + self.name, self.fence
        try:
            result = await self.site.groups.txn(
                self.session, [unchanged(owner, fence), *guards], then, [*else_, Get(owner)]
            )
        except SessionLost:
            result = None
        if result is None or not (result.succeeded or revision_of(result.results[-1]) == fence):
            reachable("shards: the store has refused a write of an earlier owner")
            raise ClaimLost(decode_name(self.name), fence)
        return result

    async def outlast(self, error: StoreError, write: Callable[[], Awaitable[T]]) -> T:
        """With a grace, repeat a write that has raised one of the `OUTAGES`, because the error would crash an object that could wait.

        An outage begins before the lease ends, so this is done with a lease too, for at most the grace. A write must do no harm if an
        earlier attempt takes effect, even later. Raises as `txn` does, but never says that nothing happened if something may have.
        """
        if not self.grace_s():
            raise error
        time, began = self.site.lease_time(), self.site.now()
        while self.valid() and not time.is_over(began, self.grace_s()):
            reachable("shards: a write outlasts an outage of the store")
            await sleep(self.site.clock, RETRY_S)
            await self.decided()
            try:
                return await write()
            except OUTAGES as again:
                error = error if isinstance(error, OutcomeUnknown) else again
            except QuorateError:
                if not isinstance(error, OutcomeUnknown):
                    raise
                break
        raise error

    async def outlasting(self, write: Callable[[], Awaitable[T]]) -> T:
        """Make a write, and `outlast` its failure."""
        try:
            return await write()
        except OUTAGES as error:
            return await self.outlast(error, write)

    async def persist(self, write: Callable[[], Awaitable[object]]) -> bool:
        """Repeat a write until the store has it. Returns False if the ownership has ended before."""
        while self.valid():
            fence = self.fence
            try:
                await write()
            except ClaimLost:
                if fence == self.fence:
                    break
            except StoreError as error:
                term = decode_name(self.name)
                log_about(self.site.node, term, fence).info(
                    "cannot write a record of the %s %r yet, will retry: %s", noun_of(self.name), term, error
                )
                await sleep(self.site.clock, RETRY_S)
                await self.decided()
            else:
                return True
        return False


class Write(NamedTuple):
    """The next value of a record (None: delete it), what else its transaction does, and on which further conditions."""

    value: bytes | None
    also: Sequence[Op] = ()
    guards: Sequence[Compare] = ()


class GuardedRecord:
    """A record of which each write is guarded by the one before, so that a late write never replaces a newer value.

    `last` is what the store has confirmed. `doubt` is a later write that it may or may not have taken. That one is repeated before
    the next, so there is never more than one.
    """

    __slots__ = ("__weakref__", "_lock", "doubt", "key", "last")

    def __init__(self, key: bytes, last: KeyValue | None) -> None:
        self.key = key
        self.last = last
        self.doubt: Write | None = None
        self._lock: asyncio.Lock | None = None

    @property
    def revision(self) -> int:
        return revision_of(self.last)

    def seen(self, item: KeyValue | None) -> None:
        """This node's copy of the store has this value. If that is a later one, the write in doubt was carried out."""
        if revision_of(item) != self.revision and not self.lock().locked():
            self.last, self.doubt = item, None

    def lock(self) -> asyncio.Lock:
        """Held by whoever writes the record, or relies on it in a transaction."""
        if self._lock is None:
            self._lock = asyncio.Lock()
        return self._lock

    async def write(self, lease: Lease, change: Callable[[], Write | None]) -> bool:
        """Make the write that `change()` returns, if any. Raises as `Lease.txn` does.

        `change` is called after earlier writers have finished, and again if the store turns out to have another value.
        """
        async with self.lock():
            await self.settle(lease)
            while (write := change()) is not None:
                try:
                    is_stored = await self._attempt(lease, write)
                except OUTAGES as error:
                    is_stored = await lease.outlast(error, partial(self._repeat, lease, write))
                if is_stored:
                    return True
            return False

    async def _repeat(self, lease: Lease, write: Write) -> bool:
        """If the record has changed to this value, an earlier attempt has done that."""
        return await self._attempt(lease, write) or write.value == (self.last and self.last.value)

    async def settle(self, lease: Lease) -> None:
        """Make sure that no write is in doubt. Hold the lock."""
        if self.doubt is not None:
            reachable("shards: a write in doubt is repeated")
            attempt = partial(self._attempt, lease, self.doubt)
            try:
                await attempt()
            except OUTAGES as error:
                await lease.outlast(error, attempt)

    async def _attempt(self, lease: Lease, write: Write) -> bool:
        key, revision, before = self.key, self.revision, self.doubt
        op = Delete(key) if write.value is None else Put(key, write.value)
        self.doubt = write
        try:
            result = await lease.txn([unchanged(key, revision), *write.guards], [op, *write.also], [Get(key)])
        except OutcomeUnknown:
            raise
        except QuorateError:  # nothing was stored
            self.doubt = before
            raise
        self.doubt, self.last = None, None if result.succeeded and write.value is None else result.results[0]
        if not result.succeeded and self.revision == revision:  # so one of its own guards has failed
            raise ClaimLost(decode_name(lease.name), lease.fence)
        if not result.succeeded:
            reachable("shards: a write in doubt turns out to have happened")
        return result.succeeded


def revision_of(item: KeyValue | None) -> int:
    """The revision that `unchanged` needs for a key as it was read."""
    return item.mod_revision if item is not None else 0
