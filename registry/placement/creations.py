"""Writes a new singleton with its assignment and its owner, as `partitions/appointments.py` does for a partition.

Otherwise three nodes would write in turn, and every node would react to each of them: the creator, the leader and the host.
The transaction does only what those three could have done. The host learns of its ownership from the store, as after a move.

If no owner can be appointed, the transaction has only the want, and the leader assigns it. That is so for siblings, for a host
of an earlier release, and for one that does not reply to a probe: a call that was sent to a dead host would fail instead of waiting.
A host without a link is not probed, because a node that creates a singleton may never call it.
"""

from collections.abc import Sequence
from functools import lru_cache, partial

from quorate.consensus import (
    Compare,
    Delete,
    Op,
    Put,
    SessionLost,
    Store,
    TxnResult,
    absent,
    unchanged,
)
from quorate.core import Clock, Codec, Pid
from quorate.registry.records import keys
from quorate.registry.records.capabilities import CREATIONS
from quorate.registry.records.directory import Directory
from quorate.registry.records.members import Member, member_key
from quorate.registry.records.singleton_records import (
    Guarded,
    History,
    OwnerRecord,
    SingletonSpec,
    encode_assignment,
    encode_history,
    encode_owner,
    encode_spec,
)
from quorate.registry.records.txn_groups import TAKEN_AT_ONCE, TxnGroups
from quorate.registry.routing.probes import Probes
from quorate.registry.routing.transport import SingletonTransport

from .chooser import Chooser

PROBE_S = 0.2  # for a host to reply. `get` must not wait long for one that is paused
PROBED_FROM_S = 1.0  # a shorter time limit has no room for a probe
KNOWN_HOSTS = 256  # whose records are kept encoded

_LEFT = (
    keys.ASSIGNMENTS,
    keys.CHECKPOINTS,
    keys.DEPOSITS,
    keys.FAILURES,
    keys.HISTORIES,
    keys.IN_USE,
    keys.JOBS,
)


def left_by(name: bytes) -> list[Op]:
    """Delete the records of a singleton that has no owner."""
    return [Delete(records + name) for records in _LEFT]


class Creation:
    """Makes the transaction of a new singleton. Pure; `tests/explore/creation_world.py` searches for violations of its guards."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._encoded = lru_cache(KNOWN_HOSTS)(partial(_first_records, codec))

    def txn(self, name: bytes, want: SingletonSpec, state: Put | None, owner: Member | None) -> Guarded:
        """It replaces or deletes all that a removed singleton of this name has left."""
        guards = [absent(keys.WANTS + name), absent(keys.OWNERS + name)]
        puts = [Put(keys.WANTS + name, encode_spec(self._codec, want))]
        if state is not None:
            puts.append(state)
        if owner is not None:
            guards.append(unchanged(member_key(owner.node), owner.revision))
            own, assignment, history = self._encoded(owner.host)
            puts.append(Put(keys.OWNERS + name, own, owner.session))
            puts.append(Put(keys.ASSIGNMENTS + name, assignment))
            puts.append(Put(keys.HISTORIES + name, history))
        written = {put.key for put in puts}
        return guards, [*puts, *[Delete(key) for records in _LEFT if (key := records + name) not in written]]


def _first_records(codec: Codec, host: Pid) -> tuple[bytes, bytes, bytes]:
    """The owner's record, the assignment and the history of a singleton whose first owner is this host."""
    own = encode_owner(codec, OwnerRecord(host.node, host.creation, host))
    return own, encode_assignment(codec, host.node), encode_history(codec, History(0, host.node))


class Creations:
    """Those of one node. They share their probes and their requests to the store."""

    def __init__(
        self,
        store: Store,
        directory: Directory,
        codec: Codec,
        clock: Clock,
        transport: SingletonTransport,
        probes: Probes,
    ) -> None:
        self._probes = probes
        self._store = store
        self._directory = directory
        self._transport = transport
        self._creation = Creation(codec)
        self._chooser = Chooser(directory)
        self._groups = TxnGroups(store, clock, transport.task, urgent=False, results_at_once=TAKEN_AT_ONCE)

    async def write(
        self,
        name: bytes,
        want: SingletonSpec,
        state: Put | None,
        also: Guarded,
        else_: Sequence[Op],
        timeout_s: float | None,
        *,
        appoints: bool,
    ) -> TxnResult:
        """Create a singleton, on `also`'s conditions and with its operations. Raises as `Store.txn` does.

        If it `appoints`, it may also fail because the record of the chosen host has changed.
        """
        appoints = appoints and self._directory.current and not want.partitioned
        if not appoints or (timeout_s is not None and timeout_s < PROBED_FROM_S):
            return await self._txn(self._creation.txn(name, want, state, None), also, else_, timeout_s)
        chosen = self._chooser.choose(name, want)
        try:
            owner = self._candidate(chosen.node)
            if owner is not None and not await self._probes.is_alive(owner.host, PROBE_S):
                owner = None
            return await self._txn(self._creation.txn(name, want, state, owner), also, else_, timeout_s)
        finally:
            self._chooser.forget(chosen)

    def _candidate(self, node: str | None) -> Member | None:
        member = None if node is None else self._directory.members[node]
        if member is not None and member.can(CREATIONS) and self._transport.linked(member.host):
            return member
        return None

    async def _txn(
        self, txn: Guarded, also: Guarded, else_: Sequence[Op], timeout_s: float | None
    ) -> TxnResult:
        guards: list[Compare] = txn[0] + also[0]
        then = txn[1] + also[1]
        try:
            return await self._groups.txn(self._store.session.id, guards, then, else_, timeout_s=timeout_s)
        except SessionLost:  # nothing happened, and the store can wait for the next session
            return await self._store.txn(guards, then, else_, timeout_s=timeout_s)
