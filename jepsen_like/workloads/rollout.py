"""Carries out a `Deploy` in a simulation, as an operator does: it drains, stops and starts one node at a time.

Faults go on meanwhile. A node that a fault has stopped gets its next version when that fault ends. The rollout kills no process.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from quorate.consensus import StoreError
from quorate.jepsen_like.record import VersionRecord
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, SimEvent, Simulation

from .deploys import CANARY, OLD, ROLL, ROLLBACK, Deploy

STEPS = {CANARY: "the canary", ROLL: "the rolling deploy", ROLLBACK: "the rollback"}
BEGINS = {
    CANARY: (0.1, 0.2),
    ROLL: (0.35, 0.45),
    ROLLBACK: (0.65, 0.75),
}  # at the earliest, as shares of the run
BETWEEN_S = (0.2, 1.0)  # two nodes
HOLD_S = 2.0  # after each step
HEALTH_S = 3.0  # the longest wait for a session of the new process
DRAIN_S = 5.0
LOOK_S = 0.05


class Release(NamedTuple):
    """One version of an application, as arguments of `Node`."""

    version: str
    exports: Sequence[Any]


class Rollout:
    """`releases` has those for `OLD` and `NEW`. All nodes run the old one at first.

    `step` is the key in `STEPS` of the last step that has begun, or 0. `records` has each change of a node's version.
    """

    def __init__(self, sim: Simulation, deploy: Deploy, releases: Mapping[str, Release]) -> None:
        self.step = 0
        self.is_over = False
        self.records = [VersionRecord(0, name, releases[OLD].version) for name in sim.names]
        self._sim = sim
        self._deploy = deploy
        self._releases = releases
        self._stream = sim.tape.stream("rollout")
        self._next = dict.fromkeys(sim.names, releases[OLD].version)  # for the next start of each node
        sim.on_event(self._happened)

    def versions(self) -> dict[str, str]:
        """Return the version of each node's latest process."""
        return {record.node: record.version for record in self.records}

    async def run(self, time_s: float) -> None:
        """Spread the steps over `time_s` seconds. Faults can make that take longer."""
        sim, begun_s = self._sim, self._sim.now
        for step, (earliest, latest) in BEGINS.items():
            if self._changes(step):
                at_s = begun_s + time_s * self._stream.uniform(earliest, latest)
                await sim.run_for(max(0.0, at_s - sim.now))
                await self.take(step)
        self.is_over = True

    async def take(self, step: int) -> None:
        """Replace each node that has another version after this step."""
        self.step, changes = step, self._changes(step)
        while changes:
            name = self._stream.choice(list(changes))
            await self._replace(name, changes.pop(name))
            await self._sim.run_for(self._stream.uniform(*BETWEEN_S) if changes else HOLD_S)

    def _changes(self, step: int) -> dict[str, Release]:
        names = self._sim.names
        wanted = {
            name: self._releases[self._deploy.version_at(place, len(names), step)]
            for place, name in enumerate(names)
        }
        return {name: release for name, release in wanted.items() if release.version != self._next[name]}

    async def _replace(self, name: str, release: Release) -> None:
        sim = self._sim
        sim.configure(name, version=release.version, exports=tuple(release.exports))
        self._next[name] = release.version
        boot = sim.boot(name)
        while sim.boot(name) == boot and sim.running(name) and not sim.ready(name):
            await sim.run_for(LOOK_S)
        if sim.boot(name) == boot:
            with suppress(NodeDied, NodeIsDown):  # the fault that has stopped it also starts it
                await self._restart(name)
        until_s = sim.now + HEALTH_S
        while sim.now < until_s and not (sim.ready(name) and sim.node(name).store.session.valid()):
            await sim.run_for(LOOK_S)

    async def _restart(self, name: str) -> None:
        sim, boot = self._sim, self._sim.boot(name)
        with suppress(StoreError):  # a fault may keep it from the store
            await sim.start(name, sim.node(name).drain(DRAIN_S))
        if sim.boot(name) == boot:
            await sim.stop(name, drain_s=None, cancel=True)
            sim.restart(name)

    def _happened(self, event: SimEvent) -> None:
        if event.kind == "started" and self.versions()[event.node] != self._next[event.node]:
            self.records.append(VersionRecord(round(event.at_s * 1e9), event.node, self._next[event.node]))
