"""Deploys in a run of a built-in workload, and the checker of the shares that the nodes get in them.

One deploy runs under the faults, and the workload's own checkers judge it. Faults may leave any load on a node, so the shares
are measured with a second canary, after the heal, on objects of its own. What must hold there: a canary gets at most twice its share
of new entities.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Any

from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads.deploys import CANARY, NEW, OLD, Deploy
from quorate.jepsen_like.workloads.rollout import Release, Rollout
from quorate.node import Node
from quorate.registry import Singleton

WORKLOADS = ("singletons", "partitioned")
EVERY = 4  # one of so many seeds has deploys
ENTITIES = 60
CANARY_LIMIT = 2.0  # times a node's share
WAIT_S = 30.0
LOOK_S = 0.1


class Visitor(Singleton[None], name="visitor"):
    """An entity that says where it runs."""

    def where(self) -> str:
        return self.node.name


EXPORTS = (Visitor,)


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
        """Start another canary, without faults. That needs all nodes, so it is left out if one has lost its disk for good."""
        sim = self._sim
        if len(sim.names) < 2 or not await self._all_serve():
            return
        await self.rollout.take(CANARY)
        if await self._all_serve():
            await self._measure_canary()

    def verdicts(self) -> list[Verdict]:
        if not self._measured:
            return []
        return [judge("shares", self._problems, len(self._measured), "; ".join(self._measured))]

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
