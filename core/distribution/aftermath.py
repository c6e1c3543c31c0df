"""Keeps the events of each peer in order while one of them takes several turns of the event loop.

Thousands of processes may have to be notified of a lost link, and a batch may have hundreds of slow signals. What happens to
the same peer meanwhile has to wait: a new link, and the signals that arrive. The link stops reading when a frame has to wait.
"""

from collections import deque
from collections.abc import Callable, Container, Iterator
from functools import partial

from quorate.core.lanes.fragments import size_of
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.links.link import Peer
from quorate.core.runtime.safe_logger import SafeLogger

log = SafeLogger("quorate.process")

HELD_LIMIT_BYTES = 64 * 1024 * 1024  # of frames that wait, for each peer

Event = Callable[[], Iterator[None] | None]  # an event with many steps returns them
Receive = Callable[[Peer, bytes], Iterator[None] | None]


class Aftermath:
    """The events of one peer that wait."""

    __slots__ = ("events", "held_bytes", "lane")

    def __init__(self, lane: SignalLane | None) -> None:
        self.events: deque[Event] = deque()
        self.held_bytes = 0  # of frames among the events
        self.lane = lane  # of the newest link


class Aftermaths:
    """All peers whose events wait. `in_slices` takes steps, and lets the node do other work between them."""

    def __init__(self, in_slices: Callable[[Iterator[None]], object]) -> None:
        self._in_slices = in_slices
        self._waiting: dict[str, Aftermath] = {}
        self.peers: Container[str] = self._waiting  # the names of those whose events wait

    def linked(self, name: str, lane: SignalLane) -> None:
        """There is a new link to this peer."""
        if name in self._waiting:
            self._waiting[name].lane = lane

    def handle(self, name: str, event: Event) -> None:
        """Handle an event of a peer, after all its earlier ones. An event with many steps is handled in slices."""
        aftermath = self._waiting.get(name)
        if aftermath is not None:
            aftermath.events.append(event)
            return
        steps = event()
        if steps is not None:
            self.begin(name, steps, None)

    def begin(self, name: str, steps: Iterator[None], lane: SignalLane | None) -> None:
        """Take the remaining steps of an event in slices. No other event of this peer may be waiting."""
        self._waiting[name] = Aftermath(lane)
        self._in_slices(self._follow(name, steps))

    def hold(self, peer: Peer, frame: bytes, receive: Receive) -> None:
        """Keep a frame, which `receive` handles in its turn. If there are too many, the link is closed."""
        aftermath = self._waiting[peer.name]
        if aftermath.lane is not None:
            if aftermath.held_bytes > HELD_LIMIT_BYTES:
                aftermath.lane.fail(
                    "the peer sent too much data while this node was still handling its earlier links"
                )
                return
            aftermath.lane.hold_incoming(True)
        aftermath.events.append(partial(self._receive, aftermath, peer, frame, receive))
        aftermath.held_bytes += size_of(frame)

    @staticmethod
    def _receive(aftermath: Aftermath, peer: Peer, frame: bytes, receive: Receive) -> Iterator[None] | None:
        aftermath.held_bytes -= size_of(frame)
        return receive(peer, frame)

    def _follow(self, name: str, steps: Iterator[None]) -> Iterator[None]:
        """Take these steps, then handle the events that have waited for them."""
        aftermath = self._waiting[name]
        aftermath.events.appendleft(lambda: steps)
        while aftermath.events:
            try:
                yield from aftermath.events.popleft()() or ()
            except Exception:  # as `Links` does for exceptions of its listener
                log.exception("bug in quorate: a frame from %s could not be handled", name)
            if aftermath.events:
                yield
        del self._waiting[name]
        if aftermath.lane is not None:
            aftermath.lane.hold_incoming(False)
