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
from quorate.core import DecodeError, NoProcess, Pid, sleep, timeout
from quorate.core.goals import reachable
from quorate.core.scheduling.pause import Pause
from quorate.registry.description import description_of
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.singleton import Parked, Singleton
from quorate.registry.records.keys import CHECKPOINTS, decode_name
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, History, Missing, decode_checkpoint
from quorate.registry.records.state_events import Drop, Step
from quorate.registry.routing.messages import (
    ParkedStateOffer,
    ParkedStateRefused,
    ParkedStateRequest,
    StateTransfer,
)
from quorate.registry.singletons.shards.activation import Handed
from quorate.registry.singletons.shards.lease import RETRY_S, GuardedRecord, Lease, Write
from quorate.registry.singletons.shards.merge_message import UNREADABLE, MergeRefused, read_state
from quorate.registry.singletons.shards.policy import policy_of
from quorate.registry.singletons.shards.reconciliation import Merge, Restart
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.tries import NOT_REFUSED

from .contents import objects_in
from .inquiry import Inquiry
from .keeper import WRITE_AGAIN_S, Keeper
from .machine import OVERLAP, Custody, Found, Outlook, Refuse, adds_nothing, held_by, newer_states

GATHER_S = 1.0  # for linked nodes to send the states that a singleton merges before its first message


class Tenure:
    """`on_end(tenure)` is called when nothing is left of its shard."""

    __slots__ = ("_first", "_inquiry", "_keeper", "_parks", "_unread", "custody", "lease", "record", "shard")

    def __init__(
        self, keeper: Keeper, lease: Lease, kind: type[Singleton[Any]], on_end: Callable[["Tenure"], object]
    ) -> None:
        self.lease = lease
        self._keeper = keeper
        self._parks = description_of(kind).hands_over
        self._first: tuple[int, bytes | None] | None = None  # see `last_save`
        self._inquiry: Inquiry | None = None
        self._unread: tuple[int, ...] = ()  # the states of which the log says that they cannot be decoded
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
        histories, history = self._keeper.histories, self.history()
        if not history.missing:
            return None
        newer = newer_states(history, histories.saved_by(self.record.last))
        if found is not None and all(one.fence != found.fence for one in newer):
            found = None
        wanted = [one for one in newer if self._parks and (found is None or one.fence > found.fence)]
        if wanted := [one for one in wanted if histories.is_worth_asking(self.lease.name, one)]:
            self._inquiry = Inquiry(self._keeper, self.lease)
            offer = await self._inquiry.newest(wanted, self._may_begin_with)
            if offer is not None:
                reachable("custody: a new owner has fetched a parked state")
            found, self._inquiry = offer or found, None
        return found

    def _may_begin_with(self, offer: ParkedStateOffer, missing: Missing) -> bool:
        return not self._must_wait(offer) and self.custody.may_begin_with(offer, missing, self.history())

    async def unmerged(self, found: Found | None) -> list[ParkedStateOffer]:
        """The other states that are within reach, the oldest first.

        A singleton merges them first. Otherwise a message that fails might always come before them, and leave one more.
        """
        site, offers = self.lease.site, list[ParkedStateOffer]()
        if not (self.custody.alone and self.shard.description.keeps_changes):
            return offers

        def is_near(one: Missing) -> bool:
            host = site.latest_router(one.node)
            is_linked = one.node == site.pid.node or (host is not None and site.transport.linked(host))
            return is_linked and self._keeper.histories.is_worth_asking(self.lease.name, one)

        def collect(offer: ParkedStateOffer, _: Missing) -> bool:
            offers.append(offer)
            return False

        missing = self.history().without(() if found is None else held_by(found)).missing
        if wanted := list(filter(is_near, missing)):
            self._inquiry = Inquiry(self._keeper, self.lease)
            with suppress(TimeoutError):
                async with timeout(site.clock, GATHER_S):
                    await self._inquiry.newest(wanted, collect)
            self._inquiry = None
        contained = {fence for offer in offers for fence in offer.holds}
        return sorted((one for one in offers if one.fence not in contained), key=lambda one: one.fence)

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
        if self.custody.alone and isinstance(found, ParkedStateOffer):
            self.shard.note(b"", Step.RESTORED, f"left on {found.node}")
            self._report(f"%s has taken over the state that was parked on {found.node}", logging.INFO)
        if len(found.state) <= CHECKPOINT_BYTES:
            await self.record_held(self.custody.holds, found.state)
            return
        if self.record.last is checkpoint:  # otherwise `take_over` has written a later state
            self.keep_interim(found.state)
        site.task(self.record_held(self.custody.holds))  # callers do not wait for the disk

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
        return self._parks and bool(self._keeper.histories.coming(self.lease.name))

    def awaits_state(self) -> bool:
        return self.custody.awaits_state(self.history(), used=self.shard.used)

    def transfer(self, attempt: int, data: bytes) -> StateTransfer:
        began = None if self.shard.used else self.custody.began
        return StateTransfer(self.lease.site.pid, self.lease.fence, attempt, data, began)

    def hold(self, fence: int) -> None:
        if (offer := self.custody.unfinished_offer(fence)) is not None:
            self._merged(offer)

    async def checkpoint(self, data: bytes) -> None:
        """Raises as `Lease.txn` does."""
        self.shard.mark_used()
        # What is merged while this waits is not in `data`.
        holds, fence = self.custody.holds, self.lease.fence
        await self.record.write(self.lease, partial(self._write, data, holds))
        self.custody.recorded(holds)
        self.drop_interim(fence)

    async def secure(self, data: bytes, *, has_merged: bool) -> None:
        async with self.record.lock():
            await self.record.settle(self.lease)
        if not has_merged and data == self.last_save():
            return
        if len(data) <= CHECKPOINT_BYTES:
            await self.checkpoint(data)
            return
        if has_merged:
            await self.lease.outlasting(self.mark_merge)
        await self.lease.pass_barrier()
        if not self.lease.valid():
            raise ClaimLost(decode_name(self.lease.name), self.lease.fence)
        self.keep_interim(data)
        await self._keeper.parking.written()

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

    async def record_held(self, holds: tuple[int, ...], began_with: bytes | None = None) -> None:
        """Record that this owner `holds` these states. One that it `began_with` becomes the checkpoint, unless there is a later one.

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
            def first() -> Write | None:
                if began_with is None or histories.saved_by(self.record.last) >= lease.fence:
                    return None
                return self._write(began_with, holds)

            if not await self.record.write(lease, first):
                async with self.record.lock():
                    await self.record.settle(lease)
                    await self._write_without(holds)
            self.custody.recorded(holds)

        if await lease.persist(record):
            self._history_shrank()

    def _history_shrank(self) -> None:
        self.prune_history()
        self.shard.states.tidy()

    async def _write_without(self, fences: tuple[int, ...]) -> None:
        """Hold the lock. The write is guarded by the one before, or a late one could list a state again that was merged since."""
        lease, as_known = self.lease, self._keeper.histories.as_known
        while not (
            await lease.txn(as_known(lease.name), [self._put_history(self.history().without(fences))])
        ).succeeded:
            await sleep(lease.site.clock, RETRY_S)

    # The states of earlier owners, while it runs

    async def mark_merge(self) -> None:
        await self._keeper.marks.add(self.lease)

    def may_lack_merges(self) -> bool:
        return bool(self._marked())

    def _marked(self) -> list[Missing]:
        marks = self._keeper.marks
        return [one for one in self.still_missing().missing if marks.has(self.lease.name, one.fence)]

    def _must_wait(self, offer: ParkedStateOffer) -> bool:
        """Whether a singleton's state waits for a later one, or for another owner. The objects of a partition wait in `Merges`."""
        if not self.custody.alone:
            return False
        if any(offer.fence in one.before for one in self._marked()):
            return True
        return self.custody.reconciles and self._read(offer, offer.state) is None

    def _read(self, offer: ParkedStateOffer, data: bytes | None) -> tuple[object] | None:
        """Decode an offered state, or its base. None if this node cannot, which is logged once."""
        try:
            return (
                read_state(self.shard, data) if self.custody.alone else self.lease.site.decode_state(data),
            )
        except DecodeError as error:
            if offer.fence not in self._unread:
                self._unread += (offer.fence,)
                self.shard.log(b"").error(UNREADABLE, self.shard.describe(b""), offer.node, error)
            return None

    def offered(self, offer: ParkedStateOffer) -> bool:
        """Another node offers a state. Returns whether the shard has to begin again with it."""
        if self._must_wait(offer):
            return False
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
            case Merge(base) if base == offer.state or (offer.is_spare and not self.custody.reconciles):
                site.task(self._dismiss(offer))
            case Merge(base):
                self._merge(offer, base)
        return False

    async def _dismiss(self, offer: ParkedStateOffer) -> None:
        """Record that a state has nothing to add. This owner does not hold it, or its own state would seem to overlap it."""

        async def record() -> None:
            async with self.record.lock():
                await self.record.settle(self.lease)
                await self._write_without(
                    tuple(one for one in held_by(offer) if one not in self.custody.holds)
                )

        if await self.lease.persist(record):
            self._history_shrank()
        self.custody.not_merged(offer)

    def _merge(self, offer: ParkedStateOffer, base: bytes | None) -> None:
        state, common = self._read(offer, offer.state), self._read(offer, base)
        if state is None or common is None:
            self.custody.not_merged(offer)
            return
        self.shard.mark_used()
        reachable("custody: a parked state is merged")
        parked = Parked(state[0], offer.fence, offer.node, common[0], offer.interrupted)
        self.shard.states.merge(parked, Reconciled(self, offer))

    def _merged(self, offer: ParkedStateOffer) -> None:
        self.custody.merged(offer, self.history(), None if self.record.doubt else self.record.revision)

    def reconciled(self, offer: ParkedStateOffer, error: Exception | None) -> None:
        """The shard has taken in what was offered, or has failed to."""
        site = self.lease.site
        if error is None:
            self._merged(offer)
            if self.custody.shared is not None:
                site.task(self.record_held(self.custody.holds))
            else:  # a checkpoint has recorded it
                self._history_shrank()
            return
        self.custody.not_merged(offer)
        if self.shard.is_open and self.lease.valid() and not isinstance(error, NoProcess):
            why = str(error) if isinstance(error, MergeRefused) else NOT_REFUSED
            site.send(offer.host, self.lease.name, ParkedStateRefused(offer.fence, why))

    def prune_history(self) -> None:
        """Delete the entries of the missing states that cannot come any more."""
        histories, name = self._keeper.histories, self.lease.name
        if self.shard.over or not histories.stored(name).missing:
            return
        outlook = partial(histories.outlook, name)
        given_up = self.custody.expire(self.history(), outlook, histories.worth_keeping(name))
        for one in given_up if self._parks and not self.shard.description.saves_first else ():
            if outlook(one) is Outlook.OVERDUE:
                reachable("custody: a missing state has expired")
                text = (
                    "any state that %s left on %s has expired, because that node has been away for too long; if it "
                    "returns, it sets the state aside"
                )
                self.shard.dropped(b"", Drop.EXPIRED, text, one.node)
        # Nothing waits for the entries of a class without `hand_over`, so its void ones can go with the next write.
        if given_up or (self._parks and self._is_unpruned()):
            self.lease.site.task(self._record_pruned())

    def _pruned(self) -> History:
        return self.history().expired(self.custody.expired)

    def _is_unpruned(self) -> bool:
        return self._pruned().missing != self._keeper.histories.stored(self.lease.name).missing

    async def _record_pruned(self) -> None:
        lease = self.lease
        while self._is_unpruned():
            if self.shard.over or not lease.valid():
                return
            with suppress(ClaimLost, StoreError):
                async with self.record.lock():
                    await self.record.settle(lease)
                    if self._is_unpruned():
                        reachable("custody: the entry of a state that cannot come is deleted")
                        guards = self._keeper.histories.as_known(lease.name)
                        await lease.txn(guards, [self._put_history(self._pruned())])
            await sleep(lease.site.clock, RETRY_S)
        if not self.shard.over:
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
        unrecorded = self._parks and self.still_missing().missing != self.history().missing
        expects = self._parks and self._keeper.histories.awaited(self.lease.name)
        return not (writes or unrecorded or expects or self._keeper.parking.of(self.lease.name))

    def may_park(self) -> bool:
        """Whether its state is of use to a later owner. That of an unused one is not, while an earlier one is missing."""
        return self._parks and not self.awaits_state()

    async def park(self, cargo: Handed) -> bool:
        """Keep a state here until a later owner has it. Returns False if that is needless. Raises `EncodeError`."""
        if not self.may_park():
            return False
        parked, description = self.parked(cargo.encoded()), self.shard.description
        if self.custody.alone:
            is_spare = description.saves_first and not parked.large()
        else:
            is_spare = description.saves_first and not objects_in(self.lease.site, parked)
        return await self.keep(replace(parked, is_spare=is_spare))

    def park_meanwhile(self) -> None:
        """The lease has ended, and the shard waits in a grace. Write its unsaved changes to the disk, in case the node dies.

        A later save would make that state outdated, and it would then count twice. So none begins before the state is off the disk again.
        """
        lease, parking = self.lease, self._keeper.parking
        if parking.in_memory or lease.barrier is not None or not isinstance(lease.valid(), Pause):
            return
        self.shard.note_use()
        if not (self.shard.description.keeps_changes and self.shard.begun and self.may_park()):
            return
        before = parking.get(lease.name, lease.fence)
        if (before is None or before.interim) and (data := self.shard.states.unsaved()) is not None:
            reachable("custody: unsaved changes are written to the disk in a grace")
            parked = replace(self.parked(data), since=lease.site.clock.wall())
            parking.add(parked)
            lease.site.task(parking.written())
            lease.barrier = lease.site.task(self._unpark(parked, before))

    async def _unpark(self, parked: ParkedState, before: ParkedState | None) -> None:
        lease, parking = self.lease, self._keeper.parking
        await lease.decided()
        if lease.valid() and parking.get(parked.name, parked.fence) is parked:
            if before is None:
                parking.remove(parked.name, parked.fence)
            else:
                parking.add(before)
            await parking.written()
        lease.barrier = None
        self.park_meanwhile()  # the lease may have ended again

    async def keep(self, parked: ParkedState) -> bool:
        keeper = self._keeper
        if adds_nothing(parked, keeper.site.no_state, keeps_changes=self.shard.description.keeps_changes):
            self.drop_interim(parked.fence)
            return False
        keeper.parking.add(replace(parked, since=keeper.site.clock.wall()))
        if not parked.is_spare:
            self._report_parked(parked)
        keeper.site.transport.submit(keeper.changed, parked.name)
        await keeper.parking.written()
        return True

    def _report_parked(self, parked: ParkedState) -> None:
        why = "not saved in the store" if self.lease.valid() else "the node has lost its session"
        for key in objects_in(self.lease.site, parked):
            self.shard.note(key, Step.PARKED, why)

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
            self.lease.site.task(self.record_held(self.custody.holds))


@dataclass(slots=True, eq=False)
class Reconciled:
    """Receives the result of a merge."""

    _tenure: Tenure
    _offer: ParkedStateOffer

    def reply(self, value: object) -> None:
        self._tenure.lease.site.transport.submit(self._tenure.reconciled, self._offer, None)

    def fail(self, error: Exception) -> None:
        self._tenure.lease.site.transport.submit(self._tenure.reconciled, self._offer, error)
