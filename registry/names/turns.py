"""Operations on the same key take turns."""

import asyncio
from collections import deque
from dataclasses import dataclass
from types import TracebackType

from quorate.consensus import NoQuorum
from quorate.core import Clock, timeout

LIMIT_S = 5.0  # for waiting, by default


@dataclass(slots=True, eq=False)
class Line:
    """Operations on one key: one that has its turn, and those that wait for theirs.

    `seen` is what the last registration found: the number of its attempt, and the fence of the owner at that time.
    """

    waiting: deque[asyncio.Future[None]] | None = None  # made when it is needed
    seen: tuple[int, int] = (0, 0)


class Turns:
    """`async with turns.take(key, limit_s) as line:` runs its body when all earlier ones for this key have ended."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.lines: dict[bytes, Line] = {}  # by the keys that are taken

    def is_taken(self, key: bytes) -> bool:
        return key in self.lines

    def take_free(self, key: bytes) -> None:
        """Take the turn of a key that is not taken, until `release`."""
        self.lines[key] = Line()

    def release(self, key: bytes) -> None:
        """End the present turn of a key."""
        waiting = self.lines[key].waiting
        while waiting:
            turn = waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                return
        del self.lines[key]

    def take(self, key: bytes, limit_s: float | None = None) -> "Turn":
        """Raises `NoQuorum` on entering if the earlier ones take longer than `limit_s` (default 5) seconds."""
        return Turn(self, key, LIMIT_S if limit_s is None else limit_s)


class Turn:
    """See `Turns`."""

    __slots__ = ("_key", "_limit_s", "_turns")

    def __init__(self, turns: Turns, key: bytes, limit_s: float) -> None:
        self._turns = turns
        self._key = key
        self._limit_s = limit_s

    async def __aenter__(self) -> Line:
        line = self._turns.lines.get(self._key)
        if line is None:
            line = self._turns.lines[self._key] = Line()
            return line
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if line.waiting is None:
            line.waiting = deque()
        line.waiting.append(turn)
        try:
            async with timeout(self._turns.clock, self._limit_s):
                await turn
            return line
        except BaseException as error:
            if turn.done() and not turn.cancelled():
                self._turns.release(self._key)
            turn.cancel()  # it is pending if this coroutine was closed
            if not isinstance(error, TimeoutError):
                raise
            raise NoQuorum(
                "an earlier operation on the same name has not ended; nothing was changed"
            ) from None

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._turns.release(self._key)
