"""Reminders as rows of a state: `\\0reminder\\0<name>` has a byte for the version, and then the record of `Reminder.encode`."""

from asyncio import Future, get_running_loop
from collections.abc import Collection, Mapping

from quorate.core import DecodeError, slices, unpack
from quorate.registry.states.hints import DUE
from quorate.registry.states.owned import Loaded, Owned, Pending, Save
from quorate.registry.transactions.parts import REMINDERS, Readable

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


def add_rows(
    owned: Owned, key: bytes, token: Loaded, parts: Mapping[bytes, bytes], reminders: Collection[Reminder]
) -> Pending[None]:
    """Add reminders to the state of an entity that does not run. `token` and `parts` are from its load."""
    rows = {part_of(one.name): encode_row(one.name, one) for one in reminders}
    if hints := [one.hint.encode() for one in reminders if not one.given_up]:
        rows[DUE] = min(parts.get(DUE, hints[0]), *hints)
    ended: Future[Exception | None] = get_running_loop().create_future()
    owned.save(Save(key, token, rows, lambda _, error: ended.set_result(error)))
    return Pending(ended)
