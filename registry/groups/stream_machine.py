"""Makes messages arrive in order and at most once, although parcels are lost and overtaken. Pure.

A sender cuts its messages into pieces, and numbers all of them in one sequence. Each receiver's note names the piece before it
that the receiver has not confirmed, if any. A receiver takes a piece only if it has that one. After a loss, the sender begins
again with the first unconfirmed piece (go-back-N).

Only `FLIGHT_BYTES` are on their way to a receiver, so a large message does not delay others for long, even on slow links.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter

from quorate.core import pack

WINDOW = 10_000  # unconfirmed pieces for one node, after which it gets no further message
PIECE_BYTES = 32 * 1024
FLIGHT_BYTES = 512 * 1024
NOTE_BYTES = 64  # that each piece counts more
SENDERS = 50_000  # whose last numbers are remembered


@dataclass(slots=True, eq=False)
class Piece:
    """The part of a message of `total_bytes` from `offset` on. There is one for all receivers."""

    number: int
    kind: int
    key: bytes
    offset: int
    total_bytes: int
    data: memoryview
    cost_bytes: int


@dataclass(slots=True, eq=False)
class _Stream:
    # Each piece with the end of its note.
    sent: deque[tuple[Piece, tuple[int, ...]]] = field(default_factory=deque)
    unsent: deque[tuple[Piece, tuple[int, ...]]] = field(default_factory=deque)
    last_number: int = 0
    size_bytes: int = 0
    sent_bytes: int = 0
    stalled: int = 0  # beats since the last confirmation
    held: int = 0


class Outgoing:
    """What this node has for other nodes, and they have not confirmed. `limit_bytes` is for each of them."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._streams: dict[str, _Stream] = {}
        self._ready: dict[str, _Stream] = {}
        self._number = 0
        self._last: list[Piece] = []  # of the last message, until something is sent

    def is_open(self, name: str) -> bool:
        """Whether a message for this node may still be on its way, so that later ones have to follow it."""
        return name in self._streams

    def has_ready(self) -> bool:
        return bool(self._ready)

    def is_full(self, name: str) -> bool:
        if (stream := self._streams.get(name)) is None:
            return False
        return stream.size_bytes >= self._limit_bytes or len(stream.sent) + len(stream.unsent) >= WINDOW

    def unconfirmed(self) -> Iterator[str]:
        return (name for name, stream in self._streams.items() if stream.size_bytes)

    def add(self, name: str, kind: int, key: bytes, data: bytes, note: tuple[int, ...]) -> None:
        """Equal messages in a row for different nodes share their pieces."""
        stream, last = self._stream(name), self._last[-1] if self._last else None
        same = last is not None and last.data.obj is data and (last.kind, last.key) == (kind, key)
        if not same or stream.last_number == self._number:
            self._last = []
            for offset in range(0, len(data) or 1, PIECE_BYTES):
                self._number += 1
                part = memoryview(data)[offset : offset + PIECE_BYTES]
                cost_bytes = len(part) + NOTE_BYTES
                self._last.append(Piece(self._number, kind, key, offset, len(data), part, cost_bytes))
        for piece in self._last:
            stream.unsent.append((piece, note))
            stream.size_bytes += piece.cost_bytes
        stream.last_number = self._number
        self._review(name, stream)

    def hold(self, name: str, held: bool) -> None:
        """Send nothing to this node, until each hold has ended."""
        stream = self._stream(name)
        stream.held = max(0, stream.held + (1 if held else -1))
        self._review(name, stream)

    def take(self, count: int) -> list[tuple[Piece, dict[str, bytes]]]:
        """The next pieces to send, with about `count` notes for their receivers."""
        found: dict[Piece, dict[str, bytes]] = {}
        each, room_bytes, self._last = max(1, count // max(1, len(self._ready))), 2 * FLIGHT_BYTES, []
        for name, stream in list(self._ready.items()):
            for _ in range(min(each, len(stream.unsent))):
                before = stream.sent[-1][0].number if stream.sent else 0
                piece, note = entry = stream.unsent.popleft()
                stream.sent.append(entry)
                stream.sent_bytes += piece.cost_bytes
                room_bytes -= 0 if piece in found else piece.cost_bytes
                found.setdefault(piece, {})[name] = pack((before, *note))
                if stream.sent_bytes >= FLIGHT_BYTES:
                    break
            del self._ready[name]  # so the others go first next time
            self._review(name, stream)
            if room_bytes < 0:
                break
        return [(piece, found[piece]) for piece in sorted(found, key=attrgetter("number"))]

    def confirm(self, name: str, number: int) -> bool:
        """This node has all its pieces up to this one. Returns whether that is news."""
        if (stream := self._streams.get(name)) is None:
            return False
        before_bytes = stream.size_bytes
        for entries in (stream.sent, stream.unsent):
            while entries and entries[0][0].number <= number:
                cost_bytes = entries.popleft()[0].cost_bytes
                stream.size_bytes -= cost_bytes
                stream.sent_bytes -= cost_bytes if entries is stream.sent else 0
                stream.stalled = 0
        self._review(name, stream)
        if stream.last_number <= number and not stream.held:
            self.forget(name)
        return stream.size_bytes < before_bytes

    def beat(self) -> Iterator[tuple[str, int]]:
        """Call this regularly. Yields the nodes that have unconfirmed pieces, with the beats since they have confirmed one."""
        for name, stream in list(self._streams.items()):
            if stream.size_bytes:
                stream.stalled += bool(stream.sent)
                yield name, stream.stalled

    def go_back(self, name: str, beats: int) -> bool:
        """If this node has confirmed nothing for so many beats, send again what it lacks. Returns whether that is so."""
        stream = self._streams.get(name)
        if stream is None or stream.stalled < beats:
            return False
        stream.unsent.extendleft(reversed(stream.sent))
        stream.sent.clear()
        stream.sent_bytes = 0
        self._review(name, stream)
        return True

    def give_up(self, name: str) -> list[Piece]:
        """Drop what this node has not confirmed. Returns the last piece of each message."""
        stream = self._streams[name]
        self._streams[name] = _Stream(last_number=stream.last_number, held=stream.held)
        self._ready.pop(name, None)
        pieces = (piece for piece, _ in (*stream.sent, *stream.unsent))
        return [piece for piece in pieces if piece.offset + len(piece.data) == piece.total_bytes]

    def forget(self, name: str) -> None:
        self._streams.pop(name, None)
        self._ready.pop(name, None)

    def _review(self, name: str, stream: _Stream) -> None:
        if stream.unsent and not stream.held and stream.sent_bytes < FLIGHT_BYTES:
            self._ready[name] = stream
        else:
            self._ready.pop(name, None)

    def _stream(self, name: str) -> _Stream:
        return self._streams.get(name) or self._streams.setdefault(name, _Stream())


class Incoming:
    """The number of the last piece that this node has taken from each start of another node, and its incomplete messages."""

    def __init__(self) -> None:
        self._numbers: dict[tuple[str, int], int] = {}  # the most recent sender last
        self._begun: dict[str, tuple[int, bytearray]] = {}  # with the sender's creation

    def last(self, sender: str, creation: int) -> int:
        return self._numbers.get((sender, creation), 0)

    def takes(self, sender: str, creation: int, number: int, before: int) -> bool:
        """Whether this is the next piece. Then it counts as taken."""
        if not before <= self.last(sender, creation) < number:
            return False
        self._numbers.pop((sender, creation), None)
        self._numbers[sender, creation] = number
        if len(self._numbers) > SENDERS:
            del self._numbers[next(iter(self._numbers))]
        return True

    def join(self, sender: str, creation: int, offset: int, total_bytes: int, data: bytes) -> bytes | None:
        """Add a piece that was taken. Returns the message if that has completed it."""
        life, begun = self._begun.pop(sender, (0, None))
        if len(data) == total_bytes:
            return data
        if not offset:
            begun = bytearray()
        elif begun is None or (life, len(begun)) != (creation, offset):
            return None
        begun += data
        if len(begun) >= total_bytes:
            return bytes(begun)
        self._begun[sender] = creation, begun
        return None

    def forget(self, sender: str) -> None:
        self._begun.pop(sender, None)
