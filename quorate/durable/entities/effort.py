"""Keeps a large import from blocking the owner's loop, which would cost the node its session.

A model validates a value in one turn, and the codec's limit applies only to the result. So a value that is certainly over that
limit is refused first. All other work gives way to the loop by its size, because one row may be as large as thousands of others.
"""

import asyncio
from collections.abc import Mapping

from msgpack import unpackb

from quorate.core import Code, DecodeError, pack
from quorate.core.values.codec.limits import SIZE_LIMIT_BYTES, Parts, uncounted_bytes
from quorate.core.values.frozendicts import raw
from quorate.registry.records.keys import decode_name

TURN_BYTES = 16 * 1024
STEP_BYTES = 16  # what a step counts besides its data


class Pace:
    """Lets the loop turn after each `TURN_BYTES` of work."""

    def __init__(self) -> None:
        self._done_bytes = 0

    async def step(self, size_bytes: int = 0) -> None:
        self._done_bytes += STEP_BYTES + size_bytes
        if self._done_bytes >= TURN_BYTES:
            self._done_bytes = 0
            await asyncio.sleep(0)


async def require_storable(
    content: Mapping[bytes, bytes], accepted: Mapping[bytes, bytes], limit: int
) -> None:
    """Raises `ValueError` if a value that is not `accepted` has over `limit` elements, as `message_elements` counts them."""
    pace, small_bytes = Pace(), uncounted_bytes(SIZE_LIMIT_BYTES, limit)
    for part, data in content.items():
        await pace.step(len(data))
        if not part[0] or len(data) <= small_bytes or accepted.get(part) == data:
            continue
        name, is_row, key = part.partition(b"\0")
        whole = None if is_row else raw(data)
        # A model stores each entry of a dict as a value of its own.
        for value in map(pack, whole.values()) if isinstance(whole, dict) else [data]:
            await pace.step(len(value))
            if len(value) > small_bytes and _is_over(value, Parts(limit)):
                row = f"[{decode_name(key)!r:.100}]" if is_row else ""
                raise ValueError(
                    f"state.{name.decode()}{row}: it has more than {limit:,} parts, which is the limit of one value. "
                    "Spread it over the rows of a Table, or raise ProcessConfig.message_elements on all nodes"
                )


def _is_over(value: bytes, parts: Parts) -> bool:
    """As `Parts.check`, but without the marks of unset fields, and the types that a model may store as plain data."""

    def count(data: bytes) -> None:
        unpackb(
            data,
            ext_hook=extension,
            list_hook=parts.members,
            object_pairs_hook=parts.entries,
            strict_map_key=False,
        )

    def extension(code: int, body: bytes) -> None:
        if code == Code.MESSAGE:
            nested.append(pack(raw(body)[1]))
        elif code in (Code.TUPLE, Code.SET, Code.FROZENSET):
            nested.append(body)
        elif code not in (Code.ENUM, Code.REGISTERED, Code.CONVERTED):
            parts.extension(code, len(body))

    nested = [value]
    try:
        while nested:
            count(nested.pop())
    except DecodeError:
        return True
    return False
