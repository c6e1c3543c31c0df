"""The smallest cluster in which messages cross a link: one node owns all objects, and the other calls them.

Its stores are in memory, and outlive both nodes. Nothing fails by itself, so sessions and links need almost no heartbeats.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Self, TypeVar

from quorate.consensus import MemoryBackend, MemoryStore, Timing
from quorate.consensus.capabilities import Capabilities
from quorate.consensus.engines.sql.port import Identity
from quorate.consensus.state.commands import TTL_LIMIT_S
from quorate.core import LinkConfig, Links, Runtime
from quorate.core.authentication.cookie import keys_of
from quorate.durable.stores.layout import COORDINATION, TABLES, VOTERS
from quorate.node import Node

from .clock import SimClock
from .hosts import SimNode
from .loop import Group
from .resting import RestingClock
from .simulation import COOKIE, Simulation
from .state_limits import BucketSizes, RaftAdvice, VoterLimits, require_states
from .state_tables import SimStates
from .tables import Tables

T = TypeVar("T")

CALLER, OWNER = "test", "owner"
KEYS = keys_of(COOKIE)  # that is slow on purpose
NEVER_S = 1e9
TIMING = Timing(session_ttl_s=TTL_LIMIT_S, keepalive_s=0.8 * TTL_LIMIT_S)
LINKS = LinkConfig(
    heartbeat_s=NEVER_S,
    heartbeat_timeout_s=2 * NEVER_S,
    stall_s=2 * NEVER_S,
    discovery_s=NEVER_S,
    idle_s=NEVER_S,
    backoff_first_s=0.01,
)


class _Node(SimNode):
    backend: MemoryBackend

    async def _open_store(self, links: Links) -> MemoryStore:
        store = self.backend.connect(self.name, self.lowlevel.creation, self.lowlevel.runtime.clock)
        store.capabilities = Capabilities(lasting=True)
        store.usual_timing = Timing()  # or an interrupted loop would wait for a day
        return store

    def _warn_of_lost_majority(self) -> None:
        """This store needs none."""


class Pair(Simulation):
    """It needs a `RestingLoop`. No node runs before `open`. `states` are those of `Sandbox`."""

    def __init__(self, exports: Sequence[Any], seed: int, states: str | None = None) -> None:
        require_states(states)
        super().__init__(
            seed=seed,
            nodes=(CALLER, OWNER),
            exports=exports,
            store="memory",
            timing=TIMING,
            links=LINKS,
            start=False,
        )
        self._states = states
        self._sizes: BucketSizes = defaultdict(Counter)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        self.configure(CALLER, weight=0)
        self._with_disk = ()
        self._backend = MemoryBackend(TIMING, self.tape.stream("store"))
        self._tables = Tables(self.clock)
        self._tables.open(Identity(b"", COOKIE), state_tables=True)
        return self

    async def open(self, name: str) -> None:
        """Start a node, and wait until it is ready."""
        self.restart(name)
        self._entering = True
        node = await self.up(name)
        await self.start(name, node.ready())

    def kill(self, name: str) -> None:
        store = self.node(name).store
        assert isinstance(store, MemoryStore)
        super().kill(name)
        store.crash()

    def _make_clock(self, group: Group) -> SimClock:
        return RestingClock(self.loop, group)

    def _make_node(self, group: Group, name: str, runtime: Runtime) -> Node:
        settings = self._settings | self._own_settings[name]
        node = _Node(
            group, self.full(name), cookie=KEYS, runtime=runtime, states=self._state_store(), **settings
        )
        node.backend = self._backend
        return node

    def _state_store(self) -> SimStates | None:
        if self._states == COORDINATION:
            return None
        if self._states == VOTERS:
            return VoterLimits(self._ask)
        if self._states == TABLES:
            return SimStates(self._ask)
        return RaftAdvice(self._ask, self._sizes)

    async def _ask(self, call: str, work: Callable[[Tables], T]) -> T:
        await asyncio.sleep(0)
        return work(self._tables)
