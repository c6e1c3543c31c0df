"""Parked states that fit into no record of the store, cut into pieces. Each piece is written by a transaction of its own.

    key:    `PIECES`, `VERSION`, the use, the hash of the shard's name, the state's fence, the hash of the object's key,
            the hash of the data, the index
    value:  the number of pieces, the length of the shard's name, that name, a part of the data

The key depends on the data, so a late write changes nothing.
"""

import struct
from typing import NamedTuple

from quorate.consensus import KeyValue, Put, Store
from quorate.hashing import hash64

from .keys import PIECES

VERSION = b"\1"
DEPOSITED, WAITING = b"d", b"w"  # the uses: `custody/deposits.py` and `shards/ledger.py`
PIECE_BYTES = 512 * 1024
_PLACE = struct.Struct(">QQQH")
_HEAD = struct.Struct(">HH")


class Whole(NamedTuple):
    """Names the data to which a piece belongs, within its shard."""

    fence: int
    key_hash: int
    data_hash: int


class Pieces:
    """Those of one use. It only peeks into the store."""

    def __init__(self, store: Store, use: bytes) -> None:
        self.prefix = PIECES + VERSION + use
        self._store = store

    def _prefix_of(self, name: bytes) -> bytes:
        return self.prefix + hash64(name).to_bytes(8, "big")

    def split(self, name: bytes, fence: int, key: bytes, data: bytes) -> tuple[Whole, list[Put]]:
        whole, starts = Whole(fence, hash64(key), hash64(data)), range(0, len(data), PIECE_BYTES)
        head = _HEAD.pack(len(starts), len(name)) + name
        return whole, [
            Put(self._prefix_of(name) + _PLACE.pack(*whole, index), head + data[start : start + PIECE_BYTES])
            for index, start in enumerate(starts)
        ]

    def of(self, name: bytes) -> dict[Whole, list[KeyValue]]:
        """The pieces of a shard, in order. Some may be missing."""
        found: dict[Whole, list[KeyValue]] = {}
        for piece in self._store.peek_range(self._prefix_of(name)).value:
            found.setdefault(whole_of(piece), []).append(piece)
        return found


def whole_of(piece: KeyValue) -> Whole:
    return Whole(*_PLACE.unpack(piece.key[-_PLACE.size :])[:-1])


def shard_of(piece: KeyValue) -> bytes:
    _, length = _HEAD.unpack_from(piece.value)
    return piece.value[_HEAD.size : _HEAD.size + length]


def is_complete(pieces: list[KeyValue]) -> bool:
    return bool(pieces) and len(pieces) == _HEAD.unpack_from(pieces[0].value)[0]


def joined(pieces: list[KeyValue]) -> bytes:
    start = _HEAD.size + len(shard_of(pieces[0]))
    return b"".join([memoryview(piece.value)[start:] for piece in pieces])
