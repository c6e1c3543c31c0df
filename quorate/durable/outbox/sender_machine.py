"""Decides which messages of one outbox are sent. Pure: `sender.py` is its shell.

The messages for one receiver form a *lane*. Only the first of a lane is sent, and lanes do not wait for each other.
Once the first is done, its attempt may take the next ones along (`attempts.py`).

    UNSAVED -> READY -> SENT -> (removed)
                 ^       | \\
                 |       v  `-> LEAVING -> (removed)
                 `--- RESTING

Invariants:

* A message is sent only when it is durable.
* A refused or dropped message holds its lane until its removal is durable, because a receiver remembers only its last answer.
"""

from collections import OrderedDict
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice, takewhile

LANE_BYTES = 8  # at the end of a stream's identity


class Stage(Enum):
    UNSAVED = auto()
    READY = auto()
    SENT = auto()
    RESTING = auto()  # after a failure
    LEAVING = auto()  # refused or dropped


@dataclass(slots=True)
class _Entry:
    stream: bytes
    stage: Stage


class SenderMachine:
    """Messages are known by their numbers, which rise. An event returns the number of the message to send now, or None."""

    __slots__ = ("_entries", "_joined", "_lanes")

    def __init__(self) -> None:
        self._entries: dict[int, _Entry] = {}
        self._lanes: dict[bytes, OrderedDict[int, _Entry]] = {}
        self._joined: dict[bytes, bytes] = {}  # the lanes of streams that do not end with them

    @property
    def lanes(self) -> int:
        return len(self._lanes)

    def stage(self, number: int) -> Stage | None:
        entry = self._entries.get(number)
        return None if entry is None else entry.stage

    def join(self, stream: bytes, lane: bytes) -> None:
        """A stored stream belongs to this lane, although it may have been made for another address of its receiver."""
        if not stream.endswith(lane):
            self._joined[stream] = lane

    def add(self, number: int, stream: bytes) -> None:
        """A transaction has a new message. It takes its place now, in whichever order transactions are saved."""
        entry = self._entries[number] = _Entry(stream, Stage.UNSAVED)
        self._lanes.setdefault(self._lane_of(stream), OrderedDict())[number] = entry

    def saved(self, number: int) -> int | None:
        return self._move(number, Stage.UNSAVED, Stage.READY)

    def failed(self, number: int) -> None:
        self._move(number, Stage.SENT, Stage.RESTING)

    def rested(self, number: int) -> int | None:
        return self._move(number, Stage.RESTING, Stage.READY)

    def leave(self, number: int) -> None:
        """The message was refused or dropped. Call `remove` when that is durable."""
        self._entries[number].stage = Stage.LEAVING

    def remove(self, number: int) -> int | None:
        """The message was delivered, has left, or was undone with its transaction."""
        if (entry := self._entries.pop(number, None)) is None:
            return None
        lane = self._lanes[name := self._lane_of(entry.stream)]
        del lane[number]
        if lane:
            return self._next(lane)
        del self._lanes[name]
        return None

    def durable(self, stream: bytes, most: int) -> list[int]:
        """The first messages of a stream's lane, as far as all are saved."""
        first = islice(self._lanes[self._lane_of(stream)].items(), most)
        return [number for number, _ in takewhile(lambda one: one[1].stage is not Stage.UNSAVED, first)]

    def may_repeat(self, stream: bytes, number: int) -> bool:
        """Whether the outbox has a message of this stream up to `number`. A no counts when all removals so far are durable."""
        earlier = takewhile(number.__ge__, self._lanes.get(self._lane_of(stream), ()))
        return any(self._entries[one].stream == stream for one in earlier)

    def _lane_of(self, stream: bytes) -> bytes:
        return self._joined[stream] if stream in self._joined else stream[-LANE_BYTES:]

    def _move(self, number: int, before: Stage, after: Stage) -> int | None:
        entry = self._entries.get(number)
        if entry is None or entry.stage is not before:
            return None
        entry.stage = after
        return self._next(self._lanes[self._lane_of(entry.stream)])

    def _next(self, lane: OrderedDict[int, _Entry]) -> int | None:
        number, first = next(iter(lane.items()))
        if first.stage is not Stage.READY:
            return None
        first.stage = Stage.SENT
        return number
