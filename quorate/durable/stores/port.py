"""The port of a state store: a database that keeps states in parts, and refuses the writes of earlier owners."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from quorate.core import TooLarge
from quorate.registry.errors import StaleFence

Changes = Mapping[bytes, bytes | None]
"""New values by part. None deletes the part."""


KEYS_AT_ONCE = 500  # that a built-in store lists in one request
PARTS_AT_ONCE = 2000  # in one turn of the loop


class Erasure(dict[bytes, bytes | None]):
    """Changes that leave only the parts `kept`. A store may instead delete the whole state and write those, in one atomic step."""

    kept: Changes = frozendict()


class Fence(NamedTuple):
    """Orders all writes of one owner. Compare fences as tuples. Each number is below 2**63.

    `era` grows when a new cluster takes the database over, because its fences begin again. `ownership` is the fence of
    the singleton, and `write` counts the attempts under that.
    """

    era: int
    ownership: int
    write: int

    def text(self) -> str:
        """Digits that sort as the fences do."""
        return "%019d.%019d.%019d" % self  # noqa: UP031 -- three times as fast, for each write

    @classmethod
    def parse(cls, text: str) -> "Fence":
        """Return the fence from the result of its `text`."""
        return cls(*map(int, text.split(".")))


class StateWrite(NamedTuple):
    """The changes of one owner in a batch, by the key of their state. `since` is the last fence that the store has confirmed to it."""

    owner: bytes
    fence: Fence
    since: Fence
    states: Mapping[bytes, Changes]


SaveAll = Callable[[Sequence[StateWrite]], Awaitable[Sequence[bool]]]


@runtime_checkable
class StateStore(Protocol):
    """A database for the states of `Durable` classes. All nodes that run such a class must use the same one.

    An *owner* is the encoded name of a singleton or of a partition. It has one fence, and a state for each *key*: that of an
    entity, or an empty one. A state maps the names of its parts to their values. All of these are bytes. A few more owners,
    which begin with `b"cluster"`, have only fences, which say which cluster uses the database. A node reads and saves those
    regularly, perhaps unchanged. An attribute `where`, the address without a password, lets nodes tell two databases apart.

    A node makes one call at a time for each owner, and may cancel it. `StaleFence` and `TooLarge` say that nothing was changed.
    After any other exception, the call is made again with a higher fence, so it may or may not have had its effect.

    A store may also have this method, which returns the keys for which `load` would return any part, in any order. Without it, the
    coordination store records the keys of entities for `Node.entities`, within limits: see `Entities`.

        async def entity_keys(self, owner: bytes) -> Iterable[bytes]: ...

    With this method, the saves of a node share commits. Each write is of another owner, and counts as its one call:

        async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]: ...

    It stores each write atomically and durably, if its owner has a fence from `write.since` to `write.fence`. It returns which writes it
    has stored. It may leave out any write, and should if that would wait for a lock. Those must have had no effect, and are made again
    by `save`, as are all after an exception.

    If the database loses writes between a call of `fence` and the following `save`, the loss goes unnoticed. So a store that may be
    restored or fail over under running nodes needs this method. It is like `save`, but in the same atomic step, it also raises
    `StaleFence` if the owner has no fence, or one below `since`:

        async def save_since(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None: ...

    None of these methods is used if `__getattr__` supplies it, or if it is inherited by a class that overrides `save` (for `entity_keys`,
    also `load`). Such a class has to define it again.
    """

    @property
    def name(self) -> str:
        """The kind of database, such as "postgres"."""
        ...

    async def fence(self, owner: bytes) -> Fence | None:
        """The fence of the last write, or None if there was none."""
        ...

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        """All parts of a state, with everything that `save` has confirmed."""
        ...

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        """Store the fence and the changes, atomically and durably. Raises `StaleFence` if the owner has a higher fence.

        Each ownership begins with a call without changes. Only that may add an owner. Changes for an unknown one raise
        `StaleFence`, because the rest of its state is lost.
        """
        ...

    async def delete(self, owner: bytes, fence: Fence) -> None:
        """Delete all states of an owner. Earlier owners still cannot change them. Raises `StaleFence`."""
        ...

    async def close(self) -> None:
        """Release the connections and files of this store."""


class RowRefused(TooLarge):
    """An index, constraint, trigger or limit of the database has refused a row, and the write has changed nothing.

    It is a `TooLarge`, because that is the port's error for content that another attempt would not store either.
    """


def row_refused(store: StateStore, cause: str) -> RowRefused:
    return RowRefused(
        f"the state store ({store.name}) has refused a row, so this write was not stored: {cause}. Change the key or the "
        "value, or the index, constraint or trigger on quorate_parts"
    )


def stale(store: StateStore, fence: Fence) -> StaleFence:
    """The error for a write that a store has refused."""
    return StaleFence(
        f"the state store ({store.name}) has refused the fence {fence.ownership}, so nothing was stored. Either there is a "
        "later owner, perhaps in another cluster, or the database has lost its data"
    )
