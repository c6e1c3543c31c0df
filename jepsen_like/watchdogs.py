"""The watchdogs of simulated nodes. They testify with the library's real code, over the simulated network."""

from quorate.consensus.engines.client.store_client import StoreClient
from quorate.core import Runtime, sleep
from quorate.watchdog.testimony import Testimony, testify

from .simulation import SimClock, SimEvent, Simulation
from .simulation.loop import Group
from .simulation.network import HostNetwork
from .simulation.simulation import COOKIE

DELAY_S = 0.002  # until a watchdog notices the death of its node
LATE_S = 2.0  # at most, if its machine is busy. By then, the node may run again


class Watchdogs:
    """Gives each node of a simulation a watchdog from now on, as `Node(watchdog=True)` does: `Watchdogs(sim)`.

    A watchdog testifies after `sim.kill`, and never after a pause, a cut or a loss of power. A share of them, `late`, is slow.
    `closed` counts the testimonies that a voter has confirmed.
    """

    def __init__(self, sim: Simulation, *, late: float = 0.0) -> None:
        self.closed = 0
        self._sim = sim
        self._late = late
        self._stream = sim.tape.stream("watchdogs")
        self._testimonies: dict[str, Testimony] = {}
        self._testifying: dict[str, Group] = {}
        sim.on_event(self._happened)
        for name in filter(sim.ready, sim.names):
            self._watch(name)

    def _happened(self, event: SimEvent) -> None:
        if event.kind == "ready":
            self._watch(event.node)
        elif event.kind in ("killed", "crashed", "stopped", "failed", "refused"):
            # The simulated network has closed all connections of the host, also those of an earlier watchdog.
            if (earlier := self._testifying.pop(event.node, None)) is not None:
                self._sim.loop.end(earlier)
            testimony = self._testimonies.pop(event.node, None)
            if testimony is not None and event.kind == "killed":
                group = self._testifying[event.node] = Group(
                    f"watchdog of {event.node}", world_s=self._sim.now, local_s=0.0, rate=1.0
                )
                work = self._testify(event.node, group, testimony)
                self._sim.loop.create_task(work, context=group.context.copy())

    def _watch(self, name: str) -> None:
        node = self._sim.node(name)
        store = node.store
        assert isinstance(store, StoreClient)

        def tell(*_: object) -> None:
            if (testimony := Testimony.of(node.name, store, COOKIE.encode())) is not None:
                self._testimonies[name] = testimony

        store.session.subscribe(tell)
        tell()

    async def _testify(self, name: str, group: Group, testimony: Testimony) -> None:
        sim, stream = self._sim, self._stream
        runtime = Runtime(HostNetwork(sim.network, sim.host(name), group), SimClock(sim.loop, group), stream)
        await sleep(runtime.clock, stream.uniform(DELAY_S, LATE_S) if stream.chance(self._late) else DELAY_S)
        closed = await testify(runtime, testimony)
        self.closed += closed
        sim.trace.event(sim.now, f"testified {name} {closed}")
