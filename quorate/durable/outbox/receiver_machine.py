"""Decides whether a message from an outbox runs. Pure: `receiver.py` is its shell.

A receiver stores a *mark* for each stream: the number of its last message. It forgets a mark when the sender has confirmed that it
will not repeat that message. An earlier attempt may still be on its way then. So a stream without a mark needs the receiver's
*ticket*, which proves that the attempt was made after every mark that the receiver no longer knows was forgotten.
No clock is involved.
"""

from enum import Enum, auto

RECENT_LIMIT = 1024  # forgotten marks that stay in memory, so that the ticket seldom changes


class Verdict(Enum):
    RUN = auto()
    LAST = auto()  # the mark has its answer
    EARLIER = auto()  # its sender has had its answer
    NEEDS_TICKET = auto()


class ReceiverMachine:
    """That of one start of an object. `start` tells it from all other starts."""

    __slots__ = ("_limit", "_recent", "_round", "_start", "ticket")

    def __init__(self, start: bytes, limit: int = RECENT_LIMIT) -> None:
        self.ticket = self._start = start
        self._limit = limit
        self._round = 0
        self._recent: dict[bytes, int] = {}

    def judge(self, stream: bytes, number: int, ticket: bytes, marked: int | None) -> Verdict:
        """`marked` is the number in the stream's mark."""
        if marked is None:
            if number <= self._recent.get(stream, 0):
                return Verdict.EARLIER
            return Verdict.RUN if ticket == self.ticket else Verdict.NEEDS_TICKET
        if number == marked:
            return Verdict.LAST
        return Verdict.RUN if number > marked else Verdict.EARLIER

    def forget(self, stream: bytes, number: int, marked: int | None) -> bool:
        """The sender will repeat no message up to `number`. Returns whether to delete the mark."""
        if marked != number:
            return False
        self._recent[stream] = number
        if len(self._recent) > self._limit:
            self._recent.clear()
            self._round += 1
            self.ticket = b"%s%d" % (self._start, self._round)
        return True
