"""A game room, which keeps each player's best score. `server.py` serves it, and `test_room.py` tests it under faults.

Scores are saved in the background. A deploy hands them over, and they are merged after a network partition.
A killed node loses those of about the last 5 s. If you may lose none, delete `reconcile`: then each reply waits for its save.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Annotated

import quorate


@dataclass(frozen=True)
class Board:
    game: str
    scores: dict[str, Annotated[int, quorate.Merge.MAXIMUM]] = field(default_factory=dict)


merge_boards = quorate.Merge(Board, first=None)  # each room is created with a board


class Room(quorate.Singleton[Board], name="room"):
    partitioned = 64  # there may be thousands of rooms

    def take_over(self, state: Board | None) -> None:
        assert state is not None, "rooms are made by `create`, with a first state"
        self.board = state
        self.changed = asyncio.Event()

    def hand_over(self) -> Board:
        return self.board

    def reconcile(self, parked: quorate.Parked[Board]) -> None:
        self._show(merge_boards(self.board, parked))

    @quorate.idempotent  # so the call is repeated if its owner is lost
    def score(self, player: str, points: int) -> None:
        if points > self.board.scores.get(player, 0):
            self._show(Board(self.board.game, self.board.scores | {player: points}))

    @quorate.idempotent
    @quorate.reentrant  # other calls go on while this one waits
    async def look(self, seen: Board | None = None) -> Board:
        """Return the board. If the caller has seen it, first wait for a change: briefly, because a move waits too."""
        if self.board == seen:
            with suppress(TimeoutError):
                await asyncio.wait_for(self.changed.wait(), 1)
        return self.board

    def _show(self, board: Board) -> None:
        self.board = board
        self.changed.set()
        self.changed = asyncio.Event()


def name_of(room: str) -> quorate.Name[Room]:
    return quorate.Name(Room, f"room/{room}")
