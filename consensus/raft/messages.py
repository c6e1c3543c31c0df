"""The messages between replicas, and their encoding.

Every message has a `term` and a `round`. Each candidacy, and each burst of messages from a leader, has a round of its
own, and a reply repeats the round of its request. Together, term and round show which leadership, and which moment of
it, a reply belongs to, so a late reply is recognized as late.

`encode` returns a list of plain values for msgpack that begins with the number of the message's type. `decode` reads
such a list and raises `ValueError` unless every value has the right type and range. The number of a type is never
reused; a new field needs a new number.
"""

from collections.abc import Callable, Sequence
from dataclasses import field
from operator import attrgetter
from typing import Any, TypeAlias

from quorate.core import record

from .membership import read_ids
from .types import Configuration, EntryBatch, SnapshotMeta, TermRun

LIMIT = 1 << 62  # of every number in a message: leaves room for additions within 64 bits

TERM_STEP_LIMIT = 1 << 20
"""How far one message can raise the receiver's term. A replica that is further behind catches up in several steps.

A replica keeps the highest term that it has seen. If the cluster ever reached `LIMIT`, no later term could follow, and
no leader could be elected again.
"""

TERM_LEAD_LIMIT = 1 << 50
"""How far the term of a message may be ahead of the receiver's. A message beyond it is dropped, and costs no election.

Correct replicas get this far apart only after a thousand million forged messages.
"""

INDEX_LEAD_LIMIT = 1 << 46
"""How far a snapshot may be ahead of the receiver's log, for the same reason. A chunk beyond it is dropped.

A replica without a log may join a cluster that has written 70,000 entries a second for 30 years.
"""


@record(frozen=True, slots=True)
class VoteRequest:
    """A candidate requests a vote in `term` (paper 5.2), or asks if it would get one (`pre`, dissertation 9.6).

    `transfer`: the leader itself asked for this election, so its followers need not stick to it.
    """

    term: int
    round: int
    last_index: int
    last_term: int
    pre: bool
    transfer: bool


@record(frozen=True, slots=True)
class VoteReply:
    """A vote granted in `term`, or a refusal by a replica that is in `term`."""

    term: int
    round: int
    granted: bool
    pre: bool


@record(frozen=True, slots=True)
class AppendRequest:
    """Entries after `prev_index` (paper, figure 2, AppendEntries). Without entries, it asks if that one matches."""

    term: int
    round: int
    prev_index: int
    prev_term: int
    commit_index: int
    entries: EntryBatch = field(repr=False)


@record(frozen=True, slots=True)
class AppendReply:
    """`success`: everything up to `index` is durable on the follower and equals the leader's log.

    Otherwise, the entry before the sent ones does not match. The leader should next try the last entry up to `index`
    whose term is at most `hint_term`.
    """

    term: int
    round: int
    success: bool
    index: int
    hint_term: int


@record(frozen=True, slots=True)
class Heartbeat:
    """The leader is alive. `commit_index` is not beyond what this follower has acknowledged.

    A heartbeat of round 0 needs no reply. Its `commit_index` may also cover entries that are still on their way.
    """

    term: int
    round: int
    commit_index: int


@record(frozen=True, slots=True)
class HeartbeatReply:
    """The follower is still in this term. It knows that the entries up to `commit_index` are committed.

    Its state machine has applied those up to `applied_index`. `clock_ms` is its monotonic clock when it replied, or 0 if
    that is not known.
    """

    term: int
    round: int
    commit_index: int
    applied_index: int
    clock_ms: int = 0


@record(frozen=True, slots=True)
class SnapshotChunk:
    """A part of a snapshot. It implies nothing about the follower's log or about what is committed."""

    term: int
    round: int
    meta: SnapshotMeta
    offset: int
    data: bytes = field(repr=False)


@record(frozen=True, slots=True)
class SnapshotReply:
    """The follower has the first `offset` bytes of the snapshot of entry `index`, and needs what follows.

    If not `accepted`, the chunk did not continue those bytes, or the snapshot was too large or invalid. An installed
    snapshot is acknowledged by an `AppendReply`.
    """

    term: int
    round: int
    accepted: bool
    index: int
    offset: int


@record(frozen=True, slots=True)
class TimeoutNow:
    """The leader transfers its leadership: the receiver must campaign immediately (dissertation 3.10)."""

    term: int
    round: int


Message: TypeAlias = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | SnapshotChunk
    | SnapshotReply
    | TimeoutNow
)

_TERM_AND_COUNT = attrgetter("term", "count")


def encode(message: Message) -> list[object]:
    """The message as a list of integers, booleans, strings, bytes and lists."""
    term, round_ = message.term, message.round
    match message:  # patterns that capture fields would take several times as long
        case AppendRequest():
            prev_index, prev_term, entries = message.prev_index, message.prev_term, message.entries
            runs = list(map(_TERM_AND_COUNT, entries.runs))
            return [3, term, round_, prev_index, prev_term, message.commit_index, runs, entries.data]
        case AppendReply():
            return [4, term, round_, message.success, message.index, message.hint_term]
        case Heartbeat():
            return [5, term, round_, message.commit_index]
        case HeartbeatReply():
            return [10, term, round_, message.commit_index, message.applied_index, message.clock_ms]
        case VoteRequest():
            return [1, term, round_, message.last_index, message.last_term, message.pre, message.transfer]
        case VoteReply():
            return [2, term, round_, message.granted, message.pre]
        case SnapshotChunk():
            return [7, term, round_, _encode_meta(message.meta), message.offset, message.data]
        case SnapshotReply():
            return [8, term, round_, message.accepted, message.index, message.offset]
        case TimeoutNow():
            return [9, term, round_]


def decode(values: object) -> Message:
    """Decode what `encode` has encoded. Raises `ValueError` for anything else."""
    if not isinstance(values, _ARRAYS) or not values:
        raise ValueError("a message must be a list that begins with its type")
    kind, *fields = values
    if type(kind) is not int or kind not in _LAYOUTS:
        raise ValueError(f"unknown message type {kind!r:.30}")
    build, types, others = _LAYOUTS[kind]
    if len(fields) != len(types) + others:
        raise ValueError(f"a message of type {kind} has {len(types) + others} fields, not {len(fields)}")
    numbers = fields[: len(types)]
    if tuple(map(type, numbers)) != types or min(numbers) < 0 or max(numbers) >= LIMIT:
        names = ", ".join(one.__name__ for one in types)
        raise ValueError(f"a message of type {kind} must begin with {names}, each from 0 to 2**62 - 1")
    if not fields[0] and build is not VoteReply:  # a replica that has not entered any term can refuse a vote
        raise ValueError("this message cannot have term 0")
    return build(*fields)


def _append_request(
    term: int, round_: int, prev_index: int, prev_term: int, commit_index: int, pairs: Any, data: Any
) -> AppendRequest:
    if type(pairs) not in _ARRAYS or type(data) not in _ARRAYS or not set(map(type, data)) <= {bytes}:
        raise ValueError("entries must be a list of runs and a list of bytes")
    runs = []
    total, low = 0, max(1, prev_term)
    for pair in pairs:
        if type(pair) not in _ARRAYS or tuple(map(type, pair)) != (int, int):
            raise ValueError("a run must be a term and a count")
        run = TermRun(*pair)
        if not low <= run.term <= term or run.count < 1:
            raise ValueError(
                f"a run of {run.count} entries of term {run.term} is not allowed here (terms {low} to {term})"
            )
        runs.append(run)
        total, low = total + run.count, run.term + 1
    if total != len(data):
        raise ValueError(f"{len(data)} entries, but terms for {total}")
    if prev_term > term or (prev_index == 0) != (prev_term == 0):
        raise ValueError(f"entry {prev_index} cannot have term {prev_term} in a message of term {term}")
    entries = EntryBatch(prev_index + 1, tuple(runs), data)
    return AppendRequest(term, round_, prev_index, prev_term, commit_index, entries)


def _snapshot_chunk(term: int, round_: int, described: object, start: object, data: object) -> SnapshotChunk:
    meta, offset = _decode_meta(described), _number(start, "offset")
    if type(data) is not bytes:
        raise ValueError("the data of a snapshot must be bytes")
    if offset + len(data) > meta.size_bytes:
        raise ValueError(f"a snapshot chunk ends at byte {offset + len(data)} of {meta.size_bytes}")
    if meta.term > term:
        raise ValueError(f"a snapshot of term {meta.term} in a message of term {term}")
    return SnapshotChunk(term, round_, meta, offset, data)


_ARRAYS = list, tuple

_LAYOUTS: dict[int, tuple[Callable[..., Message], tuple[type, ...], int]] = {
    1: (VoteRequest, (int, int, int, int, bool, bool), 0),
    2: (VoteReply, (int, int, bool, bool), 0),
    3: (_append_request, (int, int, int, int, int), 2),
    4: (AppendReply, (int, int, bool, int, int), 0),
    5: (Heartbeat, (int, int, int), 0),
    6: (HeartbeatReply, (int, int, int, int), 0),
    7: (_snapshot_chunk, (int, int), 3),
    8: (SnapshotReply, (int, int, bool, int, int), 0),
    9: (TimeoutNow, (int, int), 0),
    10: (HeartbeatReply, (int, int, int, int, int), 0),
}
"""By type: what builds the message, the types of its first fields, and how many further fields the builder checks."""


def _encode_meta(meta: SnapshotMeta) -> list[object]:
    members = meta.configuration
    sets = [sorted(members.voters), sorted(members.outgoing), sorted(members.learners)]
    return [meta.index, meta.term, sets, meta.checksum, meta.size_bytes]


def _decode_meta(value: object) -> SnapshotMeta:
    values = _list(value, "meta")
    if len(values) != 5:
        raise ValueError("the description of a snapshot must have five fields")
    sets = _list(values[2], "configuration")
    if len(sets) != 3:
        raise ValueError("a configuration must consist of three sets of ids")
    configuration = Configuration(*map(read_ids, sets))
    index, term = _number(values[0], "index"), _number(values[1], "term of a snapshot")
    if index < 1 or term < 1 or not configuration.voters:
        raise ValueError("a snapshot must have an index, a term and voters")
    return SnapshotMeta(
        index, term, configuration, _number(values[3], "checksum"), _number(values[4], "size_bytes")
    )


def _list(value: object, what: str) -> Sequence[object]:
    if type(value) is list or type(value) is tuple:
        return value
    raise ValueError(f"{what} must be a list")


def _number(value: object, what: str) -> int:
    if type(value) is int and 0 <= value < LIMIT:
        return value
    raise ValueError(f"{what} must be an integer from 0 to 2**62 - 1")
