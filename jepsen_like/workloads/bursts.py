"""Bursts: during a simulated run, a node offers an entity three times the calls that it can serve, without waiting for replies.

What must hold: a refused call has no effect, an acknowledged one has exactly one, and the entity answers after the heal.
A loss of the database excuses only the calls that were in progress in the lost time.
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass
from itertools import count

from quorate.core import CallRefused, QuorateError, sleep
from quorate.durable import Durable, Table
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import excusing, lost_ends
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node

WORK_S, TIMES = 0.15, 3
BURST_S, PAUSE_S = 7.0, 12.0  # the longest pause before a burst
TIMEOUTS_S = (1.0, 3.0, 5.0)
ENOUGH = 4  # refusals, which end a burst after the heal
READS, READ_S = 10, 10.0


@dataclass
class Effects:
    times: Table[int, int]


class Bottleneck(Durable[Effects], name="bottleneck"):
    """Counts how often each call has had its effect."""

    async def enter(self, id_: int) -> None:
        await sleep(self.node.lowlevel.runtime.clock, WORK_S)
        self.state.times[id_] = self.state.times.get(id_, 0) + 1

    def read(self) -> dict[int, int]:
        return dict(self.state.times)


class Bursts:
    """The bursts of one run, whose nodes export `Bottleneck`."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._stream = sim.tape.stream("bursts")
        self._planned = False
        self._ids = count(1)
        self._served: dict[int, tuple[float, float]] = {}  # when each began, and when it was acknowledged
        self._refused: list[int] = []
        self._times: dict[int, int] | None = None

    async def run(self, time_s: float) -> None:
        sim, stream = self._sim, self._stream
        until = sim.now + time_s - BURST_S
        while sim.now + (pause_s := stream.uniform(0.0, PAUSE_S)) < until:
            self._planned = True
            await sim.run_for(pause_s)
            if sim.ready(name := stream.choice(sim.names)):
                with suppress(NodeIsDown, NodeDied):
                    await sim.start(name, self._burst(sim.node(name), stream.choice(TIMEOUTS_S)))

    async def finish(self) -> None:
        """Read the effects, after the heal. If faults have kept the bursts from any refusal, a short one comes first."""
        sim = self._sim
        if self._planned and not self._refused and (ready := next(filter(sim.ready, sim.names), None)):
            with suppress(NodeIsDown, NodeDied):
                await sim.start(ready, self._burst(sim.node(ready), min(TIMEOUTS_S), ENOUGH))
        for _ in range(READS if self._served or self._refused else 0):
            name = next(filter(sim.ready, sim.names))
            with suppress(QuorateError):
                self._times = await sim.start(name, self._read(sim.node(name)))
                return
            await sim.run_for(1.0)

    def verdicts(self, history: History) -> list[Verdict]:
        served, refused, times = self._served, self._refused, self._times
        if not served and not refused:
            return []
        losses, excused = lost_ends(history), list[int]()
        if times is None:
            problems = ["the overloaded entity was not read after the heal"]
        else:
            lost = [id_ for id_ in served if id_ not in times]
            for id_ in lost:
                began_s, ended_s = served[id_]
                if any(began_s <= loss.note.time_s and ended_s >= loss.since_s for loss in losses):
                    excused.append(id_)
            problems = [
                *(f"the call {id_} was refused, but has an effect" for id_ in refused if id_ in times),
                *(
                    f"the call {id_} was acknowledged, but has no effect"
                    for id_ in lost
                    if id_ not in excused
                ),
                *(f"the call {id_} has {number} effects" for id_, number in times.items() if number > 1),
            ]
        summary = f"{len(served):,} calls were served, and {len(refused):,} refused"
        summary += excusing(losses, [f"the call {id_}" for id_ in excused])
        return [judge("bursts", problems, len(served) + len(refused), summary)]

    async def _burst(self, node: Node, timeout_s: float, enough: float = math.inf) -> None:
        async with asyncio.TaskGroup() as calls:
            for _ in range(round(BURST_S * TIMES / WORK_S)):
                if len(self._refused) >= enough:
                    break
                calls.create_task(self._call(node, timeout_s, next(self._ids)))
                await sleep(node.lowlevel.runtime.clock, WORK_S / TIMES)

    async def _call(self, node: Node, timeout_s: float, id_: int) -> None:
        try:
            ref = node.entity(Bottleneck, 0).within(timeout_s)
        except RuntimeError:  # the node is stopping
            return
        began_s = self._sim.now
        try:
            await (ref.once(id_) if id_ % 2 else ref).call(Bottleneck.enter, id_)
        except QuorateError as error:
            if isinstance(error, CallRefused):
                self._refused.append(id_)
        else:
            self._served[id_] = began_s, self._sim.now

    async def _read(self, node: Node) -> dict[int, int]:
        return await node.entity(Bottleneck, 0).within(READ_S).call(Bottleneck.read)
