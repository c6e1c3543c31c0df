"""The back end of all pools in a simulation: a platform that starts runners on machines of their own.

    sim.runners.troubles["refused"] = 0.5       # half of the calls of the back end fail
    sim.pause(sim.runners.running()[0], 10)

A runner is a real member node that runs the library's own `serve`. It has the exports, the version and the other settings
of the node that has started it, as if both ran the same program, and it outlives that node. A call of the back end has its
effect even if the caller dies or gives up meanwhile.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal, Protocol, TypeVar

from quorate.node import Node
from quorate.pools.backend import Launch
from quorate.pools.orders import Orders
from quorate.pools.pool import Pool
from quorate.pools.runner import serve

from .hosts import SimEvent
from .loop import SimLoop
from .network import SimNetwork
from .tape import Tape
from .trace import Trace

T = TypeVar("T")

Trouble = Literal["refused", "hang", "late", "lost-reply", "crash", "stuck"]

CALL_S = (0.002, 0.05)  # each way of a call
BOOT_S = (0.1, 0.6)  # from the start of a runner until its node opens
LATE_S = (0.5, 12.0)
GRACE_S = 10.0  # between SIGTERM and SIGKILL
CRASH = "ImportError: the simulated runner cannot boot"
_OF_THE_PLACE = ("voters", "cluster", "seeds", "discovery", "role", "applications")


class Machines(Protocol):
    """The part of `Simulation` that the back end uses."""

    loop: SimLoop
    network: SimNetwork
    tape: Tape
    trace: Trace

    def launch(
        self, name: str, settings: Mapping[str, Any], main: Callable[[Node], Awaitable[str]]
    ) -> None: ...

    def running(self, name: str) -> bool: ...

    def kill(self, name: str) -> None: ...


@dataclass(slots=True, eq=False)
class _Runner:
    """A runner that exists. `booting` lasts until its process has a node."""

    launch: Launch
    booting: bool = True
    stopping: bool = False
    sigterm: asyncio.Event = field(default_factory=asyncio.Event)


class Runners:
    """The runners of all pools. `troubles` has the share of the calls, or of the boots, that each trouble strikes.

    refused     a call fails, without an effect
    hang        a call has its effect or not, and never returns
    late        a start or a stop fails immediately, and has its effect seconds later
    lost-reply  a call has its effect, and fails
    crash       a runner exits before it has a node
    stuck       a runner exists, but never gets a node

    `late` counts the effects that are still to come, and `used` says whether the simulation exports a pool. `versions` has the
    version of each runner that was ever started. `on_start` is called whenever a node asks for a runner.
    """

    def __init__(self, sim: Machines, exports: Sequence[Any]) -> None:
        self.troubles: dict[Trouble, float] = {}
        self.late = 0
        self.used = any(isinstance(thing, Pool) for thing in exports)
        self.versions: dict[str, str] = {}
        self.on_start: Callable[[Launch], object] = lambda _: None
        self._sim = sim
        self._stream = sim.tape.stream("runners")
        self._runners: dict[str, _Runner] = {}
        self._outputs: dict[str, str] = {}
        self._callbacks: list[Callable[[SimEvent], object]] = []

    def existing(self) -> list[str]:
        """Return the ids of the runners that the platform lists, oldest first."""
        return list(self._runners)

    def running(self) -> list[str]:
        """Return the ids of those that have a process with a node. It may be paused, or not yet open."""
        return [id_ for id_, runner in self._runners.items() if self._runs(runner)]

    def on_event(self, callback: Callable[[SimEvent], object]) -> None:
        """Call back with all further events of the runners' processes."""
        self._callbacks.append(callback)

    # -- for the simulation and its back ends --------------------------------------------------------------

    def backend(self, settings: Mapping[str, Any]) -> "SimBackend":
        """Return the back end for a node with these arguments."""
        dropped = {*_OF_THE_PLACE, "lossless_store"}
        kept = {key: value for key, value in settings.items() if key not in dropped}
        return SimBackend(self, kept | {"grace_s": 0})  # a runner's work ends with its lease

    def happened(self, event: SimEvent) -> None:
        if not self._sim.running(event.node):
            self._exited(event.node, event.detail or event.kind)
        for callback in list(self._callbacks):
            callback(event)

    async def call(self, what: str, effect: Callable[[], T], *, changes: bool = True) -> T | None:
        """Carry a call to the platform and back. Raises `OSError`."""
        stream = self._stream
        there_s, back_s = stream.uniform(*CALL_S), stream.uniform(*CALL_S)
        # An error is a result, because a caller that has died would never retrieve an exception.
        reply: asyncio.Future[T | OSError | None] = asyncio.get_running_loop().create_future()

        def answer(outcome: T | OSError | None) -> None:
            self._later(back_s, lambda: None if reply.done() else reply.set_result(outcome))

        def land() -> None:
            self.late -= 1
            effect()

        def arrive() -> None:
            self._sim.trace.event(self._sim.loop.now, f"back end: {what}")
            broken = OSError(f"{what}: the connection to the simulated platform broke")
            if self._strikes("refused"):
                answer(OSError(f"{what}: the simulated platform refuses"))
            elif self._strikes("hang"):
                if stream.chance(0.5):
                    effect()
            elif changes and self._strikes("late"):
                self.late += 1
                self._later(stream.uniform(*LATE_S), land)
                answer(broken)
            else:
                result = effect()
                answer(broken if self._strikes("lost-reply") else result)

        self._later(there_s, arrive)
        if isinstance(outcome := await reply, OSError):
            raise outcome
        return outcome

    def start(self, launch: Launch, settings: Mapping[str, Any]) -> None:
        if launch.id in self._runners:
            return
        runner = self._runners[launch.id] = _Runner(launch)
        self.versions[launch.id] = settings.get("version", "")
        if not self._strikes("stuck"):
            self._later(self._stream.uniform(*BOOT_S), partial(self._boot, runner, settings))

    def stop(self, id_: str) -> None:
        """Send SIGTERM, and SIGKILL after `GRACE_S`."""
        runner = self._runners.get(id_)
        if runner is None or runner.stopping:
            return
        runner.stopping = True
        if not self._runs(runner):
            del self._runners[id_]
        else:
            self.terminate(id_)
            self._later(GRACE_S, partial(self._kill, runner))

    def terminate(self, id_: str) -> None:
        """Send SIGTERM to a runner, which then finishes its work and exits."""
        self._runners[id_].sigterm.set()

    def listed(self, group: str) -> Collection[str]:
        return [id_ for id_, runner in self._runners.items() if runner.launch.group == group]

    def output(self, id_: str) -> str:
        return self._outputs.get(id_, "")

    # -- inside --------------------------------------------------------------------------------------------

    def _boot(self, runner: _Runner, settings: Mapping[str, Any]) -> None:
        id_ = runner.launch.id
        if self._runners.get(id_) is not runner:
            return
        if self._strikes("crash"):
            self._exited(id_, CRASH)
            return
        runner.booting = False
        orders = Orders.read(runner.launch.environment)
        self._sim.launch(id_, {**settings, **orders.node_options()}, partial(_serve, orders, runner.sigterm))

    def _runs(self, runner: _Runner) -> bool:
        return not runner.booting and self._sim.running(runner.launch.id)

    def _kill(self, runner: _Runner) -> None:
        if self._runners.get(runner.launch.id) is runner and self._runs(runner):
            self._sim.kill(runner.launch.id)

    def _exited(self, id_: str, output: str) -> None:
        self._outputs[id_] = output
        del self._runners[id_]

    def _strikes(self, trouble: Trouble) -> bool:
        return trouble in self.troubles and self._stream.chance(self.troubles[trouble])

    def _later(self, delay_s: float, action: Callable[[], object]) -> None:
        """Act outside of all processes."""
        sim = self._sim
        sim.loop.call_at_world(sim.loop.now + delay_s, action, (), sim.network.world.copy())


class SimBackend:
    """The `Backend` of one node. Its runners get `settings` as the arguments of their nodes."""

    def __init__(self, runners: Runners, settings: Mapping[str, Any]) -> None:
        self._runners = runners
        self._settings = settings

    async def start(self, launch: Launch) -> None:
        self._runners.on_start(launch)
        await self._runners.call(f"start {launch.id}", partial(self._runners.start, launch, self._settings))

    async def stop(self, id: str) -> None:
        await self._runners.call(f"stop {id}", partial(self._runners.stop, id))

    async def list(self, group: str) -> Collection[str]:
        return await self._runners.call("list", partial(self._runners.listed, group), changes=False) or ()

    async def output(self, id: str) -> str:
        return await self._runners.call("output", partial(self._runners.output, id), changes=False) or ""


async def _serve(orders: Orders, sigterm: asyncio.Event, node: Node) -> str:
    return (await serve(node, orders, drain=sigterm)).reason
