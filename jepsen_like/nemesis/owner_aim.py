"""Finds the node for a fault whose moment is `OWNER` or `OWN_WORK`.

The fault waits until an object gets a message, or a lock is held. With `OWN_WORK`, it waits for a job or a loop instead.
If that takes too long, it hits any node that owns an object or a name. If there is none, it hits the node that it names.
"""

import asyncio
from functools import partial

from quorate.jepsen_like.observers import ShardObserver, owning_nodes, site_of
from quorate.jepsen_like.simulation import SimEvent, Simulation
from quorate.registry.singletons.shards.message import Message

from .fault import OWN_WORK, OWNER, Moment

LOOK_S = 0.03  # for locks


class OwnerAim:
    """Observes one simulation, from its first use on."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._observes = False
        self._waiting: dict[str, list[asyncio.Future[str | None]]] = {OWNER: [], OWN_WORK: []}

    async def wait(self, moment: Moment) -> str | None:
        """Return the node to hit, at this moment. Returns None if no node owns anything."""
        self._observe()
        node = await self._next_worker(moment) or self._any_owner(moment.nth)
        await self._sim.run_for(moment.delay_s)
        return node

    def works(self, name: str, mark: str = OWNER) -> None:
        """An owner on this node has work."""
        for future in self._waiting[mark]:
            if not future.done():
                future.set_result(name)

    async def _next_worker(self, moment: Moment) -> str | None:
        sim = self._sim
        future: asyncio.Future[str | None] = sim.loop.create_future()
        until_s = sim.now + moment.within_s

        def look() -> None:
            for name in self._serving():
                if any(claim.of_block for claim in sim.node(name).registry.claims()):
                    self.works(name)
            if future.done():
                return
            if sim.now + LOOK_S > until_s:
                future.set_result(None)
            else:
                sim.clock.call_later(LOOK_S, look)

        self._waiting[moment.mark].append(future)
        try:
            look()
            return await future
        finally:
            self._waiting[moment.mark].remove(future)

    def _any_owner(self, nth: int) -> str | None:
        sim = self._sim
        owners = [name for name in self._serving() if sim.full(name) in owning_nodes(sim.node(name))]
        return owners[nth % len(owners)] if owners else None

    def _serving(self) -> list[str]:
        return [name for name in self._sim.names if self._sim.ready(name) and not self._sim.paused(name)]

    def _observe(self) -> None:
        if not self._observes:
            self._observes = True
            self._sim.on_event(self._happened)
            for name in filter(self._sim.ready, self._sim.names):
                self._join(name)

    def _happened(self, event: SimEvent) -> None:
        if event.kind == "ready":
            self._join(event.node)

    def _join(self, name: str) -> None:
        node = self._sim.node(name)
        _Arrivals(self, name).join(node)
        site_of(node).watch_work(partial(self.works, name, OWN_WORK))


class _Arrivals(ShardObserver):
    def __init__(self, aim: OwnerAim, name: str) -> None:
        self._aim = aim
        self._name = name

    def arrived(self, shard: bytes, message: Message) -> None:
        super().arrived(shard, message)
        self._aim.works(self._name)
