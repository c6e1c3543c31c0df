"""Reads and writes all states of one owner, in a built-in state store. Nothing else may write for that owner meanwhile."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol, TypeVar

from quorate.core import TooLarge, slices

from . import buckets
from .hints import FRONT
from .homes import Home
from .port import PARTS_AT_ONCE, Changes, Fence, StateWrite

T = TypeVar("T")

WRITE_PARTS, WRITE_BYTES = 120, 256 * 1024  # of several states in one write; it fits into a transaction
PIECE_PARTS = 1000  # of a larger state in one write

Parts = dict[bytes, bytes]


class Step(Protocol):
    """Makes one request, within a time limit."""

    async def __call__(self, request: Callable[[], Awaitable[T]], /) -> T: ...


class Reader:
    """Methods raise what the store and `step` raise."""

    def __init__(self, home: Home, owner: bytes, step: Step) -> None:
        self._states, self._owner, self._step = home.states, owner, step

    async def fence(self) -> Fence | None:
        return await self._step(lambda: self._states.fence(self._owner))

    async def keys(self) -> dict[bytes, None]:
        """The keys that have a state, and the empty one, which not every store lists."""
        found, pages = dict.fromkeys([FRONT], None), self._states.key_pages(self._owner)
        while (some := await self._step(lambda: anext(pages, None))) is not None:
            found.update(dict.fromkeys(some))
        return found

    async def states(self, keys: Sequence[bytes]) -> dict[bytes, Parts]:
        found = await self._step(
            lambda: asyncio.gather(*(self._states.load(self._owner, key) for key in keys))
        )
        return {key: parts for key, parts in zip(keys, found, strict=True) if parts}


class Writer:
    """Each write takes a fence from `fences`, and `last` is the latest one that the store has confirmed. Raises as `Reader`."""

    def __init__(self, home: Home, owner: bytes, step: Step, fences: Callable[[], Fence]) -> None:
        self._home, self._owner, self._step, self._fences = home, owner, step, fences
        self.last = fences()

    async def begin(self, *, clears: bool) -> None:
        if clears:
            await self._step(lambda: self._home.states.delete(self._owner, self.last))
        await self._step(lambda: self._home.states.save(self._owner, FRONT, self.last, {}))

    async def add(self, states: Mapping[bytes, Parts]) -> None:
        small, count, total_bytes = dict[bytes, Parts](), 0, 0
        for key, parts in states.items():
            if len(parts) > WRITE_PARTS or (size_bytes := _size_bytes(parts)) > WRITE_BYTES:
                await self._add_large(key, parts)
                continue
            if count + len(parts) > WRITE_PARTS or total_bytes + size_bytes > WRITE_BYTES:
                await self._add_together(small)
                small, count, total_bytes = {}, 0, 0
            small[key], count, total_bytes = parts, count + len(parts), total_bytes + size_bytes
        if small:
            await self._add_together(small)

    async def _add_together(self, states: Mapping[bytes, Parts]) -> None:
        write, save_all = StateWrite(self._owner, self._fences(), self.last, states), self._home.save_all
        if save_all is not None and all(await self._step(lambda: save_all([write]))):
            self.last = write.fence
            return
        for key, parts in states.items():
            await self._add_piece(key, parts)

    async def _add_large(self, key: bytes, parts: Parts) -> None:
        """The coordination store rewrites each bucket that a write touches, so the parts go in the order of their buckets."""
        ordered: buckets.Touched = {}
        async for some in slices(parts.items(), PARTS_AT_ONCE):
            for bucket, own in buckets.by_bucket(b"", dict(some)).items():
                ordered.setdefault(bucket, {}).update(own)
        async for piece in slices((one for own in ordered.values() for one in own.items()), PIECE_PARTS):
            await self._add_piece(key, dict(piece))

    async def _add_piece(self, key: bytes, parts: Changes) -> None:
        if len(parts) == 1 or _size_bytes(parts) <= WRITE_BYTES:
            try:
                await self._write(key, parts)
            except TooLarge:
                if len(parts) == 1:
                    raise
            else:
                return
        items, half = list(parts.items()), len(parts) // 2
        await self._add_piece(key, dict(items[:half]))
        await self._add_piece(key, dict(items[half:]))

    async def _write(self, key: bytes, parts: Changes) -> None:
        fence, tenancy = self._fences(), self._home.tenancy
        if tenancy is None:
            await self._step(lambda: self._home.states.save(self._owner, key, fence, parts))
        else:
            await self._step(lambda: tenancy.database.write(self._owner, key, fence, parts, self.last))
        self.last = fence


def _size_bytes(parts: Changes) -> int:
    return sum(map(len, parts)) + sum(map(len, filter(None, parts.values())))
