"""The `etcd` engine for the conformance suite: a real etcd, in real time. Each cluster of stores has a prefix of its own."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

import pytest

from quorate.consensus import Store, Timing
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.store import SESSION_S, EtcdStore
from quorate.consensus.engines.memory.authority import KeptSession
from quorate.consensus.session_keeper import Holder
from quorate.core import RealClock
from tests.consensus.conformance.conformance import RESTART, SUSPEND, Cluster, Engine
from tests.support import SeededEntropy

from .members import Members

T = TypeVar("T")


class EtcdCluster(Cluster):
    step_s = 0.02
    nodes_vote = False

    def __init__(self, members: Members, nodes: int, timing: Timing) -> None:
        self.members = members
        self.preset = timing
        self.timing = replace(timing, session_ttl_s=max(timing.session_ttl_s, SESSION_S))
        self.entropy = SeededEntropy()
        self.creations: dict[str, int] = {}
        self.records: dict[str, KeptSession] = {}
        self.names: dict[Store, str] = {}
        self.stores: list[EtcdStore] = [self.start(f"n{number}") for number in range(nodes)]

    def address_for(self, name: str) -> str:
        return self.members.address

    def timing_for(self, name: str) -> Timing:
        return self.preset

    def start(self, name: str) -> EtcdStore:
        creation = self.creations[name] = self.creations.get(name, 0) + 1
        store = EtcdStore(
            holder=Holder(name, creation, self.records.setdefault(name, KeptSession())),
            address=EtcdAddress.parse(self.address_for(name)),
            clock=RealClock(),
            entropy=self.entropy,
            timing=self.timing_for(name),
        )
        self.names[store] = name
        return store

    async def pass_time(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def do(self, operation: Awaitable[T], *, within_s: float = 60.0) -> T:
        async with asyncio.timeout(within_s):
            return await operation

    async def suspend(self, store: Store) -> None:
        async def never(*_: object) -> None:
            await asyncio.Event().wait()

        own = self.own(store)
        vars(own)["_renew"] = vars(own._keeper)["_write"] = never

    async def resume(self, store: Store) -> None:
        own = self.own(store)
        del vars(own)["_renew"]
        own._keeper._write, own._keeper._opening = own._carry_out, None

    async def crash(self, store: Store) -> None:
        own = self.own(store)
        own._stopped = True
        own._watches.clear()
        own._leader_subscribers.clear()
        own._keeper.session.unsubscribe_all()
        assert own._timer is not None
        own._timer.cancel()
        for task in (tasks := list(own._tasks._tasks)):
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await own._connection.close()

    async def restart(self, store: Store) -> Store:
        new = self.start(self.names[store])
        self.stores[self.stores.index(self.own(store))] = new
        return new

    def own(self, store: Store) -> EtcdStore:
        assert isinstance(store, EtcdStore)
        return store


@asynccontextmanager
async def start_etcd(nodes: int, timing: Timing | None = None) -> AsyncIterator[EtcdCluster]:
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    with tempfile.TemporaryDirectory() as folder:
        async with Members(Path(folder), 1) as members:
            cluster = EtcdCluster(members, nodes, timing or Timing.lan())
            try:
                yield cluster
            finally:
                for store in cluster.stores:
                    await store.close()


ETCD = Engine("etcd", start_etcd, frozenset({SUSPEND, RESTART}))
PATIENT_ETCD = Engine("etcd", partial(start_etcd, timing=Timing.wan()))
"""Its sessions survive that the test gets no processor time for some seconds."""
