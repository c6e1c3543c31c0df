"""The port through which the registry reaches stored state: the states of `Durable` objects, reminders and outboxes.

`quorate/durable/hosting/` implements it, and the node passes that in. It is loaded and opened when it is first needed: for a `Durable`
class, a reminder, a message of an outbox, an operator's question, or because the store shows that the cluster has stored state.

Shards and activations import this module, so it calls their types `Any`.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

import quorate
from quorate.consensus import Op
from quorate.core import Request
from quorate.registry.objects.runtime import PlainServices
from quorate.registry.records.addresses import Address
from quorate.registry.records.statuses import Hidden
from quorate.registry.records.troubles import Trouble

from .message import Message

ENTITY_QUESTIONS = "quorate.entities"  # the service by which nodes list and show entities


class Sleepers(Protocol):
    """The entities of a shard that have stopped as idle, although their outboxes have failed messages."""

    def __bool__(self) -> bool: ...

    def stops(self, entity: Any) -> None: ...

    def defers(self, message: Message) -> bool:
        """Whether this message would only wake an entity too early. If so, it comes again later."""
        ...

    def starts(self, key: bytes) -> None: ...

    def began(self, key: bytes) -> None: ...


class ShardStorage(PlainServices, Protocol):
    """What one ownership of a shard has stored. Methods that wait raise `ClaimLost`, and the errors of the stores."""

    @property
    def sleepers(self) -> Sleepers: ...

    def open(self) -> None:
        """Begin to deliver what earlier owners have left."""

    def activation(self, key: bytes, fence: int, record: Any) -> Any:
        """Make the `Activation` of a key."""

    def gone(self, key: bytes) -> None:
        """Nothing is left of the activation of this key."""

    def stop(self) -> None:
        """Nothing is left of the shard."""

    def idle_s(self) -> float:
        """For how long nothing is due. 0 if it has work, or cannot tell."""
        ...

    def last_marks(self) -> Sequence[Op]:
        """What the coordination store still has to learn of the writes to the state store."""
        ...

    # For an object that does not run

    async def has(self, key: bytes) -> bool:
        """Whether it has a state or a reminder."""
        ...

    async def confirms(self, key: bytes, args: Sequence[Any]) -> bool:
        """Answer a receiver's `CONFIRM`."""
        ...

    async def import_state(self, key: bytes, args: tuple[Any, ...], *, runs: bool) -> object: ...

    async def erase(self, key: bytes, kept: dict[bytes, bytes] | None, *, by_deletion: bool) -> bool:
        """Delete its reminders, and its state except for what is `kept`. Returns whether it had a state."""
        ...

    async def delete(self, key: bytes) -> bool:
        """`erase` an entity that does not run. Returns whether it had a state or a reminder."""
        ...

    async def remove(self, key: bytes) -> None:
        """`erase` a singleton that was removed, with the messages that it has not sent."""


class Storage(Protocol):
    """The stored state of one node."""

    def open(self) -> None: ...

    def look(self) -> None:
        """Call this periodically."""

    def close(self) -> None:
        """Begin no further work."""

    async def disconnect(self) -> None: ...

    # For shards and routers

    def of_shard(self, shard: Any) -> ShardStorage: ...

    def after_save(
        self, to: Address, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None: ...

    # For the node's admission and health

    def agrees(self) -> bool:
        """Whether this node is known to have the cluster's state store."""
        ...

    async def difference(self) -> str:
        """How its state store differs from the cluster's, or ""."""
        ...

    async def probed(self) -> None:
        """Wait briefly until `why_not` has a first result."""

    def why_not(self) -> str:
        """Why this node cannot use the database of its states, or ""."""
        ...

    def why_restart(self) -> str:
        """The problem with that database which only a restart can cure, or ""."""
        ...

    def failing_outboxes(self) -> int: ...

    def troubles(self, wall: float) -> list[Trouble]:
        """The messages of outboxes that keep failing."""
        ...

    # For `Singletons`

    def entities(
        self, identity: Callable[[], str], confirm: Callable[[str], Any], concurrency: int, timeout_s: float
    ) -> "quorate.Entities[Any]": ...

    async def serve(self, request: Request) -> None:
        """Answer one of the `ENTITY_QUESTIONS`."""

    async def hidden_states(self) -> Hidden: ...

    async def accept_state_store(self) -> None: ...


class UpperFloor(Protocol):
    """What a node passes in. It loads no code of stored state until one of these is called."""

    async def load(self) -> None:
        """Import that code, without holding up the event loop."""

    @property
    def storage(self) -> Callable[[Any], Storage]:
        """Makes it from the `Parts` of `Singletons`."""
        ...

    def detached(self, value: Any) -> Any:
        """A copy of a value that shares nothing with a state."""
