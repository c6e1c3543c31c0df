"""A story: the latest lines about one object. Pure.

Values may be private. So each line has a `text` without them, and names any other object only in `other`.
"""

from collections import deque
from itertools import islice
from math import inf
from typing import NamedTuple

MESSAGE, RESULT, ERROR = "message", "result", "error"  # the beginning of a message, and its two ends
REPEAT, EARLY = "repeat", "early"  # the ends of one that does not run: it has run before, or needs a ticket
CALL, ANSWER, FAILED_CALL, CAST = "call", "answer", "failed call", "cast"
POST, DELIVERED, UNDELIVERED, REMINDER = "post", "delivered", "undelivered", "reminder"
LOAD, SAVE, UNSAVED = "load", "save", "unsaved"
START, LEAVE, MOVE, GAP = "start", "leave", "move", "gap"
STOP, CRASH = "stop", "crash"  # the two ends of an activation

NOT_RUN = (REPEAT, EARLY)
ENDS = (RESULT, ERROR, *NOT_RUN)
FAILURES = (ERROR, FAILED_CALL, UNDELIVERED, UNSAVED, CRASH)
OF_LIFE = (START, LEAVE, MOVE, STOP, CRASH)


class Line(NamedTuple):
    """What has happened `at` a time on a `node`. `message` is the number of the message that it belongs to, or 0.

    `with_values` replaces `text` where values may be shown. `other` ends the sentence in both cases.
    """

    at: float
    node: str
    message: int
    kind: str
    text: str
    with_values: str = ""
    other: str = ""
    wait_s: float | None = None
    took_s: float | None = None
    save_s: float | None = None

    @property
    def words(self) -> str:
        return f"{self.with_values or self.text} {self.other}".rstrip()

    @property
    def is_inner(self) -> bool:
        """Whether it is a step within a message."""
        return bool(self.message) and self.kind != MESSAGE and self.kind not in ENDS

    @property
    def timing(self) -> str:
        times = (("waited", self.wait_s), ("took", self.took_s), ("saved in", self.save_s))
        return ", ".join(f"{what} {_duration(seconds)}" for what, seconds in times if seconds is not None)


class Story:
    """It keeps `limit` lines, and has room for `per_s` in each second. `count` is the number of all that it has had."""

    def __init__(self, limit: int, per_s: float = inf) -> None:
        self.lines: deque[Line] = deque(maxlen=limit)
        self.count = self.messages = 0
        self.left_out = 0  # lines and messages for which there was no room, since the last gap was told
        self._per_s = per_s
        self._second_ends = -inf
        self._count_then = 0

    def has_room(self, now: float, *, urgent: bool = False) -> bool:
        """If not, the line counts as left out. What is `urgent` has twice the room."""
        if now >= self._second_ends:
            self._second_ends, self._count_then = now + 1.0, self.count
        room = self.count - self._count_then < self._per_s * (1 + urgent)
        self.left_out += not room
        return room

    def add(self, line: Line) -> None:
        self.lines.append(line)
        self.count += 1

    def tell_gap(self, at: float, node: str) -> None:
        if self.left_out:
            self.add(Line(at, node, 0, GAP, f"is busy, so {self.left_out:,} messages or steps are left out"))
            self.left_out = 0

    def after(self, count: int) -> list[Line]:
        """The lines that follow the first `count`, as far as they are kept."""
        return list(islice(self.lines, max(0, len(self.lines) - (self.count - count)), None))


def _duration(seconds: float) -> str:
    if seconds >= 1:
        return f"{seconds:,.1f} s"
    return f"{seconds * 1000:.{int(0 < seconds < 0.01)}f} ms"
