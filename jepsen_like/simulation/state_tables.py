"""The state store in the simulated database. Its statements share the troubles of the log, and are lost with it in a failover."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Protocol, TypeVar

from quorate.registry.states.checked import CheckedStore, must_exist
from quorate.registry.states.port import Changes, Fence, StateWrite, stale
from quorate.registry.states.tables import TABLES

from .tables import Tables

T = TypeVar("T")


class Ask(Protocol):
    async def __call__(self, call: str, work: Callable[[Tables], T]) -> T: ...


class SimStates(CheckedStore):
    """One node's access. For a `Trouble`, its calls are "load" and "save"."""

    name = "postgres"
    where = TABLES

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def fence(self, owner: bytes) -> Fence | None:
        return await self._ask("load", lambda tables: tables.fences.get(owner))

    async def fences(self) -> dict[bytes, Fence]:
        return await self._ask("load", lambda tables: dict(tables.fences))

    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        return await self._ask("load", lambda tables: (tables.fences.get(owner), tables.state(owner, key)))

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        yield await self._ask("load", lambda tables: tables.keys_of(owner))

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        write, adds = StateWrite(owner, fence, since, {key: dict(changes)}), not must_exist(changes, since)
        if not all(await self._ask("save", lambda tables: tables.store([write], adds=adds))):
            raise stale(self, fence)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        sent = [one._replace(states={key: dict(own) for key, own in one.states.items()}) for one in writes]
        return await self._ask("save", lambda tables: tables.store(sent))

    async def delete(self, owner: bytes, fence: Fence) -> None:
        if not await self._ask("save", lambda tables: tables.erase(owner, fence)):
            raise stale(self, fence)

    async def close(self) -> None:
        """The connection is that of the log."""
