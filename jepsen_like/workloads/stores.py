"""The stores workload: the keyed one, with the states on the voters' disks or in a user's `StateStore`, as the seed chooses.

The user's database has faults of its own: it is slow, refuses requests, loses replies, and carries out writes long after they have
failed. For one ledger, it also confirms writes and loses them, as after a failover. Only those may be missing at the end.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar, TypeVar

from quorate.durable import StateStore
from quorate.durable.stores.port import Changes, Fence, StateWrite, stale
from quorate.jepsen_like.losses import LOG_LOST
from quorate.jepsen_like.simulation.clock import WorldClock
from quorate.registry import StaleFence
from quorate.registry.records.keys import encode_name

from .base import PlannedOp
from .context import RunContext
from .keyed import KeyedLedger, KeyedWorkload
from .singletons import Ledger

T = TypeVar("T")

FORGETFUL = "ledger/8"  # the singleton whose writes the database loses
WAY_S, SLOW_S, LATE_S = 0.002, 1.5, 6.0  # at most
TROUBLE = 0.015  # the chance of each fault, for each request
LOSS = 0.1
COPY_S = 5.0  # for an empty replica to be filled


class Database:
    """A `StateStore` that all nodes share, with only the required methods. It has faults while it is `troubled`."""

    name = "simulated"

    def __init__(self, context: RunContext) -> None:
        self.troubled = True
        self._context = context
        self._clock = WorldClock(context.sim.loop, context.sim.network.world)  # its timers outlive the nodes
        self._stream = context.sim.tape.stream("states")
        self._fences: dict[bytes, Fence] = {}
        self._states: dict[bytes, dict[bytes, dict[bytes, bytes]]] = {}  # by owner and key

    async def fence(self, owner: bytes) -> Fence | None:
        return await self._request(lambda: self._fences.get(owner))

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        return await self._request(lambda: dict(self._states.get(owner, {}).get(key, {})))

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        await self._request(partial(self._store, owner, fence, {key: dict(changes)} if changes else {}))

    async def delete(self, owner: bytes, fence: Fence) -> None:
        def delete() -> None:
            self._store(owner, fence, {})
            self._states.pop(owner, None)

        await self._request(delete)

    async def close(self) -> None:
        """The database belongs to the run."""

    def _store(self, owner: bytes, fence: Fence, states: Mapping[bytes, Changes]) -> None:
        last = self._fences.get(owner)
        if bool(states) if last is None else last > fence:
            raise stale(self, fence)
        if states and owner == encode_name(FORGETFUL) and self._happens(LOSS):
            self._context.note(
                "nemesis", LOG_LOST, None, {"since_s": self._context.now, "rows": 1}, type_="info"
            )
            return
        self._fences[owner] = fence
        for key, changes in states.items():
            parts = {**self._states.setdefault(owner, {}).get(key, {}), **changes}
            self._states[owner][key] = {part: value for part, value in parts.items() if value is not None}

    async def _request(self, effect: Callable[[], T]) -> T:
        def late() -> None:
            with suppress(StaleFence):
                effect()

        await self._travel()
        if self._happens(TROUBLE):
            raise ConnectionRefusedError("the database is away")
        if self._happens(TROUBLE):
            self._clock.call_later(self._stream.uniform(0.0, LATE_S), late)
            raise ConnectionResetError("the connection is lost, and the request still waits in the database")
        result = effect()
        await self._travel()
        if self._happens(TROUBLE):
            raise ConnectionResetError("the connection is lost before the reply")
        return result

    async def _travel(self) -> None:
        await self._context.sleep(self._stream.uniform(0.0, SLOW_S if self._happens(TROUBLE / 2) else WAY_S))

    def _happens(self, probability: float) -> bool:
        return self.troubled and self._stream.chance(probability)


class FullDatabase(Database):
    """Also has the optional methods."""

    async def entity_keys(self, owner: bytes) -> Iterable[bytes]:
        """See `StateStore`."""
        return await self._request(lambda: [key for key, has in self._states.get(owner, {}).items() if has])

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        """See `StateStore`."""

        def store(write: StateWrite) -> bool:
            last = self._fences.get(write.owner)
            if last is None or not write.since <= last <= write.fence or self._happens(TROUBLE):
                return False
            self._store(write.owner, write.fence, write.states)
            return True

        return await self._request(lambda: list(map(store, writes)))


async def restart_with(context: RunContext, states: str | StateStore | None) -> None:
    """Restart the simulated nodes one by one, with this state store."""
    sim = context.sim
    for name in sim.names:
        sim.configure(name, states=states)
        await sim.stop(name, drain_s=None)
        sim.restart(name)
        await sim.up(name)


class StoresWorkload(KeyedWorkload):
    """The workload that the module docstring describes."""

    name = "stores"
    doc = "as keyed, but with the states on the voters, or in a user's database that has faults"
    moves_states = has_bursts = False
    simulated_only = True
    others: ClassVar[Mapping[str, type[Ledger]]] = {**KeyedWorkload.others, FORGETFUL: KeyedLedger}
    singletons: ClassVar[tuple[str, ...]] = (*KeyedWorkload.singletons, FORGETFUL)
    unkeyed: ClassVar[tuple[str, ...]] = (FORGETFUL,)
    _database: Database | None = None

    async def begin(self, context: RunContext) -> None:
        sim = context.sim
        states: str | StateStore = "voters"
        if sim.has_database or context.stream.chance(0.4):
            states = self._database = context.stream.choice([Database, FullDatabase])(context)
        await restart_with(context, states)
        context.started_s = context.now

    async def settle(self, context: RunContext) -> None:
        if self._database is not None:
            self._database.troubled = False
        else:
            await self._replace_a_disk(context)
        await super().settle(context)

    async def _replace_a_disk(self, context: RunContext) -> None:
        """Have a voter copy its replica from the others. All ledgers move there, so that they are loaded from the copy."""
        sim = context.sim
        await context.sleep(COPY_S)
        if len(sim.voters()) < 3 or not all(map(sim.ready, sim.names)):
            return
        name = context.stream.choice(sim.voters())
        sim.kill(name)
        sim.replace_disk(name)
        sim.restart(name)
        await sim.up(name)
        await context.sleep(COPY_S)
        for key in self._kinds:
            await context.on(
                name, self._perform, context.new_process(), PlannedOp(0.0, 0, "move", key, name).as_json()
            )
        await context.sleep(1.0)
