"""Limits the requests of a node that are under way: by what replicas remember of its session, and by congestion.

Every replica keeps the results of a session's requests until the client has them, and refuses requests beyond a limit.
Requests under way also delay the keepalives of all nodes. So a request waits here until there is a valid session, room
under it, and no congestion. Urgent requests go first, the others in order of arrival.

`RequestWindow` owns the sequence numbers of one session. No number is used twice, and none counts as answered while its
caller is still waiting.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable
from math import inf

from quorate.consensus.errors import Overloaded
from quorate.consensus.state.commands import REQUEST_LIMITS
from quorate.consensus.store import Timing
from quorate.core import Clock

from .pending import NoAnswer, no_answer

WINDOW = REQUEST_LIMITS.requests // 2  # sequences from the first unanswered one on
WINDOW_BYTES = REQUEST_LIMITS.size_bytes // 2  # of the same requests; beyond it, the next one waits
WAITING_LIMIT = 100_000  # callers that wait for their turn
WAITING_PART = 0.9  # of a request's time that it may wait for its turn; the rest is for the reply
LEAST = 32  # requests that may be under way however busy the processors are. A node begins with them
HEALTHY = 2 / 3  # if less than this part of a session is left, keepalives are late


class Congestion:
    """Limits the requests under way so that keepalives are still answered promptly. Pure.

    Keepalives need no disk, so they wait behind requests only where processors are slow. If the session has less time
    left than it should, the limit is reduced to half of what is under way. As in TCP, the limit doubles with each round
    of replies at first. After a reduction it grows by a few per round.
    """

    __slots__ = ("_keepalive_s", "_look_at", "_slow_from", "size")

    def __init__(self, timing: Timing) -> None:
        self.size: float = LEAST
        self._slow_from: float = WINDOW
        self._keepalive_s = timing.keepalive_s
        self._look_at = -inf  # the effect of a reduction shows with the next keepalive

    def answered(self, under_way: int) -> None:
        """A request has its result. `under_way` counts it and the others."""
        if self.size - 1 <= under_way < self.size + 1:  # as many as allowed were under way
            self.size = min(WINDOW, self.size + (1 if self.size < self._slow_from else 4 / self.size))

    def look(self, now: float, session_left: float, under_way: int) -> None:
        """Reduce the limit if necessary. Must be called regularly. `session_left` is `HolderSession.part_left`."""
        if session_left < HEALTHY and now >= self._look_at and under_way > LEAST:
            self._look_at = now + self._keepalive_s
            self.size = self._slow_from = max(LEAST, min(self.size, under_way / 2))


class RequestWindow:
    """The requests of one session: their numbers, from 1, and which of them were answered. Pure."""

    def __init__(self, session: int) -> None:
        self.session = session
        self.floor = 1
        """All requests below it were answered or given up, and their results are no longer needed."""
        self.under_way = 0
        """How many requests have begun and not ended."""
        self._sizes: deque[int] = deque()  # of the requests from `floor` on
        self._size_bytes = 0
        self._ended: set[int] = set()

    def room(self) -> bool:
        """Whether one more request may begin."""
        return len(self._sizes) < WINDOW and self._size_bytes < WINDOW_BYTES

    def begin(self, size_bytes: int) -> int:
        """Begin a request. Returns its number."""
        self.under_way += 1
        self._sizes.append(size_bytes)
        self._size_bytes += size_bytes
        return self.floor + len(self._sizes) - 1

    def weigh(self, sequence: int, size_bytes: int) -> None:
        """Set the exact size of a request that has begun."""
        at = sequence - self.floor
        self._size_bytes += size_bytes - self._sizes[at]
        self._sizes[at] = size_bytes

    def end(self, sequence: int) -> None:
        """End a request, because no caller waits for it any more. Must be called once."""
        self.under_way -= 1
        self._ended.add(sequence)
        while self.floor in self._ended:
            self._ended.remove(self.floor)
            self._size_bytes -= self._sizes.popleft()
            self.floor += 1


class Admission:
    """Gives callers their turn. `session` returns the id of the valid session, or 0."""

    def __init__(
        self, clock: Clock, timing: Timing, session: Callable[[], int], no_answer: NoAnswer = no_answer
    ) -> None:
        self._no_answer = no_answer
        self.congestion = Congestion(timing)
        self._clock = clock
        self._session = session
        self._requests = RequestWindow(0)
        self._answered_at = -inf
        # The callers that wait, and the sizes of their requests.
        self._urgent: OrderedDict[asyncio.Future[tuple[RequestWindow, int]], int] = OrderedDict()
        self._others: OrderedDict[asyncio.Future[tuple[RequestWindow, int]], int] = OrderedDict()

    def __len__(self) -> int:
        """How many callers are waiting."""
        return len(self._urgent) + len(self._others)

    def enter(self, size_bytes: int = 0) -> tuple[RequestWindow, int] | None:
        """Like `acquire`, but returns None if the request has to wait for its turn."""
        if self._urgent or self._others or not self._room():
            return None
        return self._requests, self._requests.begin(size_bytes)

    async def acquire(
        self, deadline: float, size_bytes: int, *, urgent: bool = False
    ) -> tuple[RequestWindow, int]:
        """Wait for a turn. Returns the window and a sequence number, which the caller must `release` in any case.

        `size_bytes` is the approximate size of the request. It counts from the moment the caller gets its turn. Raises
        `Overloaded`, `NoQuorum`, and the errors of `fail_all`.
        """
        if (entered := self.enter(size_bytes)) is not None:
            return entered
        if len(self) >= WAITING_LIMIT:
            raise Overloaded(
                f"{WAITING_LIMIT} requests of this node are already waiting; nothing happened, slow down"
            )
        turn: asyncio.Future[tuple[RequestWindow, int]] = asyncio.get_running_loop().create_future()
        queue = self._urgent if urgent else self._others
        queue[turn] = size_bytes
        now = self._clock.monotonic()
        timer = self._clock.call_later(WAITING_PART * (deadline - now), self._give_up, turn, now)
        try:
            return await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.release(*turn.result())
            raise
        finally:
            timer.cancel()
            queue.pop(turn, None)

    def look(self, now: float, session_left: float) -> None:
        """See `Congestion.look`."""
        self.congestion.look(now, session_left, self._requests.under_way)

    def release(self, requests: RequestWindow, sequence: int, *, answered: bool = False) -> None:
        """End a request, whatever its outcome. It was `answered` if it has its result."""
        if answered:
            self._answered_at = self._clock.monotonic()
            self.congestion.answered(requests.under_way)
        requests.end(sequence)
        if self._urgent or self._others:
            self.admit()

    def admit(self) -> None:
        """Give waiting callers their turn, if there is a session and room."""
        while (queue := self._urgent or self._others) and self._room():
            turn, size_bytes = queue.popitem(last=False)
            if not turn.done():
                turn.set_result((self._requests, self._requests.begin(size_bytes)))

    def fail_all(self, error: Callable[[], Exception]) -> None:
        """Fail all waiting callers."""
        for turn in (*self._urgent, *self._others):
            if not turn.done():
                turn.set_exception(error())

    def _give_up(self, turn: asyncio.Future[tuple[RequestWindow, int]], since: float) -> None:
        """The caller got no turn in time. Either others did since it began to wait, or no majority replies."""
        if turn.done():
            return
        if self._session() and self._answered_at > since:
            turn.set_exception(
                Overloaded(
                    f"{len(self)} requests of this node are waiting for the store; nothing happened, slow down"
                )
            )
        else:
            turn.set_exception(self._no_answer(0))

    def _room(self) -> bool:
        session = self._session()
        if not session:
            return False
        if session != self._requests.session:
            self._requests = RequestWindow(session)
        return self._requests.under_way < self.congestion.size and self._requests.room()
