"""How one ownership of a singleton or a partition reads and writes its stored states and its reminders.

Operations run one at a time, in the order of their calls. A write is repeated until it succeeds or the ownership ends, even if its caller
is gone. So while the ownership lasts, a read never meets a write in doubt.

The first attempt at a save is part of a *batch*, which has the saves of all owners of the node, and is one commit. It needs no task of
its own. If it fails, the save goes on alone like any other operation: in a task that belongs to the node, which finds out why.
Consecutive saves of one state are one write, in a batch and alone. If the store refuses that write for its content, the saves
go one by one. The refused save is not repeated, because it would hold up the other states of its owner.

Before its first operation, an owner raises the fence in the store. After that, no late write of an earlier owner takes effect.
That write begins a *claim*. A write has only the changed parts, so it is right only on the state that was loaded. Therefore:

* A database must still have the last write that it has confirmed, at each read and each write. Otherwise the claim ends.
* A claim also ends when its node learns that the database has lost a write of any owner, and with the database's history.
* A state can be changed only under the claim under which it was loaded. The next load begins another claim.

The coordination store gets the fence of a recent write, so that the next owner notices a loss too. That is needless for
tables beside a PostgreSQL log. `losses.py` says how the claims of different owners go back to the same moment.

A change of the part `DUE` takes its hint along: in the same write of a batch, and otherwise in a write before (`hints.py`).
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, replace
from functools import partial
from hashlib import blake2b
from math import inf
from operator import call
from typing import Any, Literal, Protocol, TypeVar

from quorate.consensus import (
    Compare,
    Get,
    KeyValue,
    Op,
    Put,
    Store,
    StoreError,
    TxnResult,
    present,
    unchanged,
)
from quorate.consensus.capabilities import capabilities_of
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import Backlog, Backoff, Clock, DecodeError, Subject, TooLarge, sleep, timeout
from quorate.core.goals import reachable
from quorate.core.runtime.slices import Overtime
from quorate.registry.errors import ClaimLost, StaleFence, StateUnavailable
from quorate.registry.grace import jeopardy_over
from quorate.registry.lease_time import LeaseTime
from quorate.registry.pending import Pending
from quorate.registry.records.batcher import UNDER_WAY, Batcher
from quorate.registry.records.keys import (
    HAS_HINTS,
    IN_USE,
    REMINDERS,
    STORED,
    annex_of,
    decode_name,
    holds_singletons,
    is_partition,
    partition_named,
)
from quorate.registry.records.txn_groups import TxnGroups

from .availability import Availability, Obstacle
from .checked import Adapted, CheckedStore
from .concurrency import both
from .coordination import CoordinationStates
from .hints import DUE, EXPIRING, EXPIRY, FLUSH, FLUSHED, FRONT, HINTED, Front, Watcher
from .homes import Home, Homes, States
from .losses import Losses, history_of
from .port import Changes, Fence, RowRefused, SaveAll, StateStore, StateWrite, row_refused
from .records import Stored, fence_in
from .remains import MAIL, Edit, deletion, only_remains
from .setting import StatesSetting
from .tenancy import Tenancy

log = logging.getLogger("quorate.registry")

T = TypeVar("T")

ATTEMPT_S = 10.0
LOAD_S = 3.0  # for which a state that cannot be loaded is asked for again, before the start fails
FIRST_DELAY_S, MAX_DELAY_S = 0.1, 2.0
REPORT_S = 10.0  # between two warnings of a node about its state store
MARK_S = 10.0  # between two records of an owner's last write in the coordination store
RECENT = 20  # writes whose keys an owner remembers, to say what was lost
BATCH_OWNERS, OWNER_STATES = 120, 30  # in one batch
BATCH_BYTES = 256 * 1024  # also of one write in a batch; a larger save goes alone
SAVE_BYTES, PART_BYTES = 1024, 128  # added to their sizes, which also limits their numbers
CLAIM_ID_BYTES = 12
FINAL = (ClaimLost, StaleFence, StateUnavailable, TooLarge)  # errors that another attempt would raise again


@dataclass(slots=True)
class Loaded:
    """The token of a load, for `Owned.save`: the number of its claim. A state that was read without a claim has its `parts`.

    After a `refusal`, further saves do nothing, because they depend on the changes that were refused.
    """

    claim: int
    parts: dict[bytes, bytes] | None = None
    refusal: Exception | None = None
    claim_id: bytes = bytes(CLAIM_ID_BYTES)  # unique for the owner's name


def reminders_of(name: bytes) -> bytes:
    """The owner under which the coordination store keeps reminders. No encoded name begins like it."""
    return REMINDERS + name


class Stores:
    """The stores of one node. `reminders` is the coordination store, for reminders that are not parts of a state.

    The properties are those of the present `Home`, which a move of the states replaces.
    """

    def __init__(
        self,
        store: Store,
        groups: TxnGroups,
        clock: Clock,
        overtime: Overtime,
        task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"],
        states: StateStore | None,
        deleting: Callable[[bytes, Mapping[bytes, bytes]], Awaitable[None]],
    ) -> None:
        """`deleting` gets the name and the state of a removed singleton, before that is deleted."""
        self._deleting = deleting
        self.store = store
        self.clock = clock
        self.task = task
        self.reminders = CoordinationStates(store, groups)
        self.homes = Homes(store, clock, task, self.reminders, states)
        self._batches: dict[Home, Batcher[Owned, Batch]] = {}
        self.losses = Losses(store, task)
        self._report_at = -inf
        # The end of a save sends its replies. It gets as much time as the run queue, or a busy node would save less than it runs.
        self._ends = Backlog(clock, UNDER_WAY * BATCH_OWNERS, overtime)

    @property
    def states(self) -> States:
        return self.homes.present().states

    @property
    def tenancy(self) -> Tenancy | None:
        return self.homes.present().tenancy

    @property
    def availability(self) -> Availability | None:
        return self.homes.present().availability

    @property
    def setting(self) -> StatesSetting:
        return self.homes.present().setting

    def states_of(self, name: bytes) -> States:
        """The state store of one owner."""
        return self.homes.of(Stored.decode(self.store.peek(STORED + name).value)).states

    def batches(self, home: Home) -> "Batcher[Owned, Batch] | None":
        """None if its store cannot commit any."""
        if home.save_all is not None and home not in self._batches:
            commit = partial(self._commit, home.save_all)
            self._batches[home] = Batcher(self.clock, self.task, _next_batch, commit)
        return self._batches.get(home)

    async def _commit(self, save_all: SaveAll, batch: "Batch") -> None:
        owners, writes = batch
        try:
            async with timeout(self.clock, ATTEMPT_S):
                results = zip(owners, writes, await save_all(writes) if writes else (), strict=True)
                ends = [partial(owner.batch_ended, write, stored=stored) for owner, write, stored in results]
        except (Exception, asyncio.CancelledError) as error:
            for owner, write in zip(owners, writes, strict=True):
                owner.batch_failed(write, error)
            if not isinstance(error, Exception):
                raise
        else:
            if len(ends) == 1:  # a lone save has a budget of calls
                ends[0]()
            else:
                self._ends.add(call, ends)

    def needs_index(self, name: bytes) -> bool:
        """Whether this is a partition of entities, and its state store cannot list them."""
        unable = isinstance(states := self.states, Adapted) and states.entity_keys is None
        return unable and is_partition(name) and not holds_singletons(name)

    async def key_pages(self, name: bytes) -> AsyncIterator[Sequence[bytes]]:
        """See `CheckedStore.key_pages`."""
        from .key_index import indexed_keys

        keys = await indexed_keys(self.store, self.states, name) if self.needs_index(name) else None
        if keys is not None:
            yield keys
            return
        async for some in self.states_of(name).key_pages(name):
            yield some

    def has_reminders(self, name: bytes) -> bool:
        """For a new owner: whether an earlier one may have set any. It would have raised the fence before."""
        return self.reminders.knows(reminders_of(name))

    def has_hints(self, name: bytes) -> bool:
        """For an owner: whether it or an earlier one may have stored any."""
        return self.store.peek(HAS_HINTS + name).value is not None

    async def delete(self, name: bytes, stored: Stored, revision: int) -> None:
        """Delete what a removed singleton has stored. All its fences are below `revision`. Raises what the stores raise."""
        if stored.store:
            home = self.homes.of(stored)
            if home.tenancy is not None:
                await home.tenancy.require(name)
            with suppress(DecodeError, StateUnavailable):  # a removal is the cure for an unreadable state
                await self._deleting(name, await home.states.load(name, b""))
            # The coordination store forgets the era of a deleted owner, so the next one may have a lower era.
            last = await home.states.fence(name) if home.states is self.reminders else None
            await home.states.delete(name, Fence(stored.era if last is None else last.era, revision, 0))
            for other in self.homes.in_use():
                if other is not home and stored.copy_era:
                    with suppress(StaleFence):  # an earlier move has deleted it
                        await other.states.delete(name, Fence(stored.copy_era, revision, 0))
        await self.reminders.delete(reminders_of(name), Fence(0, revision, 0))

    def report(self, name: bytes, error: Exception, obstacle: Obstacle | None = None) -> None:
        if self.availability is not None:
            self.availability.doubt(obstacle)
        if (now := self.clock.monotonic()) >= self._report_at:
            self._report_at = now + REPORT_S
            log.warning(
                "cannot read or write the stored state of %r, and perhaps of others; will retry: %s",
                decode_name(name),
                _text(error),
                extra=Subject(None, decode_name(name)).fields(),
            )


@dataclass(eq=False, slots=True)
class Save:
    """Changes of a state that was loaded. `ended` is called with the error or None. It must not raise."""

    key: bytes
    token: Loaded
    changes: Changes
    ended: Callable[["Save", Exception | None], object]
    alone: bool = False  # its batch has failed
    in_doubt: bool = False  # and may have had its effect
    joins: bool = True  # the next saves of its state, unless that was too large

    def size_bytes(self) -> int:
        changes = self.changes
        content_bytes = sum(map(len, changes)) + sum(map(len, filter(None, changes.values())))
        return SAVE_BYTES + PART_BYTES * len(changes) + content_bytes


@dataclass(eq=False, slots=True)
class _Operation:
    attempt: Callable[[], Awaitable[Any]]
    until: float
    result: asyncio.Future[Any]
    limit_s: float | None


Batch = tuple[list["Owned"], list[StateWrite]]


def _next_batch(waiting: "deque[Owned]") -> Batch:
    owners, writes, room_bytes = list[Owned](), list[StateWrite](), BATCH_BYTES
    for _ in range(min(len(waiting), BATCH_OWNERS)):
        owner = waiting.popleft()
        write, size_bytes = owner.next_write()
        if write is not None:
            owners.append(owner)
            writes.append(write)
            if (room_bytes := room_bytes - size_bytes) <= 0:
                break
    return owners, writes


class Ownership(Protocol):
    """What `Owned` needs of the `Lease` of a shard."""

    name: bytes

    @property
    def fence(self) -> int: ...

    async def txn(self, guards: Sequence[Compare], then: Sequence[Op], else_: Sequence[Op]) -> TxnResult: ...


class _Annex:
    """The same ownership under another name."""

    def __init__(self, lease: Ownership) -> None:
        self.name = annex_of(lease.name)
        self._lease = lease

    @property
    def fence(self) -> int:
        return self._lease.fence

    async def txn(self, guards: Sequence[Compare], then: Sequence[Op], else_: Sequence[Op]) -> TxnResult:
        return await self._lease.txn(guards, then, else_)


class Owned:
    """The stored states and reminders of one ownership.

    `lasts()` says whether it may still act. Results raise `ClaimLost` once it may not; a write may have happened then.
    `watcher()` is called only if an object has something due, or may have.
    """

    def __init__(
        self, stores: Stores, lease: Ownership, lasts: Callable[[], bool], watcher: Callable[[], Watcher]
    ) -> None:
        from .key_index import KeyIndex

        self.name = lease.name
        self.lasts = lasts
        self.keeps_hints = is_partition(self.name) and not holds_singletons(self.name)  # others always run
        self.front: Front | None = None  # once it was read under the present claim
        self._history = b""  # of the latest claim: see `losses.py`
        self._claim_id = b""
        self._watcher = watcher
        self._stores = stores
        self._lease = lease
        self._queue: list[Save | _Operation] = []  # the first is under way
        self._in_batch: tuple[Save, ...] = ()  # at the head of the queue
        self._writes = 0
        self._record = stores.store.peek(STORED + self.name).value
        self._in_use = stores.store.peek(IN_USE + self.name).value
        self._index: KeyIndex | None = None
        if stores.needs_index(self.name):
            self._index = KeyIndex(stores.store, stores.states, self.name, lease.txn)
        self._enter(stores.homes.present())
        self._accepted: tuple[KeyValue | None, int] = (None, 0)  # see `_is_accepted_after`
        self._claims = 0
        self._epoch = 0  # of the latest claim: see `Losses`
        self._confirmed: Fence | None = None  # the last write under the present claim; None without a claim
        self._recent: deque[tuple[Fence, bytes]] | None = None  # the last changes, with their keys
        self._marking = False
        self._annex: Owned | None = None
        self._error: Exception | None = None  # of the last attempt

    @property
    def cluster_id(self) -> bytes:
        """Empty if the cluster's store has no id."""
        read = capabilities_of(self._stores.store).cluster_id
        return b"" if read is None else read()

    @property
    def at_rest(self) -> bool:
        """Whether no operation is under way, and no state store was accepted after the claim."""
        return not self._queue and (self._confirmed is None or not self._is_accepted_after(self._confirmed))

    @property
    def needs_anchors(self) -> bool:
        """Whether a loss of writes may leave this claim intact, and end others. See `losses.py`."""
        return self._home.tenancy is not None and not self._home.tenancy.is_beside_log

    def lease_time(self) -> LeaseTime:
        return LeaseTime(self._stores.store.session, self._stores.clock)

    def is_in_coordination_store(self) -> bool:
        return isinstance(self._home.states, CoordinationStates)

    async def require_room(self, key: bytes, changes: Changes) -> None:
        """Raises `TooLarge` if the store's limits would refuse this save. Only a write shows whether a database refuses a row."""
        if not isinstance(states := self._home.states, CheckedStore):
            await states.require_room(self.name, key, changes)

    def last_mark(self) -> list[Op]:
        """For the end of the ownership: what records its last change, unless the coordination store has that."""
        item = self._stores.store.peek(IN_USE + self.name).value
        if item is None or not self._recent or (mark := self._recent[-1][0].text().encode()) == item.value:
            return []
        return [Put(item.key, mark)]

    # States

    def load(self, key: bytes) -> Pending[tuple[Loaded, dict[bytes, bytes]]]:
        """Read a state, and a token for its changes. The result also raises `StateUnavailable` and `StaleFence`."""

        async def attempt() -> tuple[Loaded, dict[bytes, bytes]]:
            tenancy = self._home.tenancy
            if tenancy is not None and await tenancy.is_visitor():
                return await self._visit(tenancy.database, key)
            return await self._load(key)

        return self.run(attempt, patience_s=LOAD_S)

    def erase(
        self,
        key: bytes,
        found: Callable[[], object] = lambda: None,
        *,
        kept: Mapping[bytes, bytes] | None = None,
        edit: Edit | None = None,
    ) -> Pending[None]:
        """Delete a state, except for what is `kept` (see `deletion`). `found` and `edit` are called only if there is one."""

        async def attempt() -> None:
            token, parts = await self._load(key)
            if lives := bool(parts) and not only_remains(parts):
                found()
            erasure = await deletion(parts, kept, edit if lives else None)
            try:
                await self._save(key, token, erasure)
            except TooLarge:  # the edits may go first, so that their size prevents no deletion
                for part in erasure.kept if edit else ():
                    if part.startswith(MAIL) and part in erasure and part in parts:
                        await self._save(key, token, {part: erasure.pop(part)})
                await self._save(key, token, erasure)

        return self.run(attempt)

    def revise(
        self, key: bytes, writes: Callable[[dict[bytes, bytes]], AsyncIterator[Changes]]
    ) -> Pending[None]:
        """Load and change the state of an object that does not run. A start or a deletion waits for all `writes`."""

        async def attempt() -> None:
            token, parts = await self._load(key)
            async for changes in writes(parts):
                await self._save(key, token, changes)

        return self.run(attempt, patience_s=LOAD_S)

    def overwrite(self, key: bytes, changes: Changes) -> Pending[None]:
        """Change parts that do not depend on the rest of their state, so that it need not be loaded."""

        async def attempt() -> None:
            if self._confirmed is None or self._is_accepted_after(self._confirmed):
                await self._load(FRONT)
            await self._save(key, Loaded(self._claims), changes)

        return self.run(attempt)

    def touch(self, claim: int) -> Pending[None]:
        """Make a write without changes. The result raises `StaleFence` if the claim with this number has ended."""
        return self.run(partial(self._store, FRONT, Loaded(claim), {}))

    async def has_lost_a_claim(self) -> bool:
        """Check the claim in the store, and begin another if it has ended. Returns whether a loaded state may be outdated."""
        if not self._claims:
            return False
        with suppress(*FINAL):
            await self.run(partial(self._load, FRONT) if self.front is None else self._load_front).result()
        return self._claims > 1 or self._confirmed is None

    def save(self, save: Save) -> None:
        """Change a state, after all earlier operations. After a `StaleFence`, the state has to be loaded again."""
        self._queue.append(save)
        if len(self._queue) == 1:
            self._begin()

    def next_write(self) -> tuple[StateWrite | None, int]:
        """For a batch: the saves at the head of the queue as one write, and its size. None if the first has to go alone."""
        since, states, size_bytes = self._confirmed, dict[bytes, Changes](), 0
        in_epoch = self._epoch == self._stores.losses.epoch and (not self._history or self._is_in_history())
        if since is not None and in_epoch and self.lasts() and not self._is_accepted_after(since):
            self._in_batch, states, size_bytes = self._merge(self._suits_batch)
        if since is None or not states:
            self._begin_alone()
            return None, 0
        if self.front is not None and (hints := self.front.before(states)):
            states[FRONT] = hints
        return StateWrite(self.name, self._fence(since.era), since, states), size_bytes

    def _suits_batch(self, save: Save) -> bool:
        token = save.token
        if token.claim != self._claims or token.parts is not None or token.refusal is not None or save.alone:
            return False
        return not (
            self.front is None and (DUE in save.changes or EXPIRY in save.changes) and self.keeps_hints
        )

    def _merge(self, suits: Callable[[Save], bool]) -> tuple[tuple[Save, ...], dict[bytes, Changes], int]:
        """The saves at the head of the queue that fit into one write, their changes by key, and about their size."""
        saves: tuple[Save, ...] = ()
        states: dict[bytes, Changes] = {}
        size_bytes = 0
        for save in self._queue:
            if not (isinstance(save, Save) and suits(save)):
                break
            size_bytes += save.size_bytes()
            if size_bytes > BATCH_BYTES or len(states) >= OWNER_STATES:
                break
            states[save.key] = {**states[save.key], **save.changes} if save.key in states else save.changes
            saves += (save,)
        return saves, states, size_bytes

    def batch_ended(self, write: StateWrite, *, stored: bool) -> None:
        saves, self._in_batch = self._in_batch, ()
        if not stored:
            reachable("states: a save that its batch did not store goes alone")
            for save in saves:
                save.alone = True
            self._begin_alone()
            return
        self._confirm(write.fence, write.states)
        self._end(len(saves))
        for save in saves:
            save.ended(save, None)

    def batch_failed(self, write: StateWrite, error: BaseException) -> None:
        reachable("states: a batch of saves is in doubt")
        saves, self._in_batch = self._in_batch, ()
        for save in saves:
            # The store may have the later changes of this state too, so an attempt without them could leave a mixture.
            save.changes, save.alone, save.in_doubt = write.states[save.key], True, True
        if isinstance(error, Exception):
            self._error = error
            self._stores.report(self.name, error)
        self._begin_alone()

    async def _save_alone(self, first: Save) -> None:
        saves, states, _ = self._merge(lambda save: first.joins and save.token is first.token)
        saves = saves or (first,)
        joined = replace(first, changes=states[first.key]) if len(saves) > 1 else first
        error = await self._run(partial(self._attempt_alone, joined), inf, in_doubt=first.in_doubt)
        if joined is not first and isinstance(error, TooLarge) and error.outcome == "no":
            first.token.refusal = None
            for save in saves:
                save.alone, save.joins = True, False
            saves = ()
        self._end(len(saves))
        for save in saves:
            save.ended(save, error)

    async def _attempt_alone(self, save: Save) -> None:
        if save.token.refusal is None:
            try:
                await self._save(save.key, save.token, save.changes)
            except FINAL as error:
                reachable("states: a save is refused for good")
                save.token.refusal = error
                raise

    async def _save(self, key: bytes, token: Loaded, changes: Changes) -> None:
        if token.parts is not None:
            again, parts = await self._load(key)
            if parts != token.parts:
                raise StaleFence(
                    "another cluster has changed this state after it was loaded, so nothing was stored"
                )
            token.claim, token.claim_id, token.parts = again.claim, again.claim_id, None
        if self.keeps_hints and (DUE in changes or EXPIRY in changes or key == FRONT):
            front = self.front or await self._load_front()
            if hints := front.before({key: changes}):
                await self._store_hints(token, hints)
            if key == FRONT:
                return
        await self._store(key, token, changes)

    async def _store_hints(self, token: Loaded, hints: Changes) -> None:
        try:
            await self._store(FRONT, token, hints)
        except RowRefused:
            self._reload_front()  # or else each later flush would have the refused hint too
            raise

    async def _store(self, key: bytes, token: Loaded, changes: Changes) -> None:
        since = self._confirmed
        if since is None or token.claim != self._claims:
            raise StaleFence(
                f"the state store ({self._home.states.name}) has lost writes, or was taken over or accepted, after this state had "
                "been loaded, so nothing was stored"
            )
        if self._is_accepted_after(since):
            raise StaleFence(
                "a state store was accepted after this state had been loaded, so nothing was stored"
            )
        fence = self._fence(since.era)
        if self._index is not None:
            await self._index.before_write(key, {} if key == FRONT else changes, since, fence)
        if self._home.tenancy is None:
            await self._home.states.save(self.name, key, fence, changes)
        else:
            await self._write(self._home.tenancy.database, key, fence, changes, since)
        self._confirm(fence, {key: changes})

    def _is_accepted_after(self, since: Fence) -> bool:
        """Whether a state store was accepted after this write. See `Sweeper.accept_state_store`."""
        record = self._stores.store.peek(STORED + self.name).value
        if record is not self._accepted[0]:
            self._accepted = record, Stored.decode(record).era
        return self._accepted[1] > since.era

    def _is_in_history(self) -> bool:
        return self._history == history_of(self._home.states)

    def _confirm(self, fence: Fence, states: Mapping[bytes, Changes]) -> None:
        self._confirmed, self._error = fence, None
        if self.front is not None and FRONT in states:
            self.front.written(states[FRONT])
        for key in states:
            for part, prefix in HINTED:
                if part in states[key]:
                    self._saw(prefix + key, states[key][part])
        if self._home.tenancy is None:
            return
        if self._recent is None:
            self._recent = deque(maxlen=RECENT)
        for key in states:
            self._recent.append((fence, key))
        if not (self._marking or self._home.tenancy.has_eras):
            self._marking = True
            self._stores.task(self._keep_marking())

    async def _write(
        self, database: CheckedStore, key: bytes, fence: Fence, changes: Changes, since: Fence
    ) -> None:
        try:
            if self._epoch != self._stores.losses.epoch or not self._is_in_history():
                raise StaleFence(
                    f"the state store ({database.name}) has lost writes that this state may depend on, so nothing was stored. "
                    "The state will be loaded again"
                )
            try:
                await database.write(self.name, key, fence, changes, since)
            except DatabaseProblem as problem:
                if not changes or (cause := database.why_row_refused(problem)) is None:
                    raise
                # A higher fence stops earlier attempts that are still in doubt. If even this write fails, the row was not the cause.
                await database.write(self.name, key, self._fence(since.era), {}, since)
                raise row_refused(database, cause) from None  # the driver's error can quote the row
        except StaleFence:
            last = await database.fence(self.name)
            self._confirmed = None
            if self._went_back(last, since, self._epoch):
                raise StaleFence(
                    f"the state store ({database.name}) has lost writes that it had confirmed, so nothing was stored. The "
                    "state will be loaded again"
                ) from None
            if not self._is_in_history():
                raise StaleFence(
                    f"the state store ({database.name}) was replaced or restored, and may have lost writes. The state "
                    "will be loaded again"
                ) from None
            raise

    async def _load(self, key: bytes) -> tuple[Loaded, dict[bytes, bytes]]:
        seen = self._stores.store.peek(STORED + self.name).value
        if seen is not None and self._record is not None and seen.mod_revision > self._record.mod_revision:
            self._record, self._confirmed = seen, None  # see `Sweeper.accept_state_store`
        while True:
            parts = await (self._claim(key) if self._confirmed is None else self._read(key, self._confirmed))
            if parts is not None and self._epoch == self._stores.losses.epoch and self._is_in_history():
                if DUE in parts or (self.front is not None and key in self.front.stored):
                    self._saw(key, parts.get(DUE))
                if EXPIRY in parts:
                    self._saw(EXPIRING + key, parts[EXPIRY])
                return Loaded(self._claims, claim_id=self._claim_id), parts
            self._confirmed = None

    async def _read(self, key: bytes, since: Fence) -> dict[bytes, bytes] | None:
        """Returns None if the claim has ended whose last write was `since`."""
        if self._home.tenancy is None:
            parts = await self._home.states.load(self.name, key)
            intact = bool(parts) or await self._home.states.fence(self.name) is not None
        else:
            last, parts = await self._home.tenancy.database.read(self.name, key)
            # A fence of another ownership has ended the claim too.
            intact = (
                not self._went_back(last, since, self._epoch) and last is not None and last[:2] == since[:2]
            )
        return parts if intact else None

    async def _visit(self, database: CheckedStore, key: bytes) -> tuple[Loaded, dict[bytes, bytes]]:
        """Read a state without raising its fence, which would lock out a cluster that still uses it."""
        last, parts = await database.read(self.name, key)
        if last is None:
            return Loaded(0, parts), parts
        if self._record is not None and self._in_use is None:  # it is the state of a removed singleton
            return await self._load(key)
        if not Stored.decode(self._record).store:  # so that a removal deletes the state
            await self._write_record(Stored(last.era + 1, database.name, only_read=True))
        return Loaded(0, parts), parts

    async def _claim(self, key: bytes) -> dict[bytes, bytes] | None:
        """Raise the fence in the state store, and `_read` a state. During a move, it also stops a `Transfer` by another node."""
        homes = self._stores.homes
        await self._delete_removed()
        layout, guard = homes.layout(), homes.guard()
        self._enter(homes.of(Stored.decode(self._record)))
        states, tenancy = self._home.states, self._home.tenancy
        last = await (states.fence(self.name) if tenancy is None else tenancy.fence_of(self.name))
        stored = Stored.decode(self._record)
        first = not stored.store or stored.only_read
        if not first and not stored.is_in(states.name, last):
            raise StateUnavailable(
                f"its state was kept in {stored.store}, but this node's store ({states.name}) does not have it. Correct "
                "`states`; see `quorate states move`, `quorate accept-states`"
            )
        if first and (refusal := await self._home.setting.refusal()):
            raise StateUnavailable(refusal)
        marked = None if self._claims else fence_in(self._in_use)
        marked_at = 0 if self._in_use is None else self._in_use.mod_revision
        if marked and self._went_back(last, marked, marked_at) and self.keeps_hints:
            self._watcher().open()  # hints may be back, although the partition was released without any
        self._history = history_of(states)
        era, self._epoch = stored.era, await self._stores.losses.announced(states)
        if last is not None and (first or tenancy is not None):  # it may be that of another cluster
            era = max(era, last.era + (last > (last.era, self._lease.fence, self._writes)))
        # Only the present owner can write the record, so `last` is not of a later one. Once the record names a store, its era
        # must not be ahead of that store.
        if era > stored.era and not await self._try_record(replace(stored, era=era) if first else stored):
            return None
        fence = self._fence(era)
        if self._index is not None:
            await self._index.before_claim(last, fence)
        await states.save(self.name, b"", fence, {})
        if first or era > stored.era or layout.is_split:
            record = Stored(era, states.name, move=layout.arrival()) if first else replace(stored, era=era)
            recorded, parts = await both(self._try_record(record, guard), self._read(key, fence))
            if not recorded:
                return None
        else:
            parts = await self._read(key, fence)
        self._claims, self._confirmed = self._claims + 1, fence
        self._claim_id = blake2b(fence.text().encode(), digest_size=CLAIM_ID_BYTES).digest()
        if self.needs_anchors and last is not None and last.write > 1 and last != marked:
            # The audit has to know of writes that their owner has not recorded.
            self._confirm(fence, {FRONT: {}})
        if self.front is not None:
            self._reload_front()
        return parts

    def _enter(self, home: Home) -> None:
        self._home = home
        self._batches = self._stores.batches(home) if self._index is None else None

    def transfer(self) -> Pending[None]:
        """Take the states to the target of a move. Loaded states stay valid. The result raises what `Transfer.run` raises."""

        async def attempt() -> Any:
            try:
                return await self._transfer()
            except Exception as error:  # noqa: BLE001 -- the mover repeats it, so that other operations need not wait
                return error

        return self.run(attempt, limit_s=None)

    async def _transfer(self) -> None:
        from .transfer import Claim, Overtaken, Transfer

        stores = self._stores
        async with timeout(stores.clock, ATTEMPT_S):
            await self._load(FRONT)
        if self._confirmed is None or self._record is None:
            raise Overtaken
        claim = Claim(self._confirmed, self._fence, self._lease.txn, self.lasts)
        transfer = Transfer(stores.store, stores.homes, stores.clock, self._record, claim)
        try:
            self._confirmed, self._recent = await transfer.run(), None
        finally:
            self._record = transfer.record
        self._enter(transfer.target)
        self._history = history_of(transfer.target.states)

    def _went_back(self, last: Fence | None, confirmed: Fence, revision: int) -> bool:
        """Whether a database whose fence is `last` has lost the write `confirmed`. Logs the loss, and calls `Losses.found`."""
        if last is not None and last >= confirmed:
            return False
        reachable("states: the database has lost confirmed writes")
        if self._home.tenancy is not None and not self._home.tenancy.has_eras:
            self._stores.losses.found(revision)
        recent, self._recent = self._recent or (), None
        lost = [key for fence, key in recent if last is None or fence > last]
        if last is None:
            what = "all stored states"
        elif last[:2] == confirmed[:2] and len(lost) < len(recent):
            what = f"the last {len(lost)} confirmed writes" if len(lost) > 1 else "the last confirmed write"
        else:
            what = (
                f"the writes after number {last.write} under the fence {last.ownership}, at least up to number "
                f"{confirmed.write} under the fence {confirmed.ownership},"
            )
        keys = ", ".join(f"{decode_name(key)!r:.100}" for key in dict.fromkeys(lost) if key and key[0])
        log.error(
            "the state store (%s) has gone back in time, as after a failover or a restore: it has lost %s of %r%s. %s",
            self._home.states.name,
            what,
            decode_name(self.name),
            keys and f", with changes of {keys}",
            "Nothing is loaded from it. If you have restored an older dump, run `quorate accept-states`"
            if last is None
            else "The older state is loaded, and is used from now on",
            extra=Subject(None, decode_name(self.name)).fields(),
        )
        return True

    async def _keep_marking(self) -> None:
        """Record the last change in the coordination store: immediately, and then at most once in `MARK_S`."""
        key, marked = IN_USE + self.name, None
        while self._recent and (fence := self._recent[-1][0]) != marked and self.lasts():
            with suppress(ClaimLost, StoreError):
                await self._lease.txn([present(key)], [Put(key, fence.text().encode())], [])
                marked = fence
            await sleep(self._stores.clock, MARK_S)
        self._marking = False

    # Hints

    async def load_front(self) -> Front:
        """Raises as the result of `load`."""
        since = self._confirmed
        if self.front is None or since is None or self._is_accepted_after(since):
            return await self.run(self._load_front, patience_s=LOAD_S).result()
        return self.front

    async def flush(self, front: Front) -> None:
        """Write the hints that are wanted now. Raises `StaleFence` if the front has to be loaded again, and `ClaimLost`."""
        keys = list(front.wanted)
        for _ in range(0, len(keys), FLUSHED):
            await self._flush_some(front).result()
        if front is not self.front:
            raise StaleFence("the state store has changed after the hints had been loaded")
        self._watcher().found(keys)

    def annex(self) -> "Owned":
        """Further states of a partition, which no release lists as entities."""
        if self._annex is None:
            self._annex = Owned(self._stores, _Annex(self._lease), self.lasts, self._watcher)
        return self._annex

    def _flush_some(self, front: Front) -> Pending[None]:
        ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.save(Save(FRONT, Loaded(front.claim), FLUSH, lambda _, error: ended.set_result(error)))
        return Pending(ended)

    async def _load_front(self) -> Front:
        """The coordination store records that there may be hints, so that the owners of other partitions need not look."""
        if not self._stores.has_hints(self.name):
            await self._lease.txn([], [Put(HAS_HINTS + self.name, b"")], [])
        token, hints = await self._load(FRONT)
        if self._home.tenancy is not None:
            await self._home.tenancy.hinted.add(partition_named(self.name).kind)
        if self.front is None:
            self.front = Front(token.claim, hints)
            self._watcher().found(hints)
        return self.front

    def _reload_front(self) -> None:
        self.front = None
        self._watcher().open()

    def _saw(self, key: bytes, due: bytes | None) -> None:
        if self.front is not None:
            self.front.follow(key, due)
        self._watcher().saw(key, due)

    # Reminders

    async def load_reminders(self) -> dict[bytes, bytes]:
        """Read all reminders. For use inside `run`."""
        await self._delete_removed()
        while self._in_use is None:
            await self._try_record(Stored.decode(self._record))
        await self.save_reminders({})
        return await self._stores.reminders.load(reminders_of(self.name), b"")

    async def save_reminders(self, changes: Changes) -> None:
        """Change reminders after they were loaded. For use inside `run`."""
        await self._stores.reminders.save(reminders_of(self.name), b"", self._fence(0), changes)

    # Both

    def run(
        self,
        attempt: Callable[[], Awaitable[T]],
        *,
        patience_s: float = inf,
        limit_s: float | None = ATTEMPT_S,
    ) -> Pending[T]:
        """Await `attempt()` after all earlier operations, and again until it succeeds, for at most `patience_s` seconds."""
        result: asyncio.Future[T | Exception] = asyncio.get_running_loop().create_future()
        self._queue.append(_Operation(attempt, self._stores.clock.monotonic() + patience_s, result, limit_s))
        if len(self._queue) == 1:
            self._begin()
        return Pending(result)

    def _begin(self) -> None:
        """Begin the operation at the head of the queue."""
        if self._batches is not None and isinstance(first := self._queue[0], Save) and not first.alone:
            self._batches.add(self)
        else:
            self._begin_alone()

    def _end(self, operations: int) -> None:
        del self._queue[:operations]
        if self._queue:
            self._begin()

    def _begin_alone(self) -> None:
        self._stores.task(self._run_alone(self._queue[0])).add_done_callback(
            self._task_ended, context=Context()
        )

    async def _run_alone(self, one: Save | _Operation) -> None:
        if isinstance(one, Save):
            await self._save_alone(one)
        else:
            one.result.set_result(await self._run(one.attempt, one.until, one.limit_s, in_doubt=False))
            self._end(1)

    def _task_ended(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled():
            return
        one = self._queue[0]  # the node stops
        self._end(1)
        if isinstance(one, Save):
            one.token.refusal = self._claim_lost("unknown")
            one.ended(one, one.token.refusal)
        else:
            one.result.cancel()

    async def _run(
        self,
        attempt: Callable[[], Awaitable[T]],
        until: float,
        limit_s: float | None = ATTEMPT_S,
        *,
        in_doubt: bool,
    ) -> T | Exception:
        clock, backoff = self._stores.clock, Backoff(FIRST_DELAY_S, MAX_DELAY_S)
        outcome: Literal["no", "unknown"] = "unknown" if in_doubt else "no"
        if in_doubt and self._error is not None:
            await sleep(clock, backoff.next_s())
        time, began = self.lease_time(), clock.monotonic()
        while self.lasts():
            if self._error is not None and clock.monotonic() > until:
                error, self._error = self._error, None
                return StateUnavailable(
                    f"cannot load its state from {self._home.states.name}: {_text(error)}"
                )
            try:
                async with timeout(clock, limit_s):
                    result = await attempt()
            except FINAL as error:
                return error.with_outcome(outcome)
            except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                reachable("states: a read or a write has failed, and is repeated")
                self._error, outcome = error, "unknown"
                if isinstance(error, DatabaseProblem) and error.crowded:
                    until = max(until, clock.monotonic() + LOAD_S)
                self._stores.report(self.name, error, self._obstacle)
            else:
                self._error = None
                return result
            await sleep(clock, backoff.next_s())
            await jeopardy_over(self._stores.store.session)
            if (since := time.since(began)) > began:
                began, until = since, max(until, since + LOAD_S)
                backoff.reset()
        reachable("states: the ownership has ended before a read or a write")
        return self._claim_lost(outcome)

    def _obstacle(self) -> Exception | None:
        return self._error if self._queue else None

    def _claim_lost(self, outcome: Literal["no", "unknown"]) -> ClaimLost:
        return ClaimLost(decode_name(self.name), self._lease.fence).with_outcome(outcome)

    def _fence(self, era: int) -> Fence:
        self._writes += 1
        return Fence(era, self._lease.fence, self._writes)

    async def _delete_removed(self) -> None:
        """If an earlier singleton of this name was removed, and what it has stored is still there, delete that."""
        if self._record is not None and self._in_use is None:
            reachable("states: a new singleton deletes what a removed one of its name has left")
            stored = Stored.decode(self._record)
            await self._stores.delete(self.name, stored, self._lease.fence)
            await self._write_record(stored.emptied())

    async def _write_record(self, stored: Stored) -> None:
        """Raises `ClaimLost`, and `StoreError`."""
        while not await self._try_record(stored):
            pass

    async def _try_record(self, stored: Stored, *guards: Compare) -> bool:
        """Returns False if the record has changed, or a guard fails. Raises as `_write_record`."""
        key, in_use = STORED + self.name, IN_USE + self.name
        same = unchanged(key, 0 if self._record is None else self._record.mod_revision)
        puts = [Put(key, stored.encode()), Put(in_use, b"")]
        result = await self._lease.txn([same, *guards], puts, [Get(key), Get(in_use)])
        self._record, self._in_use = result.results[:2]
        return result.succeeded


def _text(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return f"no reply within {ATTEMPT_S:g} s"
    return f"{type(error).__name__}: {error}"
