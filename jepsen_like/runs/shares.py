"""Deploys in a run of a built-in workload, and the checker of the shares that the nodes get in them.

One deploy runs under the faults, and the workload's own checkers judge it. Faults may leave any load on a node, so the shares
are measured in a second deploy, after the heal, on objects of its own. What must hold there: a canary gets at most twice its share
of new entities. In a rollback that begins balanced, no node has more than 1.5 times its share of the singletons.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from math import ceil
from typing import Any

from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads.deploys import CANARY, NEW, OLD, ROLL, ROLLBACK, Deploy
from quorate.jepsen_like.workloads.rollout import Release, Rollout
from quorate.node import Node
from quorate.registry import Name, Singleton
from quorate.registry.placement.choice import FACTOR
from quorate.registry.placement.deploy_end import AFTER_DRAIN_S
from quorate.registry.placement.versions import ROLLBACK_FROM

WORKLOADS = ("singletons", "partitioned")
EVERY = 4  # one of so many seeds has deploys
SINGLETONS = ENTITIES = 60
CANARY_LIMIT, ROLLBACK_LIMIT = 2.0, 1.5  # times a node's share
SLACK = 3  # singletons by which a balanced node may exceed its share
WAIT_S = 30.0
MARGIN_S = 5.0
LOOK_S = 0.1
RESIDENTS = [f"resident/{number}" for number in range(SINGLETONS)]


class Resident(Singleton[None], name="resident"):
    """A singleton that only takes its place."""


class Visitor(Singleton[None], name="visitor"):
    """An entity that says where it runs."""

    def where(self) -> str:
        return self.node.name


EXPORTS = (Resident, Visitor)


def has_deploys(workload: str, seed: int) -> bool:
    return workload in WORKLOADS and seed % EVERY == EVERY - 1


class Deploys:
    """Those of one run. Both versions have these `exports`, which include `EXPORTS`."""

    def __init__(self, sim: Simulation, exports: Sequence[Any]) -> None:
        self._sim = sim
        deploy = Deploy(sim.tape.stream("canary").random(), rolls=True, rolls_back=True)
        self.rollout = Rollout(sim, deploy, {version: Release(version, exports) for version in (OLD, NEW)})
        self._problems: list[str] = []
        self._measured: list[str] = []

    async def measure(self) -> None:
        """Deploy once more, without faults. That needs all nodes, so it is left out if one has lost its disk for good."""
        sim = self._sim
        if len(sim.names) < 2 or not await self._all_serve():
            return
        await self.rollout.take(CANARY)
        if await self._all_serve():
            await self._measure_canary()
        await self.rollout.take(ROLL)
        await sim.run_for(AFTER_DRAIN_S + MARGIN_S)  # until the deploy has ended
        if len(sim.names) > ROLLBACK_FROM and await self._all_serve():
            # Only now, because singletons that the deploy has moved would need minutes to be balanced again.
            await sim.start(sim.names[0], self._create_residents(sim.node(sim.names[0])))
            if self._is_balanced():
                await self._measure_rollback()

    def verdicts(self) -> list[Verdict]:
        if not self._measured:
            return []
        return [judge("shares", self._problems, len(self._measured), "; ".join(self._measured))]

    async def _create_residents(self, node: Node) -> None:
        await asyncio.gather(*(node.singleton(Name(Resident, key), timeout_s=WAIT_S) for key in RESIDENTS))

    async def _measure_canary(self) -> None:
        """An old node calls the entities, because one that a new node creates must stay on the new version."""
        sim = self._sim
        by_version = {version: name for name, version in self.rollout.versions().items()}
        canary, caller = by_version[NEW], by_version[OLD]
        load = (await sim.start(caller, self._visit(sim.node(caller))))[sim.full(canary)]
        text = f"the canary {canary} had {load} of {ENTITIES} entities"
        self._note(text, load, CANARY_LIMIT * ENTITIES / len(sim.names))

    async def _visit(self, node: Node) -> Counter[str]:
        visitors = [node.entity(Visitor, number).within(WAIT_S) for number in range(ENTITIES)]
        return Counter(await asyncio.gather(*(visitor.call(Visitor.where) for visitor in visitors)))

    async def _measure_rollback(self) -> None:
        """While one node is away, the others have its share too."""
        nodes, peak = len(self._sim.names), 0
        rolling = asyncio.create_task(self.rollout.take(ROLLBACK), name="rollback")
        while not rolling.done():
            peak = max(peak, self._fullest())
            await self._sim.run_for(LOOK_S)
        await rolling
        limit = max(ROLLBACK_LIMIT * SINGLETONS / nodes, SINGLETONS / (nodes - 1) + SLACK)
        self._note(f"in the rollback, the fullest node had {peak} of {SINGLETONS} singletons", peak, limit)

    def _is_balanced(self) -> bool:
        return self._fullest() <= ceil(FACTOR * SINGLETONS / len(self._sim.names))

    def _fullest(self) -> int:
        """Return the most residents that a node has, by its own account."""
        return max(map(self._load, filter(self._sim.ready, self._sim.names)), default=0)

    def _load(self, name: str) -> int:
        node = self._sim.node(name)
        statuses = map(node.singletons.status_of, RESIDENTS)
        return sum(status is not None and status.owner == node.name for status in statuses)

    def _note(self, text: str, load: int, limit: float) -> None:
        self._measured.append(text)
        if load > limit:
            self._problems.append(f"{text}, but the limit is {limit:.0f}")

    async def _all_serve(self) -> bool:
        """Wait until every node has a session. Returns False if that does not happen."""
        sim, until_s = self._sim, self._sim.now + WAIT_S
        while not all(sim.ready(name) and sim.node(name).store.session.valid() for name in sim.names):
            if sim.now >= until_s:
                return False
            await sim.run_for(LOOK_S)
        return True
