"""The state store in the simulated database. Its statements share the troubles of the log, and are lost with it in a failover."""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from itertools import compress
from typing import Protocol, TypeVar

from quorate.consensus.engines.sql.patience import repeat
from quorate.consensus.engines.sql.state_tables import StateTables
from quorate.core import Clock, Entropy
from quorate.durable.stores.checked import LOWEST, CheckedStore, must_exist, why_left_out
from quorate.durable.stores.port import Changes, Fence, StateWrite
from quorate.durable.stores.tables import TABLES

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
        await self._store_alone(write, lambda tables: all(self._store(tables, [write], adds=adds)), adds=adds)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        sent = [one._replace(states={key: dict(own) for key, own in one.states.items()}) for one in writes]
        return await self._ask("save", lambda tables: self._store(tables, sent, adds=False))

    async def delete(self, owner: bytes, fence: Fence) -> None:
        def erase(tables: Tables) -> bool:
            return self._admits(tables, fence) and tables.erase(owner, fence)

        await self._store_alone(StateWrite(owner, fence, LOWEST, {}), erase, adds=True)

    async def close(self) -> None:
        """The connection is that of the log."""

    def _admits(self, tables: Tables, fence: Fence) -> bool:
        return True

    def _store(self, tables: Tables, writes: Sequence[StateWrite], *, adds: bool) -> list[bool]:
        admitted = [adds or self._admits(tables, one.fence) for one in writes]
        stored = iter(tables.store(list(compress(writes, admitted)), adds=adds))
        return [one and next(stored) for one in admitted]

    async def _store_alone(self, write: StateWrite, work: Callable[[Tables], bool], *, adds: bool) -> None:
        if not await self._ask("save", work):
            raise why_left_out(self, self.where, write, await self.fence(write.owner), adds=adds)


class SimTables(SimStates):
    """The states beside a log. A write that is left out is repeated by the code that does so for `PostgresTables`."""

    def __init__(self, ask: Ask, clock: Clock, entropy: Entropy, of_log: StateTables) -> None:
        super().__init__(ask)
        self._of_log = of_log
        self._clock, self._entropy = clock, entropy

    def _admits(self, tables: Tables, fence: Fence) -> bool:
        return tables.admits(fence, self._of_log.resumed)

    async def _store_alone(self, write: StateWrite, work: Callable[[Tables], bool], *, adds: bool) -> None:
        await repeat(self._clock, self._entropy.random, partial(super()._store_alone, write, work, adds=adds))
