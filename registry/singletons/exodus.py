"""How a node that stops gets rid of its partitions of entities. The leader leaves them to it.

A partition that has work, or states to hand over, is assigned to another node immediately, and moves. The others wait for their turn,
and answer calls meanwhile. Then they are released, so no other node has to start them. Few are under way at a time, so no queue grows.

If their class has no hooks for a stop, they end without waiting for the store (`releases.py`). They keep their turn when the node
closes: ending them all together would take no less time, and could cost the node its session.
"""

from collections import OrderedDict
from contextlib import suppress

from quorate.consensus import Put, StoreError, unchanged
from quorate.core import sleep, slices
from quorate.registry.placement.chooser import Chooser
from quorate.registry.placement.controller import AT_ONCE
from quorate.registry.records.keys import ASSIGNMENTS, OWNERS
from quorate.registry.records.singleton_records import encode_assignment, is_on_demand
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.shards.lease import RETRY_S
from quorate.registry.shards.lifecycle import Stage
from quorate.registry.shards.shard import Shard

from .host import Host

STEP = 40  # partitions and entities that stop together
RELEASED_AT_ONCE = 10  # partitions, in one turn of the loop
LOOK_S = 0.001
STORE_S = 0.005  # between two looks, while too many are under way
STOP_S = 0.5  # for resting entities to stop, before their partition moves instead


class Exodus:
    """That of one drain."""

    def __init__(self, host: Host) -> None:
        site = self._site = host.site
        self._host = host
        self._chooser = Chooser(site.directory)
        self._groups = TxnGroups(site.store, site.clock, site.task)  # so that no save waits behind them
        self._seen: dict[bytes, int] = {}  # fences
        self._waiting: OrderedDict[bytes, Shard] = OrderedDict()
        self._moving: list[Shard] = []  # that have had their turn, but could not be released
        self._runs = False

    def look(self, name: bytes, shard: Shard, *, busy: bool) -> None:
        """Call this regularly for each shard."""
        host, site = self._host, self._site
        if self._seen.get(name) == shard.lease.fence:
            if name in self._waiting and (busy or _has_hooks(shard)):
                del self._waiting[name]
                self._send_on(shard)
        elif self._can_leave(name):
            self._seen[name] = shard.lease.fence
            if busy or host.finishing or not _only_rests(shard):
                self._send_on(shard)
                return
            self._waiting[name] = shard
            if not (shard.kind._quorate_hands_over or shard.kind._quorate_terminates):
                host.postpone(name)
            if not self._runs:
                self._runs = True
                site.task(self._run())

    def _can_leave(self, name: bytes) -> bool:
        directory, me = self._site.directory, self._site.node.name
        if (want := directory.wants.get(name)) is None or not is_on_demand(name, want):
            return False
        return any(one.node != me and one.takes(want.kind) for one in directory.members.values())

    async def _run(self) -> None:
        host, site = self._host, self._site
        await self._announced()
        while self._waiting or await host.releases.write_some():
            self._moving = [shard for shard in self._moving if not shard.over]
            if host.releases.under_way + len(self._moving) >= AT_ONCE and not host.finishing:
                if not await host.releases.write_some():
                    await sleep(site.clock, STORE_S)
                continue
            shards, size = list[Shard](), 0
            while self._waiting and size < STEP:
                shards.append(self._waiting.popitem(last=False)[1])
                size += 1 + len(shards[-1].active)
            await self._stop_entities([] if host.finishing else list(filter(_only_rests, shards)))
            async for some in slices(shards, RELEASED_AT_ONCE):
                for shard in some:
                    site.transport.submit(self._release, shard)
        self._runs = False

    async def _announced(self) -> None:
        """Wait until the store lists this node as stopping. Then it knows of the nodes that began to stop before it."""
        site = self._site
        while site.drains and site.store.session.valid() and not site.is_stopping(site.node.name):
            await sleep(site.clock, STORE_S)

    async def _stop_entities(self, shards: list[Shard]) -> None:
        site, until = self._site, self._site.now() + STOP_S
        for shard in shards:
            shard.keys.stop_resting()
        await sleep(site.clock, LOOK_S)
        while shards and site.now() < until and (not site.stops.empty or any(map(_stops_entities, shards))):
            await sleep(site.clock, LOOK_S)

    def _release(self, shard: Shard) -> None:
        """If no node is left to take a partition, it stays until one joins, because the work in progress here may call it."""
        host, name = self._host, shard.lease.name
        if host.shards.get(name) is not shard or (not host.finishing and host.owners[name].vacate()):
            host.resume(name)
        else:
            self._moving.append(shard)
            self._send_on(shard)

    def _send_on(self, shard: Shard) -> None:
        self._site.task(self._assign(shard))
        self._host.resume(shard.lease.name)

    async def _assign(self, shard: Shard) -> None:
        """Once the partition has no owner, the leader assigns it."""
        site, lease, name = self._site, shard.lease, shard.lease.name
        await self._announced()
        while not shard.over and lease.valid():
            assigned, revision = site.directory.places.get(name, (None, 0))
            if assigned != site.node.name:
                return
            guards = [unchanged(OWNERS + name, lease.fence), unchanged(ASSIGNMENTS + name, revision)]
            with self._chooser.node_for(name, assigned) as node, suppress(StoreError):
                if node is not None and node != assigned:
                    put = Put(ASSIGNMENTS + name, encode_assignment(site.codec, node))
                    await self._groups.txn(lease.session, guards, [put])
            await sleep(site.clock, RETRY_S)


def _only_rests(shard: Shard) -> bool:
    """Whether it has no work, and its stop runs no code of the user."""
    return not _has_hooks(shard) and all(one.rests for one in shard.active.values())


def _has_hooks(shard: Shard) -> bool:
    return bool(shard.active) and (shard.kind._quorate_hands_over or shard.kind._quorate_terminates)


def _stops_entities(shard: Shard) -> bool:
    return any(one.stage > Stage.RUNNING for one in shard.active.values())
