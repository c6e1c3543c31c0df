"""Remembers which parts of a state have values of the object's own checkpoint when `take_over` has had it.

A class that stops making checkpoints still gets the last one at each start. If it copies that again, it overwrites what it has saved since.
But `take_over` may also count starts, or reset a flag. So only this counts as such a loss: with the same checkpoint as before, it sets
a part back to a value of that checkpoint. Zeros, booleans and empty values prove nothing.
Neither does a *preset*: a default of the model, or a value that `take_over` has set when there was no checkpoint.

    \\0copied1    the digest of the checkpoint, then a hash of each such part, and of the size of each table that has only such rows
    \\0presets1   a hash of each part that `take_over` has set in the start that has made the first checkpoint

A new checkpoint deletes the first record. Release 0.5.0 leaves it, which the digest shows.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from hashlib import blake2b
from itertools import islice

from msgpack import ExtType, unpackb

from quorate.core import slices
from quorate.registry.records.keys import encode_name
from quorate.registry.transactions.parts import AT_ONCE, Parts, table_and_key

COPIED = b"\0copied1"
PRESETS = b"\0presets1"
HASH_BYTES = 8
KEY_CHARS = 200  # a longer key of a dict may be no valid key of a row
PARTS_LIMIT = 4096  # of the values, of each table, and of the record
LIMIT_BYTES = 1024 * 1024  # of the parts that are read for a record


async def record_of(parts: Parts, digest: bytes, checkpoint: object) -> bytes | None:
    """`checkpoint` has its types encoded. None if the state has none of its values."""
    values = set(_leaves(checkpoint))
    entries = islice(checkpoint, PARTS_LIMIT) if isinstance(checkpoint, dict) else ()
    keys = {encode_name(key) for key in entries if type(key) in (str, int) and len(str(key)) <= KEY_CHARS}
    hashes: list[bytes] = []
    room_bytes = LIMIT_BYTES
    for table, rows in [(b"", parts.values), *parts.tables.items()]:
        prefix = table + b"\0" if table else b""
        copies: list[bytes] = []
        others = 0
        async for some in slices(list(islice(rows.items(), PARTS_LIMIT)), AT_ONCE):
            for key, data in some:
                if len(data) > room_bytes:
                    continue
                room_bytes -= len(data)
                value = _unpacked(data)
                leaves = set(_leaves(value))
                is_whole = isinstance(value, dict | list) and bool(value) and value == checkpoint
                is_entry = bool(table) and key in keys
                if leaves & values or is_whole or is_entry:
                    copies.append(_hash(prefix + key, data))
                elif leaves:
                    others += 1
        if table and copies and not others:
            hashes.append(_hash_of_size(parts, table))
        hashes += copies
    return digest + b"".join(hashes[:PARTS_LIMIT]) if hashes else None


def sets_back(record: bytes, digest: bytes, parts: Parts, changed: Iterable[bytes]) -> bool:
    """Whether one of the `changed` parts is again as the record has it."""
    if not record.startswith(digest):
        return False
    hashes = _hashes_in(record.removeprefix(digest)) - _hashes_in(parts.get(PRESETS) or b"")
    for part in changed:
        data = parts.get(part)
        found = _hash_of_size(parts, table_and_key(part)[0]) if data is None else _hash(part, data)
        if found in hashes:
            return True
    return False


def values_in(parts: Parts) -> dict[bytes, bytes]:
    return dict(islice(parts.values.items(), PARTS_LIMIT))


def presets_since(before: dict[bytes, bytes], parts: Parts) -> bytes:
    """The record of the values that differ from an earlier `values_in`."""
    return b"".join(_hash(part, data) for part, data in values_in(parts).items() if before.get(part) != data)


def _hashes_in(record: bytes) -> set[bytes]:
    return {record[at : at + HASH_BYTES] for at in range(0, len(record), HASH_BYTES)}


def _hash(part: bytes, data: bytes) -> bytes:
    return blake2b(b"%d %s%s" % (len(part), part, data), digest_size=HASH_BYTES).digest()


def _hash_of_size(parts: Parts, table: bytes) -> bytes:
    return _hash(table + b"\0", b"%d" % len(parts.rows(table)))


def _leaves(value: object) -> Iterator[object]:
    """The numbers, strings and bytes in unpacked data."""
    waiting = [value]
    while waiting:
        value = waiting.pop()
        if isinstance(value, ExtType):
            waiting.append(_unpacked(value.data))
        elif isinstance(value, dict):
            waiting.extend(value.values())
        elif isinstance(value, list):
            waiting.extend(value)
        elif value and value is not True:
            yield value


def _unpacked(data: bytes) -> object:
    with suppress(TypeError, ValueError):  # the body of an extension may be any bytes
        return unpackb(data, strict_map_key=False)
    return data
