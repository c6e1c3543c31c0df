"""Takes all states of one singleton or partition from the source of a move to its target.

    1 reserve   The record `Stored` gets a `copy_era` above all fences in both stores, so the target refuses earlier attempts.
    2 freeze    The source refuses the late writes of earlier owners.
    3 copy      Each state is written to the target, read back, and compared.
    4 commit    The record names the target, if it is unchanged since 1. Until then, the source has the states.

An owner does this between two of its operations, and its claim is step 2. Without an owner, any node does. A node that becomes the
owner meanwhile rewrites the record before it changes a state, so step 4 fails.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from typing import NamedTuple, TypeVar

from quorate.consensus import Compare, Get, KeyValue, Op, Put, Store, StoreError, absent, present, unchanged
from quorate.core import Clock, sleep, slices, timeout
from quorate.registry.errors import ClaimLost, StateUnavailable
from quorate.registry.records.keys import (
    IN_USE,
    OWNERS,
    PARTITIONS,
    STORED,
    PartitionName,
    encode_name,
    holds_singletons,
    is_partition,
    partition_named,
)

from .contents import Reader, Writer
from .hints import FRONT
from .homes import Homes
from .key_index import Txn
from .layout import STEP_S
from .port import Fence
from .records import Stored, fence_in

T = TypeVar("T")

RETRY_S = 0.2
KEYS_AT_ONCE = 48  # whose states are in memory together


class Overtaken(Exception):
    """The record, the owner or the layout has changed during a transfer. It has had no effect, and can be repeated."""


class Claim(NamedTuple):
    """What an owner lends to a transfer. `confirmed` is its last write, and `fence(era)` makes its next fence."""

    confirmed: Fence
    fence: Callable[[int], Fence]
    txn: Txn
    lasts: Callable[[], bool]


def shard_of(name: bytes) -> bytes:
    """The shard whose owner stores states under this name. It differs for an annex."""
    if is_partition(name) and (named := partition_named(name)).number >= 2 * PARTITIONS:
        return encode_name(PartitionName(named.kind, named.number % PARTITIONS))
    return name


class Transfer:
    """One attempt. `record` is always the last one that it has written."""

    def __init__(
        self, store: Store, homes: Homes, clock: Clock, record: KeyValue, claim: Claim | None = None
    ) -> None:
        """Raises `Overtaken`."""
        self._stored, self._layout, self._guard = Stored.decode(record), homes.layout(), homes.guard()
        if not self._layout.has_to_move(self._stored):
            raise Overtaken
        self.record = record
        self._source, self.target = map(homes.at, self._layout.ends())
        self._store, self._clock, self._claim = store, clock, claim
        self._name = record.key.removeprefix(STORED)
        self._old, self._new = (Reader(home, self._name, self._step) for home in (self._source, self.target))
        self._writes = count(1)

    async def run(self) -> Fence:
        """Returns the fence in the target. Raises `Overtaken`, `ClaimLost`, `StateUnavailable`, and what the stores raise."""
        stored, last, left = self._stored, await self._fence_in_source(), await self._new.fence()
        era = 2 + max(stored.era, stored.copy_era, last.era, left.era if left else 0)  # a freeze may add one
        await self._write(replace(stored, copy_era=era))
        if self._claim is None:
            last = await self._freeze(last)
        writer = Writer(self.target, self._name, self._step, partial(self._fence, era))
        await writer.begin(clears=left is not None or stored.copy_era > 0)
        await self._copy(writer)
        arrived = await self._new.fence()
        if await self._old.fence() != last or (self.target.tenancy is not None and arrived != writer.last):
            raise Overtaken
        moved = Stored(era, self.target.states.name, move=self._layout.arrival(), copy_era=era)
        mark = b"" if self.target.tenancy is None else writer.last.text().encode()
        await self._write(moved, Put(IN_USE + self._name, mark))
        return writer.last

    async def _fence_in_source(self) -> Fence:
        last, source = await self._old.fence(), self._source
        if last is None or not self._stored.is_in(source.states.name, last):
            raise StateUnavailable(
                f"{source.place} does not have its states. Restore them. If they are lost, run `quorate accept-states`"
            )
        if source.tenancy is not None:
            if self._claim is not None and last < self._claim.confirmed:
                raise Overtaken
            if last < (fence_in(self._store.peek(IN_USE + self._name).value) or last):
                raise StateUnavailable(
                    f"{source.place} has lost its last writes. To go on without them, run `quorate accept-states`"
                )
        return last

    async def _freeze(self, last: Fence) -> Fence:
        """Earlier owners have fences below the revision of step 1, and later ones above it. `last` may be of another cluster."""
        fence = Fence(last.era, self.record.mod_revision, 1)
        if last > fence:
            fence = fence._replace(era=last.era + 1)
        await self._step(lambda: self._source.states.save(self._name, FRONT, fence, {}))
        return fence

    async def _copy(self, writer: Writer) -> None:
        name, tenancy, copied = self._name, self.target.tenancy, {FRONT}
        async for keys in slices(await self._old.keys(), KEYS_AT_ONCE):
            states = await self._old.states(keys)
            if FRONT in states and tenancy is not None and is_partition(name) and not holds_singletons(name):
                await self._step(partial(tenancy.hinted.add, partition_named(name).kind))
            await writer.add(states)
            if await self._new.states(keys) != states:
                raise self._difference()
            copied.update(states)
        if (await self._new.keys()).keys() != copied:
            raise self._difference()

    def _difference(self) -> StateUnavailable:
        return StateUnavailable(
            f"the copy in {self.target.place} differs from the original, which stays in use"
        )

    def _fence(self, era: int) -> Fence:
        return Fence(era, 0, next(self._writes)) if self._claim is None else self._claim.fence(era)

    async def _step(self, request: Callable[[], Awaitable[T]], /) -> T:
        if self._store.peek(self.record.key).value != self.record or not self._store.session.valid():
            raise Overtaken
        async with timeout(self._clock, STEP_S):
            return await request()

    async def _write(self, stored: Stored, *also: Op) -> None:
        key = self.record.key
        guards = [unchanged(key, self.record.mod_revision), present(IN_USE + self._name), self._guard]
        then = [Put(key, stored.encode()), *also]
        if self._claim is None:
            result = await self._store.txn([*guards, absent(OWNERS + shard_of(self._name))], then)
            record = result.results[0] if result.succeeded else None
        else:
            record = await self._write_as_owner(self._claim, guards, then)
        if record is None or record.value != stored.encode():
            raise Overtaken
        self.record = record

    async def _write_as_owner(
        self, claim: Claim, guards: Sequence[Compare], then: Sequence[Op]
    ) -> KeyValue | None:
        """An owner cannot go on before it knows which store has its states. So it repeats the write until the outcome is known."""
        while True:
            try:
                return (await claim.txn(guards, then, [Get(self.record.key)])).results[0]
            except ClaimLost, StoreError:  # the ownership may go on under a new fence
                if not claim.lasts():
                    raise
            await sleep(self._clock, RETRY_S)
