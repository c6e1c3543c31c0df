"""Lets faults wait for the moment at which a node reaches one of the library's marks."""

import asyncio
from dataclasses import dataclass, field, replace

from quorate.jepsen_like.nemesis.fault import Fault, Moment
from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.simulation.loop import current_group

SPARED_S = 3.0
"""After a node was hit, a workload's moments there do not count for so long. They are frequent, and a second fault would hide the first."""


@dataclass(frozen=True, slots=True)
class Reached:
    """A node has reached a mark."""

    mark: str
    node: str


@dataclass(slots=True)
class _Waiter:
    moment: Moment
    counted: set[str] = field(default_factory=set)


class Moments:
    """The marks that one nemesis has seen, and the faults that wait for one."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._seen: set[str] = set()
        self._spared_until_s: dict[str, float] = {}  # by node
        self._waiting: dict[asyncio.Future[Reached | None], _Waiter] = {}

    def reached(self, mark: str, is_library: bool) -> None:
        """Count a mark. This runs inside the node's callback, so faults begin only after that callback."""
        group = current_group()
        if group is None or group.name not in self._sim.names:
            return
        struck: Moment | None = None  # faults with equal moments begin together
        for future, waiter in self._waiting.items():
            moment = waiter.moment
            wanted = mark.startswith(moment.mark) if moment.mark else is_library
            spared = not is_library and self._sim.now < self._spared_until_s.get(group.name, 0.0)
            if wanted and (moment == struck or not spared) and not (moment.new and mark in self._seen):
                waiter.counted.add(mark)
                if len(waiter.counted) == moment.nth and not future.done():
                    future.set_result(Reached(mark, group.name))
                    struck = moment
                    self._spared_until_s[group.name] = self._sim.now + SPARED_S
        self._seen.add(mark)

    async def wait(self, moment: Moment) -> Reached | None:
        """Return at this moment, or with None if it has not come in time."""
        future: asyncio.Future[Reached | None] = self._sim.loop.create_future()

        def give_up() -> None:
            if not future.done():
                future.set_result(None)

        timer = self._sim.clock.call_later(moment.within_s, give_up)
        self._waiting[future] = _Waiter(moment)
        try:
            reached = await future
        finally:
            del self._waiting[future]
            timer.cancel()
        if reached is not None and moment.delay_s:
            await self._sim.run_for(moment.delay_s)
        return reached

    def aim(self, fault: Fault, node: str) -> Fault:
        """Return the fault with `node` in the first place, or with another node there if it is meant for a peer."""
        assert fault.moment is not None
        if not fault.nodes:
            return fault
        first, names = fault.nodes[0], self._sim.names
        if fault.moment.peer:
            node = names[(names.index(node) + 1) % len(names)] if first == node else first
        swapped = {first: node, node: first}
        return replace(fault, nodes=tuple(swapped.get(name, name) for name in fault.nodes))
