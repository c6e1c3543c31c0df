"""An operator who moves the states back and forth during a simulated run, and sometimes turns a move around.

The workload's own checkers show that nothing is lost. What must hold here: after the heal, the last move ends.
"""

from contextlib import suppress

from quorate.consensus import StoreError
from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.stores.layout import COORDINATION, TABLES, VOTERS, Layout
from quorate.durable.stores.records import LAYOUT
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.registry import StateUnavailable

CHANCE = 0.5  # of a run to have moves; the others keep the store that a cluster begins with
PAUSES_S = (0.3, 1.0, 3.0, 3.0, 6.0)  # after the short ones, the last move is still under way
END_S = 90.0
LOOK_S = 0.5


class StateMoves:
    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._stream = sim.tape.stream("state moves")
        self._begun = set[int]()
        self._problems: list[str] = []

    async def run(self, time_s: float) -> None:
        sim, stream = self._sim, self._stream
        until = sim.now + time_s * stream.chance(CHANCE)
        targets = [COORDINATION, TABLES if sim.has_database else VOTERS]
        while sim.now + (pause_s := stream.choice(PAUSES_S)) < until:
            await sim.run_for(pause_s)
            if sim.ready(name := stream.choice(sim.names)):
                with suppress(NodeIsDown, NodeDied, StateUnavailable, StoreError):
                    await sim.start(
                        name, node_storage(sim.node(name).singletons).mover.requests.begin(targets[1])
                    )
                    self._begun.update(layout.number for layout in self._moving().values())
                    targets.reverse()

    async def finish(self) -> None:
        """Wait for the end of the last move."""
        until = self._sim.now + END_S
        while (moving := self._moving()) and self._sim.now < until:
            await self._sim.run_for(LOOK_S)
        self._problems = [
            f"{name} is still {layout.phase.name.lower()} states {END_S:g} s after the heal"
            for name, layout in moving.items()
        ]

    def verdicts(self) -> list[Verdict]:
        if not (count := len(self._begun)) and not self._problems:
            return []
        return [judge("state moves", self._problems, count, f"{count} moves of the states have ended")]

    def _moving(self) -> dict[str, Layout]:
        sim = self._sim
        seen = {
            name: Layout.decode(sim.node(name).store.peek(LAYOUT).value)
            for name in filter(sim.ready, sim.names)
        }
        return {name: layout for name, layout in seen.items() if layout.moves}
