"""The encoding of the state machine: the content of a snapshot.

A sequence of records, each with its length in four bytes and one msgpack value: a header, the sessions by id, then
blocks of keys in order. Everything has one order only, so equal states have equal bytes. The snapshot that carries the
bytes has a checksum (`raft.types.SnapshotMeta.checksum`), which protects them on disk and on the network.
`read_snapshot` still validates everything.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from operator import attrgetter
from typing import Any

from quorate.consensus.store import NO_SESSION, KeyValue, SessionInfo, TxnResult
from quorate.core import DecodeError, pack, unpack

from .commands import pack_limits, unpack_limits
from .keyspace import FrozenKeys
from .session_state import Remembered, SessionState, weight_bytes
from .terms import terms_in

MAGIC = "quorate-store"
FORMAT = 1
WITH_RESUMPTIONS = (
    2  # the format while a session has resumed. Its header ends with the number of each session
)
BLOCK_KEYS = 1000  # keys in one block at most: a few hundred microseconds of work
BLOCK_BYTES = 1024 * 1024  # a block ends when its values reach this size

_fields = attrgetter("key", "value", "create_revision", "mod_revision", "version", "session")


@dataclass(frozen=True, slots=True)
class StateSnapshot:
    """A state that no longer changes. Keys and results are shared with the machine, which never modifies them."""

    header: bytes
    sessions: list[SessionState]
    keys: FrozenKeys

    @classmethod
    def of(
        cls, applied_index: int, revision: int, sessions: Iterable[SessionState], keys: FrozenKeys
    ) -> "StateSnapshot":
        """Capture a state."""
        frozen = [
            replace(state, remembered=state.remembered.copy(), weights=state.weights.copy())
            for state in sessions
        ]
        counts = applied_index, revision, len(frozen), len(keys)
        numbers = [state.info.resumption for state in frozen]
        if any(numbers):
            header = _record((MAGIC, WITH_RESUMPTIONS, *counts, *numbers))
        else:
            header = _record((MAGIC, FORMAT, *counts))
        return cls(header, frozen, keys)

    def chunks(self) -> Iterator[bytes]:
        """The bytes in pieces, so that the caller can do other work in between."""
        yield self.header
        for state in self.sessions:
            yield _record(_pack_session(state))
        block: list[tuple[Any, ...]] = []
        size_bytes = 0
        for item in self.keys:
            block.append(_fields(item))
            size_bytes += len(item.value)
            if len(block) == BLOCK_KEYS or size_bytes >= BLOCK_BYTES:
                yield _record(block)
                block, size_bytes = [], 0
        if block:
            yield _record(block)


@dataclass(frozen=True, slots=True)
class Content:
    """The content of a snapshot. The sessions' sets of keys are still empty.

    `blocks` reads the keys, in order, while it is iterated over. It raises `ValueError` as `read_snapshot` does.
    """

    applied_index: int
    revision: int
    sessions: list[SessionState]
    blocks: Iterator[list[KeyValue]]


def read_snapshot(data: bytes) -> Content:
    """Decode what `StateSnapshot.chunks` has encoded. Raises `ValueError` for anything else."""
    with _refusing():
        records = _records(data)
        magic, version, applied_index, revision, session_count, key_count, *numbers = next(records)
        if magic != MAGIC:
            raise ValueError("its first record is not the expected header")
        if version not in (FORMAT, WITH_RESUMPTIONS):
            raise ValueError(
                f"it has format {version}, but this version of quorate reads up to {WITH_RESUMPTIONS}"
            )
        if any(numbers) != (version == WITH_RESUMPTIONS) or (numbers and version == FORMAT):
            raise ValueError("its header does not fit its format")
        for number in (applied_index, revision, session_count, key_count):
            _integer(number)
        sessions = [_unpack_session(next(records)) for _ in range(session_count)]
        if numbers:
            for state, number in zip(sessions, numbers, strict=True):
                state.info = replace(state.info, resumption=_integer(number))
        living = _check_sessions(sessions, revision)
        return Content(applied_index, revision, sessions, _blocks(records, key_count, revision, living))


def _blocks(
    records: Iterator[Any], key_count: int, revision: int, living: set[int]
) -> Iterator[list[KeyValue]]:
    previous: bytes | None = None
    with _refusing():
        while key_count > 0:
            shared: dict[object, Any] = {}
            block = [_unpack_key(item, shared) for item in next(records)]
            if not block:
                raise ValueError("a block has no keys")
            for item in block:
                if previous is not None and previous >= item.key:
                    raise ValueError("keys are out of order")
                if item.session != NO_SESSION and item.session not in living:
                    raise ValueError("a key belongs to a session that has ended")
                if not 0 < item.create_revision <= item.mod_revision <= revision or item.version < 1:
                    raise ValueError("a key has impossible revisions")
                previous = item.key
            key_count -= len(block)
            yield block
        if key_count < 0:
            raise ValueError("there are more keys than announced")
        if next(records, None) is not None:
            raise ValueError("there is extra data after the last key")


@contextmanager
def _refusing() -> Iterator[None]:
    """Turn every error about the bytes into a `ValueError` that says what is wrong with them."""
    try:
        yield
    except DecodeError as error:
        if isinstance(error.__cause__, MemoryError):
            raise error.__cause__ from None  # the bytes may be valid
        raise ValueError(f"not a snapshot of the store: {error}") from error
    except StopIteration:
        raise ValueError("not a snapshot of the store: it ends too early") from None
    except (TypeError, ValueError) as error:
        raise ValueError(f"not a snapshot of the store: {error}") from error


def _record(value: object) -> bytes:
    packed = pack(value)
    return len(packed).to_bytes(4, "big") + packed


def _records(data: bytes) -> Iterator[Any]:
    view, start = memoryview(data), 0
    while start < len(data):
        end = start + 4 + int.from_bytes(view[start : start + 4], "big")
        if start + 4 > len(data) or end > len(data):
            raise ValueError("it ends in the middle of a record")
        yield unpack(view[start + 4 : end], use_list=False, members_limit=end)
        start = end


def _check_sessions(sessions: list[SessionState], revision: int) -> set[int]:
    """Validate the sessions. Returns their ids."""
    ids = [state.info.id for state in sessions]
    living = set(ids)
    if ids != sorted(living) or (ids and not NO_SESSION < ids[0] <= ids[-1] <= revision):
        raise ValueError("sessions are out of order")
    if len({(state.info.holder, state.nonce) for state in sessions}) != len(ids):
        raise ValueError("two sessions have the same nonce")
    return living


def _pack_session(state: SessionState) -> tuple[Any, ...]:
    info = state.info
    remembered = [(sequence, _pack_result(result)) for sequence, result in sorted(state.remembered.items())]
    return (
        info.id,
        info.holder,
        info.creation,
        info.ttl_s,
        state.nonce,
        state.dir_id,
        state.floor,
        remembered,
        *pack_limits(state.limits),
    )


def _unpack_session(raw: Any) -> SessionState:
    session, holder, creation, ttl_s, nonce, dir_id, floor, remembered, *limits = raw
    if (
        type(holder) is not str
        or type(ttl_s) is not float
        or type(nonce) is not bytes
        or type(dir_id) is not bytes
    ):
        raise ValueError("a session's fields have the wrong types")
    info = SessionInfo(_integer(session), holder, _integer(creation), ttl_s, terms_in(dir_id))
    state = SessionState(info, nonce, dir_id, unpack_limits(limits), _integer(floor))
    previous = state.floor - 1
    for sequence, packed in remembered:
        if _integer(sequence) <= previous:
            raise ValueError("remembered requests are out of order")
        result = _unpack_result(packed)
        state.remember(sequence, result, weight_bytes(result))
        previous = sequence
    return state


def _pack_result(result: Remembered) -> int | tuple[Any, ...]:
    if isinstance(result, int):
        return result
    items = [None if item is None else _fields(item) for item in result.results]
    return result.succeeded, result.revision, items


def _unpack_result(raw: Any) -> Remembered:
    if type(raw) is int:
        return _integer(raw)
    succeeded, revision, items = raw
    if type(succeeded) is not bool:
        raise ValueError("a remembered result has the wrong types")
    results = tuple([None if item is None else _unpack_key(item, {}) for item in items])
    return TxnResult(succeeded, _integer(revision), results)


def _unpack_key(raw: Any, shared: dict[object, Any]) -> KeyValue:
    """Neighbours often have equal values and revisions, such as the partitions of a class. Those are kept once, in `shared`."""
    key, value, create_revision, mod_revision, version, session = raw
    if type(key) is not bytes or type(value) is not bytes:
        raise ValueError("a key's fields have the wrong types")
    if type(create_revision) is not int or type(mod_revision) is not int:
        raise ValueError("a key's revisions must be integers")
    share = shared.setdefault
    created, changed = share(create_revision, create_revision), share(mod_revision, mod_revision)
    return KeyValue(key, share(value, value), created, changed, _integer(version), _integer(session))


def _integer(value: object) -> int:
    if type(value) is not int or value < 0:
        raise ValueError(f"expected an integer from 0 on, not {type(value).__name__}")
    return value
