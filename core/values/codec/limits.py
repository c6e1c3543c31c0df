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
_NUMBER_BYTES = 16  # of a big int or a Decimal, that count as one part
_EXTENSION_PARTS = 20
_TUPLE, _BIG_INT, _DECIMAL = int(Code.TUPLE), int(Code.BIG_INT), int(Code.DECIMAL)


def uncounted_bytes(limit_bytes: int, elements_limit: int) -> int:
    """The size up to which a value is within these limits, so that its parts need no counting."""
    return min(limit_bytes, elements_limit // _PARTS_PER_BYTE)


class Parts:
    """Counts the parts of one value, and raises `DecodeError` when there are more than `limit`.

    The numbers follow the time that decoding takes. A member of a list or a tuple is one part, and each of these has
    at least three. An entry of a dict is two, or four in a large dict. A dataclass, a set or a pid adds twenty.
    """

    __slots__ = ("_left", "_nested_bytes", "entries_limit", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = self._left = limit
        self.entries_limit = max(_LARGE_DICT, limit // 4)  # so that msgpack does not even read a larger dict
        self._nested_bytes = 0

    def members(self, members: list[Any]) -> list[Any]:
        self._left -= max(3, len(members))
        if self._left < 0:
            raise self._too_many()
        return members

    def entries(self, pairs: list[tuple[Any, Any]]) -> None:
        self._left -= 4 + len(pairs) * (4 if len(pairs) > _LARGE_DICT else 2)
        if self._left < 0:
            raise self._too_many()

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

    def check(self, data: bytes) -> None:
        """Count the parts of an encoded value without decoding its extensions."""
        try:
            msgpack.unpackb(
                data,
                ext_hook=self._check_extension,
                list_hook=self.members,
                object_pairs_hook=self.entries,
                strict_map_key=False,
                max_array_len=self.limit,
                max_map_len=self.entries_limit,
            )
        except ValueError as error:  # a single list or dict is over the limit
            raise self._too_many() from error

    def _check_extension(self, code: int, data: bytes) -> None:
        self.extension(code, len(data))
        if code != _BIG_INT:
            self.check(data)

    def _too_many(self) -> DecodeError:
        return DecodeError(f"more than {self.limit:,} parts")
