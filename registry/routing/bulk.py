"""Sends messages with large states in small parts, so that other messages to the same node pass between them.

    sender                                       receiver
    BulkBegin(the message without its states) ->
    BulkPart, BulkPart, ...                   -> appends each to the state
                                              <- BulkReceived, for each part
                                                 handles the message after its last part

At most `WINDOW_BYTES` are unconfirmed for each node. That limits what another message has to wait for, and the work in one turn of
the loop. The states are never encoded again, or copied as a whole. Large messages to one node are sent one after another. If the
link is lost, all of them are dropped. All methods run inside `SingletonTransport.submit`.
"""

from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from io import BytesIO
from typing import Any

from quorate.core import Clock, Pid
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES

from .messages import BulkBegin, BulkPart, BulkReceived, ParkedStateOffer, StateTransfer
from .transport import SingletonTransport

PART_BYTES = 128 * 1024
WINDOW_BYTES = 1024 * 1024

WithState = StateTransfer | ParkedStateOffer
Key = tuple[bytes, type, int]  # the singleton, the type of the message, and its fence


def large_states(item: WithState) -> list[tuple[tuple[str, ...], bytes]]:
    """The states in a message that are too large for the store, each with the names of the fields that have it."""
    states: list[tuple[tuple[str, ...], bytes]] = [(("state",), item.state)]
    if isinstance(item, ParkedStateOffer) and item.shared is not None:
        same = item.shared is item.state
        states = [(("state", "shared"), item.state)] if same else [*states, (("shared",), item.shared)]
    return [(fields, data) for fields, data in states if len(data) > CHECKPOINT_BYTES]


@dataclass(slots=True)
class _Outgoing:
    """What is on its way to one host."""

    waiting: dict[Key, Iterator[BulkBegin | BulkPart]] = field(default_factory=dict)
    # The number and the size of each part that is not confirmed yet.
    unconfirmed: deque[tuple[int, int]] = field(default_factory=deque)


@dataclass(slots=True)
class _Incoming:
    """The message that is arriving from one host. `left` are its incomplete states, as in `BulkBegin`."""

    item: WithState
    left: deque[tuple[tuple[str, ...], int]]
    number: int  # of the last part
    data: BytesIO = field(default_factory=BytesIO)  # it grows in place, and `getvalue` does not copy


class Bulk:
    """The large messages from and to one node."""

    def __init__(self, transport: SingletonTransport, clock: Clock) -> None:
        self._transport = transport
        self._clock = clock
        self._outgoing: dict[Pid, _Outgoing] = {}
        self._incoming: dict[Pid, _Incoming] = {}
        self._progress: dict[str, float] = {}  # by node
        self._numbers: Counter[str] = Counter()  # by node: of the last part that was sent

    def progress_at(self, node: str) -> float:
        """When a part last arrived from this node, or was confirmed by it."""
        return self._progress.get(node, float("-inf"))

    def host_down(self, host: Pid) -> None:
        """Messages to this host, or from there, may be lost."""
        self._outgoing.pop(host, None)
        self._incoming.pop(host, None)
        self._progress.pop(host.node, None)

    # The sender

    def send(self, to: Pid, name: bytes, item: WithState) -> None:
        """Send a message with `large_states`, unless the same state is on its way there already."""
        outgoing = self._outgoing.setdefault(to, _Outgoing())
        outgoing.waiting.setdefault((name, type(item), item.fence), self._parts(to, item))
        self._send_more(to, outgoing)

    def call_off(self, to: Pid, name: bytes, fence: int) -> None:
        """Do not send the rest of a `StateTransfer`."""
        outgoing, key = self._outgoing.get(to), (name, StateTransfer, fence)
        if outgoing is None or key not in outgoing.waiting:
            return
        if key == next(iter(outgoing.waiting)):
            self._transport.send(to, name, BulkBegin(self._transport.pid, 0, None, ()))
        del outgoing.waiting[key]
        self._send_more(to, outgoing)

    def confirmed(self, received: BulkReceived) -> None:
        outgoing = self._outgoing.get(received.host)
        if outgoing is None:
            return
        self._progress[received.host.node] = self._clock.monotonic()
        while outgoing.unconfirmed and outgoing.unconfirmed[0][0] <= received.number:
            outgoing.unconfirmed.popleft()
        self._send_more(received.host, outgoing)

    def _send_more(self, to: Pid, outgoing: _Outgoing) -> None:
        while outgoing.waiting and sum(size for _, size in outgoing.unconfirmed) < WINDOW_BYTES:
            key, parts = next(iter(outgoing.waiting.items()))
            part = next(parts, None)
            if part is None:
                del outgoing.waiting[key]
                continue
            if isinstance(part, BulkPart):
                outgoing.unconfirmed.append((part.number, len(part.data)))
            self._transport.send(to, key[0], part)

    def _parts(self, to: Pid, item: WithState) -> Iterator[BulkBegin | BulkPart]:
        me, states = self._transport.pid, large_states(item)
        for fields, _ in states:
            item = _with(item, fields, b"")
        yield BulkBegin(
            me, self._numbers[to.node], item, tuple([(fields, len(data)) for fields, data in states])
        )
        for _, data in states:
            for start in range(0, len(data), PART_BYTES):
                self._numbers[to.node] += 1
                yield BulkPart(me, self._numbers[to.node], data[start : start + PART_BYTES])

    # The receiver

    def begun(self, begin: BulkBegin) -> None:
        self._incoming.pop(begin.host, None)
        if begin.item is not None:
            self._incoming[begin.host] = _Incoming(begin.item, deque(begin.states), begin.number)

    def arrived(self, name: bytes, part: BulkPart) -> WithState | None:
        """Returns the message if this is its last part."""
        self._transport.send(part.host, name, BulkReceived(self._transport.pid, part.number))
        incoming = self._incoming.pop(part.host, None)
        if incoming is None or part.number != incoming.number + 1:
            return None  # an earlier part was lost
        self._progress[part.host.node] = self._clock.monotonic()
        incoming.number = part.number
        incoming.data.write(part.data)
        fields, size = incoming.left[0]
        if incoming.data.tell() == size:
            incoming.item, incoming.data = _with(incoming.item, fields, incoming.data.getvalue()), BytesIO()
            incoming.left.popleft()
        if not incoming.left:
            return incoming.item
        self._incoming[part.host] = incoming
        return None


def _with(item: WithState, fields: tuple[str, ...], data: bytes) -> WithState:
    changes: dict[str, Any] = dict.fromkeys(fields, data)
    return replace(item, **changes)
