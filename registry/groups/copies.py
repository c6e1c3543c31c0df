"""This node's copies of the rows of other nodes, and which of them are visible, however their pages arrive.

A copy is visible from when it has all rows that were there when its node was reached, until that node is lost. Then it is kept
for `KEEP_S`, for a quick return.
"""

import asyncio
from bisect import bisect_left, insort
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Protocol

from quorate.core import Clock
from quorate.core.goals import reachable

from .group_machine import Copy, Cursor, OwnRows, Page, Row, Rows

KEEP_S = 120.0  # for the rows of a node that cannot be reached
SLICE = 500  # rows removed in one turn of the loop
NOTHING = Cursor()
_NODE = attrgetter("node")


class Listener(Protocol):
    """Is notified when the visible rows change."""

    def rows_changed(self, origin: Rows, rows: Sequence[Row]) -> None:
        """These rows were added, changed or removed. `origin` has their present state."""
        ...

    def visibility_changed(self, origin: Rows) -> None:
        """All rows of this node have become visible, or hidden."""
        ...


@dataclass(slots=True, eq=False)
class Peer:
    """Another node, whose rows this one follows."""

    name: str
    far: bool = False  # it is followed over the ring, and not over a link of its own
    copy: Copy | None = None
    visible: bool = False
    goal: Cursor | None = None  # from which on the copy has all rows
    complete: Cursor | None = None  # of the last complete page
    seen_at: float = 0.0  # when it was last visible
    failures: int = 0  # to reach it, in all
    late: bool = False  # it has not answered a barrier in time, nor since
    has_seen: Cursor | None = None  # of this node's rows, as it has last said
    silent: bool = False  # it has not confirmed a change in time, nor said anything since

    @property
    def cursor(self) -> Cursor:
        return NOTHING if self.copy is None else self.copy.cursor

    def has(self, goal: Cursor) -> bool:
        """Whether the visible copy has once equalled the rows, at this cursor or later."""
        return self.visible and self.complete is not None and self.complete.includes(goal)


class Copies:
    """`news` is set whenever something is learned about a peer."""

    def __init__(self, own: OwnRows, clock: Clock) -> None:
        self.own = own
        self.peers: dict[str, Peer] = {}
        self.visible: list[Rows] = [own]  # sorted by node
        self.group_listeners: list[Listener] = []
        self.name_listeners: list[Listener] = []
        self.news = asyncio.Event()
        self.closed = False
        self._clock = clock

    def close(self) -> None:
        self.closed = True
        self.visible[:] = [self.own]
        self.news.set()

    async def await_news(self) -> None:
        self.news.clear()
        await self.news.wait()

    def confirmed(self, peer: Peer, cursor: Cursor) -> None:
        """A peer has said which of this node's rows it shows."""
        peer.has_seen, peer.silent = cursor, False
        self.news.set()

    def failed(self, peer: Peer) -> None:
        """A peer cannot be reached."""
        peer.failures += 1
        self.set_visible(peer, False)
        self.news.set()

    async def apply(self, peer: Peer, page: Page) -> None:
        """Apply the page that was made for the cursor of this peer's copy."""
        if peer.copy is None or peer.copy.creation != page.cursor.creation:
            self.set_visible(peer, False)
            if peer.copy is not None:
                reachable("groups: the rows of a restarted node are copied anew")
            peer.copy, peer.seen_at = Copy(peer.name, page.cursor.creation), self._clock.monotonic()
        if peer.goal is None or page.first:
            peer.goal = page.end
        copy = peer.copy
        changed = copy.apply(page)
        if peer.visible:
            self._report(copy, changed)
        # If the rows change faster than they are copied, no page is complete.
        if page.cursor.includes(peer.goal):
            while removed := copy.sweep(SLICE):
                if peer.visible:
                    self._report(copy, removed)
                await asyncio.sleep(0)
                if peer.copy is not copy or copy.cursor != page.cursor:  # it is followed in the other way now
                    return
            self.set_visible(peer, True)
        if page.complete:
            peer.complete = page.cursor
        self.news.set()

    def set_visible(self, peer: Peer, visible: bool) -> None:
        peer.goal = None
        if peer.copy is None or peer.visible == visible or self.closed:
            return
        peer.visible, peer.seen_at = visible, self._clock.monotonic()
        if visible:
            insort(self.visible, peer.copy, key=_NODE)
        else:
            reachable("groups: the rows of a lost node are hidden")
            del self.visible[bisect_left(self.visible, peer.name, key=_NODE)]
        if peer.copy.size():
            for listener in (*self.group_listeners, *self.name_listeners):
                listener.visibility_changed(peer.copy)

    def _report(self, origin: Rows, rows: Sequence[Row]) -> None:
        for listeners, are_names in ((self.group_listeners, False), (self.name_listeners, True)):
            if theirs := [row for row in rows if bool(row.generation) is are_names]:
                for listener in listeners:
                    listener.rows_changed(origin, theirs)
