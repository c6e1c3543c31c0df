"""Lets another thread read the items of a stream that have arrived, without a trip to the event loop for each one."""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .channel import Inlet
from .streams import ReplyStream

AHEAD_ITEMS = 255  # a trip takes one more
NOT_SHOWN = sentinel("NOT_SHOWN")


class ReadAhead:
    """Shows the next items of a stream, which keeps them until they were read. So its window and its position stay exact.

    On the loop, call `show` after taking an item, and `settle` before taking the next one. Any thread may use the rest.
    """

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._shown = 0
        self._inlet: Inlet | None = None

    @property
    def read(self) -> int:
        """The number of items that were read since `show`."""
        return self._shown - len(self._items)

    def show(self, stream: ReplyStream[Any], select: Callable[[Iterator[Any]], Iterator[Any]] = iter) -> None:
        """`select` may convert the items and end early, but must skip none."""
        self._inlet = inlet = stream._inlet
        if inlet is not None:
            items = list(select(inlet.peek(AHEAD_ITEMS)))
            self._shown = len(items)
            self._items.extend(items)

    def take(self) -> Any:
        """The next item, or `NOT_SHOWN`. A slow reader gets that too when the method must be told that it still reads."""
        if self._inlet is None or self._inlet.owes_credit():
            return NOT_SHOWN
        try:
            return self._items.popleft()
        except IndexError:
            return NOT_SHOWN

    def withdraw(self) -> None:
        """Stop showing the items that were not read."""
        with suppress(IndexError):
            while True:
                self._items.pop()  # one by one, since another thread may be reading
                self._shown -= 1

    def settle(self, stream: ReplyStream[Any]) -> int:
        """Remove the items that were read from the stream. Returns their number."""
        self.withdraw()
        read, self._shown = self._shown, 0
        stream.position += read
        if stream._inlet is not None:
            stream._inlet.skip(read)
        return read
