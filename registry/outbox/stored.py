"""What the stored parts of an object say about its outbox, while the object does not run."""

from collections.abc import Mapping

from quorate.core import slices

from .rows import ROWS, Row, decode_row

AT_ONCE = 200


async def _rows(parts: Mapping[bytes, bytes]) -> list[Row]:
    rows: list[Row] = []
    async for some in slices(parts.items(), AT_ONCE):
        rows += [decode_row(data) for part, data in some if part.startswith(ROWS + b"\0")]
    return rows


async def confirms(parts: Mapping[bytes, bytes], stream: bytes, number: int) -> bool:
    """See `Post.confirm`. Raises `DecodeError`."""
    return not any(
        row.stream == stream and row.number <= number and not row.refused for row in await _rows(parts)
    )
