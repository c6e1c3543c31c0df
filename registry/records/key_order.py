"""The order of the keys of a user's table: numbers, strings, tuples, other types, and times. Pure, and never stored."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import accumulate, chain
from math import floor, isfinite
from typing import overload

from msgpack import packb

from quorate.core import QuorateError
from quorate.core.host.real import UUID

from .keys import decode_name, encode_name

_LOWEST, _NEGATIVE, _NATURAL, _HUGE, _HIGHEST, _TEXT, _TUPLE, _OTHER, _AWARE, _NAIVE = (
    bytes([number]) for number in range(1, 11)
)
RUN = 512  # keys; a run of twice as many is split
_END = b"\0\0"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# How the encoded keys of some kinds begin
_STRINGS, _UUIDS = encode_name(""), encode_name(UUID(int=0))[:-16]
_NATURALS = frozenset(encode_name(number)[:2] for number in (*range(129), 2**8, 2**16, 2**32))


def position(encoded: bytes) -> bytes:
    """Bytes that sort as the key does."""
    if encoded[:2] in _NATURALS:
        return _NATURAL + encoded[1:] + _END + encoded
    if encoded.startswith(_STRINGS):
        return _TEXT + encoded
    if encoded.startswith(_UUIDS):
        return _OTHER + _ended(encoded) + encoded
    try:
        return _rank(decode_name(encoded)) + encoded
    except QuorateError:  # it comes first, and fails an iteration. The other rows can still be looked up
        return b"\0" + encoded


class SortedKeys(Sequence[bytes]):
    """Keys in the order of their `rank`, which is unique. They lie in short runs, so no change or copy handles all of them."""

    __slots__ = ("_bounds", "_keys", "_own", "_rank", "_ranks", "_starts")

    def __init__(self, keys: Iterable[bytes], rank: Callable[[bytes], bytes]) -> None:
        order = sorted(keys, key=rank)
        self._rank = rank
        self._keys = [order[at : at + RUN] for at in range(0, len(order) or 1, RUN)]
        self._ranks = [list(map(rank, run)) for run in self._keys]
        self._bounds = [run[0] for run in self._ranks[1:]]  # between the runs
        self._own = [True] * len(self._keys)  # False: a copy may share the run
        self._starts: list[int] = []  # the index of each run, then the length; empty after a change

    def copy(self) -> "SortedKeys":
        new = SortedKeys((), self._rank)
        new._keys, new._ranks, new._bounds = self._keys.copy(), self._ranks.copy(), self._bounds.copy()
        self._own, new._own = [False] * len(self._own), [False] * len(self._own)
        return new

    def change(self, key: bytes, *, added: bool) -> None:
        """Add a key that is missing, or remove one that is there."""
        run = bisect_right(self._bounds, rank := self._rank(key))
        if not self._own[run]:
            self._keys[run], self._ranks[run], self._own[run] = self._keys[run][:], self._ranks[run][:], True
        keys, ranks = self._keys[run], self._ranks[run]
        at = bisect_left(ranks, rank)
        if added:
            keys.insert(at, key)
            ranks.insert(at, rank)
        else:
            del keys[at], ranks[at]
        if len(keys) >= 2 * RUN:
            self._keys[run : run + 1] = keys[:RUN], keys[RUN:]
            self._ranks[run : run + 1] = ranks[:RUN], ranks[RUN:]
            self._bounds.insert(run, ranks[RUN])
            self._own.insert(run, True)
        elif not keys and self._bounds:
            del self._keys[run], self._ranks[run], self._own[run], self._bounds[max(run - 1, 0)]
        self._starts = []

    def __len__(self) -> int:
        return (self._starts or self._count())[-1]

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._keys)

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...
    def __getitem__(self, index: int | slice) -> bytes | list[bytes]:
        starts = self._starts or self._count()
        at = range(starts[-1])[index]
        if isinstance(at, range):
            return [self[one] for one in at]
        run = bisect_right(starts, at) - 1
        return self._keys[run][at - starts[run]]

    def _count(self) -> list[int]:
        self._starts = [0, *accumulate(map(len, self._keys))]
        return self._starts


def _rank(key: object) -> bytes:
    """No rank begins with another one, so those of a tuple's members can be joined."""
    if isinstance(key, int):
        return _whole(int(key)) + _END
    if isinstance(key, float):
        if not isfinite(key):
            return _LOWEST if key < 0 else _HIGHEST
        above, below = key.as_integer_ratio()
        size_bytes = below.bit_length() // 8 + 1
        fraction = (above % below * 256**size_bytes // below).to_bytes(size_bytes, "big")
        return _whole(floor(key)) + _ended(fraction.rstrip(b"\0"))
    if isinstance(key, str):
        return _TEXT + _ended(key.encode(errors="surrogatepass"))
    if isinstance(key, tuple):
        return _TUPLE + b"".join(map(_rank, key)) + _END
    if isinstance(key, datetime):
        kind, at = (_NAIVE, key.replace(tzinfo=UTC)) if key.utcoffset() is None else (_AWARE, key)
        return kind + _whole((at - _EPOCH) // timedelta.resolution)
    return _OTHER + _ended(key if isinstance(key, bytes) else encode_name(key))


def _whole(number: int) -> bytes:
    if 0 <= number < 2**64:
        return b"%s%s" % (_NATURAL, packb(number))
    size_bytes = number.bit_length() // 8 + 1
    kind, length = (_NEGATIVE, -size_bytes) if number < 0 else (_HUGE, size_bytes)
    return kind + length.to_bytes(2, "big", signed=True) + number.to_bytes(size_bytes, "big", signed=True)


def _ended(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\1") + _END
