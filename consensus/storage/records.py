"""The encoding of one record of the log. Pure framing: it knows neither files nor what an entry means to Raft.

    magic 4 | crc 4 | length 4 | creation 4 | kind 1, pad 3 | durable 8 | index 8 | term 8 | payload `length`

All integers are little-endian. The CRC32C covers everything after itself. It is seeded with the directory, the segment
and the offset of the record, so that a record from another place never verifies. `open_count` (which start of the node
wrote it) does the same for an earlier file of the same number.

`durable` is the number of bytes of this segment that had been synced when the record was written. It helps to
distinguish, at the next start, a write that was torn by a crash from a synced record that was damaged later: see
`segments.py`.

A record of which a bit has changed is never accepted.
"""

import struct
from dataclasses import dataclass
from enum import IntEnum
from itertools import chain
from operator import attrgetter

import msgpack
from crc32c import crc32c

from quorate.consensus.raft.types import EntryBatch, HardState, TermRun
from quorate.core import DecodeError, pack

MAGIC = b"\xb6Qr\xd9"
MAX_PAYLOAD_BYTES = 1 << 30

_TAIL = struct.Struct("<IIBxxxQQQ")
_CRC = struct.Struct("<I")
_TERM_AND_COUNT = attrgetter("term", "count")
HEAD_BYTES = len(MAGIC) + _CRC.size + _TAIL.size
# For fixed bytes, the CRC is a one-to-one function of its seed, so another offset always gives another CRC.
_OFFSET_MASK = 0xFFFFFFFF


class Kind(IntEnum):
    """The type of a record."""

    HEADER = 1
    """First in each segment: where the log stands. `index` and `term` are those of the last entry before it."""
    HARD_STATE = 2
    """Term and vote."""
    ENTRIES = 3
    """A batch of entries. `index` and `term` are those of the first one. It replaces what was there and after it."""
    RESET = 4
    """A snapshot up to `index` (of `term`) replaces everything so far. The next entry is `index + 1`."""
    DURABLE = 5
    """Carries nothing but its `durable` field."""
    END = 6
    """In the file `log-end` only: `index` is the number of the last segment, `term` its length (see `log_end.py`)."""


_KINDS = frozenset(int(kind) for kind in Kind)


@dataclass(frozen=True, slots=True)
class Record:
    """A verified record. `offset` and `end` are positions in the segment; `payload` is a view of it."""

    offset: int
    end: int
    kind: int
    open_count: int
    durable: int
    index: int
    term: int
    payload: memoryview


@dataclass(frozen=True, slots=True)
class Framing:
    """What all records of one segment have in common."""

    seed: int
    open_count: int

    @classmethod
    def of(cls, dir_id: bytes, segment: int, open_count: int) -> "Framing":
        return cls(crc32c(dir_id + segment.to_bytes(8, "little")), open_count)

    def encode(
        self, kind: Kind, offset: int, durable: int, index: int, term: int, payload: bytes = b""
    ) -> bytes:
        """Encode a record for the position `offset`."""
        assert len(payload) <= MAX_PAYLOAD_BYTES
        tail = _TAIL.pack(len(payload), self.open_count, kind, durable, index, term)
        crc = crc32c(payload, crc32c(tail, self.seed ^ (offset & _OFFSET_MASK)))
        return b"".join((MAGIC, _CRC.pack(crc), tail, payload))

    def decode(self, data: bytes, offset: int) -> Record | None:
        """The record at `offset`, from any start of the node; None unless it is complete and verifies."""
        head_end = offset + HEAD_BYTES
        if head_end > len(data) or data[offset : offset + 4] != MAGIC:
            return None
        length, open_count, kind, durable, index, term = _TAIL.unpack_from(data, offset + 8)
        end = head_end + length
        if length > MAX_PAYLOAD_BYTES or end > len(data) or kind not in _KINDS or durable > offset:
            return None
        view = memoryview(data)
        crc = crc32c(view[offset + 8 : end], self.seed ^ (offset & _OFFSET_MASK))
        if crc != _CRC.unpack_from(data, offset + 4)[0]:
            return None
        return Record(offset, end, kind, open_count, durable, index, term, view[head_end:end])


def pack_hard_state(state: HardState) -> bytes:
    """The payload of a hard state record (its term is in the head)."""
    return pack([state.vote])


def unpack_hard_state(term: int, payload: memoryview) -> HardState:
    """Decode the payload of a hard state record. Raises `DecodeError`."""
    match unpack(payload):
        case [None]:
            return HardState(term, None)
        case [str(vote)]:
            return HardState(term, vote)
    raise DecodeError("a hard state record must hold a vote")


def pack_entries(batch: EntryBatch) -> bytes:
    """The payload of an entries record: the term runs, flattened, and the byte strings."""
    data = batch.data
    runs = list(chain.from_iterable(map(_TERM_AND_COUNT, batch.runs)))
    return pack([runs, data if isinstance(data, list | tuple) else list(data)])


def unpack_entries(first_index: int, payload: memoryview) -> EntryBatch:
    """Decode the payload of an entries record. Raises `DecodeError`."""
    match unpack(payload):
        case [list(numbers), list(data)] if len(numbers) % 2 == 0:
            runs = tuple(map(TermRun, numbers[::2], numbers[1::2], strict=False))
            if sum(numbers[1::2]) == len(data) > 0:
                return EntryBatch(first_index, runs, data)
    raise DecodeError("an entries record must hold entries")


def unpack(payload: bytes | memoryview) -> object:
    """Decode msgpack; typed. Raises `DecodeError`."""
    try:
        value: object = msgpack.unpackb(payload)
    except Exception as error:  # msgpack raises various types; the CRC has matched, so all mean the same
        raise DecodeError(f"a record is not valid msgpack: {error}") from error
    return value
