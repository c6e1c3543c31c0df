"""The state of one ownership: what its shard begins with, its checkpoints, what it takes in later, and what it leaves.

The shell of `Custody`. The checkpoint and the history of a shard are written only by its owner, or by a host that becomes the owner in
the same transaction. All these writes hold the lock of the checkpoint's record.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from quorate.consensus import KeyValue, Put, StoreError
from quorate.core import DecodeError, NoProcess, Pid, sleep
from quorate.core.goals import reachable
from quorate.registry.description import description_of
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.singleton import Parked, Singleton
from quorate.registry.records.keys import CHECKPOINTS
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, History, decode_checkpoint
from quorate.registry.routing.messages import (
    ParkedStateOffer,
    ParkedStateRefused,
    ParkedStateRequest,
    StateTransfer,
)
from quorate.registry.shards.activation import Handed
from quorate.registry.shards.by_key import INTERRUPTED
from quorate.registry.shards.lease import RETRY_S, GuardedRecord, Lease, Write
from quorate.registry.shards.policy import policy_of
from quorate.registry.shards.reconciliation import Merge, Restart
from quorate.registry.shards.shard import Shard

from .histories import EXPIRY_S
from .inquiry import Inquiry
from .keeper import WRITE_AGAIN_S, Keeper
from .machine import OVERLAP, Custody, Found, Refuse, newer_states


class Tenure:
    """`on_end(tenure)` is called when nothing is left of its shard."""

    __slots__ = ("_first", "_inquiry", "_keeper", "_parks", "custody", "lease", "record", "shard")

    def __init__(
        self, keeper: Keeper, lease: Lease, kind: type[Singleton[Any]], on_end: Callable[["Tenure"], object]
    ) -> None:
        self.lease = lease
        self._keeper = keeper
        self._parks = description_of(kind).hands_over
        self._first: tuple[int, bytes | None] | None = None  # see `last_save`
        self._inquiry: Inquiry | None = None
        policy = policy_of(lease.name)
        self.custody = Custody(
            lease.site.no_state, self._parks, description_of(kind).reconciles, policy.alone
        )
        self.record = GuardedRecord(CHECKPOINTS + lease.name, keeper.histories.checkpoint(lease.name))
        self.shard = Shard(lease, kind, policy, self, partial(on_end, self))

    def history(self) -> History:
        return self._keeper.histories.of(self.lease.name)

    def still_missing(self) -> History:
        """The history without the states that this owner has."""
        return self.history().without(self.custody.holds)

    def _report(self, text: str, level: int = logging.WARNING) -> None:
        self.lease.site.report(text, self.lease.name, self.lease.fence, level)

    # The start

    async def newest(self, found: Found | None) -> Found | None:
        """The newest state that is later than the checkpoint: on the node of an earlier owner, or the one `found` before."""
        histories = self._keeper.histories
        newer = newer_states(self.history(), histories.saved_by(self.record.last))
        if found is not None and all(one.fence != found.fence for one in newer):
            found = None
        wanted = [one for one in newer if self._parks and (found is None or one.fence > found.fence)]
        if wanted := list(filter(histories.is_worth_asking, wanted)):
            self._inquiry = Inquiry(self._keeper, self.lease)
            offer = await self._inquiry.newest(
                wanted, lambda offer, one: self.custody.may_begin_with(offer, one, self.history())
            )
            if offer is not None:
                reachable("custody: a new owner has fetched a parked state")
            found, self._inquiry = offer or found, None
        return found

    def answered(self, fence: int, offer: ParkedStateOffer | None) -> None:
        if self._inquiry is not None:
            self._inquiry.answered(fence, offer)

    def host_down(self, host: Pid) -> None:
        if self._inquiry is not None:
            self._inquiry.host_down(host)

    async def begin(self, found: Found | None, decoded: tuple[object, ...] = ()) -> None:
        """Start the shard with a state, or else with the checkpoint. Raises `DecodeError`."""
        site, checkpoint = self.lease.site, self.record.last
        data = self._data(checkpoint) if found is None else found.state
        state = decoded[0] if decoded else site.decode_state(data)
        self.custody.begin(found, self.record.revision, self.history())
        self._first = self.record.revision, data
        try:
            await self.shard.start(state)
        finally:
            self._first = None
        if found is None or not self.custody.holds or not self.shard.begun:
            return
        if len(found.state) <= CHECKPOINT_BYTES:
            await self.record_held(found.state)
            return
        if self.record.last is checkpoint:  # otherwise `take_over` has written a later state
            self.keep_interim(found.state)
        site.task(self.record_held())  # callers do not wait for the disk

    # Checkpoints (see `Holder`)

    def _data(self, item: KeyValue | None) -> bytes | None:
        return None if item is None else decode_checkpoint(self.lease.site.codec, item).data

    def last_save(self) -> bytes | None:
        """The last checkpoint, or the large state that stands in for it. During the start, the state that is about to become either."""
        if self._first is not None and self._first[0] == self.record.revision:
            return self._first[1]
        interim = self.interim()
        return self._data(self.record.last) if interim is None else interim.data

    def may_lack(self) -> bool:
        return self._parks and not all(map(self._keeper.histories.left_nothing, self.history().missing))

    def awaits_state(self) -> bool:
        return self.custody.awaits_state(self.history(), used=self.shard.used)

    def transfer(self, attempt: int, data: bytes) -> StateTransfer:
        began = None if self.shard.used else self.custody.began
        return StateTransfer(self.lease.site.pid, self.lease.fence, attempt, data, began)

    async def checkpoint(self, data: bytes, merged: int | None = None) -> None:
        """Raises as `Lease.txn` does. If `reconcile` calls this, `merged` is the fence of the state that it merges."""
        self.shard.mark_used()
        if (offer := self.custody.merging(merged)) is not None:
            self._merged(offer)
        # What is merged while this waits is not in `data`.
        holds, fence = self.custody.holds, self.lease.fence
        await self.record.write(self.lease, partial(self._write, data, holds))
        self.custody.recorded(holds)
        self.drop_interim(fence)

    def _write(self, data: bytes, holds: tuple[int, ...]) -> Write:
        put = self._keeper.histories.put_checkpoint(self.lease.name, self.lease.fence, data)
        also = [self._put_history(self.history().without(holds))] if self.custody.writing(holds) else ()
        return Write(put.value, also)

    def _put_history(self, history: History) -> Put:
        return self._keeper.histories.put(
            self.lease.name, history, self.lease.fence, self.lease.site.node.name
        )

    async def settle(self) -> None:
        """Make sure that no checkpoint is in doubt, unless the ownership has ended. Hold the lock. Raises `StoreError`."""
        with suppress(ClaimLost):
            await self.record.settle(self.lease)

    async def record_held(self, began_with: bytes | None = None) -> None:
        """Record which states this owner has. One that it `began_with` becomes the checkpoint, unless there is a later one.

        That waits until the interim state is on disk, because other nodes then delete their copies.
        """
        lease, parking, histories = self.lease, self._keeper.parking, self._keeper.histories
        while parking.is_unwritten(lease.name, lease.fence):
            await parking.written()
            if parking.is_unwritten(lease.name, lease.fence):
                await sleep(lease.site.clock, WRITE_AGAIN_S)
                if self.shard.over:
                    return

        async def record() -> None:
            holds = self.custody.holds

            def first() -> Write | None:
                if began_with is None or histories.saved_by(self.record.last) >= lease.fence:
                    return None
                return self._write(began_with, holds)

            if not await self.record.write(lease, first):
                async with self.record.lock():
                    await self.record.settle(lease)
                    holds = self.custody.holds
                    await self._write_still_missing()
            self.custody.recorded(holds)

        if await lease.persist(record):
            self.shard.states.tidy()

    async def _write_still_missing(self) -> None:
        """Hold the lock. The write is guarded by the one before, or a late one could list a state again that was merged since."""
        lease, as_known = self.lease, self._keeper.histories.as_known
        while not (
            await lease.txn(as_known(lease.name), [self._put_history(self.still_missing())])
        ).succeeded:
            await sleep(lease.site.clock, RETRY_S)

    # The states of earlier owners, while it runs

    def offered(self, offer: ParkedStateOffer) -> bool:
        """Another node offers a state. Returns whether the shard has to begin again with it."""
        site, name = self.lease.site, self.lease.name
        used, members = self.shard.note_use(), site.directory.members
        match self.custody.offered(offer, self.history(), site.now(), members, used=used):
            case Refuse(first):
                for fence in first:
                    site.send(offer.host, name, ParkedStateRequest(site.pid, fence))
                site.send(offer.host, name, ParkedStateRefused(offer.fence, OVERLAP))
            case Restart():
                reachable("custody: an unused owner begins again with a parked state")
                self._report(f"restarting %s with the state that was left on {offer.node}", logging.INFO)
                return True
            case Merge(base) if base == offer.state:
                self.reconciled(offer, None)
            case Merge(base):
                self._merge(offer, base)
        return False

    def _merge(self, offer: ParkedStateOffer, base: bytes | None) -> None:
        decode = self.lease.site.decode_state
        try:
            parked = Parked(decode(offer.state), offer.fence, offer.node, decode(base), offer.interrupted)
        except DecodeError as error:
            text = "the state that %s left on %s cannot be decoded here: %s"
            self.shard.log(b"").error(text, self.shard.describe(b""), offer.node, error)
            self.custody.not_merged(offer)
        else:
            self.shard.mark_used()
            reachable("custody: a parked state is merged")
            self.shard.states.merge(parked, Reconciled(self, offer))

    def _merged(self, offer: ParkedStateOffer) -> None:
        self.custody.merged(offer, self.history(), None if self.record.doubt else self.record.revision)

    def reconciled(self, offer: ParkedStateOffer, error: Exception | None) -> None:
        """The shard has taken in what was offered, or has failed to."""
        site = self.lease.site
        if error is None:
            self._merged(offer)
            if self.custody.shared is not None:  # otherwise a checkpoint has recorded it
                site.task(self.record_held())
            return
        self.custody.not_merged(offer)
        if self.shard.is_open and self.lease.valid() and not isinstance(error, NoProcess):
            site.send(offer.host, self.lease.name, ParkedStateRefused(offer.fence, str(error)))

    def expire(self) -> None:
        """Give up the missing states whose nodes are gone."""
        expired = self.custody.expire(self.history(), self._keeper.histories.is_gone)
        for one in expired if self._parks else ():
            reachable("custody: a missing state has expired")
            self._report(
                f"{one.node} has been away for {EXPIRY_S:g} s, so any state that %s left there has expired; if that node "
                "returns, it sets the state aside"
            )
        if expired:
            self.lease.site.task(self._record_expired())

    async def _record_expired(self) -> None:
        lease, expired = self.lease, self.custody.expired
        while any(map(self.history().lacks, expired)):
            if self.shard.over or not lease.valid():
                return
            with suppress(ClaimLost, StoreError):
                async with self.record.lock():
                    await self.record.settle(lease)
                    put = self._put_history(self.history().expired(expired))
                    await lease.txn(self._keeper.histories.as_known(lease.name), [put])
            await sleep(lease.site.clock, RETRY_S)
        self.shard.states.tidy()

    # What it leaves

    def parked(self, data: bytes) -> ParkedState:
        lease, record, custody = self.lease, self.record, self.custody
        doubt = None if record.doubt is None else lease.site.codec.decode(record.doubt.value or b"")[1]
        last, node = self._data(record.last), lease.site.node.name
        return ParkedState(
            lease.name, lease.fence, node, data, record.revision, last, doubt, custody.holds, custody.shared
        )

    def is_settled(self) -> bool:
        """Whether it expects no state of an earlier owner, the store knows which ones it has, and it has none to leave."""
        writes = self.record.doubt is not None or self.record.lock().locked()
        unrecorded = self._parks and self.still_missing() != self.history()
        return not (writes or unrecorded or self.may_lack() or self._keeper.parking.of(self.lease.name))

    def may_park(self) -> bool:
        """Whether its state is of use to a later owner. That of an unused one is not, while an earlier one is missing."""
        return self._parks and not self.awaits_state()

    async def park(self, cargo: Handed) -> bool:
        """Keep a state here until a later owner has it. Returns False if that is needless. Raises `EncodeError`.

        A state that was interrupted can only go to `reconcile`. If the class has none, it is dropped.
        """
        if not self.may_park():
            return False
        parked = replace(self.parked(cargo.encoded()), interrupted=cargo.interrupted)
        if cargo.interrupted and not self.shard.description.reconciles:
            reachable("custody: an interrupted state is dropped")
            if parked.data != parked.checkpoint:
                self._report(f"{INTERRUPTED}; define reconcile() to merge them")
            return False
        return await self.keep(parked)

    async def keep(self, parked: ParkedState) -> bool:
        keeper = self._keeper
        if parked.data == (parked.checkpoint or keeper.site.no_state):
            self.drop_interim(parked.fence)
            return False
        keeper.parking.add(parked)
        keeper.site.transport.submit(keeper.changed, parked.name)
        await keeper.parking.written()
        return True

    def interim(self) -> ParkedState | None:
        """The interim state of this ownership, unless a checkpoint has followed it."""
        kept = self._keeper.parking.get(self.lease.name, self.lease.fence)
        return kept if kept is not None and kept.interim and kept.revision == self.record.revision else None

    def keep_interim(self, data: bytes) -> None:
        """Begin to write a large state that the ownership may continue with."""
        parking, history = self._keeper.parking, self.history()
        kept = parking.get(self.lease.name, self.lease.fence)
        if kept is None or kept.interim:  # otherwise the ownership has ended meanwhile
            # Without those that the store has recorded. Otherwise each crash would add one.
            holds = tuple([one for one in self.custody.holds if one >= history.fence or history.lacks(one)])
            parking.add(replace(self.parked(data), in_doubt=None, holds=holds, interim=True))
            self.lease.site.task(parking.written())

    def drop_interim(self, fence: int) -> None:
        """The store has a later state of this ownership."""
        parking = self._keeper.parking
        if (kept := parking.get(self.lease.name, fence)) is not None and kept.interim:
            parking.remove(self.lease.name, fence)
            self.lease.site.task(parking.written())

    def renew(self, fence: int) -> None:
        """The ownership continues under a new fence."""
        interim = self.interim()
        self.custody.renewed(self.lease.fence, None if interim is None else interim.data)
        self.lease.renew(fence)
        self.shard.renew()
        if interim is not None:
            holds = (*interim.holds, interim.fence)
            self._keeper.parking.add(replace(interim, fence=fence, holds=holds, shared=interim.data))
            self.lease.site.task(self.record_held())


@dataclass(slots=True, eq=False)
class Reconciled:
    """Receives the result of a merge."""

    _tenure: Tenure
    _offer: ParkedStateOffer

    def reply(self, value: object) -> None:
        self._tenure.lease.site.transport.submit(self._tenure.reconciled, self._offer, None)

    def fail(self, error: Exception) -> None:
        self._tenure.lease.site.transport.submit(self._tenure.reconciled, self._offer, error)
