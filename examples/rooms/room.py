"""A game room, which keeps each player's best score. `server.py` serves it, and `test_room.py` tests it under faults.

Scores are in memory. A deploy hands them over, and they are merged after a network partition.
A crash loses those since the last checkpoint. If you may lose none, use a `Durable`.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

import quorate


@dataclass(frozen=True)
class Board:
    game: str
    scores: dict[str, int] = field(default_factory=dict)


class Room(quorate.Singleton[Board], name="room"):
    partitioned = 64  # there may be thousands of rooms

    def take_over(self, state: Board | None) -> None:
        assert state is not None, "rooms are made by `create`, with a first state"
        self.board = state
        self.changed = asyncio.Event()

    def hand_over(self) -> Board:
        return self.board

    async def reconcile(self, parked: quorate.Parked[Board]) -> None:
        """Add the scores of an owner that was cut off. Doing that twice changes nothing."""
        for player, points in parked.state.scores.items():
            self.score(player, points)
        await self.checkpoint(self.board)

    @quorate.every(5)  # seconds
    async def save(self) -> None:
        await self.checkpoint(self.board)

    @quorate.idempotent  # so the call is repeated if its owner is lost
    def score(self, player: str, points: int) -> None:
        if points > self.board.scores.get(player, 0):
            self.board = Board(self.board.game, self.board.scores | {player: points})
            self.changed.set()
            self.changed = asyncio.Event()

    @quorate.idempotent
    @quorate.reentrant  # other calls go on while this one waits
    async def look(self, seen: Board | None = None) -> Board:
        """Return the board. If the caller has seen it, first wait for a change: briefly, because a move waits too."""
        if self.board == seen:
            with suppress(TimeoutError):
                await asyncio.wait_for(self.changed.wait(), 1)
        return self.board


def name_of(room: str) -> quorate.Name[Room]:
    return quorate.Name(Room, f"room/{room}")
