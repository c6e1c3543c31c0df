"""Decides which messages a shard still begins while its node drains.

A shard that moves holds all its messages. But it may have to wait for its turn, or let messages in for a job, or have no node to go to.
Then an object begins no message of a method that has taken longer than the time that is left.

If no node can take the shard, the intake is closed. The objects then handle the messages that they have, and the calls for which the
work of other objects waits. The casts that this work has sent follow in rounds.
Earlier messages do not prove how long the next one takes. So once the drain is `risky`, an object goes on
only with the messages that would be lost otherwise, and its shard saves it first.

All other messages are deferred, and leave with those that have not begun. No message overtakes an earlier one of its sender.
"""

from collections.abc import Callable, Iterable
from enum import IntEnum
from math import inf

from quorate.core import Request
from quorate.core.servers.generators import messages_in_progress, resumable_streams

from .activation import Activation
from .deadline import Deadline
from .lifecycle import Stage
from .message import Message

MARGIN = 1.25  # the next message of a method may take this many times as long as the longest so far
BLIND_MARGIN = 2.0  # the same, if that one began before the drain
LOOK_S = 0.1  # between two looks at what is in progress, so a measured time may lack this much


class Work(IntEnum):
    """What is in progress."""

    NONE = 0
    BACKGROUND = 1  # a job, a reentrant call or a hook, which may never end
    MESSAGE = 2  # a message that costs the state of its object if it is cancelled


class Pace:
    """How long the methods of one object take. It begins no message of the `unfit` ones, and none at all once it is `spent`."""

    __slots__ = ("_begun", "_longest_s", "_measured", "since", "spent", "unfit")

    def __init__(self) -> None:
        self.unfit: set[str] = set()
        self.spent = False
        self.since = -inf  # of the message in progress, unless that is reentrant
        self._begun: dict[int, tuple[object, float]] = {}  # by id: the messages in progress, and since when
        self._longest_s: dict[str, float] = {}
        self._measured: set[str] = set()  # methods of which a message was seen from its beginning to its end

    def see(
        self, messages: Iterable[object], exclusive: object, now: float, new_since: float, deadline: Deadline
    ) -> bool:
        """Take note of the `messages` in progress. Returns whether the object may begin fewer messages than before.

        A reentrant call counts only when it has ended, because it may wait for a later message.
        """
        before, limits = self._begun, (len(self.unfit), self.spent)
        self._begun = {id(one): before.pop(id(one), (one, new_since)) for one in messages}
        self._measured.update(method_of(one) for one, since in before.values() if since > deadline.began)
        current = self._begun.get(id(exclusive))
        self.since = -inf if current is None else current[1]
        for one, since in filter(None, [*before.values(), current]):
            method = method_of(one)
            self._longest_s[method] = max(self._longest_s.get(method, 0.0), now - since + LOOK_S)
        for method, longest_s in self._longest_s.items():
            if now + longest_s * (MARGIN if method in self._measured else BLIND_MARGIN) >= deadline.saves_at:
                self.unfit.add(method)
        self.spent = bool(self.unfit) and now >= deadline.halfway  # its other methods may be as slow
        return limits != (len(self.unfit), self.spent)


class Intake:
    """`awaited(message)` says whether the work of an object that has to stop waits for the reply.

    `kept(message)` says whether its sender's node stays, and so can send it to the next owner.
    """

    __slots__ = ("_awaited", "_casts", "_deferred", "_kept", "_last", "_looked", "_paces", "risky")

    def __init__(self, awaited: Callable[[Message], bool], kept: Callable[[Message], bool]) -> None:
        self.risky = False  # it is closed, and `Deadline.risky_at` has passed
        self._kept = kept
        self._awaited = awaited
        self._deferred: dict[bytes, dict[object, list[Message]]] = {}  # by key and router
        self._paces: dict[bytes, Pace] = {}
        self._last = inf  # the number of the last message that arrived before it was closed
        self._looked = False
        self._casts: frozenset[Message] = frozenset()  # see `admit`

    def close(self, last: int) -> None:
        self._last = min(self._last, last)

    def restricts(self, key: bytes) -> bool:
        """Whether a new message for this key may be deferred."""
        return self._last < inf or (key in self._paces and bool(self._paces[key].unfit))

    def arrived(self, message: Message) -> list[Message]:
        """Return the messages that pass now, in order."""
        key = message.key
        if not self.restricts(key):
            return [message]
        pace = self._paces.get(key) or Pace()
        fits = message.request.method not in pace.unfit
        due = message.number <= self._last and not (self.risky and self._kept(message))
        if fits and due and not pace.spent and message.origin.router not in self._deferred.get(key, ()):
            return [message]
        deferred = self._deferred.setdefault(key, {}).setdefault(message.origin.router, [])
        deferred.append(message)
        if not (fits and (self._awaited(message) or (message in self._casts and not pace.spent))):
            return []
        passing = [one for one in deferred if one.precedes(message)]
        if any(one.request.method in pace.unfit for one in passing):
            return []
        deferred[:] = [one for one in deferred if not one.precedes(message)]
        if not deferred:
            del self._deferred[key][message.origin.router]
        return passing

    def admit(self, chosen: Callable[[Message], bool]) -> list[Message]:
        """Let the chosen ones of the deferred messages pass, if the time allows. Returns all that pass now, in order."""
        deferred = self.take_all()
        self._casts = frozenset(filter(chosen, deferred))
        return [passing for message in deferred for passing in self.arrived(message)]

    def take(self, key: bytes) -> list[Message]:
        """Remove the deferred messages of a key, and return them."""
        return [message for some in self._deferred.pop(key, {}).values() for message in some]

    def take_all(self) -> list[Message]:
        return [message for key in list(self._deferred) for message in self.take(key)]

    def look(self, activations: Iterable[Activation], now: float, deadline: Deadline) -> list[Activation]:
        """Measure the messages in progress. Returns the activations that may begin fewer messages than before."""
        new_since, self._looked = now if self._looked else deadline.began, True
        was_risky, self.risky = self.risky, self._last < inf and now >= deadline.risky_at
        restricted = []
        for one in activations:
            if one.control is None or (one.key not in self._paces and one.control.cell.at_rest()):
                continue
            cell, pace = one.control.cell, self._paces.get(one.key) or self._paces.setdefault(one.key, Pace())
            messages = messages_in_progress(cell) if one.stage is Stage.RUNNING else ()
            if pace.see(messages, cell.last_message(), now, new_since, deadline) or self.risky != was_risky:
                restricted.append(one)
        return restricted

    def latest_start(self) -> float:
        """When the newest message in progress began, as of the last `look`."""
        return max((pace.since for pace in self._paces.values()), default=-inf)


def work_of(one: Activation) -> Work:
    """Streams that go on at the next owner do not count, and neither does a start for which no message waits."""
    cell = None if one.control is None else one.control.cell
    if cell is None or cell.at_rest() or resumable_streams(cell):
        return Work.BACKGROUND if any(one.jobs()) else Work.NONE
    if one.stage is Stage.STARTING and not cell.mailbox:
        return Work.NONE
    return Work.MESSAGE if one.stage is Stage.RUNNING and cell.scheduled else Work.BACKGROUND


def method_of(message: object) -> str:
    return message.method if type(message) is Request else ""
