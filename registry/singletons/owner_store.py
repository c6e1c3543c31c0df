"""The transactions by which the ownership of one singleton begins, moves, is renewed and ends.

Each is guarded by the records on which the decision was based. It returns the owner afterwards (or None), and
the revision at which that was true. All raise `StoreError`s. After `OutcomeUnknown`, a transaction may still
be carried out, until its guard fails.

The checkpoint and the history of a singleton are written only by its owner, or by a host that becomes the
owner in the same transaction. So while this host is the owner, its own copy of them is exact.
"""

from collections.abc import Callable, Container
from dataclasses import replace

from quorate.consensus import (
    Compare,
    Delete,
    Get,
    KeyValue,
    Op,
    OutcomeUnknown,
    Put,
    Store,
    StoreError,
    absent,
    session_alive,
    unchanged,
)
from quorate.core import Codec, Pid, TooLarge
from quorate.registry.errors import ClaimLost
from quorate.registry.records.keys import (
    ASSIGNMENTS,
    CHECKPOINTS,
    FAILURES,
    HISTORIES,
    JOBS,
    OWNERS,
    WANTS,
    decode_name,
)
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import (
    CHECKPOINT_BYTES,
    Checkpoint,
    History,
    Missing,
    OwnerRecord,
    StartFailure,
    decode_checkpoint,
    decode_history,
    decode_jobs,
    decode_owner,
    encode_checkpoint,
    encode_failure,
    encode_history,
    encode_jobs,
    encode_owner,
)
from quorate.registry.records.txn_groups import TxnGroups

from .instance import NOT_KNOWN, Instance

Answer = tuple[OwnerRecord | None, int]

ACQUIRE_S = 60.0  # to become an owner, from the moment when the request is sent: long, because nothing else can be done


class OwnerStore:
    """The records of the singleton `name` in the store, as the host `me` uses them.

    `never_existed(state)`: there is certainly no such state, although it is listed as missing.
    """

    __slots__ = ("_codec", "_groups", "_me", "_name", "_never_existed", "_store")

    def __init__(
        self,
        store: Store,
        groups: TxnGroups,
        codec: Codec,
        name: bytes,
        me: Pid,
        never_existed: Callable[[Missing], bool],
    ) -> None:
        self._store = store
        self._groups = groups
        self._codec = codec
        self._me = me
        self._name = name
        self._never_existed = never_existed

    # What this node's copy of the store says

    def history(self) -> History:
        """The history, without states that never existed. Otherwise, it would grow whenever an owner leaves nothing.

        Raises `DecodeError`.
        """
        history = decode_history(self._codec, self._store.peek(HISTORIES + self._name).value)
        void = {state.fence for state in history.missing if self._never_existed(state)}
        return history.without(void) if void else history

    def checkpoint(self) -> KeyValue | None:
        return self._store.peek(CHECKPOINTS + self._name).value

    def failure(self) -> KeyValue | None:
        """The record of why the singleton did not start."""
        return self._store.peek(FAILURES + self._name).value

    def after(self, holds: Container[int]) -> History:
        """The history without the states that the present owner `holds`. Raises `DecodeError`."""
        return self.history().without(holds)

    def awaits_state(self, instance: Instance) -> bool:
        """Whether an earlier state is missing and this ownership is unused. Then its own state must not be stored."""
        return instance.began is not None and bool(self.after(instance.holds).missing)

    # Changes

    async def acquire(self, session: int, assigned_revision: int) -> Answer:
        """Become the owner, if there is none and the assignment has not changed."""
        guard = [
            absent(OWNERS + self._name),
            unchanged(ASSIGNMENTS + self._name, assigned_revision),
            *self._as_known(),
        ]
        ended = self.history().ended(revision_of(self.checkpoint()))
        then = [self._put_own(self._me, session), self._put_begun(self._me, ended)]
        result = await self._groups.txn(session, guard, then, [Get(OWNERS + self._name)], timeout_s=ACQUIRE_S)
        return self._read(result.results[0]), result.revision

    async def remove(self, term: object, fence: int) -> None:
        """Remove the singleton. Raises `ClaimLost` if this ownership has ended."""
        if not (await self._store.txn([self._owned(fence)], [Delete(WANTS + self._name)])).succeeded:
            raise ClaimLost(term, fence)

    async def release(
        self,
        fence: int,
        session: int,
        *,
        parked: ParkedState | None,
        failure: StartFailure | None,
        listed: Container[int] = (),
    ) -> Answer:
        """Give up the ownership.

        `parked` is its state, if that is kept on this node. It replaces the states that it contains, except for those that have
        to stay `listed`. If an earlier write of its process arrives meanwhile, nothing
        happens, and this node is still the owner. `failure` says why the singleton did not start; that record exists as long as
        `session` is alive.
        """
        guard, history = [self._owned(fence), *self._as_known()], self.history()
        if parked is not None:
            before = tuple([one.fence for one in history.missing if one.fence in listed])
            left = Missing(fence, self._me.node, revision_of(self.checkpoint()), before)
            history = history.without([held for held in parked.holds if held not in before]).lacking(left)
        then: list[Op] = [Delete(OWNERS + self._name), self._put_history(history, fence, None)]
        if failure is not None:
            then.append(Put(FAILURES + self._name, encode_failure(self._codec, failure), session))
        return await self._do(guard, then, leaves=True)

    async def forget_failure(self, failure: KeyValue) -> None:
        """Delete the record of why the singleton did not start, unless there is a later one."""
        guard = unchanged(failure.key, failure.mod_revision)
        await self._store.txn([guard], [Delete(failure.key)], urgent=True)

    async def commit(self, instance: Instance, target: Pid, target_session: int, attempt: int) -> Answer:
        """Make `target` the owner, with the state that was handed over, unless the target's session has ended.

        A state that is too large for the store counts as missing until the target has it on disk.
        """
        assert instance.encoded is not None
        fence = instance.fence
        guard = [self._owned(fence), session_alive(target_session)]
        async with instance.writing():
            history = self.after(instance.holds)
            then = []
            if self.awaits_state(instance):
                pass  # its own state must not replace the missing one
            elif instance.is_small():
                then.append(self._put_checkpoint(fence, instance.encoded))
            else:
                await self._settle(instance)
                base = revision_of(instance.checkpoint)
                guard.append(unchanged(CHECKPOINTS + self._name, base))
                history = history.lacking(Missing(fence, self._me.node, base))
            own = self._put_own(target, target_session, fence, attempt)
            return await self._do(guard, [own, self._put_begun(target, history), *then])

    async def reclaim(self, instance: Instance, session: int) -> Answer:
        """Continue under a new fence, so that everything guarded by the old one can only fail."""
        fence = instance.fence
        async with instance.writing():
            await self._settle(instance)
            # This node may lose its session before it hears of the new fence. Then it parks the state under the old one.
            left = Missing(fence, self._me.node, revision_of(instance.checkpoint))
            begun = self._put_begun(self._me, self.after((*instance.holds, fence)).lacking(left))
            return await self._do([self._owned(fence)], [self._put_own(self._me, session, fence), begun])

    async def retire(self, instance: Instance) -> tuple[bool, OwnerRecord | None, int]:
        """Give up the ownership, with its state as the checkpoint.

        The first value says whether the store or a later owner has the state. An earlier attempt may have achieved that.
        """
        assert instance.encoded is not None
        async with instance.writing():
            then = [
                self._put_history(self.after(instance.holds), instance.fence, None),
                Delete(OWNERS + self._name),
            ]
            if not self.awaits_state(instance):
                then.append(self._put_checkpoint(instance.fence, instance.encoded))
            result = await self._store.txn(
                [self._owned(instance.fence)],
                then,
                [Get(OWNERS + self._name), Get(HISTORIES + self._name)],
                urgent=True,
            )
        if result.succeeded:
            return True, None, result.revision
        own, item = result.results
        history = decode_history(self._codec, item)
        received = history.knows(instance.fence) and not history.lacks(instance.fence)
        return received, self._read(own), result.revision

    async def save_parked(self, parked: ParkedState) -> bool:
        """Make a parked state the checkpoint, as an owner does that begins with it and is stopped immediately.

        Returns False if that is not possible, because the singleton has an owner or a later state, or because this state is too
        large, was interrupted or has expired. Raises `DecodeError`.
        """
        checkpoint = self.checkpoint()
        ended = self.history().ended(revision_of(checkpoint))
        latest = max([one.fence for one in ended.missing], default=0)
        if checkpoint is not None:
            latest = max(latest, decode_checkpoint(self._codec, checkpoint).fence)
        if latest != parked.fence or not ended.lacks(latest) or len(parked.data) > CHECKPOINT_BYTES:
            return False
        if parked.interrupted or parked.revision != revision_of(checkpoint):
            return False
        guard = [absent(OWNERS + self._name), *self._as_known()]
        ended = ended.without((parked.fence, *parked.holds))
        then = [
            self._put_history(ended, ended.fence, None),
            self._put_checkpoint(parked.fence, parked.data),
        ]
        return (await self._store.txn(guard, then, urgent=True)).succeeded

    async def record_held(self, instance: Instance, state: bytes | None = None) -> None:
        """Record which states the owner `holds`. If it began with `state`, a small one also becomes the checkpoint."""
        async with instance.writing():
            await self._settle(instance)
            guard, then = [self._owned(instance.fence)], [self._put_held(instance, instance.holds)]
            began = (  # otherwise `take_over` has written a later one
                instance.checkpoint is None
                or decode_checkpoint(self._codec, instance.checkpoint).fence < instance.fence
            )
            if state is not None and len(state) <= CHECKPOINT_BYTES and began:
                guard.append(unchanged(CHECKPOINTS + self._name, revision_of(instance.checkpoint)))
                then.append(self._put_checkpoint(instance.fence, state))
                instance.in_doubt, instance.in_doubt_holds = state, tuple(instance.holds)
            held = len(instance.holds)
            result = await self._groups.txn(instance.own.session, guard, then)
            if result.succeeded and len(instance.holds) == held:  # otherwise it has taken in more since
                instance.shared = None
            if result.succeeded and len(then) > 1:
                instance.checkpoint, instance.in_doubt = result.results[1], None

    async def record_expired(self, instance: Instance) -> None:
        """Record which states the owner has given up. Nothing happens if the history or the owner changes meanwhile."""
        async with instance.writing():
            put = self._put_history(self.history().expired(instance.expired), instance.fence, self._me.node)
            await self._groups.txn(
                instance.own.session, [self._owned(instance.fence), *self._as_known()], [put]
            )

    async def save(self, instance: Instance, term: object, data: bytes) -> None:
        """Make `data` the checkpoint. Raises `ClaimLost`."""
        holds = tuple(instance.holds)  # what is merged while this waits is not in `data`
        async with instance.writing():
            await self._settle(instance)
            if not await self._write(instance, data, holds):
                raise ClaimLost(term, instance.fence)

    async def settle(self, instance: Instance) -> None:
        """Make sure that no checkpoint is in doubt."""
        async with instance.writing():
            await self._settle(instance)

    def jobs(self) -> KeyValue | None:
        """The record of when the periodic jobs have run."""
        return self._store.peek(JOBS + self._name).value

    def job_done(self, instance: Instance, job: str) -> float | None:
        """Until when a job has run, or None if the store does not know it. Raises `DecodeError`."""
        return None if instance.jobs is None else decode_jobs(self._codec, instance.jobs).get(job)

    async def save_job(self, instance: Instance, job: str, until: float, kept: Container[str]) -> None:
        """Write until when a job has run, guarded by the previous write. Other jobs are forgotten, unless they are `kept`.

        Raises `ClaimLost`.
        """
        key = JOBS + self._name
        async with instance.writing():
            while True:
                before = instance.jobs
                known = {} if before is None else decode_jobs(self._codec, before)
                done = {one: time for one, time in known.items() if one in kept} | {job: until}
                put = Put(key, encode_jobs(self._codec, done))
                guard = [self._owned(instance.fence), unchanged(key, revision_of(before))]
                result = await self._groups.txn(
                    instance.own.session, guard, [put], [Get(key), Get(OWNERS + self._name)]
                )
                instance.jobs = result.results[0]
                if result.succeeded:
                    return
                own = result.results[1]
                if own is None or own.mod_revision != instance.fence:
                    raise ClaimLost(decode_name(self._name), instance.fence)

    # Internal

    async def _settle(self, instance: Instance) -> None:
        """If the store may or may not have taken the last checkpoint, write that one again.

        So `instance.checkpoint` is what the store has, and never more than one checkpoint is in doubt.
        """
        if instance.in_doubt is not None:
            await self._write(instance, instance.in_doubt, instance.in_doubt_holds)

    async def _write(self, instance: Instance, data: bytes, holds: tuple[int, ...]) -> bool:
        """Write a checkpoint, guarded by the previous one, so that a late write never replaces a newer checkpoint.

        It contains the states of the ownerships `holds`, so they are recorded with it. Returns False if
        the ownership has ended.
        """
        key, put = CHECKPOINTS + self._name, self._put_checkpoint(instance.fence, data)
        before, instance.in_doubt = instance.in_doubt, data
        instance.in_doubt_holds = holds
        if instance.shared is not None and len(holds) < len(instance.holds):
            instance.shared = NOT_KNOWN  # the next owner may begin with this checkpoint, which lacks a merge
        try:
            while True:
                guard = [self._owned(instance.fence), unchanged(key, revision_of(instance.checkpoint))]
                then = [put] if instance.shared is None else [put, self._put_held(instance, holds)]
                result = await self._store.txn(guard, then, [Get(key), Get(OWNERS + self._name)], urgent=True)
                item = result.results[0]
                if result.succeeded and len(instance.holds) == len(holds):
                    instance.shared = None
                if not result.succeeded:
                    own = result.results[1]
                    if own is None or own.mod_revision != instance.fence:
                        instance.in_doubt = before
                        return False
                instance.checkpoint = item
                if item is not None and item.value == put.value:  # now, or by an earlier attempt
                    instance.in_doubt = None
                    return True
        except OutcomeUnknown:
            raise
        except (StoreError, TooLarge):  # nothing was stored
            instance.in_doubt = before
            raise

    def _as_known(self) -> list[Compare]:
        """The history and the checkpoint are still as this node knows them."""
        records = [HISTORIES + self._name, CHECKPOINTS + self._name]
        return [unchanged(key, revision_of(self._store.peek(key).value)) for key in records]

    def _owned(self, fence: int) -> Compare:
        return unchanged(OWNERS + self._name, fence)

    async def _do(self, guard: list[Compare], then: list[Op], *, leaves: bool = False) -> Answer:
        """Run a transaction whose first operation is on the owner's record. `leaves`: it deletes that record."""
        result = await self._store.txn(guard, then, [Get(OWNERS + self._name)], urgent=True)
        own = None if leaves and result.succeeded else self._read(result.results[0])
        return own, result.revision

    def _read(self, item: KeyValue | None) -> OwnerRecord | None:
        return None if item is None else decode_owner(self._codec, item)

    def _put_own(self, host: Pid, session: int, after: int = 0, attempt: int = 0) -> Op:
        own = OwnerRecord(host.node, host.creation, host, after, attempt)
        return Put(OWNERS + self._name, encode_owner(self._codec, own), session)

    def _put_begun(self, host: Pid, before: History) -> Op:
        """Record the ownership that begins in this transaction."""
        return self._put_history(before, 0, host.node)

    def _put_held(self, instance: Instance, holds: Container[int]) -> Op:
        """Record that the present owner has the states that it `holds`."""
        return self._put_history(self.after(holds), instance.fence, self._me.node)

    def _put_history(self, history: History, fence: int, node: str | None) -> Op:
        """Write `history`, with `fence` as the last ownership, which left its state on `node`."""
        value = encode_history(self._codec, replace(history, fence=fence, node=node))
        return Put(HISTORIES + self._name, value)

    def _put_checkpoint(self, fence: int, data: bytes) -> Put:
        return Put(CHECKPOINTS + self._name, encode_checkpoint(self._codec, Checkpoint(fence, data)))


def revision_of(item: KeyValue | None) -> int:
    """The revision that `unchanged` needs for a key as it was read."""
    return item.mod_revision if item is not None else 0
