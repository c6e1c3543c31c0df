"""Turns the documents of a view into server-sent events: a snapshot, and then only what has changed.

The id of an event is the revision of its document. A tab that reconnects with a recent one continues with changes.
"""

import json
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from quorate.core import sleep

from .overview import Document, Overview
from .query import Query

INTERVAL_S = 0.5  # between two events, at least
STREAM_S = 10.0  # after which a stream ends, so that a server can stop, and a login is checked again
KEPT_LIMIT = 32  # documents that streams have ended with

Change = tuple[list[str | int], Any]


def changes(old: Any, new: Any, path: tuple[str | int, ...] = ()) -> Iterator[Change]:
    """The assignments that turn `old` into `new`: each is a path of keys and indexes, and the new value there."""
    if isinstance(old, dict) and isinstance(new, dict) and list(old) == list(new):
        for key, value in new.items():
            yield from changes(old[key], value, (*path, key))
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, value in enumerate(new):
            yield from changes(old[index], value, (*path, index))
    elif isinstance(new, dict) or old != new:  # `!=` would ignore the order of the keys
        yield list(path), new


class Updates:
    """The streams of one server. `epoch` tells its revisions from those of other servers."""

    def __init__(self, overview: Overview, epoch: str) -> None:
        self._overview = overview
        self._epoch = epoch
        self._revision = 0
        self._kept: dict[str, tuple[Document, float]] = {}  # with the time when it was sent

    async def stream(
        self, query: Query, last_id: str, ended: Callable[[], bool] = lambda: False
    ) -> AsyncIterator[str]:
        """Yield events for `STREAM_S` seconds, or until `ended()`. `last_id` is that of the last event that the tab has."""
        clock = self._overview.clock
        until = clock.monotonic() + STREAM_S
        shown, sent_at = self._kept.pop(last_id, (None, float("-inf")))
        try:
            while clock.monotonic() < until and not ended():
                await sleep(clock, max(0.0, sent_at + INTERVAL_S - clock.monotonic()))
                document = await self._overview.read(query)
                kind, data = (
                    ("snapshot", document) if shown is None else ("changes", list(changes(shown, document)))
                )
                self._revision += 1
                last_id, shown, sent_at = f"{self._epoch}-{self._revision}", document, clock.monotonic()
                yield f"event: {kind}\nid: {last_id}\ndata: {json.dumps(data, separators=(',', ':'))}\n\n"
        finally:
            if shown is not None:
                self._kept[last_id] = shown, sent_at
                if len(self._kept) > KEPT_LIMIT:
                    del self._kept[next(iter(self._kept))]
