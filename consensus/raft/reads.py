"""Linearizable reads without a write to the log (ReadIndex, dissertation 6.4).

`Leader` owns them. Reads that arrive between two Readies share one round and get the commit index of that moment. It is
confirmed when a quorum has replied to a message sent after it. A reply to an earlier message proves nothing, because
the leader may have been deposed in between.
"""

from collections import deque

MAX_ROUNDS = 4  # further reads wait for the next round


class Reads:
    """The reads of one leadership, confirmed or not."""

    __slots__ = ("confirmed", "rounds", "waiting")

    def __init__(self) -> None:
        self.waiting: list[int] = []  # for their round to begin
        self.rounds: deque[tuple[int, int, list[int]]] = deque()  # under way: (round, index, contexts)
        self.confirmed: list[tuple[int, int]] = []

    def add(self, context: int) -> None:
        self.waiting.append(context)

    def wants_round(self) -> bool:
        """Whether reads are waiting for a round to begin, and it may begin."""
        return bool(self.waiting) and len(self.rounds) < MAX_ROUNDS

    def begin_round(self, round_: int, commit_index: int) -> None:
        """All waiting reads will see the log up to `commit_index`."""
        self.rounds.append((round_, commit_index, self.waiting))
        self.waiting = []

    def confirm(self, round_: int) -> None:
        """A quorum has replied to a message of `round_` or later."""
        while self.rounds and self.rounds[0][0] <= round_:
            _, index, contexts = self.rounds.popleft()
            self.confirmed += [(context, index) for context in contexts]

    def take_confirmed(self) -> list[tuple[int, int]]:
        confirmed, self.confirmed = self.confirmed, []
        return confirmed

    def unconfirmed(self) -> list[int]:
        """Contexts of all reads that are not confirmed."""
        return [context for _, _, contexts in self.rounds for context in contexts] + self.waiting
