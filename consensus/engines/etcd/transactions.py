"""The transactions of the port as transactions of etcd, each carried out once, however often it has to be sent.

Each one also writes a *receipt*, a key that belongs to this node's session, and does nothing if the receipt has changed since
its last use. In that case, an earlier copy has arrived. The receipt then says which branch that copy took, and at which
revision, and etcd still knows the state at that revision.

A member of etcd that was paused carries out old requests when it continues. So a transaction also does nothing if the record
of a session under which it writes is gone.
"""

from dataclasses import dataclass
from typing import Any, Final, Literal

from aetcd import rpc

from quorate.consensus.errors import OutcomeUnknown, StoreError, cause_of
from quorate.consensus.state.keyspace import successor
from quorate.consensus.store import NO_SESSION, Compare, Delete, Get, KeyValue, Op, Put, TxnResult

from .address import KEYS, RECORDS
from .connection import Connection
from .groups import Groups
from .mirror import Mirror

SESSIONS, RECEIPTS = b"session/", b"receipt/"  # records
NO_LEASE: Final = -1  # etcd refuses to write under it, as under the lease of an ended session

_Field = Literal["create_revision", "mod_revision", "version", "value"]
_TARGETS: Final[dict[str, tuple[Any, _Field]]] = {
    "create": (rpc.Compare.CREATE, "create_revision"),
    "mod": (rpc.Compare.MOD, "mod_revision"),
    "version": (rpc.Compare.VERSION, "version"),
    "value": (rpc.Compare.VALUE, "value"),
}
_RESULTS: Final[dict[str, Any]] = {
    "==": rpc.Compare.EQUAL,
    "!=": rpc.Compare.NOT_EQUAL,
    "<": rpc.Compare.LESS,
    ">": rpc.Compare.GREATER,
}


@dataclass(slots=True)
class Txn:
    """The arguments of `Store.txn`."""

    if_: tuple[Compare, ...]
    then: tuple[Op, ...]
    else_: tuple[Op, ...]


def session_key(session: int) -> bytes:
    """The record of a session."""
    return SESSIONS + b"%x" % session


def exists(key: bytes) -> Any:
    """The condition that there is a key (in full)."""
    return rpc.Compare(result=rpc.Compare.GREATER, target=rpc.Compare.VERSION, key=key, version=0)


def unchanged(key: bytes, revision: int) -> Any:
    """The condition that a key (in full) has not changed since `revision`; 0: that it does not exist."""
    return rpc.Compare(result=rpc.Compare.EQUAL, target=rpc.Compare.MOD, key=key, mod_revision=revision)


def changed_after(key: bytes, revision: int) -> Any:
    """The condition that a key (in full) exists and was written after `revision`."""
    return rpc.Compare(result=rpc.Compare.GREATER, target=rpc.Compare.MOD, key=key, mod_revision=revision)


def unchanged_below(prefix: bytes, revision: int) -> Any:
    """The condition that no key with this prefix was written after `revision`; 0: that there is none."""
    compare = unchanged(prefix, revision + 1)
    compare.result, compare.range_end = rpc.Compare.LESS, successor(prefix)
    return compare


def in_etcd(op: str, revision: int, origin: int) -> int:
    """What to compare with a revision in etcd, where an absent key has 0, in place of a revision of the port."""
    if revision <= 0:
        return revision
    if op == "<":
        return max(1, revision - origin)
    if op == ">":
        return max(0, revision - origin)
    return revision - origin if revision > origin else -1


def put(key: bytes, value: bytes, session: int) -> Any:
    """The operation that writes a key (in full)."""
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, lease=session))


def overwrite(key: bytes, value: bytes) -> Any:
    """The operation that writes an existing key (in full), which keeps its session. It is cheaper than `put` (`lease_cost.py`)."""
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, ignore_lease=True))


@dataclass(slots=True)
class _Receipt:
    key: bytes
    revision: int = 0  # at its last use

    def written(self, value: bytes, session: int) -> Any:
        """The operation that writes it, if it is unchanged."""
        return overwrite(self.key, value) if self.revision else put(self.key, value, session)


class Transactions:
    """Sends this node's transactions, and reads their receipts."""

    def __init__(self, connection: Connection, mirror: Mirror, prefix: bytes, groups: Groups) -> None:
        self._connection = connection
        self._groups = groups
        self._mirror = mirror
        self._prefix = prefix
        self._session = 0
        self._free: list[_Receipt] = []  # receipts of this session that are not in use
        self._latest = _Receipt(b"")  # a copy of the one with the highest revision
        self._count = 0

    def kept(self, session: int) -> list[Any]:
        """The conditions that etcd still has all transactions of this session whose results were returned."""
        if session != self._session or not self._latest.revision:
            return []
        return [changed_after(self._latest.key, self._latest.revision - 1)]

    async def run(self, txn: Txn, session: int, deadline: float, *, urgent: bool) -> TxnResult:
        """Run a transaction under this node's session.

        Raises `NoQuorum` and `SessionLost` if nothing happened, `OutcomeUnknown`, `TooLarge` and `Overloaded`.
        """
        if session != self._session:
            self._session, self._free, self._latest = session, [], _Receipt(b"")
        if self._free:
            receipt = self._free.pop()
        else:
            receipt = _Receipt(self._prefix + b"%s%s%x/%d" % (RECORDS, RECEIPTS, session, self._count))
        try:
            return await self._run(txn, receipt, session, deadline, urgent)
        finally:
            if session == self._session:
                self._free.append(receipt)
                if receipt.revision > self._latest.revision:
                    self._latest = _Receipt(receipt.key, receipt.revision)

    async def _run(
        self, txn: Txn, receipt: _Receipt, session: int, deadline: float, urgent: bool
    ) -> TxnResult:
        self._count += 1
        then, else_ = b"then %d" % self._count, b"else %d" % self._count
        inner = rpc.TxnRequest(
            compare=[self._compare(compare) for compare in txn.if_],
            success=[*self._operations(txn.then, session, receipt), receipt.written(then, session)],
            failure=[*self._operations(txn.else_, session, receipt), receipt.written(else_, session)],
        )
        ops = (*txn.then, *txn.else_)
        writes = {op.key for op in ops if not isinstance(op, Get)}
        reads = {op.key for op in ops} | {compare.key for compare in txn.if_}
        size = max(len(txn.if_), len(txn.then), len(txn.else_))
        while True:
            request = rpc.TxnRequest(
                compare=[unchanged(receipt.key, receipt.revision)],
                success=[rpc.RequestOp(request_txn=inner)],
                failure=[
                    rpc.RequestOp(request_range=rpc.RangeRequest(key=receipt.key)),
                    self._require(
                        [session], receipt, changed_after(receipt.key, receipt.revision)
                    ),  # not deleted
                ],
            )
            done, at = await self._groups.send(request, reads, writes, size, deadline, urgent=urgent)
            if done.succeeded:
                receipt.revision = at
                first = done.responses[0].response_txn
                branch = txn.then if first.succeeded else txn.else_
                revision = receipt.revision + self._connection.origin
                answered = zip(branch, first.responses, strict=False)  # more responses follow
                results = tuple(self._result(op, response, revision) for op, response in answered)
                return TxnResult(first.succeeded, revision, results)
            (found,) = done.responses[0].response_range.kvs
            receipt.revision = found.mod_revision
            if found.value in (then, else_):  # by an earlier copy
                branch = txn.then if found.value == then else txn.else_
                results = await self._results_of(branch, receipt.revision, deadline)
                return TxnResult(found.value == then, receipt.revision + self._connection.origin, results)
            # An earlier transaction, which was given up, has used the receipt just now. So this one did nothing yet.

    def _operations(self, branch: tuple[Op, ...], session: int, receipt: _Receipt) -> list[Any]:
        """Those of a branch. It needs this node's session, and those that it names."""
        named = {op.session for op in branch if isinstance(op, Put) and op.session != NO_SESSION}
        return [*map(self._operation, branch), self._require(sorted({session, *named}), receipt)]

    def _require(self, sessions: list[int], receipt: _Receipt, *more: Any) -> Any:
        """Does nothing if the sessions exist and `more` conditions hold. Otherwise, etcd refuses the whole transaction."""
        refused = put(receipt.key + b"/never", b"", NO_LEASE)
        records = [exists(self._prefix + RECORDS + session_key(session)) for session in sessions]
        return rpc.RequestOp(request_txn=rpc.TxnRequest(compare=[*records, *more], failure=[refused]))

    async def _results_of(
        self, branch: tuple[Op, ...], revision: int, deadline: float
    ) -> tuple[KeyValue | None, ...]:
        """The results of a branch that was carried out at this revision."""
        written: set[bytes] = set()
        results = []
        for op in branch:
            before = isinstance(op, Delete) or (isinstance(op, Get) and op.key not in written)
            request = rpc.RangeRequest(key=self._key(op.key), revision=revision - before)
            try:
                state = await self._connection.read(
                    lambda channel: rpc.KVStub(channel).Range, request, deadline
                )
            except StoreError as error:
                text = f"it was carried out, but its results are lost: {cause_of(error)}"
                raise OutcomeUnknown(text) from error
            results.append(self._mirror.read(state.kvs[0])[1] if state.kvs else None)
            if not isinstance(op, Get):
                written.add(op.key)
        return tuple(results)

    def _key(self, key: bytes) -> bytes:
        return self._prefix + KEYS + key

    def _compare(self, compare: Compare) -> Any:
        if compare.target == "session":
            assert isinstance(compare.value, int)
            return exists(self._prefix + RECORDS + session_key(compare.value))
        target, field = _TARGETS[compare.target]
        value: Any = compare.value
        if compare.target in ("create", "mod"):
            value = in_etcd(compare.op, value, self._connection.origin)
        wanted: dict[str, Any] = {field: value}
        return rpc.Compare(result=_RESULTS[compare.op], target=target, key=self._key(compare.key), **wanted)

    def _operation(self, op: Op) -> Any:
        key = self._key(op.key)
        match op:
            case Put(_, value, session):
                request = rpc.PutRequest(key=key, value=value, lease=session, prev_kv=True)
                return rpc.RequestOp(request_put=request)
            case Delete():
                return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, prev_kv=True))
            case Get():
                return rpc.RequestOp(request_range=rpc.RangeRequest(key=key))

    def _result(self, op: Op, response: Any, revision: int) -> KeyValue | None:
        match op:
            case Put(key, value, session):
                before = response.response_put.prev_kv
                origin = self._connection.origin
                created = before.create_revision + origin if before.version else revision
                return KeyValue(key, value, created, revision, before.version + 1, session)
            case Delete():
                found = response.response_delete_range.prev_kvs
            case Get():
                found = response.response_range.kvs
        return self._mirror.read(found[0])[1] if found else None
