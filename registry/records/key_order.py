"""The order of the keys of a user's table: numbers, strings, tuples, other types, and times. Pure, and never stored."""

from collections.abc import Collection, Mapping
from datetime import UTC, datetime, timedelta
from math import floor, isfinite

from msgpack import packb

from quorate.core import QuorateError
from quorate.core.runtime.real import UUID

from .keys import decode_name, encode_name

_LOWEST, _NEGATIVE, _NATURAL, _HUGE, _HIGHEST, _TEXT, _TUPLE, _OTHER, _AWARE, _NAIVE = (
    bytes([number]) for number in range(1, 11)
)
_END = b"\0\0"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

# How the encoded keys of some kinds begin
_STRINGS, _UUIDS = encode_name(""), encode_name(UUID(int=0))[:-16]
_NATURALS = frozenset(encode_name(number)[:2] for number in (*range(129), 2**8, 2**16, 2**32))


def position(encoded: bytes) -> bytes:
    """Bytes that sort as the key does."""
    if encoded[:2] in _NATURALS:
        return _NATURAL + encoded[1:] + _END + encoded
    return _rank(decode_name(encoded)) + encoded


def try_position(encoded: bytes) -> bytes:
    """Empty for a key that cannot be decoded. It fails the `sort`, and the other rows can still be looked up."""
    try:
        return position(encoded)
    except QuorateError:
        return b""


def is_plain(encoded: bytes) -> bool:
    """Whether it is a natural number, a string or a UUID. The keys of one such kind sort as their encodings do."""
    return encoded[:2] in _NATURALS or encoded.startswith((_STRINGS, _UUIDS))


def sort(keys: Collection[bytes], positions: Mapping[bytes, bytes]) -> list[bytes]:
    """Sort one key or more. `positions` has those of all keys that are not plain."""
    if not positions:
        order = sorted(keys)
        # An encoding begins with its type. UUIDs lie between the short numbers, of which there are 128, and the longer ones.
        if len({position(key)[0] for key in (*order[:129], order[-1])}) == 1:
            return order
    return sorted(keys, key=lambda key: positions.get(key) or position(key))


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
