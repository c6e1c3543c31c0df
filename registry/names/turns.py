"""Operations on the same key take turns."""

import asyncio
from collections import deque
from typing import Self

from quorate.consensus import NoQuorum
from quorate.core import Clock, timeout

LIMIT_S = 5.0  # for waiting, by default


class Line:
    """Operations on one key: one that has its turn, and those that wait for theirs. The turn ends with its `with` block.

    `seen` is what the last registration found: the number of its attempt, and the fence of the owner at that time.
    """

    __slots__ = ("_key", "_lines", "_waiting", "seen")

    def __init__(self, lines: dict[bytes, "Line"], key: bytes) -> None:
        self.seen: tuple[int, int] = (0, 0)
        self._lines = lines
        self._key = key
        self._waiting: deque[asyncio.Future[None]] | None = None  # made when it is needed

    def __enter__(self) -> Self:
        return self

    async def wait(self) -> None:
        """Wait for the turn. A caller that is cancelled just as its turn comes passes it on."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting = self._waiting or deque()
        self._waiting.append(turn)
        try:
            await turn
        except BaseException:
            if turn.done() and not turn.cancelled():
                self.release()
            turn.cancel()  # it is pending if this coroutine was closed
            raise

    def release(self, *error: object) -> None:
        """End the present turn."""
        while self._waiting:
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                return
        del self._lines[self._key]

    __exit__ = release


class Turns:
    """`with await turns.take(key, limit_s) as line:` runs its body when all earlier ones for this key have ended."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lines: dict[bytes, Line] = {}  # by the keys that are taken

    def take_free(self, key: bytes) -> Line | None:
        """Take the turn of a key immediately. Returns None if it is taken."""
        if key in self._lines:
            return None
        line = self._lines[key] = Line(self._lines, key)
        return line

    async def take(self, key: bytes, limit_s: float | None = None) -> Line:
        """Raises `NoQuorum` if the earlier ones take longer than `limit_s` (default 5) seconds."""
        if free := self.take_free(key):
            return free
        line = self._lines[key]
        try:
            async with timeout(self._clock, LIMIT_S if limit_s is None else limit_s):
                await line.wait()
        except TimeoutError:
            raise NoQuorum(
                "an earlier operation on the same name has not ended; nothing was changed"
            ) from None
        return line
