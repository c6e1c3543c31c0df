"""Makes parcels arrive in order and at most once, and repeats those that were lost on the way. Pure.

A sender numbers all its messages in one sequence. Each receiver's note names the message before it that the receiver has not
confirmed, if any. A receiver takes a message only if it has that one. If confirmations stop, the sender begins again with the
first unconfirmed message (go-back-N).
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import attrgetter

from quorate.core import pack

WINDOW = 10_000  # unconfirmed messages to one node
BYTES_PER_BEAT = 4 * 1024 * 1024  # that get one more beat for their way
SENDERS = 50_000  # whose last numbers are remembered


@dataclass(slots=True, eq=False)
class Message:
    """One for all its receivers."""

    number: int
    kind: int
    key: bytes
    data: bytes


@dataclass(slots=True, eq=False)
class _Stream:
    # Each message with the end of its note.
    sent: deque[tuple[Message, tuple[int, ...]]] = field(default_factory=deque)
    unsent: deque[tuple[Message, tuple[int, ...]]] = field(default_factory=deque)
    last_number: int = 0
    size_bytes: int = 0
    stalled: int = 0  # beats since the last confirmation
    held: int = 0


class Outgoing:
    """What this node has for other nodes, and they have not confirmed. `limit_bytes` is for each of them."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._streams: dict[str, _Stream] = {}
        self._ready: dict[str, _Stream] = {}
        self._last = Message(0, -1, b"", b"")

    def is_open(self, name: str) -> bool:
        """Whether a message for this node may still be on its way, so that later ones have to follow it."""
        return name in self._streams

    def has_ready(self) -> bool:
        return bool(self._ready)

    def is_full(self, name: str) -> bool:
        if (stream := self._streams.get(name)) is None:
            return False
        return stream.size_bytes >= self._limit_bytes or len(stream.sent) + len(stream.unsent) >= WINDOW

    def beats_for(self, name: str) -> int:
        """How much longer than usual this node may take, because of what is on its way to it."""
        return self._streams[name].size_bytes // BYTES_PER_BEAT if name in self._streams else 0

    def add(self, name: str, kind: int, key: bytes, data: bytes, note: tuple[int, ...]) -> None:
        """Equal messages in a row for different nodes become one."""
        stream, message = self._stream(name), self._last
        same = message.data is data and message.key == key and message.kind == kind
        if not same or stream.last_number == message.number:
            message = self._last = Message(message.number + 1, kind, key, data)
        stream.unsent.append((message, note))
        stream.last_number = message.number
        stream.size_bytes += len(data)
        if not stream.held:
            self._ready[name] = stream

    def hold(self, name: str, held: bool) -> None:
        """Send nothing to this node, until each hold has ended."""
        stream = self._stream(name)
        stream.held = max(0, stream.held + (1 if held else -1))
        self._ready.pop(name, None)
        if not stream.held and stream.unsent:
            self._ready[name] = stream

    def take(self, count: int) -> list[tuple[Message, dict[str, bytes]]]:
        """The next messages to send, with about `count` notes for their receivers."""
        found: dict[Message, dict[str, bytes]] = {}
        each = max(1, count // max(1, len(self._ready)))
        for name, stream in list(self._ready.items()):
            for _ in range(min(each, len(stream.unsent))):
                before = stream.sent[-1][0].number if stream.sent else 0
                stream.sent.append(entry := stream.unsent.popleft())
                found.setdefault(entry[0], {})[name] = pack((before, *entry[1]))
            if not stream.unsent:
                del self._ready[name]
        return [(message, found[message]) for message in sorted(found, key=attrgetter("number"))]

    def confirm(self, name: str, number: int) -> None:
        """This node has all its messages up to this one."""
        if (stream := self._streams.get(name)) is None:
            return
        for entries in (stream.sent, stream.unsent):
            while entries and entries[0][0].number <= number:
                stream.size_bytes -= len(entries.popleft()[0].data)
                stream.stalled = 0
        if stream.last_number <= number and not stream.held:
            self.forget(name)

    def beat(self) -> Iterator[tuple[str, int]]:
        """Call this regularly. Yields the nodes that have unconfirmed messages, with the beats by which they are overdue."""
        for name, stream in list(self._streams.items()):
            if stream.sent or stream.unsent:
                stream.stalled += bool(stream.sent)
                every = 2 + stream.size_bytes // BYTES_PER_BEAT
                if stream.sent and stream.stalled % every == 0:
                    stream.unsent.extendleft(reversed(stream.sent))
                    stream.sent.clear()
                    if not stream.held:
                        self._ready[name] = stream
                yield name, stream.stalled - every + 1

    def give_up(self, name: str) -> int:
        """Drop what this node has not confirmed. Returns the number of messages."""
        if (stream := self._streams.get(name)) is None:
            return 0
        self._streams[name] = _Stream(last_number=stream.last_number, held=stream.held)
        self._ready.pop(name, None)
        return len(stream.sent) + len(stream.unsent)

    def forget(self, name: str) -> None:
        self._streams.pop(name, None)
        self._ready.pop(name, None)

    def _stream(self, name: str) -> _Stream:
        return self._streams.get(name) or self._streams.setdefault(name, _Stream())


class Incoming:
    """The number of the last message that this node has taken from each start of another node."""

    def __init__(self) -> None:
        self._numbers: dict[tuple[str, int], int] = {}  # the most recent sender last

    def last(self, sender: str, creation: int) -> int:
        return self._numbers.get((sender, creation), 0)

    def takes(self, sender: str, creation: int, number: int, before: int) -> bool:
        """Whether this is the next message. Then it counts as taken."""
        if not before <= self.last(sender, creation) < number:
            return False
        self._numbers.pop((sender, creation), None)
        self._numbers[sender, creation] = number
        if len(self._numbers) > SENDERS:
            del self._numbers[next(iter(self._numbers))]
        return True
