"""The states of the entities in one partition, as its owner reads and writes them in the store.

Only the owner of a partition writes them, so while this node is the owner, its own copy is exact. Each record begins with the
fence of the owner that wrote it.

An owner that is cut off may leave later states than those in the store. They are saved when it is back, if the store still has
exactly the record that they were based on. So while there may be such states, a deletion leaves an empty record.
"""

import asyncio
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from quorate.consensus import (
    Delete,
    Get,
    KeyValue,
    Op,
    OutcomeUnknown,
    Put,
    SessionLost,
    Store,
    StoreError,
    unchanged,
)
from quorate.core import TooLarge
from quorate.registry.errors import ClaimLost
from quorate.registry.records.keys import OWNERS, decode_name, entity_key
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.records.txn_groups import TxnGroups

FENCE_BYTES = 8


class Saved:
    """What is known of the saved state of one entity. All writers of that state share it."""

    __slots__ = ("__weakref__", "_writing", "in_doubt", "last")

    def __init__(self) -> None:
        self.last: KeyValue | None = None
        self.in_doubt = False  # the store may or may not have taken a later one
        self._writing: asyncio.Lock | None = None

    @property
    def revision(self) -> int:
        """The revision of the record (0: there is none)."""
        return self.last.mod_revision if self.last is not None else 0

    @property
    def state(self) -> bytes | None:
        """The last saved state, encoded."""
        return (self.last.value[FENCE_BYTES:] or None) if self.last is not None else None

    def is_state(self, state: bytes | None) -> bool:
        """Whether the store certainly has this state."""
        return not self.in_doubt and state == self.state

    def writing(self) -> asyncio.Lock:
        if self._writing is None:
            self._writing = asyncio.Lock()
        return self._writing


class Checkpoints:
    """See the module. `fence()` is that of the ownership, and `session` the one to which it belongs."""

    def __init__(
        self,
        store: Store,
        groups: TxnGroups,
        partition: bytes,
        session: int,
        fence: Callable[[], int],
        may_lack: Callable[[], bool],
    ) -> None:
        """`may_lack()` says whether an earlier owner may have left states that no later one has."""
        self._store = store
        self._groups = groups
        self._partition = partition
        self._session = session
        self._fence = fence
        self._saved: WeakValueDictionary[bytes, Saved] = WeakValueDictionary()  # those in use, by key
        self._doubted: set[bytes] = set()  # entities of which a write may still be carried out late
        self._may_lack = may_lack

    def read(self, key: bytes) -> Saved:
        saved = self._saved.get(key)
        if saved is None:
            saved = self._saved[key] = Saved()
        saved.last = self._store.peek(entity_key(self._partition, key)).value
        return saved

    def has(self, saved: Saved, state: bytes | None) -> bool:
        """Whether the store has this state. While there may be one that was left, it must also show who was the last owner."""
        if not saved.is_state(state) or not self._may_lack():
            return saved.is_state(state)
        return saved.last is not None and _fence_in(saved.last) == self._fence()

    def left(self, saved: Saved, state: bytes | None) -> list[Any]:
        """What a later owner has to know to save this state. The last item says whether the store already has an equal one."""
        return [state, saved.revision, self._fence(), saved.is_state(state)]

    async def adopt(self, key: bytes, left: list[Any]) -> bool:
        """Save a state that was `left`, if it was based on the present record. Raises as `save` does.

        Returns whether the store has that state.
        """
        saved, (state, revision, *_) = self.read(key), left
        if not saved.is_state(state):
            await self.save(key, saved, state, lambda: revision == saved.revision)
        return saved.is_state(state)

    def empty(self) -> list[bytes]:
        """The entities with an empty record, if these are no longer needed."""
        head = entity_key(self._partition, b"")
        if self._may_lack():
            return []
        items = self._store.peek_range(head).value
        return [item.key[len(head) :] for item in items if len(item.value) == FENCE_BYTES]

    async def clear(self, key: bytes) -> None:
        """Remove a record if it is empty. Raises as `save` does."""
        saved = self.read(key)
        await self.save(key, saved, None, lambda: saved.last is not None and saved.state is None)

    async def save(
        self, key: bytes, saved: Saved, state: bytes | None, only_if: Callable[[], bool] = lambda: True
    ) -> None:
        """Save a state, or delete it (None). Raises `ClaimLost`, `TooLarge`, and `StoreError`.

        Each write is guarded by the previous one, so a late write never replaces a newer state. Nothing is written if `only_if()`
        is False. It is called after earlier writers have finished, and again if the store turns out to have another record.
        """
        require_small(key, state)
        async with saved.writing():
            before, saved.in_doubt = saved.in_doubt, True
            try:
                written = await self._write(key, saved, state, only_if)
            except SessionLost:
                saved.in_doubt = before
                raise ClaimLost(decode_name(key), self._fence()) from None
            except (OutcomeUnknown, asyncio.CancelledError, GeneratorExit):
                self._doubted.add(key)
                raise
            except (ClaimLost, StoreError):  # nothing was stored
                saved.in_doubt = before
                raise
            saved.in_doubt = before and not written

    async def _write(
        self, key: bytes, saved: Saved, state: bytes | None, only_if: Callable[[], bool]
    ) -> bool:
        path, owner, fence = entity_key(self._partition, key), OWNERS + self._partition, self._fence()
        if state is None and (key in self._doubted or self._may_lack()):
            state = b""  # a late write, or a state that was left, is refused only while there is a record
        op: Op = Delete(path) if state is None else Put(path, fence.to_bytes(FENCE_BYTES, "big") + state)
        while only_if():
            guard = [unchanged(owner, fence), unchanged(path, saved.revision)]
            result = await self._groups.txn(self._session, guard, [op], [Get(path), Get(owner)])
            if result.succeeded:
                saved.last = result.results[0] if state is not None else None
                return True
            item, own = result.results
            if own is None or own.mod_revision != fence:
                raise ClaimLost(decode_name(key), fence)
            saved.last = item  # an earlier write was carried out after all
        return False


def _fence_in(item: KeyValue) -> int:
    """The fence with which a record begins."""
    return int.from_bytes(item.value[:FENCE_BYTES], "big")


def require_small(key: bytes, state: bytes | None) -> None:
    """Raise `TooLarge` if the store cannot take the state of an entity."""
    size = len(state) if state is not None else 0
    if size > CHECKPOINT_BYTES:
        raise TooLarge(
            f"the state of {decode_name(key)!r} has {size} bytes, over the limit of {CHECKPOINT_BYTES}; nothing was stored",
            size_bytes=size,
            limit_bytes=CHECKPOINT_BYTES,
        )
