"""Streams of changes, for `Registry.watch` and `Groups.watch`.

A stream remembers what it has told its reader about each key, and reports only what differs from that. So for each key, the
`before` of a change is the `now` of the one before it. If the reader falls far behind, the stream drops its queue, and compares
what it remembers with a new snapshot. Its memory is bounded by the number of keys.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar

from quorate.consensus import NoQuorum, StoreStopped

T = TypeVar("T")

QUEUE_LIMIT = 10_000  # changes that wait for one reader
SLICE = 500  # keys examined in one turn of the loop

Item = Any  # the state of a key, not decoded; None if there is none
Snapshot = tuple[Iterable[tuple[Hashable, Item]], int]  # and its revision


@dataclass(frozen=True, slots=True)
class Change(Generic[T]):
    """A change of one name, or of one member of a group. `before` is None if it is new, `now` if it is gone."""

    before: T | None
    now: T | None


class Changes(Generic[T]):
    """Everything that is there, as changes without a `before`, and then each later change.

        async with node.registry.watch("rooms/") as changes:
            async for change in changes: ...

    The iteration ends when the block ends, or the node closes.
    """

    def __init__(
        self,
        watchers: "Watchers",
        prefix: bytes,
        snapshot: Callable[[], Awaitable[Snapshot]],
        decode: Callable[[Item], T | None],
    ) -> None:
        self.prefix = prefix
        self._watchers = watchers
        self._snapshot = snapshot
        self._decode = decode
        self._known: dict[Hashable, Item] = {}
        self._compared: Iterator[tuple[Hashable, Item]] = iter(())  # the rest of the last snapshot
        self._revision = 0  # of that snapshot
        self._queue: deque[tuple[Hashable, Item, int]] = deque()
        self._gaps = 0  # how often the queue was dropped since the last snapshot was requested
        self._steps = 0
        self._news = asyncio.Event()
        self._entered = self._closed = False

    async def __aenter__(self) -> Self:
        if self._entered:
            raise RuntimeError("this watch was used before: call watch() again")
        self._entered = True
        self._watchers.add(self)
        try:
            await self._take_snapshot()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[T]:
        if not self._entered:
            raise RuntimeError("enter the watch first: `async with ….watch(…) as changes:`")
        while not self._closed:
            self._steps += 1
            if self._steps % SLICE == 0:
                await asyncio.sleep(0)
            elif (notice := self._notice(caught_up=False)) is not None:
                return notice
            elif (state := next(self._compared, None) or self._next_queued()) is not None:
                if (change := self._change(*state)) is not None:
                    return change
            elif self._gaps:
                try:
                    await self._take_snapshot()
                except NoQuorum:
                    continue  # it has waited for a majority already
                except StoreStopped:
                    self.close()
            elif not self._queue:
                if (notice := self._notice(caught_up=True)) is not None:
                    return notice
                self._news.clear()
                await self._news.wait()
        raise StopAsyncIteration

    def push(self, key: Hashable, item: Item, revision: int) -> None:
        """For the source: a key has this state from this revision on."""
        if len(self._queue) >= QUEUE_LIMIT:
            self.outdate()
        self._queue.append((key, item, revision))
        self._news.set()

    def outdate(self) -> None:
        """For the source: any key may have changed."""
        self._gaps += 1
        self._queue.clear()
        self._news.set()

    def wake(self) -> None:
        """For the source: there may be something for `_notice`."""
        self._news.set()

    def close(self) -> None:
        """End the iteration."""
        if self._entered and not self._closed:
            self._closed = True
            self._watchers.remove(self)
            self._news.set()

    def _notice(self, caught_up: bool) -> Change[T] | None:
        """For subclasses: what to report before the next change. `caught_up`: all that is known was reported."""
        return None

    async def _take_snapshot(self) -> None:
        gaps = self._gaps
        items, self._revision = await self._snapshot()
        self._gaps -= gaps
        self._compared = self._with_missing(items)

    def _with_missing(self, items: Iterable[tuple[Hashable, Item]]) -> Iterator[tuple[Hashable, Item]]:
        missing = self._known.copy()
        for key, item in items:
            missing.pop(key, None)
            yield key, item
        for key in missing:
            yield key, None

    def _next_queued(self) -> tuple[Hashable, Item] | None:
        if self._gaps or not self._queue:
            return None
        key, item, revision = self._queue.popleft()
        return (key, item) if revision > self._revision else None

    def _change(self, key: Hashable, item: Item) -> Change[T] | None:
        known = self._known.get(key)
        if item == known:
            return None
        if item is None:
            del self._known[key]
        else:
            self._known[key] = item
        before, now = (None if state is None else self._decode(state) for state in (known, item))
        return None if before is None and now is None else Change(before, now)


class Watchers:
    """The streams of one table by their prefixes, and the callers that wait for a change of one key."""

    def __init__(self) -> None:
        self.closed = False
        self.count = 0  # of the streams and the callers
        self._streams: dict[bytes, dict[Changes[Any], None]] = {}
        self._lengths: Counter[int] = Counter()  # of the prefixes of all streams
        self._waiting: dict[bytes, dict[asyncio.Event, None]] = {}

    def add(self, stream: Changes[Any]) -> None:
        self._streams.setdefault(stream.prefix, {})[stream] = None
        self._lengths[len(stream.prefix)] += 1
        self.count += 1
        if self.closed:
            stream.close()

    def remove(self, stream: Changes[Any]) -> None:
        _remove(self._streams, stream.prefix, stream)
        self._lengths -= Counter([len(stream.prefix)])
        self.count -= 1

    def prefixes(self) -> list[bytes]:
        return list(self._streams)

    def streams(self, prefix: bytes) -> Iterable[Changes[Any]]:
        """The streams with exactly this prefix."""
        return self._streams.get(prefix, ())

    @contextmanager
    def expect(self, key: bytes) -> Iterator[asyncio.Event]:
        """Gives an event that is set when this key may have changed."""
        changed = asyncio.Event()
        self._waiting.setdefault(key, {})[changed] = None
        self.count += 1
        try:
            yield changed
        finally:
            self.count -= 1
            _remove(self._waiting, key, changed)

    def changed(self, key: bytes, item: Item, revision: int) -> None:
        """A key has this state from this revision on."""
        for length in self._lengths:
            if length <= len(key):
                for stream in self.streams(key[:length]):
                    stream.push(key, item, revision)
        for changed in self._waiting.get(key, ()):
            changed.set()

    def outdate(self) -> None:
        """Any key may have changed."""
        for streams in self._streams.values():
            for stream in streams:
                stream.outdate()
        for waiting in self._waiting.values():
            for changed in waiting:
                changed.set()

    def close(self) -> None:
        self.closed = True
        self.outdate()
        for streams in list(self._streams.values()):
            for stream in list(streams):
                stream.close()


def _remove(table: dict[bytes, dict[T, None]], key: bytes, member: T) -> None:
    del table[key][member]
    if not table[key]:
        del table[key]
