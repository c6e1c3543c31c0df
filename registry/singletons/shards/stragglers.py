"""The messages for which a shard waits before it moves. While they are in progress, its other objects can answer calls.

Those calls may become the next stragglers. But each round of stragglers marks a method as slow, and no call of a slow method is let in.
So the shard comes to rest.
"""

from collections.abc import Iterable
from math import inf
from typing import NamedTuple

from .activation import Activation
from .intake import method_of
from .message import Message

SLOW_S = 3.0  # a caller of such a method needs more than the default timeout anyway


class Seen(NamedTuple):
    """A message that was first seen in progress at the time `since`."""

    activation: Activation
    message: object
    since: float

    def goes_on(self) -> bool:
        return _message_of(self.activation) is self.message


class Stragglers:
    """Those of one attempt to bring a shard to rest."""

    def __init__(self) -> None:
        self._seen: dict[bytes, Seen] = {}
        self._round: dict[bytes, Seen] = {}
        self._slow: set[str] = set()
        self._barred: set[str] = set()  # the slow methods, and those of the round
        self._first_look = inf
        self._counts_until = -inf  # see `latest_start`

    def look(self, activations: Iterable[Activation], now: float) -> None:
        """The shard has held its messages for a while, and is not at rest."""
        self._first_look = min(self._first_look, now)
        self._counts_until = now - SLOW_S
        old = {key: one for key, one in self._seen.items() if one.goes_on()}
        self._seen = {
            one.key: old.get(one.key) or Seen(one, message, now)
            for one in activations
            if (message := _message_of(one)) is not None
        }
        self._slow.update(method_of(one.message) for one in old.values() if now - one.since >= SLOW_S)
        left = self._left()
        if not left:
            self._slow.update(method_of(one.message) for one in self._round.values())
        self._round = left or (self._seen if now == self._first_look else old)
        self._barred = self._slow.union(method_of(one.message) for one in self._round.values())

    def close(self) -> None:
        """Let no further call in."""
        self._round, self._counts_until = {}, inf

    def latest_start(self) -> float:
        """When the newest message in progress began, of those that were let in.

        Until the `close`, only slow ones count, because the others never stop coming.
        """
        starts = (one.since for one in self._seen.values() if one.goes_on())
        return max((at for at in starts if self._first_look < at <= self._counts_until), default=-inf)

    def passing(self, key: bytes, waiting: Iterable[Message]) -> set[Message]:
        """Of the messages that wait for a key, return the calls that are not slow or behind a slow message of their sender, and the casts before them."""
        if key in self._round and self._round[key].goes_on():
            return set()
        quick: list[Message] = []
        barriers: dict[tuple[object, int | None], Message] = {}  # the first one of each sender
        for one in waiting:
            if one.request.method in self._barred or any(first.precedes(one) for first in barriers.values()):
                barriers.setdefault((one.origin.router, one.origin.sender), one)
            else:
                quick.append(one)
        while quick and not self.may_pass(quick[-1]):
            quick.pop()
        return set(quick) if quick and any(one.goes_on() for one in self._round.values()) else set()

    def may_pass(self, message: Message) -> bool:
        """Whether it is a call that is not slow. Only such a message lets others pass."""
        is_call = message.origin.waits or bool(message.request.chain)
        return is_call and message.request.method not in self._barred

    def _left(self) -> dict[bytes, Seen]:
        return {key: one for key, one in self._round.items() if one.goes_on()}


def _message_of(one: Activation) -> object:
    """The message in progress, unless it is reentrant."""
    if one.server is None or one.control is None or not one.control.cell.scheduled:
        return None
    return one.control.cell.last_message()
