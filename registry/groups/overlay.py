"""Carries parcels to many nodes over few links: the shell around `ring.py`.

A parcel lists its receivers, and each node on the way divides the list among its neighbours. So it crosses each link once,
and visits only nodes that lie on the way to a receiver. Parcels may be lost or overtaken; `far_peers.py` repairs that.

If no linked neighbour is closer to a receiver, a node dials that receiver itself. So each side of a network partition stays
connected, however the neighbours are divided. A sender that gets no answer over the ring may `bypass` it.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from quorate.core import (
    BackgroundTasks,
    Busy,
    ConfigError,
    DecodeError,
    Links,
    NodeLost,
    NodeUp,
    ProcessNode,
    Request,
    TooLarge,
    WhenFull,
    node_itself,
    pack,
    unpack,
)

from .pace import Paced
from .ring import Ring, Routes, position

PASS = "groups.pass"  # the call between nodes
PUBLISHED = 0  # the kind of parcels that are in a hurry
PACE_S, HURRIED_PACE_S = 0.01, 0.001  # between two batches on a busy link
BATCH_BYTES = 64 * 1024
RECEIVERS = 1000  # of one parcel
QUEUE_LIMIT_BYTES = 32 * 1024 * 1024  # for each link, and for all that has arrived
SLICE = 300  # parcels in one turn of the loop
# After the loss of a neighbour, for how many heartbeats a node dials only so many receivers. A node that was paused has lost
# all its links, and would dial the whole cluster before they are back.
CAREFUL_BEATS, CAREFUL_DIALS = 3, 8
_NAME_BYTES = 32
_USER = "groups"  # of the links that are kept

Parcel = tuple[int, str, int, bytes, list[str], list[bytes]]
"""Its kind, the sender and its creation, the content, the receivers sorted by position, and a note for each."""

Receive = Callable[[int, str, int, bytes, bytes], Awaitable[None]]


@dataclass(slots=True)
class _Batch:
    parcels: list[Parcel] = field(default_factory=list)
    size_bytes: int = 0


@dataclass(slots=True)
class _Queue:
    batches: deque[_Batch] = field(default_factory=deque)
    size_bytes: int = 0


class Overlay:
    """`receive(kind, sender, creation, content, note)` gets the parcels for this node, one at a time. It may raise `DecodeError`.

    `lost(name)` is told when the link with a neighbour is lost, and `found()` when one is made.
    """

    def __init__(
        self,
        node: ProcessNode,
        tasks: BackgroundTasks,
        beat_s: float,
        receive: Receive,
        lost: Callable[[str], None],
        found: Callable[[], None],
    ) -> None:
        self.ring = Ring(node.name)
        self._node = node
        self._name = node.name
        self._clock = node.lowlevel.runtime.clock
        self._tasks = tasks
        self._beat_s = beat_s
        self._receive, self._lost, self._found = receive, lost, found
        self._neighbours: dict[str, float] = {}  # with the time until which each counts as linked
        self._wanted = self._outdated = False  # of the neighbours
        self._routes = Routes(node.name, ())
        self._routes_until = math.inf
        self._careful_until = -math.inf
        self._dialled: set[str] = set()  # while it is careful
        self._bypassed: dict[str, float] = {}  # receivers, with the time until which they are
        self._queues: dict[str, _Queue] = {}
        self._arrived: deque[bytes] = deque()
        self._arrived_bytes = 0
        self._flushes = Paced(self._clock, tasks, PACE_S, self.flush)
        self._hurried = Paced(self._clock, tasks, HURRIED_PACE_S, self.flush)
        node.lowlevel.kernel.services[PASS] = self._serve

    def keep_neighbours(self, wanted: bool) -> None:
        """Stay linked with the neighbours in `ring`, or with none. Call this after each change of it."""
        self._wanted = wanted
        if not self._outdated and (wanted or self._neighbours):
            self._outdated, self._routes_until = True, -math.inf
            self._flushes.soon()

    def _link_neighbours(self) -> None:
        self._outdated = False
        links, before = self._node.lowlevel.links, self._neighbours
        names = self.ring.neighbours() if self._wanted else []
        if not isinstance(links, Links) or names == list(before):
            return
        dialled_at = self._clock.monotonic() + self._beat_s  # until then, parcels wait for the link
        self._neighbours = {
            name: math.inf if self._node.is_linked(name) else before.get(name, dialled_at) for name in names
        }
        self._routes_until = -math.inf
        for name in before:
            if name not in self._neighbours:
                links.relax(name, user=_USER)
                links.spare(name)
        for name in names:
            if name not in before:
                with suppress(ConfigError):  # an invalid name from a faulty peer
                    links.connect(name, user=_USER)

    def leave_link(self, name: str) -> None:
        """A peer is no longer followed directly."""
        if isinstance(links := self._node.lowlevel.links, Links):
            links.spare(name)

    def link_changed(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeLost):
            self._queues.pop(event.node, None)
        if event.node not in self._neighbours:
            return
        self._routes_until = -math.inf
        if isinstance(event, NodeUp):
            self._neighbours[event.node] = math.inf
            self._found()
            return
        self._neighbours[event.node] = -math.inf
        if (now := self._clock.monotonic()) > self._careful_until:
            self._careful_until, self._dialled = now + CAREFUL_BEATS * self._beat_s, set()
        self._lost(event.node)

    def bypass(self, name: str, seconds: float) -> None:
        """For this long, send to this node directly. 0 ends that."""
        if seconds:
            self._bypassed[name] = self._clock.monotonic() + seconds
        else:
            self._bypassed.pop(name, None)

    def send(self, kind: int, content: bytes, notes: Mapping[str, bytes]) -> None:
        """Send a parcel to the nodes that `notes` names."""
        names = sorted(notes, key=position)
        if self._bypassed:
            now = self._clock.monotonic()
            direct = dict.fromkeys(name for name in names if now < self._bypassed.get(name, now))
            names = [name for name in names if name not in direct]
            for name in direct:
                self._queue(
                    name, (kind, self._name, self._node.lowlevel.creation, content, [name], [notes[name]])
                )
        for start in range(0, len(names), RECEIVERS):
            some = names[start : start + RECEIVERS]
            self._route(
                (kind, self._name, self._node.lowlevel.creation, content, some, [notes[one] for one in some])
            )

    def is_busy(self) -> bool:
        """Whether so much waits for the links that a sender should wait."""
        return sum(queue.size_bytes for queue in self._queues.values()) > QUEUE_LIMIT_BYTES // 4

    def flush(self) -> None:
        """Hand the links what they have room for."""
        if self._outdated:
            self._link_neighbours()
        for hop, queue in list(self._queues.items()):
            while queue.batches:
                request = Request(PASS, (pack(queue.batches[0].parcels),), {}, None)
                try:
                    self._node.lowlevel.kernel.remote.request(node_itself(hop), request, WhenFull.REFUSE)
                except Busy:
                    self._flushes.soon()
                    break
                except TooLarge as error:
                    self._node.lowlevel.kernel.limited_log.warning(
                        "cannot pass on a published message: %s", error
                    )
                queue.size_bytes -= queue.batches.popleft().size_bytes
            else:
                self._queues.pop(hop, None)

    def _route(self, parcel: Parcel) -> bytes | None:
        """Pass a parcel on. Returns its note for this node, if it has one."""
        kind, sender, creation, content, names, notes = parcel
        if (now := self._clock.monotonic()) > self._routes_until:
            if self._outdated:
                self._link_neighbours()
            linked = {name: until for name, until in self._neighbours.items() if until >= now}
            self._routes = Routes(self._name, linked)
            self._routes_until = min(linked.values(), default=math.inf)
        if len(names) == 1 and (hop := self._routes.hop(names[0])) != self._name:
            self._queue(hop, parcel)
            return None
        own = None
        for hop, share in self._routes.split(names):
            if hop != self._name:
                self._queue(hop, (kind, sender, creation, content, names[share], notes[share]))
                continue
            for name, note in zip(names[share], notes[share], strict=False):
                if name == self._name:
                    own = note
                elif now > self._careful_until or self._may_dial(name):
                    self._queue(name, (kind, sender, creation, content, [name], [note]))
        return own

    def _may_dial(self, name: str) -> bool:
        if len(self._dialled) < CAREFUL_DIALS:
            self._dialled.add(name)
        return name in self._dialled or self._node.is_linked(name)

    def _queue(self, hop: str, parcel: Parcel) -> None:
        if (queue := self._queues.get(hop)) is None:
            queue = self._queues[hop] = _Queue()
            self._flushes.soon()
        elif queue.size_bytes > QUEUE_LIMIT_BYTES:
            return
        if parcel[0] == PUBLISHED:
            self._hurried.soon()
        size_bytes = len(parcel[3]) + _NAME_BYTES * (1 + len(parcel[4]))
        if not queue.batches or queue.batches[-1].size_bytes + size_bytes > BATCH_BYTES:
            queue.batches.append(_Batch())
        batch = queue.batches[-1]
        batch.parcels.append(parcel)
        batch.size_bytes += size_bytes
        queue.size_bytes += size_bytes

    def _serve(self, request: Request) -> None:
        match request.args:
            case (bytes(data), *_) if self._arrived_bytes < QUEUE_LIMIT_BYTES:
                self._arrived.append(data)
                self._arrived_bytes += len(data)
                if len(self._arrived) == 1:
                    self._tasks.start(self._work())

    async def _work(self) -> None:
        room = SLICE
        while self._arrived:
            try:
                for parcel in unpack(self._arrived[0]):
                    if (room := room - 1 - len(parcel[3]) // 200) < 0:
                        room = SLICE
                        await asyncio.sleep(0)
                    if (note := self._route(parcel)) is not None:
                        await self._receive(parcel[0], parcel[1], parcel[2], parcel[3], note)
            except (DecodeError, TypeError, ValueError, LookupError) as error:
                self._node.lowlevel.kernel.limited_log.error(
                    "cannot read what was passed on for groups: %r", error
                )
            self._arrived_bytes -= len(self._arrived.popleft())
