"""The records of a state in the coordination store. Pure.

A transaction has few operations, and a change may have many parts. So the parts are hashed into `BUCKETS` records, and any change can be
made by rewriting those that it touches. A small change of a large bucket is a *row* instead: a record of one part, which overrides the
bucket. When a bucket has `ROWS_LIMIT` rows, the next change *folds* them into it.

    <state><bucket>          parts and their values
    <state><bucket>/<part>   a row: `SET` and the value, or `DELETED`
    <state>@<part>           a kept reply that is stored apart: `APART`, then the part and its value

Rows are version 2 of this format. They are invalid msgpack, so a node that knows only version 1 refuses their state, and never
misreads it.

Kept replies may be much larger than their state. If they make a change too large, they are first moved out of its buckets. Their
records are version 3, which earlier nodes refuse in the same way.

Invariants:

* Only a bucket of at least `LARGE_BYTES` has rows, and it is rewritten only by a fold.
* A bucket and its rows have at least one part.
* A reply that is stored apart is in no bucket.
"""

from collections.abc import Iterable, Iterator, Sequence

from quorate.consensus import KEY_LIMIT_BYTES, OPS_LIMIT, VALUE_LIMIT_BYTES, Delete, KeyValue, Op, Put
from quorate.core import DecodeError, TooLarge, pack, unpack
from quorate.hashing import hash64
from quorate.registry.records.members import STATES_VERSION

from .port import Changes

VERSION = STATES_VERSION
BUCKETS = 64  # another number would lose parts
LARGE_BYTES = 1024  # a smaller bucket costs no more than a row
ROWS_LIMIT = 32
ROW = b"\xc1"
SET, DELETED = ROW + b"\2=", ROW + b"\2-"
APART = ROW + b"\3@"
REPLY = b"\0once"  # begins the parts of `durable/kept_replies.py`

Touched = dict[bytes, dict[bytes, bytes | None]]
"""Changes by the key of their bucket."""


def by_bucket(state: bytes, changes: Changes) -> Touched:
    """`state` is what the keys of its records begin with."""
    touched: Touched = {}
    for part, value in changes.items():
        touched.setdefault(b"%s%c" % (state, hash64(part) % BUCKETS), {})[part] = value
    return touched


def parts_in(records: Iterable[KeyValue]) -> dict[bytes, bytes]:
    """The parts in buckets and their rows, which are in the order of their keys. Raises `DecodeError`."""
    parts: dict[bytes, bytes] = {}
    start = 0  # of the part in the key of a row
    for record in records:
        data = record.value
        if not data.startswith(ROW):
            flat, start = unpack(data), len(record.key) + 1
            parts.update(zip(flat[::2], flat[1::2], strict=True))
        elif data.startswith(SET):
            parts[record.key[start:]] = data[len(SET) :]
        elif data == DELETED:
            parts.pop(record.key[start:], None)
        elif data.startswith(APART):
            part, value = unpack(data[len(APART) :])
            parts[part] = value
        else:
            raise DecodeError("the state was stored by a later version of Quorate; upgrade this node")
    return parts


def runs(records: Sequence[KeyValue], size_bytes: int) -> Iterator[Sequence[KeyValue]]:
    """Cut the records of a state after about every `size_bytes`. Rows stay with their bucket."""
    start = run_bytes = 0
    for at, record in enumerate(records):
        if run_bytes >= size_bytes and not record.value.startswith(ROW):
            yield records[start:at]
            start, run_bytes = at, 0
        run_bytes += len(record.value)
    yield records[start:]


def rewritten(path: bytes, records: Sequence[KeyValue], changes: Changes) -> list[Op]:
    """The operations that change a bucket, and fold its rows. `records` are the bucket and its rows. Raises `TooLarge`."""
    parts = parts_in(records)
    for part, value in changes.items():
        if value is None:
            parts.pop(part, None)
        else:
            parts[part] = value
    flat = [b""] * (2 * len(parts))
    flat[::2], flat[1::2] = parts, parts.values()
    data = pack(flat)
    if len(data) > VALUE_LIMIT_BYTES:
        raise too_large("one of its records would have", len(data), VALUE_LIMIT_BYTES)
    ops: list[Op] = [Put(path, data) if parts else Delete(path)]
    if len(records) > 1:
        ops += [Delete(row.key) for row in records[1:]]
    return ops


def as_rows(path: bytes, records: Sequence[KeyValue], changes: Changes) -> list[Op] | None:
    """The operations that change a large bucket by rows. None if it has to be `rewritten`."""
    bucket = records[0].value
    rows = {
        b"%s/%s" % (path, part): DELETED if value is None else SET + value for part, value in changes.items()
    }
    all_rows = {row.key: row.value for row in records[1:]} | rows
    if len(all_rows) > ROWS_LIMIT or max(map(len, rows)) > KEY_LIMIT_BYTES:
        return None
    # Rows must not take much more memory than their bucket, and have to fit into it.
    if sum(map(len, (*all_rows, *all_rows.values()))) > min(8 * len(bucket), VALUE_LIMIT_BYTES - len(bucket)):
        return None
    if sum(map(len, rows.values())) > len(bucket) // 2:
        return None
    if None in changes.values() and parts_in(records).keys() <= changes.keys():
        return None
    return list(map(Put, rows, rows.values(), strict=False))


def apart_key(state: bytes, part: bytes) -> bytes:
    return b"%s%c%s" % (state, BUCKETS, part)


def apart(state: bytes, part: bytes, value: bytes | None) -> Op:
    """The operation that changes a reply in a record of its own."""
    key = apart_key(state, part)
    return Delete(key) if value is None else Put(key, APART + pack([part, value]))


def without_replies(path: bytes, records: Sequence[KeyValue]) -> list[Op]:
    """The operations that move as many replies out of a bucket as one transaction can. Empty if it has none."""
    replies = [one for one in parts_in(records).items() if one[0].startswith(REPLY)]
    some = dict(replies[: OPS_LIMIT - 1 - len(records)])
    puts = [apart(path[:-1], part, value) for part, value in some.items()]
    return puts and puts + rewritten(path, records, dict.fromkeys(some))


def too_large(what: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    return TooLarge(
        f"the state is too large for the coordination store: {what} {size_bytes} bytes, over the limit of {limit_bytes}; "
        "nothing was stored. Use a database: `quorate states move`",
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )
