"""How a node that stops gets rid of its partitions of entities. The leader leaves them to it.

A partition that has work, or states to hand over, is assigned to another node immediately, and moves. The others wait for their turn,
and answer calls meanwhile. Then they are released, so no other node has to start them. Few are under way at a time, so no queue grows.

If their class has no hooks for a stop, they end without waiting for the store (`releases.py`). They keep their turn when the node
closes: ending them all together would take no less time, and could cost the node its session.
"""

from collections import OrderedDict
from collections.abc import Sized
from contextlib import suppress
from typing import Protocol

from quorate.consensus import Store, StoreError
from quorate.core import Backlog, Clock, sleep, slices
from quorate.registry.placement.chooser import Chooser
from quorate.registry.placement.controller import AT_ONCE
from quorate.registry.records.singleton_records import partition_spec
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.singletons.shards.lease import RETRY_S
from quorate.registry.singletons.shards.lifecycle import Stage
from quorate.registry.singletons.shards.shard import Shard

from .partition_machine import PartitionMachine, WayOut, way_out
from .releases import Releases

STEP = 40  # partitions and entities that stop together
RELEASED_AT_ONCE = 10  # partitions, in one turn of the loop
LOOK_S = 0.001
STORE_S = 0.005  # between two looks, while too many are under way
STOP_S = 0.5  # for resting entities to stop, before their partition moves instead


class StoppingHost(Protocol):
    partitions: PartitionMachine
    releases: Releases
    shards: dict[bytes, Shard]
    finishing: bool

    def vacate(self, name: bytes) -> bool: ...
    def postpone(self, name: bytes) -> None: ...
    def resume(self, name: bytes) -> None: ...


class Exodus:
    """Serves one of the node's `drains`. `stops` has the entities that wait to be stopped."""

    def __init__(
        self,
        host: StoppingHost,
        store: Store,
        clock: Clock,
        transport: SingletonTransport,
        stops: Backlog,
        drains: Sized,
    ) -> None:
        self._host, self._machine = host, host.partitions
        self._store, self._clock, self._transport = store, clock, transport
        self._stops, self._drains = stops, drains
        self._chooser = Chooser(self._machine.directory)
        self._groups = TxnGroups(store, clock)  # so that no save waits behind them
        self._seen: dict[bytes, int] = {}  # fences
        self._waiting: OrderedDict[bytes, Shard] = OrderedDict()
        self._moving: list[Shard] = []  # that have had their turn, but could not be released
        self._runs = False

    def look(self, name: bytes, shard: Shard, *, busy: bool) -> None:
        """Call this regularly for each shard."""
        host = self._host
        if self._seen.get(name) == shard.lease.fence:
            if name in self._waiting and _way_out(shard, busy=busy) is WayOut.MOVE:
                del self._waiting[name]
                self._send_on(shard)
        elif not shard.policy.alone and self._machine.can_leave(name):
            self._seen[name] = shard.lease.fence
            if (way := _way_out(shard, busy=busy or host.finishing or _works(shard))) is WayOut.MOVE:
                self._send_on(shard)
                return
            self._waiting[name] = shard
            if way is WayOut.POSTPONE:
                host.postpone(name)
            if not self._runs:
                self._runs = True
                self._transport.task(self._run())

    async def _run(self) -> None:
        host = self._host
        await self._announced()
        while self._waiting or await host.releases.write_some():
            self._moving = [shard for shard in self._moving if not shard.over]
            if host.releases.under_way + len(self._moving) >= AT_ONCE and not host.finishing:
                if not await host.releases.write_some():
                    await sleep(self._clock, STORE_S)
                continue
            shards, size = list[Shard](), 0
            while self._waiting and size < STEP:
                shards.append(self._waiting.popitem(last=False)[1])
                size += 1 + len(shards[-1].active)
            resting = (one for one in shards if _way_out(one, busy=_works(one)) is not WayOut.MOVE)
            await self._stop_entities([] if host.finishing else list(resting))
            async for some in slices(shards, RELEASED_AT_ONCE):
                for shard in some:
                    self._transport.submit(self._release, shard)
        self._runs = False

    async def _announced(self) -> None:
        """Wait until the store lists this node as stopping. Then it knows of the nodes that began to stop before it."""
        directory, me = self._machine.directory, self._machine.me
        while self._drains and self._store.session.valid() and not directory.is_stopping(me):
            await sleep(self._clock, STORE_S)

    async def _stop_entities(self, shards: list[Shard]) -> None:
        until = self._clock.monotonic() + STOP_S
        for shard in shards:
            shard.keys.stop_resting()
        await sleep(self._clock, LOOK_S)
        while (
            shards
            and self._clock.monotonic() < until
            and (not self._stops.empty or any(map(_stops_entities, shards)))
        ):
            await sleep(self._clock, LOOK_S)

    def _release(self, shard: Shard) -> None:
        """If no node is left to take a partition, it stays until one joins, because the work in progress here may call it."""
        host, name = self._host, shard.lease.name
        if host.shards.get(name) is not shard or (not host.finishing and host.vacate(name)):
            host.resume(name)
        else:
            self._moving.append(shard)
            self._send_on(shard)

    def _send_on(self, shard: Shard) -> None:
        self._transport.task(self._assign(shard))
        self._host.resume(shard.lease.name)

    async def _assign(self, shard: Shard) -> None:
        """Once the partition has no owner, the leader assigns it."""
        lease, name = shard.lease, shard.lease.name
        spec = partition_spec(name, self._machine.directory.own_version)
        await self._announced()
        while not shard.over and lease.valid() and self._machine.is_assigned_here(name):
            chosen = self._chooser.choose(name, spec, self._machine.me)
            try:
                with suppress(StoreError):
                    if txn := self._machine.departure(name, lease.fence, chosen.node):
                        await self._groups.txn(lease.session, *txn)
            finally:
                self._chooser.forget(chosen)
            await sleep(self._clock, RETRY_S)


def _works(shard: Shard) -> bool:
    return not all(one.rests for one in shard.active.values())


def _way_out(shard: Shard, *, busy: bool) -> WayOut:
    has_hooks = shard.description.hands_over or shard.description.terminates
    return way_out(busy=busy, has_entities=bool(shard.active), has_hooks=has_hooks)


def _stops_entities(shard: Shard) -> bool:
    return any(one.stage > Stage.RUNNING for one in shard.active.values())
