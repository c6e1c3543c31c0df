"""Reminders as rows of a state: `\\0reminder\\0<name>` has a byte for the version, and then the record of `Reminder.encode`."""

from quorate.core import DecodeError, slices, unpack
from quorate.durable.transactions.parts import REMINDERS, Readable

from .reminder import AT_ONCE, Reminder

TABLE = REMINDERS
PREFIX = TABLE + b"\0"
VERSION = b"\1"


def part_of(name: str) -> bytes:
    return PREFIX + name.encode()


def encode_row(name: str, reminder: Reminder) -> bytes:
    return VERSION + reminder.encode(name)


def decode_row(key: bytes, name: str, data: bytes) -> Reminder:
    """Raises `DecodeError`."""
    if not data.startswith(VERSION):
        raise DecodeError(
            f"the reminder {name!r} was stored by a later version of Quorate; upgrade this node"
        )
    return Reminder(key, name, *unpack(data[1:])[:10])


async def reminders_in(parts: Readable, key: bytes) -> list[Reminder]:
    """Raises `DecodeError`."""
    found: list[Reminder] = []
    async for some in slices(list(parts.rows(TABLE).items()), AT_ONCE):
        found += [decode_row(key, name.decode(), row) for name, row in some]
    return found
