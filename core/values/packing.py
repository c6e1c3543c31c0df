"""Raw msgpack, for records whose layout the library defines."""

from collections.abc import Callable
from typing import Any, TypeVar

import msgpack

from quorate.core.errors import DecodeError, EncodeError, QuorateError

AS_FLOAT, AS_DATETIME = 1, 3  # how msgpack decodes its own timestamps, which this library never sends
_BUFFER_BYTES = 64 * 1024  # of a kept packer
_KEPT_PACKERS = 8  # only many threads need more at the same time
UNCHECKED_BYTES = 1024  # up to this size, data needs no `check_complete`
MEMBERS_LIMIT = 64 * 1024  # 4096 Raft entries, each with its own term, need 16,400

A = TypeVar("A", list[Any], tuple[Any, ...])


# Creating a packer costs more than packing a small value. Only one call at a time uses one, even with threads and finalizers.
_free_packers: list[Any] = []


def pack(value: object) -> bytes:
    """Encode a value as raw msgpack. Tuples become lists.

    Raises `EncodeError` for types that msgpack does not support, and for values that are nested too deeply.
    """
    try:
        packer = _free_packers.pop()
    except IndexError:
        packer = msgpack.Packer(buf_size=_BUFFER_BYTES)
    try:
        data: bytes = packer.pack(value)  # a packer that raised is discarded
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise EncodeError(f"the value cannot be encoded: {error}") from error
    # A packer's buffer grows to the size of its data and stays that large.
    if len(data) <= _BUFFER_BYTES and len(_free_packers) < _KEPT_PACKERS:
        _free_packers.append(packer)
    return data


def unpack(
    data: bytes | bytearray | memoryview,
    *,
    use_list: bool = True,
    keys_limit: int = 0,
    members_limit: int = MEMBERS_LIMIT,
) -> Any:
    """Decode what `pack` encoded. Arrays become lists, or tuples with `use_list=False`.

    The limits keep data from other nodes from blocking the event loop. `keys_limit` is for each dict, because a peer can
    choose n keys for which building a dict takes n² steps. `members_limit` is for all arrays together.
    Raises `DecodeError` for data over a limit and for invalid data, including extra bytes after the value.
    """
    counter = _counter(members_limit) if len(data) > members_limit else None  # smaller data cannot have more
    try:
        if len(data) > UNCHECKED_BYTES:
            check_complete(data)
        return msgpack.unpackb(
            data,
            use_list=use_list,
            strict_map_key=False,
            ext_hook=no_extensions,
            timestamp=AS_FLOAT,
            max_map_len=keys_limit,
            max_array_len=min(members_limit, len(data)),
            list_hook=counter,
        )
    except QuorateError:
        raise
    except (ValueError, TypeError, OverflowError, RecursionError, MemoryError) as error:
        raise DecodeError(f"invalid msgpack: {explain(error)}") from error


def check_complete(data: bytes | bytearray | memoryview) -> None:
    """Raises `DecodeError` if arrays have fewer members than their headers say.

    msgpack allocates each array when it reads the header. For a thousand nested false headers, that takes seconds.
    """
    unpacker = msgpack.Unpacker(read_size=len(data), max_buffer_size=len(data))
    unpacker.feed(data)
    try:
        unpacker.skip()
    except msgpack.OutOfData:
        raise DecodeError("invalid msgpack: the data is incomplete") from None


def split(data: bytes) -> list[bytes]:
    """Return the members of an encoded array, each still encoded. Raises `DecodeError`."""
    unpacker = msgpack.Unpacker(max_buffer_size=max(1, len(data)))
    unpacker.feed(data)
    members: list[bytes] = []
    try:
        for _ in range(unpacker.read_array_header()):
            begin = unpacker.tell()
            unpacker.skip()
            members.append(data[begin : unpacker.tell()])
    except (ValueError, RecursionError, MemoryError, msgpack.OutOfData) as error:
        raise DecodeError(f"invalid msgpack: {explain(error)}") from error
    if unpacker.tell() != len(data):
        raise DecodeError("invalid msgpack: extra bytes after the array")
    return members


def _counter(limit: int) -> Callable[[A], A]:
    """Return a hook for arrays that counts their members."""
    members = 0

    def count(array: A) -> A:
        nonlocal members
        members += len(array)
        if members > limit:
            raise DecodeError(f"arrays with more than {limit:,} members in total")
        return array

    return count


def no_extensions(code: int, data: bytes) -> object:
    raise DecodeError(f"unexpected msgpack extension {code}")


def explain(error: BaseException) -> str:
    return f"{type(error).__name__}: {error}"[:500]
