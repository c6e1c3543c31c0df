"""A message inside a shard, from its arrival until its reply."""

from typing import NamedTuple, Protocol

from quorate.core import Caller, NoProcess, Pid, Request
from quorate.core.processes.calls import Ticket, ticket_of


class Receiver(Protocol):
    def returned(self, message: "Message") -> None: ...
    def answered(self, message: "Message") -> None: ...
    def cast_failed(self, method: str, error: Exception) -> None: ...


class Origin(NamedTuple):
    """The router of a message, its sender there if that is known, whether it `waits` for a reply, and its size as it arrived.

    Unless it `creates`, it is only for an entity that exists when its turn comes.
    """

    router: object = None
    sender: int | None = None
    waits: bool = False
    size_bytes: int = 0
    creates: bool = True


LIBRARY = Origin()
URGENT = 0  # the number of a message that overtakes the others while they are held, as during a start


class Message:
    """A request for the object with this `key`. If no process begins it, it waits for the next one.

    It stands in for the request's caller.
    """

    __slots__ = ("_activation", "arrived_at", "caller", "key", "number", "origin", "request")

    def __init__(self, key: bytes, request: Request, number: int, origin: Origin) -> None:
        assert request.caller is not None
        self.key = key
        self.request = request
        self.caller: Caller = request.caller
        self.number = number  # in the order of arrival
        self.origin = origin
        self.arrived_at: float | None = None  # only while somebody watches its object
        self._activation: Receiver | None = None

    def precedes(self, other: "Message") -> bool:
        """Whether `other` must not overtake this one, because both may be from the same process."""
        mine, its = self.origin, other.origin
        same = mine.router == its.router and (None in (mine.sender, its.sender) or mine.sender == its.sender)
        return same and self.number <= other.number

    def give(self, activation: Receiver) -> Request:
        """The request for the mailbox of an activation."""
        self._activation, request = activation, self.request
        return Request(request.method, request.args, request.kwargs, self, request.chain, request.trace)

    def reply(self, value: object) -> None:
        self._over()
        self.caller.reply(value)

    def fail(self, error: Exception) -> None:
        """The process has failed the message, or has exited before it began."""
        if isinstance(error, NoProcess) and self._activation is not None:
            self._activation.returned(self)
        else:
            is_cast = not self.origin.waits and self.origin.router is not None
            if is_cast and self._activation is not None:
                self._activation.cast_failed(self.request.method, error)
            self._over()
            self.caller.fail(error)

    def ticket(self, here: Pid) -> Ticket | None:
        return ticket_of(self.caller, here)

    def refuse(self, error: Exception) -> None:
        """No process will get the message."""
        self._activation = None
        self.caller.fail(error)

    def _over(self) -> None:
        activation, self._activation = self._activation, None
        if activation is not None and self.request.chain:
            activation.answered(self)
