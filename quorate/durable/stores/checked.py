"""What an owner needs of a database outside the cluster, which may lose writes that it has confirmed.

The built-in databases check for that in the transaction of each read and write. `Adapted` comes as close as the port allows.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import cast

from quorate.consensus.engines.sql.patience import Contended
from quorate.consensus.engines.sql.port import Identifiable, LogDatabase
from quorate.core import slices
from quorate.registry.errors import StateUnavailable

from .port import KEYS_AT_ONCE, Changes, Fence, SaveAll, StateStore, StateWrite, stale

log = logging.getLogger("quorate.registry")

LOWEST = Fence(0, 0, 0)
FENCES_AT_ONCE = 32  # that are read concurrently

SaveSince = Callable[[bytes, bytes, Fence, Changes, Fence], Awaitable[None]]
EntityKeys = Callable[[bytes], Awaitable[Iterable[bytes]]]


class CheckedStore(ABC):
    """A `StateStore` that can also say whether it still has the earlier writes of an owner."""

    name: str
    # See `losses.py`. It is that of the latest read, or empty if the store has none. A write with a `since` is stored only in the
    # history that stood here when `write` or `save_all` began.
    history = b""
    expects_states: Callable[[], Awaitable[bool]] | None = None

    @abstractmethod
    async def fence(self, owner: bytes) -> Fence | None: ...

    @abstractmethod
    async def fences(self) -> dict[bytes, Fence] | None:
        """The fences of all owners, or None if the store cannot list them."""

    @abstractmethod
    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        """The owner's fence, and a state with all writes up to it. Raises `StateUnavailable` if that one state is lost."""

    @abstractmethod
    def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        """The keys of an owner's states, in any order, and perhaps repeated. Raises `StateUnavailable` if it cannot tell."""

    @abstractmethod
    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        """Like `save`, but also raises `StaleFence` if the stored fence is below `since`, and the error of `read`."""

    @abstractmethod
    async def delete(self, owner: bytes, fence: Fence) -> None: ...

    @abstractmethod
    async def close(self) -> None: ...

    async def accept_losses(self) -> None:
        """From now on, states that were lost one by one are empty. Only a store that can lose single states overrides this."""
        return

    def why_row_refused(self, error: Exception) -> str | None:
        """The database's reason, if this error of `write` says that it does not accept a row, and has changed nothing."""
        return None

    def count_with(self, log: LogDatabase | None) -> None:
        """Keep within one limit of connections together with a node's log, if that is in the same kind of database."""
        return

    def serve(self, expects_states: Callable[[], Awaitable[bool]]) -> None:
        """Begin to serve a cluster. The function says whether that has stored states in a database of this kind."""
        self.expects_states = expects_states

    async def known(self, owners: Sequence[bytes]) -> list[bytes]:
        """Those of these owners that have a fence."""
        if (fences := await self.fences()) is not None:
            return [owner for owner in owners if owner in fences]
        found: list[bytes] = []
        async for some in slices(owners, FENCES_AT_ONCE):
            last = await asyncio.gather(*map(self.fence, some))
            found += [owner for owner, fence in zip(some, last, strict=True) if fence is not None]
        return found

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        return (await self.read(owner, key))[1]

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        await self.write(owner, key, fence, changes, LOWEST)


class Adapted(CheckedStore):
    """A user's `StateStore`. Without `save_since`, a loss between the read of the fence and the write goes unnoticed."""

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self.name = store.name
        self.entity_keys = cast("EntityKeys | None", _optional(store, "entity_keys", ("save", "load")))
        self.save_since = cast("SaveSince | None", _optional(store, "save_since", ("save",)))

    async def fence(self, owner: bytes) -> Fence | None:
        return await self._store.fence(owner)

    async def fences(self) -> None:
        return None

    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        parts = await self._store.load(owner, key)
        return await self.fence(owner), parts

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        if self.entity_keys is None:
            raise StateUnavailable(
                f"the state store ({self.name}) cannot list its keys, and the cluster has no record of them. Add this method to "
                f"{type(self._store).__qualname__}: `async def entity_keys(self, owner: bytes) -> Iterable[bytes]`, which returns "
                "the keys that have any part"
            )
        async for some in slices(await self.entity_keys(owner), KEYS_AT_ONCE):
            yield list(map(bytes, some))

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        if since > LOWEST and self.save_since is not None:
            await self.save_since(owner, key, fence, changes, since)
            return
        if since > LOWEST and (await self.fence(owner) or LOWEST) < since:
            raise stale(self, fence)
        await self._store.save(owner, key, fence, changes)

    async def delete(self, owner: bytes, fence: Fence) -> None:
        await self._store.delete(owner, fence)

    async def close(self) -> None:
        """The store belongs to the user."""

    async def identities(self) -> Sequence[str]:
        return await self._store.identities() if isinstance(self._store, Identifiable) else ()

    def serve(self, expects_states: Callable[[], Awaitable[bool]]) -> None:
        if isinstance(self._store, CheckedStore):
            self._store.serve(expects_states)

    async def accept_losses(self) -> None:
        if isinstance(self._store, CheckedStore):
            await self._store.accept_losses()

    def why_row_refused(self, error: Exception) -> str | None:
        return self._store.why_row_refused(error) if isinstance(self._store, CheckedStore) else None


def checked(store: StateStore) -> CheckedStore:
    """A subclass of a built-in store that overrides `save` or `load` is used by those, like any other store of a user."""
    direct = _optional(store, "write", ("save",)) and _optional(store, "read", ("load",))
    return store if direct and isinstance(store, CheckedStore) else Adapted(store)


def save_all_of(store: StateStore) -> SaveAll | None:
    return cast("SaveAll | None", _optional(store, "save_all", ("save", "write")))


def _optional(store: StateStore, name: str, bypassed: Sequence[str]) -> object:
    """An optional method, or None if it may know nothing of what the methods `bypassed` do, such as encrypting.

    That is so if a wrapper only forwards it, or if a subclass or the instance overrides one of those.
    """
    overridden = set[str](getattr(store, "__dict__", ()))
    for kind in type(store).__mro__:
        if name in vars(kind):
            method = getattr(store, name, None)
            return method if callable(method) and overridden.isdisjoint(bypassed) else None
        overridden.update(vars(kind))
    return None


def why_left_out(
    store: StateStore, where: str, write: StateWrite, last: Fence | None, *, adds: bool
) -> Exception:
    """The error for a write that a statement has left out. `last` is its owner's fence afterwards. With `adds`, the owner may be new."""
    if not (adds if last is None else write.since <= last <= write.fence):
        return stale(store, write.fence)
    return Contended(
        f"another transaction in the database {where} has locked a row of quorate_fences. See pg_stat_activity"
    )


def must_exist(changes: Changes, since: Fence) -> bool:
    """Whether a write is refused if the store does not know its owner."""
    return bool(changes) or since > LOWEST
