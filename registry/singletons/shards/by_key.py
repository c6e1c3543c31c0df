"""The states of a shard with many objects. Each has its own record, which begins with the fence of the owner that wrote it.

A state is saved before its process is stopped. Only if the store does not take it, it is `Left`, and goes with the shard as its cargo. A
later owner saves it if the store still has exactly the record that it was based on, and the object was not used since. So while there may
be such states, a deletion leaves an empty record. A state that cannot be saved like that goes to `merges.py`, or is dropped.

No object starts while a write of its record is under way or in doubt, because it would overwrite a state that it has not seen.
"""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from functools import partial
from itertools import islice
from typing import Any
from weakref import WeakValueDictionary

from quorate.consensus import KeyValue, OutcomeUnknown, Put, StoreError
from quorate.core import Caller, DecodeError, EncodeError, NoProcess, TooLarge, sleep, timeout
from quorate.core.goals import reachable
from quorate.core.runtime.timers import REPRIEVE_S
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.runtime import LastSave
from quorate.registry.objects.singleton import Parked
from quorate.registry.objects.versions import Versioned, unmarked
from quorate.registry.records.keys import decode_name, entity_key, holds_singletons
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, LARGE_BYTES
from quorate.registry.records.state_events import Drop, Step

from .activation import Activation, Handed
from .lease import GuardedRecord, Write
from .ledger import CREATOR, FENCE_BYTES, Left, decide_without_base, fence_bytes, fence_in
from .merge_message import read_state
from .merges import Merges
from .reconciliation import Merge, Restart
from .shard import SAVED, Holder, Shard

SAVED_AT_ONCE = 50
SAVE_PATIENCES = 0.25  # for the store to take the state of an object that stops
SOON_S = 0.02  # how often to look whether something has ended
USED_SINCE = "%s was used since, so the state that was left is dropped; define reconcile() to merge it"
PERHAPS_SAVED = (
    "%s was used since, so the state that was left is dropped, unless another owner has saved it before; "
    "define reconcile() to merge it [notice]"
)
OVERLAP = (
    "the state that %s left on %s cannot be merged, because it contains an earlier one that a later owner merges too. "
    "Its checkpoints are kept, and its other changes are dropped"
)


def state_in(item: KeyValue | None) -> bytes | None:
    return None if item is None else item.value[FENCE_BYTES:] or None


class StatesByKey:
    """See `States`."""

    def __init__(self, shard: Shard, holder: Holder) -> None:
        self.cargo: Handed | None = None
        self._shard = shard
        self._lease = shard.lease
        self._holder = holder
        self._head = entity_key(shard.lease.name, b"")
        self._left: dict[bytes, Left] = {}
        self._records: WeakValueDictionary[bytes, GuardedRecord] = (
            WeakValueDictionary()
        )  # those that were written
        self._doubted: dict[bytes, GuardedRecord] = {}  # those of which a write may still be carried out late
        self._adopting: set[bytes] = set()
        self._recovering: set[bytes] = set()  # see `blocks`
        self._merges = Merges(shard) if shard.description.reconciles else None

    # Records

    def record(self, key: bytes) -> GuardedRecord:
        path, running = self._head + key, self._shard.active.get(key)
        last = self._lease.site.store.peek(path).value
        if running is None and not (self._records and key in self._records):
            return GuardedRecord(path, last)
        record = self._records[key] if running is None else running.record
        record.seen(last)
        return record

    def _for_writing(self, key: bytes) -> GuardedRecord:
        """The record of a key, which all its writers share."""
        record = self._records[key] = self.record(key)
        return record

    def blocks(self, key: bytes) -> bool:
        if key in self._adopting or key in self._recovering:
            return True
        if key in self._shard.active:
            return False
        record = self._doubted.get(key)
        if not (self._is_being_written(key) or (record and record.doubt)):
            return self._merges is not None and self._merges.is_crowded(key)
        reachable("partitions: a start waits for what the last run has left unfinished")
        self._recovering.add(key)
        self._lease.site.task(self._recover(key))
        return True

    def _is_being_written(self, key: bytes) -> bool:
        """Meanwhile the record ignores other writers, such as the creator of a singleton whose name has just become free."""
        record = self._records.get(key)
        return record is not None and record.lock().locked()

    async def _recover(self, key: bytes) -> None:
        """Complete what the last activation of a key, or an adoption, has left unfinished."""
        finished = await self._lease.persist(partial(self._settle, key))
        self._recovering.discard(key)
        if finished:
            self._shard.settle(key)
            self._shard.steer()

    def at_rest(self) -> bool:
        """Whether the store has the states of all keys that do not run, and none waits for `reconcile`."""
        merges = self._merges is not None and self._merges.any_waits()
        return not (self._left or self._adopting or self._recovering or merges)

    def has(self, key: bytes) -> bool:
        """Whether a key that does not run would begin with a state."""
        left = self._left.get(key)
        return (state_in(self.record(key).last) if left is None else left.state) is not None

    def first(self, activation: Activation) -> tuple[object, bool]:
        left = self._left.get(key := activation.key)
        if self._merges is not None:
            self._merges.ledger.held.pop(key, None)
            for run, *_ in left.holds if left is not None else ():
                self._merges.ledger.hold(key, run)
        data = state_in(activation.record.last) if left is None else left.state
        return None if data is None else self._shard.site.decode_state(data), left is not None

    def began(self, activation: Activation) -> None:
        self._left.pop(activation.key, None)

    def last(self, activation: Activation) -> bytes | None:
        return state_in(activation.record.last)

    def hold(self, activation: Activation, fence: int) -> None:
        if self._merges is not None:
            self._merges.ledger.hold(activation.key, fence)

    def holds(self, activation: Activation, fence: int) -> bool:
        return self._merges is not None and fence in self._merges.ledger.runs_in(activation.key)

    def _has_merges(self, key: bytes) -> bool:
        """Whether the memory of an object has a merge of which the store may not know. Later changes may have cancelled it out."""
        return self._merges is not None and bool(self._merges.ledger.runs_in(key))

    async def save(self, activation: Activation, data: bytes) -> None:
        await self._save(activation.key, self._stored_form(data))

    async def _save(self, key: bytes, data: bytes | None) -> None:
        """Save the memory of an object. That supersedes what it has handed over before."""
        last = self.record(key).last
        self._shard.advise_on_size(key, 0 if last is None else len(last.value), len(data or b""))
        await self._write(key, data, runs=() if self._merges is None else self._merges.ledger.runs_in(key))
        self._left.pop(key, None)

    async def delete(self, key: bytes, fence: int) -> None:
        """Delete the state of the activations up to this fence."""
        self._left.pop(key, None)
        await self._write(key, None, retires=fence)

    async def _write(
        self,
        key: bytes,
        state: bytes | None,
        *,
        runs: Sequence[int] = (),
        based_on: int | None = None,
        retires: int = 0,
    ) -> bool:
        """Save a state, or delete it (None). It contains those of the activations `runs`. Raises as `Lease.txn` does.

        With `based_on`, nothing is written unless the record has that revision.
        """
        record, merges = self._for_writing(key), self._merges
        _require_small(key, state)
        # The base for `reconcile` depends on whether a deletion was carried out. So that leaves records, until it is confirmed.
        traced = state is None and merges is not None and based_on is None
        paths = [record.key]

        def change() -> Write | None:
            if based_on not in (None, record.revision):
                return None
            if 0 < retires < record.revision and record.last and fence_in(record.last) == CREATOR:
                return None  # a removal is being repeated, and the name has been created again since
            also: Sequence[Put] = ()
            if merges is not None:
                fence, may_lack = self._lease.fence, self._holder.may_lack()
                also = merges.ledger.with_write(
                    key, record.last, runs, fence, retires=retires, may_lack=may_lack
                )
            paths[1:] = [put.key for put in also]
            if state is None and not (traced or key in self._doubted or self._holder.may_lack()):
                return Write(None, also)
            # A late write, or a state that was left, is refused only while there is a record.
            return Write(fence_bytes(self._lease.fence) + (state or b""), also)

        try:
            written = await record.write(self._lease, change)
        except OutcomeUnknown, asyncio.CancelledError, GeneratorExit:
            self._doubted[key] = record
            raise
        if traced:
            self.tidy(paths)
        return written

    def tidy(self, paths: Sequence[bytes] = ()) -> None:
        if self._merges is not None and not self._shard.over:
            self._merges.tidy()
        if not self._holder.may_lack() and not self._shard.over:
            head, store = self._head, self._lease.site.store
            items = [store.peek(path).value for path in paths] or store.peek_range(head).value
            if needless := [one for one in items if one is not None and len(one.value) == FENCE_BYTES]:
                self._lease.site.task(self._clear(needless, len(head)))

    async def _clear(self, items: list[KeyValue], head: int) -> None:
        for start in range(0, len(items), SAVED_AT_ONCE):
            some = {one.key[head:]: one.mod_revision for one in items[start : start + SAVED_AT_ONCE]}
            writes = [self._write(key, None, based_on=some[key]) for key in some]
            if any(
                isinstance(one, Exception) for one in await asyncio.gather(*writes, return_exceptions=True)
            ):
                return  # a later owner tries again

    # An object stops

    def put_away(self, activation: Activation, handed: Handed) -> Coroutine[Any, Any, object] | None:
        """Raises `EncodeError` and `TooLarge`. The coroutine returns why the store has not taken the state, or None."""
        record, key = activation.record, activation.key
        if type(handed.state) is LastSave:
            return None
        data = self._stored_form(handed.encoded())
        _require_small(key, data)
        is_saved = record.doubt is None and data == state_in(record.last) and not self._has_merges(key)
        if not self._holder.may_lack():
            if is_saved:
                return None
        elif not activation.used:
            return None  # its state must not replace one that an earlier owner may have left
        elif is_saved and record.last is not None and fence_in(record.last) == self._lease.fence:
            return None  # otherwise the store has to show that it was used
        self._left[key] = self._leave(activation, data)
        return self._save_left(activation, data) if self._lease.valid() else None

    def _stored_form(self, data: bytes) -> bytes | None:
        """The state None has no record."""
        return None if data == self._shard.site.no_state else data

    def carry(self, activation: Activation, handed: Handed) -> bool:
        """The object starts again with a state that fits into no checkpoint, or that goes with the shard."""
        if not isinstance(handed.outcome, bytes):
            return False
        reachable("partitions: a state that is too large for a checkpoint is kept in memory")
        self._left[activation.key] = self._leave(activation, handed.outcome)
        return True

    def immovable(self) -> str | None:
        for key, left in self._left.items():
            if (size := len(left.state or b"")) > CHECKPOINT_BYTES:
                return f"the state of {self._shard.describe(key)} has {size} bytes, over the limit of {CHECKPOINT_BYTES}; make it smaller"
        return None

    def leave(self, activation: Activation, handed: Handed) -> None:
        """The key's next start finds the state, or `blocks` does. Raises as `put_away` does."""
        try:
            saving = self.put_away(activation, handed)
        except EncodeError, TooLarge:
            if not self.carry(activation, handed):
                raise
        else:
            if saving is not None:
                saving.close()

    async def secure(self, activation: Activation, data: bytes, *, has_merged: bool) -> None:
        record, state = activation.record, self._stored_form(data)
        is_unknown = record.doubt or record.lock().locked() or self._has_merges(activation.key)
        if has_merged or is_unknown or state != state_in(record.last):
            await self._save(activation.key, state)

    def _leave(self, activation: Activation, data: bytes | None) -> Left:
        record = activation.record
        is_saved = not record.doubt and data == state_in(record.last)
        is_spare = self._shard.description.saves_first and len(data or b"") <= CHECKPOINT_BYTES
        left = Left(data, record.revision, self._lease.fence, is_saved or is_spare)
        if self._merges is None:
            return left
        node, holds = (
            self._lease.site.node.name,
            [list(one) for one in self._merges.ledger.held.get(activation.key, ())],
        )
        return left._replace(
            run=activation.fence, node=node, base=state_in(record.last), doubt=_doubt_in(record), holds=holds
        )

    async def _settle(self, key: bytes) -> None:
        async with (record := self._for_writing(key)).lock():
            await record.settle(self._lease)

    def _time_to_save(self) -> timeout:
        """It ends with the lease, because the states of all objects are parked together, and only when all have stopped."""
        lease, site = self._lease, self._lease.site
        time, began, limit_s = site.lease_time(), site.now(), SAVE_PATIENCES * lease.patience_s()
        return timeout(
            site.clock, REPRIEVE_S, lambda: bool(lease.valid()) and not time.is_over(began, limit_s)
        )

    async def _save_left(self, activation: Activation, data: bytes | None) -> Exception | None:
        try:
            async with self._time_to_save():
                await self._save(activation.key, data)
        except (ClaimLost, StoreError, TimeoutError) as error:
            reachable("partitions: the store has not taken the state of an object that stops")
            if activation.key in self._left:  # with what is in doubt now
                self._left[activation.key] = self._leave(activation, data)
            return error
        return None

    def collected(self) -> Handed | None:
        self.cargo = self._cargo_of(self._left)
        return self.cargo

    def unsaved(self) -> bytes | None:
        left = dict(self._left)
        for key, one in self._shard.active.items():
            if (data := one.unsaved()) is not None:
                left[key] = self._leave(one, self._stored_form(data))
            elif key in left and left[key].run:  # its last save may have begun since
                left[key] = left[key]._replace(doubt=_doubt_in(one.record))
        return self._cargo_of(left).encoded() if left else None

    def _cargo_of(self, left: dict[bytes, Left]) -> Handed:
        """The version of a singleton's class moves with the shard, so that a node with an older class can refuse the move."""
        version = self._shard.kind.state_version if holds_singletons(self._lease.name) else 0
        entries = {key: list(one if one.run else one[:4]) for key, one in left.items()}
        state = Versioned(entries, version) if version else entries
        return Handed(state, self._shard.site.encode_state(state, "states"))

    # States that were left

    async def take(self, state: object) -> None:
        left, self._left = entries_in(state), {}

        async def save() -> None:
            if not self._shard.over:
                await self._adopt(left, PERHAPS_SAVED)
                nothing = self._shard.site.encode_state({}, "states")
                await self._holder.checkpoint(nothing)  # or the next owner adopts them again

        if not left or await self._lease.persist(save):
            self.cargo = None
            self.tidy()
            if self._merges is not None:
                self._merges.deliver()
        else:
            self._shard.end(ClaimLost(decode_name(self._lease.name), self._lease.fence))

    async def take_back(self) -> None:
        assert self.cargo is not None
        await self.take(self.cargo.state)

    def merge(self, parked: Parked[Any], caller: Caller) -> None:
        self._shard.site.task(self._merge(parked, caller))

    async def _merge(self, parked: Parked[Any], caller: Caller) -> None:
        async with self._shard.turn:
            try:
                if not self._shard.is_open:
                    raise NoProcess("the shard is moving, so the state was not taken in")
                await self._adopt(entries_in(parked.state), USED_SINCE)
            except (NoProcess, StoreError, ClaimLost) as error:
                caller.fail(error)  # it is offered again
            else:
                caller.reply(None)
            if self._merges is not None:
                self._merges.deliver()

    async def _adopt(self, left: dict[bytes, Left], used_since: str) -> None:
        """Save these states, some concurrently. Objects that run, but are unused, begin again with them.

        `used_since` is the warning for a state that comes too late, if the class has no `reconcile`.
        """
        shard, clock, remaining = self._shard, self._lease.site.clock, iter(left.items())
        while some := dict(islice(remaining, SAVED_AT_ONCE)):
            unused = [one for key in some if (one := shard.active.get(key)) and one.rests and not one.used]
            unused = [one for one in unused if self._may_start_with(some[one.key])]
            stopped = {key for key in some if key not in shard.active and key not in self._left}
            self._adopting = stopped | {one.key for one in unused}
            try:
                for one in unused:
                    one.end(SAVED)
                while not self._adopting.isdisjoint(shard.active):
                    await sleep(clock, SOON_S)
                saving = [self._adopt_one(key, one, used_since) for key, one in some.items()]
                done = await asyncio.gather(*saving, return_exceptions=True)
            finally:
                adopted, self._adopting = self._adopting, set()
                shard.site.starts.add(shard.settle, [key for key in some if key in adopted])
            if errors := [error for error in done if error is not None]:
                raise errors[0]

    async def _adopt_one(self, key: bytes, left: Left, used_since: str) -> None:
        shard, record, merges = self._shard, self._for_writing(key), self._merges if left.run else None
        if left.state is None and not shard.description.hands_over:
            return  # left by a version that took the lack of `hand_over` for a deletion
        if merges is not None and merges.ledger.is_needless(key, left.run):
            return
        if merges is None and record.doubt is None and left.state == state_in(record.last):
            return
        decide = decide_without_base if merges is None else partial(merges.ledger.decide, key)
        try:
            if (
                key in self._adopting
            ):  # a write in doubt may be one of the state's own, and decides about its base
                async with record.lock():
                    await record.settle(self._lease)
            may_replace = key in self._adopting and self._may_start_with(left)
            if decide(left, record.last, unused=may_replace) == Restart():
                if len(left.state or b"") > CHECKPOINT_BYTES:
                    self._left[key] = left  # as in `carry`
                    return
                runs = () if merges is None else merges.ledger.runs_of(key, left)
                if await self._write(key, left.state, runs=runs, based_on=left.revision):
                    reachable("partitions: a state that was left is saved by a later owner")
                    node = left.node or "an earlier owner"
                    shard.note(key, Step.RESTORED, f"left on {node}")
                    shard.log(key).info(
                        "%s takes over the state that was parked on %s", shard.describe(key), node
                    )
                    return
            replaces: list[int] = []
            if merges is not None:
                replaces = [run for run, *_ in left.holds if merges.is_withheld(key, run)]
                left = left._replace(holds=[one for one in left.holds if one[0] not in replaces])
            state, decision = left.interrupted or left.state, decide(left, record.last, unused=False)
            if merges is None:
                if not left.is_saved:  # otherwise the later owner began with that state
                    shard.dropped(key, Drop.NO_RECONCILE, used_since)
            elif not isinstance(decision, Merge):
                shard.dropped(key, Drop.NO_BASE, OVERLAP, left.node, level=logging.ERROR)
            elif decision.base != state or replaces:
                reachable("partitions: a state that was left waits for reconcile")
                _require_small(key, state, LARGE_BYTES)
                await merges.add(key, record, left, decision.base, replaces)
        except TooLarge as error:
            text = "%s was left with a state that cannot be saved: %s"
            shard.dropped(key, Drop.UNSAVABLE, text, error, level=logging.ERROR)

    def _may_start_with(self, left: Left) -> bool:
        """False if the state has to wait for `reconcile`, even if its object is unused."""
        if self._merges is None or not left.run:
            return True
        if left.interrupted or len(left.state or b"") > CHECKPOINT_BYTES:
            return False
        try:
            read_state(self._shard, left.state)
        except DecodeError:
            return False
        return True


def entries_in(cargo: Any) -> dict[bytes, Left]:
    return {key: Left(*fields[: len(Left._fields)]) for key, fields in (unmarked(cargo) or {}).items()}  # type: ignore[attr-defined]


def _doubt_in(record: GuardedRecord) -> bytes | None:
    return None if record.doubt is None else (record.doubt.value or b"")[FENCE_BYTES:]


def _require_small(key: bytes, state: bytes | None, limit_bytes: int = CHECKPOINT_BYTES) -> None:
    size = len(state or b"")
    if size > limit_bytes:
        raise TooLarge(
            f"the state of {decode_name(key)!r} has {size} bytes, over the limit of {limit_bytes}; nothing was stored",
            size_bytes=size,
            limit_bytes=limit_bytes,
        )
