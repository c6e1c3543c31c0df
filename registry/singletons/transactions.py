"""The transactions by which an ownership begins, moves, is renewed and ends.

Each is guarded by the records on which the decision was based. It returns the owner afterwards (or None), and the revision at which
that was true. All raise `StoreError`s. After `OutcomeUnknown`, a transaction may still be carried out, until its guard fails.
"""

from collections.abc import Sequence

from quorate.consensus import (
    Compare,
    Delete,
    Get,
    KeyValue,
    Op,
    Put,
    Store,
    absent,
    session_alive,
    unchanged,
)
from quorate.core import Codec, Pid
from quorate.registry.placement.referrals import Referral
from quorate.registry.records.deaths import NO_DEATHS, Row
from quorate.registry.records.keys import ASSIGNMENTS, CHECKPOINTS, FAILURES, HISTORIES, OWNERS
from quorate.registry.records.singleton_records import (
    CHECKPOINT_BYTES,
    Ending,
    Guarded,
    Missing,
    OwnerRecord,
    StartFailure,
    decode_history,
    decode_owner,
    encode_failure,
    encode_owner,
)
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.singletons.custody.keeper import Keeper
from quorate.registry.singletons.custody.machine import after_release
from quorate.registry.singletons.custody.tenure import Tenure
from quorate.registry.singletons.shards.lease import Lease, revision_of

Answer = tuple[OwnerRecord | None, int]

ACQUIRE_S = 60.0  # from the moment when the request is sent: long, because nothing else can be done


class Transactions:
    """The transactions of the host `pid`."""

    def __init__(self, pid: Pid, codec: Codec, store: Store, groups: TxnGroups, keeper: Keeper) -> None:
        self._pid, self._codec, self._store, self._groups = pid, codec, store, groups
        self._parking = keeper.parking
        self._histories = keeper.histories

    async def acquire(self, name: bytes, session: int, assigned_revision: int, row: Row) -> Answer:
        """Become the owner, if there is none and the assignment has not changed."""
        guards, then = self.acquisition(name, self._pid, session, assigned_revision, row)
        result = await self._groups.txn(session, guards, then, [Get(OWNERS + name)], timeout_s=ACQUIRE_S)
        return self._read(result.results[0]), result.revision

    def acquisition(
        self, name: bytes, host: Pid, session: int, assigned_revision: int, row: Row = NO_DEATHS
    ) -> Guarded:
        """The guards and the operations of `acquire`, for any host."""
        histories = self._histories
        assigned = unchanged(ASSIGNMENTS + name, assigned_revision)
        guards = [absent(OWNERS + name), assigned, *histories.as_known(name)]
        ended = histories.of(name).ended(revision_of(histories.checkpoint(name)))
        begun = histories.put(name, ended, 0, host.node, row, histories.last_ending(name))
        return guards, [self._put_owner(name, host, session), begun]

    async def commit(self, tenure: Tenure, data: bytes, target: Pid, session: int, attempt: int) -> Answer:
        """Make `target` the owner, with the state that was handed over, unless the target's session has ended.

        A state that is too large for the store counts as missing until the target has it on disk.
        """
        name, fence, histories = tenure.lease.name, tenure.lease.fence, self._histories
        guards, then = [session_alive(session)], []
        async with tenure.record.lock():
            history = tenure.still_missing()
            if tenure.awaits_state():
                pass  # its own state must not replace the missing one
            elif len(data) <= CHECKPOINT_BYTES:
                then.append(histories.put_checkpoint(name, fence, data))
            else:
                await tenure.settle()
                guards.append(unchanged(CHECKPOINTS + name, tenure.record.revision))
                history = history.lacking(Missing(fence, self._pid.node, tenure.record.revision))
            own = self._put_owner(name, target, session, fence, attempt)
            begun = histories.put(name, history, 0, target.node, ending=tenure.lease.ending())
            return await self._as_owner(name, fence, guards, [own, begun, *then])

    async def reclaim(self, tenure: Tenure, session: int) -> Answer:
        """Continue under a new fence, so that everything guarded by the old one can only fail."""
        name, fence, me = tenure.lease.name, tenure.lease.fence, self._pid
        async with tenure.record.lock():
            await tenure.settle()
            # This node may lose its session before it hears of the new fence. Then it parks the state under the old one.
            left = Missing(fence, me.node, tenure.record.revision)
            history = tenure.still_missing().without([fence]).lacking(left)
            then = [self._put_owner(name, me, session, fence), self._histories.put(name, history, 0, me.node)]
            return await self._as_owner(name, fence, [], then)

    async def give_up(self, tenure: Tenure, data: bytes) -> tuple[bool, OwnerRecord | None, int]:
        """End the ownership, with its state as the checkpoint.

        The first value says whether the store or a later owner has the state. An earlier attempt may have achieved that.
        """
        name, fence, histories = tenure.lease.name, tenure.lease.fence, self._histories
        async with tenure.record.lock():
            ended = histories.put(name, tenure.still_missing(), fence, None, ending=tenure.lease.ending())
            then: list[Op] = [ended, Delete(OWNERS + name)]
            if not tenure.awaits_state():
                then.append(histories.put_checkpoint(name, fence, data))
            else_: list[Op] = [Get(OWNERS + name), Get(HISTORIES + name)]
            result = await self._groups.txn(
                self._store.session.id, [unchanged(OWNERS + name, fence)], then, else_
            )
        if result.succeeded:
            return True, None, result.revision
        history = decode_history(self._codec, result.results[1])
        taken = history.knows(fence) and not history.lacks(fence)
        return taken, self._read(result.results[0]), result.revision

    async def release(
        self, name: bytes, fence: int, session: int, failure: StartFailure | None, ending: Ending | None
    ) -> Answer:
        """End an ownership whose shard is gone. If an earlier write of it arrives meanwhile, nothing happens.

        `failure` says why it did not start; that record exists as long as `session` is alive.
        """
        histories, parking = self._histories, self._parking
        if (parked := parking.get(name, fence)) is not None and parked.interim:
            await parking.written()  # other nodes delete the states that it contains
        history = histories.of(name)
        if parked is not None:
            unwritten = [one for one in (fence, *parked.holds) if parking.is_unwritten(name, one)]
            history = after_release(history, parked, revision_of(histories.checkpoint(name)), unwritten)
        then: list[Op] = [Delete(OWNERS + name), histories.put(name, history, fence, None, ending=ending)]
        if failure is not None:
            then.append(Put(FAILURES + name, encode_failure(self._codec, failure), session))
        return await self._as_owner(name, fence, histories.as_known(name), then)

    async def refer(self, name: bytes, referral: Referral) -> Answer:
        """Undo a first ownership that has started nothing, and assign the singleton to another node."""
        return await self._as_owner(name, referral.fence, *referral.txn(self._codec, name))

    async def vacate(self, lease: Lease, release: Guarded) -> tuple[bool, OwnerRecord | None, int]:
        """Carry out `PartitionMachine.release`. The first value says whether that has succeeded."""
        result = await self._groups.txn(lease.session, *release, [Get(OWNERS + lease.name)])
        return result.succeeded, None if result.succeeded else self._read(result.results[0]), result.revision

    async def _as_owner(self, name: bytes, fence: int, guards: list[Compare], then: Sequence[Op]) -> Answer:
        """Run a transaction whose first operation is on the owner's record."""
        key = OWNERS + name
        result = await self._groups.txn(
            self._store.session.id, [unchanged(key, fence), *guards], then, [Get(key)]
        )
        deleted = result.succeeded and isinstance(then[0], Delete)
        return None if deleted else self._read(result.results[0]), result.revision

    def _read(self, item: KeyValue | None) -> OwnerRecord | None:
        return None if item is None else decode_owner(self._codec, item)

    def _put_owner(self, name: bytes, host: Pid, session: int, after: int = 0, attempt: int = 0) -> Put:
        own = OwnerRecord(host.node, host.creation, host, after, attempt)
        return Put(OWNERS + name, encode_owner(self._codec, own), session)
