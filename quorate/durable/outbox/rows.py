"""What the outbox stores among the parts of a state. Pure.

    \\0mail\\0<number>         a `Row`: a message that the object has yet to deliver
    \\0mail-from\\0<stream>    a `Mark`: the last message of a stream that it has received

Each is a msgpack list of `VERSION` and the fields. A later release may append fields under the same version.

The body of a mark `BEGUN` is empty, or the name of the declared error that followed a commit.
Releases up to 0.7.0 have stored `BY_CALL` (`-`) if only calls to the method's own object had saved.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from quorate.core import DecodeError, pack, unpack
from quorate.durable.stores.remains import MAIL
from quorate.registry.records.addresses import Address, describe
from quorate.registry.records.singleton_records import true_partition

VERSION = 1
ROWS, MARKS = MAIL, MAIL + b"-from"


@dataclass(frozen=True, slots=True)
class Unsent:
    """A message in an outbox. `key` is its `delivery_key`, and `arguments` are encoded.

    `attempts` counts its failures, of which `error_type` and `error` describe the last. If it was `refused` with a declared error,
    it is not repeated, and later messages pass it.
    """

    key: str
    to: str
    method: str
    arguments: bytes
    saved_at: datetime
    attempts: int
    error_type: str | None
    error: str | None
    refused: bool


class Row(NamedTuple):
    """See `Unsent`. `shard` and `entity` are the receiver's address. `sender_deleted`: from outside, not by `retire`."""

    stream: bytes
    number: int
    shard: bytes
    entity: bytes
    method: str
    arguments: bytes
    saved_at: float
    attempts: int = 0
    error_type: str | None = None
    error: str | None = None
    refused: bool = False
    sender_deleted: bool = False  # stored only if true, or before a `first_key`
    first_key: str = ""  # the `delivery_key` of a deleted entity's own message that was retried

    @property
    def to(self) -> Address:
        return self.shard, self.entity

    @property
    def key(self) -> str:
        return key_of(self.stream, self.number)

    def described(self) -> Unsent:
        at = datetime.fromtimestamp(self.saved_at, UTC)
        failure = self.attempts, self.error_type, self.error, self.refused
        return Unsent(self.key, describe(self.to), self.method, self.arguments, at, *failure)


class Mark(NamedTuple):
    """`kind` and `body` are the answer to the message. `shard` and `entity` are the sender's address."""

    number: int
    kind: int
    body: bytes
    shard: bytes
    entity: bytes


def encode(record: Row | Mark) -> bytes:
    fields = record[:-1] if isinstance(record, Row) and not record.first_key else record
    return pack([VERSION, *(fields[:-1] if fields[-1] is False else fields)])


def decode_row(data: bytes) -> Row:
    stream, number, shard, entity, *rest = _fields(data)[: len(Row._fields)]
    return Row(stream, number, true_partition(shard, entity), entity, *rest)


def decode_mark(data: bytes) -> Mark:
    return Mark(*_fields(data)[: len(Mark._fields)])


def _fields(data: bytes) -> list[Any]:
    version, *fields = unpack(data)
    if version != VERSION:
        raise DecodeError("the outbox was stored by a later version of Quorate; upgrade this node")
    return [*fields]


def after_deletion(part: bytes, data: bytes) -> bytes:
    """What a deletion from outside keeps of a part of the outbox."""
    if part.startswith(ROWS + b"\0"):
        with suppress(DecodeError):  # a deletion is the cure for an unreadable state
            return encode(decode_row(data)._replace(sender_deleted=True))
    return data


def is_of_deleted(get: Callable[[bytes], bytes | None], key: str) -> bool:
    """Whether the object whose parts `get` reads has sent this message, and was deleted since. An attempt or a refusal may be older."""
    data = get(row_part(int(key.rpartition("-")[2])))
    return data is not None and (row := decode_row(data)).sender_deleted and row.key == key


def row_part(number: int) -> bytes:
    return b"%s\0%016x" % (ROWS, number)


def mark_part(stream: bytes) -> bytes:
    return b"%s\0%s" % (MARKS, stream)


def key_of(stream: bytes, number: int) -> str:
    return f"{stream[:12].hex()}-{number}"
