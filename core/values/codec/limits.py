"""The limits of one value, which keep its decoding from blocking the event loop for more than about 50 ms.

The time depends on the number of parts, not on the bytes. The sender and the receiver count parts in the same way, so
the sender refuses what the receiver would.
"""

from typing import Any

import msgpack

from quorate.core.errors import DecodeError

from .extensions import Code

SIZE_LIMIT_BYTES = 16 * 1024 * 1024 - 1024  # of one value, without its attachments
REASON_LIMIT_BYTES = 256 * 1024  # of an exit reason
DEPTH_LIMIT = 64  # of nested tuples, sets and messages; for lists and dicts, msgpack's limit of 511 applies
ELEMENTS_LIMIT = 256 * 1024  # parts of one value, at all depths
NESTED_LIMIT_BYTES = 4 * SIZE_LIMIT_BYTES  # of one value: sum of the sizes of its tuples, sets and messages
FLAG_LIMIT_BITS = 256  # of a combination of flags
FLAG_VALUES_LIMIT = 65_536  # combinations that a flag class remembers; Python never forgets one
_PARTS_PER_BYTE = 4  # that a value can have at most, roughly
_LARGE_DICT = 1000  # entries
_LONG_LIST = 1000  # members
_FLAT_PER_PART = 2  # members of a long list, if all of them are of the types that msgpack creates fastest
_FLAT = frozenset({int, float, str, bytes, bool, type(None)})
_NUMBER_BYTES = 16  # of a big int or a Decimal, that count as one part
_EXTENSION_PARTS = 20
_TUPLE, _BIG_INT, _DECIMAL = int(Code.TUPLE), int(Code.BIG_INT), int(Code.DECIMAL)
_ENUM, _CONVERTED = int(Code.ENUM), int(Code.CONVERTED)
_PARSED_PER_PART = 8  # characters of a path or a URL
_NESTED = sentinel("_NESTED")  # stands for a dict or an extension in `Parts.check`
_HASHED = frozenset({_TUPLE, int(Code.SET), int(Code.FROZENSET)})


def uncounted_bytes(limit_bytes: int, elements_limit: int) -> int:
    """The size up to which a value is within these limits, so that its parts need no counting."""
    return min(limit_bytes, elements_limit // _PARTS_PER_BYTE)


def _discount(members: list[Any]) -> int:
    """By how many parts a long list is cheaper than its number of members."""
    beyond = len(members) - _LONG_LIST
    return beyond - beyond // _FLAT_PER_PART if _FLAT.issuperset(map(type, members)) else 0


class Parts:
    """Counts the parts of one value, and raises `DecodeError` when there are more than `limit`.

    The numbers follow the time that decoding takes. A member of a list or a tuple is one part, and each of these has
    at least three. An entry of a dict is two, or four in a large dict. A dataclass, a set or a pid adds twenty.
    In a long list of nothing but numbers and texts, two members are one part. Each member of an enum adds its parts only once.
    """

    __slots__ = (
        "_left",
        "_nested_bytes",
        "_repeats_left",
        "entries_limit",
        "enums",
        "limit",
        "members_limit",
    )

    def __init__(self, limit: int) -> None:
        self.limit = self._left = self._repeats_left = limit
        self.enums: dict[bytes, object] = {}  # the members so far, by their bytes
        self.entries_limit = max(_LARGE_DICT, limit // 4)  # so that msgpack does not even read a larger dict
        self.members_limit = limit * _FLAT_PER_PART
        self._nested_bytes = 0

    def members(self, members: list[Any]) -> list[Any]:
        size = len(members)
        self._left -= max(3, size) if size <= _LONG_LIST else size - _discount(members)
        if self._left < 0:
            raise self._too_many()
        return members

    def body(self, code: int, body: object) -> None:
        """Count the members of a tuple or a set in full, after `members`: hashing and examining them is slow, as is parsing."""
        if code in _HASHED and type(body) is list and len(body) > _LONG_LIST:
            self._left -= _discount(body)
        elif code == _CONVERTED and type(body) is list and len(body) > 1 and type(body[1]) is str:
            self._left -= len(body[1]) // _PARSED_PER_PART
        if self._left < 0:
            raise self._too_many()

    def repeated(self, data: bytes) -> object:
        """One of the `enums`. The list around it is counted only at its end, which may be too late."""
        self._repeats_left -= 1
        if self._repeats_left < 0:
            raise self._too_many()
        return self.enums[data]

    def entries(self, pairs: list[tuple[Any, Any]]) -> object:
        self._left -= 4 + len(pairs) * (4 if len(pairs) > _LARGE_DICT else 2)
        if self._left < 0:
            raise self._too_many()
        return _NESTED

    def extension(self, code: int, size_bytes: int) -> None:
        """Count an extension, without the parts of its body."""
        if code == _TUPLE:
            self._left -= 1
        elif code == _BIG_INT:
            self._left -= 4 + size_bytes // _NUMBER_BYTES
        elif code == _DECIMAL:
            self._left -= _EXTENSION_PARTS + size_bytes // _NUMBER_BYTES
        else:
            self._left -= _EXTENSION_PARTS
        if self._left < 0:
            raise self._too_many()
        self._nested_bytes += size_bytes  # msgpack holds a copy of each nested extension
        if self._nested_bytes > NESTED_LIMIT_BYTES:
            raise DecodeError(
                f"more than {NESTED_LIMIT_BYTES:,} bytes of nested tuples, sets and dataclasses in total"
            )

    def check(self, data: bytes) -> object:
        """Count the parts of an encoded value without decoding its extensions."""
        try:
            return msgpack.unpackb(
                data,
                ext_hook=self._check_extension,
                list_hook=self.members,
                object_pairs_hook=self.entries,
                strict_map_key=False,
                max_array_len=self.members_limit,
                max_map_len=self.entries_limit,
            )
        except ValueError as error:  # a single list or dict is over the limit
            raise self._too_many() from error

    def _check_extension(self, code: int, data: bytes) -> object:
        if code == _ENUM:
            if data in self.enums:
                return self.repeated(data)
            self.enums[data] = _NESTED
        self.extension(code, len(data))
        if code == _BIG_INT:
            return 0
        self.body(code, self.check(data))
        return _NESTED

    def _too_many(self) -> DecodeError:
        return DecodeError(f"more than {self.limit:,} parts")
