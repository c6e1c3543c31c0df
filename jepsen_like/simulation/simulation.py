"""A whole cluster in one process, on simulated time, from one seed."""

import asyncio
import gc
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import Any, Literal, Self, TypeVar

from quorate.configuration.config import require_grace
from quorate.consensus import SNAPSHOT_AFTER_BYTES, Timing
from quorate.core import Clock, ConfigError, LinkConfig, Runtime, sleep
from quorate.durable.objects.convoy import ConvoyCell
from quorate.durable.stores.layout import VOTERS
from quorate.jepsen_like.simulation.disk import SimDisk
from quorate.node import Node
from quorate.presets import GRACE_S, Preset
from quorate.registry.errors import NotASingleton

from .children import SimChild
from .clock import SimClock, WorldClock
from .costs import charged
from .database import DatabaseServer, Trouble
from .errors import NodeDied, NodeIsDown, SimulationError, described
from .guard import guarded, running_program
from .hosts import Boot, EventKind, Host, Machine, SimEvent, SimNode, SimStats
from .links import LinkState
from .loop import Group, SimLoop
from .network import HostNetwork, SimNetwork
from .runners import Runners
from .state_limits import require_states
from .tape import Tape
from .trace import Trace

log = logging.getLogger("quorate.simulation")

T = TypeVar("T")

APP = "sim"
PORT = 9000
COOKIE = "the cookie of a simulated cluster"
SYNC_S = 0.0003
LIMIT_S = 3600.0
SQL = "sql"  # the store in a simulated database
DATABASE_LATENCIES_S = (0.0002, 0.001, 0.005)


def simulate(main: Callable[[], Coroutine[Any, Any, T]], *, limit_s: float | None = LIMIT_S) -> T:
    """Run `await main()` on simulated time and return its result. If `main` has arguments: `simulate(lambda: main(7))`.

    Raises what `main` raises; `Hang` if all tasks wait while nothing is scheduled, or after `limit_s` simulated
    seconds; `NotSimulated` if code uses something real; `SimulationError` if an exception was not handled.
    """
    loop = SimLoop()
    loop.limit_s = limit_s
    unhandled: list[dict[str, Any]] = []
    loop.set_exception_handler(lambda _, context: unhandled.append(context))
    collecting = gc.isenabled()
    gc.disable()  # the seed does not decide when it runs, and finalisers have side effects
    try:
        with guarded(loop), charged(loop.spend):
            try:
                result = loop.run_until_complete(main())
            finally:
                loop.finish()
    except BaseException as error:
        for context in unhandled:
            error.add_note(f"an earlier error was not handled: {described(context)}")
        raise
    finally:
        if collecting:
            gc.enable()
        loop.close()
    if unhandled:
        raise SimulationError(
            f"{len(unhandled)} unhandled error(s): {'; '.join(map(described, unhandled[:10]))}"
        ) from unhandled[0].get("exception")
    return result


class Simulation:
    """A simulated cluster, for use with `async with`.

        async def main() -> None:
            async with Simulation(seed=7, nodes=5, exports=[Counter]) as sim:
                counter = await sim.node("n1").singleton(COUNTER)
                sim.isolate("n1")
                await sim.run_for(30)
                sim.heal()

        simulate(main)

    The nodes run the library's real code. Only the network, disk, clock and randomness behind their `Runtime` are
    simulated. Times are seconds of global simulated time, which starts at 0. The simulation decides which processes run.
    The same seed and the same program do the same things in the same order; compare `trace_hash()` to verify it.

    `nodes` is the number of nodes, or their names (by default "n1", "n2", ...). Hosts have the names of their nodes. The
    last `members` of them keep no log (they have no data directory). The last `spares` of the others have no vote at the
    beginning. If there are some, the cluster chooses its voters itself.
    `exports` are the classes that other nodes may start. `preset`, `timing`, `links`, `snapshot_after_bytes`, `store`,
    `version`, `grace_s` and `lossless_store` are those of `quorate.Node`. With `order="seeded"`, callbacks of one turn of the loop run in a random order. `trace`
    keeps the lines of the trace (`sim.trace.lines`), `record` the random draws (`sim.tape.draws`). With `start=False`,
    no node runs until `restart`.

    `states` is "coordination" (the default) or "voters". With `store="sql"`, it can only be "tables".

    With `store="sql"`, the log is in `sim.database`, and no node keeps it. The seed decides the database's latency, whether
    it notifies, and whether the first node has a disk.

    Each pool runs on `sim.runners`, in place of its own back end. A runner is not in `names` and has no events, but the
    methods take its id as the name of a node.

    Leaving the block ends the simulation without closing the nodes. Raises `ConfigError` outside of `simulate`, or
    if a node refuses its settings.

    `with sim.database.trouble(kind, nodes=["n1"])` makes the database "refusing", "silent", "slow", "late", "read-only" or
    "full", or gives a "lost-reply". It also has `restart()` and `fail_over(lost_s=1)`. Partitions cut only links, but
    `isolate` also cuts a node off from the database. `sim.runners.troubles["crash"] = 0.5` makes half of the boots of
    runners fail.

    Each callback costs a fixed simulated time. A blocking function that runs for 10 real seconds without waiting raises
    `Hang`. Waits inside C, such as `flock`, take real time, and no simulated code runs meanwhile. So threads that share an
    SQLite file need a `threading.Lock` around each transaction. On free-threaded Python, set `PYTHON_GIL=1` if other
    threads exist.
    """

    def __init__(
        self,
        *,
        seed: int = 0,
        nodes: int | Sequence[str] = 3,
        members: int = 0,
        spares: int = 0,
        preset: Preset | str = Preset.LAN,
        timing: Timing | None = None,
        links: LinkConfig | None = None,
        exports: Sequence[Any] = (),
        snapshot_after_bytes: int | None = None,
        store: str = "raft",
        states: str | None = None,
        version: str = "",
        grace_s: float = GRACE_S,
        lossless_store: bool = False,
        order: Literal["fifo", "seeded"] = "fifo",
        start: bool = True,
        trace: bool = False,
        record: bool = False,
    ) -> None:
        names = tuple(f"n{i}" for i in range(1, nodes + 1)) if isinstance(nodes, int) else tuple(nodes)
        if not names or len(set(names)) != len(names):
            raise ConfigError(f"a simulation needs at least one node, and names that differ, not {nodes!r}")
        self.seed = seed
        if min(members, spares) < 0 or members + spares >= len(names):
            raise ConfigError(f"{members} members and {spares} spares leave no voter")
        self.has_database = store == SQL
        require_states(states, has_database=self.has_database)
        require_grace(grace_s, lossless_store)
        if self.has_database:
            if spares:
                raise ConfigError("the store in a database has no voters, so it has no spares")
            members = len(names)
        self.names: tuple[str, ...] = names
        self.keepers: tuple[str, ...] = names[: len(names) - members]  # with a data directory
        self._voters = self.founders = self.keepers[: len(self.keepers) - spares]
        self.voters_change = spares > 0
        self.tape = Tape(seed, record=record)
        self.trace = Trace(keep=trace)
        self._settings: dict[str, Any] = {
            "preset": Preset(preset),
            "timing": timing,
            "links": links,
            "exports": tuple(exports),
            "snapshot_after_bytes": snapshot_after_bytes or SNAPSHOT_AFTER_BYTES,
            "store": store,
            "version": version,
            "grace_s": grace_s,
            "lossless_store": lossless_store,
        }
        if states == VOTERS:  # each of the others is the default of its store
            self._settings["states"] = states
        self._own_settings: dict[str, dict[str, Any]] = {name: {} for name in names}
        self._order = order
        self._start = start
        self._entering = False
        self._isolations: list[Trouble] = []
        self._isolated: list[str] = []
        self._callbacks: list[Callable[[SimEvent], object]] = []

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, SimLoop):
            raise ConfigError("a Simulation needs simulated time: run it with simulate(main)")
        self.loop = loop
        self.program = running_program()
        self.program.seed(self.seed)
        if self._order == "seeded":
            loop.shuffler = self.tape.stream("scheduling")
        self.clock: Clock = WorldClock(loop)
        self.network = SimNetwork(loop, self.tape.stream("network"), self.trace)
        loop.connector = self.network
        self._disks = self.tape.stream("disk")
        self._with_disk = self.keepers
        if self.has_database:
            self._make_database()
        self._machines: dict[str, Machine] = {}
        for name in self.names:
            self._add_machine(name)
        self.runners = Runners(self, self._settings["exports"])
        if self._start:
            for name in self.names:
                self.restart(name)
            self._entering = True
            for name in self.names:
                await self.up(name)
            self._entering = False
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for machine in self._machines.values():
            if machine.boot is not None:
                self._end_boot(machine, "the simulation ended")
                self.network.kill(machine.host)
        self.loop.connector = None
        self.loop.shuffler = None

    @property
    def database(self) -> DatabaseServer:
        """The database, with its faults. Raises `ConfigError` unless the store is "sql"."""
        if not self.has_database:
            raise ConfigError('this simulation has no database: use store="sql"')
        return self._database

    # -- time ----------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Global simulated time: seconds since the start."""
        return self.loop.now

    async def run_for(self, seconds: float) -> None:
        """Let the simulation run for `seconds` of global time."""
        await sleep(self.clock, seconds)

    # -- nodes ---------------------------------------------------------------------------------------------

    def full(self, name: str) -> str:
        """Return the full name of a node, such as "sim@n1:9000"."""
        return f"{APP}@{self._machine(name).host.name}:{PORT}"

    def short(self, full_name: str) -> str:
        """Return the short name of a node, such as "n1"."""
        return full_name.partition("@")[2].rpartition(":")[0]

    def running(self, name: str) -> bool:
        """Whether the node's process exists. It may be paused, or not ready."""
        return self._machine(name).boot is not None

    def ready(self, name: str) -> bool:
        """Whether the node's process exists and its `Node` is open. A paused node stays ready."""
        boot = self._machine(name).boot
        return boot is not None and boot.ready

    def paused(self, name: str) -> bool:
        """Return whether the node is paused."""
        boot = self._machine(name).boot
        return boot is not None and boot.group.paused

    def node(self, name: str) -> Node:
        """Return the open `Node`. Raises `NodeIsDown`."""
        boot = self._machine(name).boot
        if boot is None or not boot.ready:
            raise NodeIsDown(f"{name} is not open. `await sim.up({name!r})` waits until it is.")
        return boot.node

    def boot(self, name: str) -> int:
        """Return how many times the node's process has been started."""
        return self._machine(name).boots

    async def up(self, name: str) -> Node:
        """Wait until the node is open, and return it."""
        machine = self._machine(name)
        while machine.boot is None or not machine.boot.ready:
            future: asyncio.Future[None] = self.loop.create_future()
            machine.waiting.append(future)
            await future
        return machine.boot.node

    def start(self, name: str, work: Coroutine[Any, Any, T]) -> "asyncio.Future[T]":
        """Run a coroutine as part of the node's process, so that it is paused and killed with the process.

        Returns a future for the result, which raises `NodeDied` if the process exits first. Raises `NodeIsDown`.
        """
        boot = self._machine(name).boot
        if boot is None:
            work.close()
            raise NodeIsDown(f"{name} is not running")
        outside: asyncio.Future[T] = self.loop.create_future()
        task = boot.work[outside] = self.loop.create_task(work, context=boot.group.context.copy())

        def done(task: asyncio.Task[T]) -> None:
            boot.work.pop(outside, None)
            if outside.done():
                if not task.cancelled():
                    task.exception()
            elif task.cancelled():
                outside.cancel()
            elif (error := task.exception()) is not None:
                outside.set_exception(error)
            else:
                outside.set_result(task.result())

        task.add_done_callback(done)
        outside.add_done_callback(lambda future: task.cancel() if future.cancelled() else None)
        return outside

    def voters(self) -> tuple[str, ...]:
        """Return the nodes that vote now, as far as the leader knows."""
        leader = self.leader() if self.voters_change else None
        if leader is not None:
            names = {self.short(name) for name in self.node(leader).store.status().voters}
            self._voters = tuple(name for name in self.keepers if name in names) or self._voters
        return self._voters

    def leader(self) -> str | None:
        """Return the node that considers itself the store's leader, in the highest term, or None."""
        best: tuple[int, str] | None = None
        for name in self.names:
            if self.ready(name):
                store = self.node(name).store
                if store.leads() and (best is None or store.status().term > best[0]):
                    best = (store.status().term, name)
        return None if best is None else best[1]

    def on_event(self, callback: Callable[[SimEvent], object]) -> None:
        """Call back with all further events of the nodes' processes."""
        self._callbacks.append(callback)

    # -- faults of processes -------------------------------------------------------------------------------

    def kill(self, name: str) -> None:
        """Kill the node's process, as SIGKILL does. Its sockets are closed. Its writes stay, synced or not.

        Raises `NodeIsDown`.
        """
        machine = self._running(name)
        self._end_boot(machine, "it was killed")
        self.network.kill(machine.host)
        machine.disk = machine.disk.kill(clock=self.clock)
        self._tell("killed", name)

    def crash(self, name: str, *, out_of_order: bool = False) -> None:
        """Cut the power of the node's machine. Peers are not notified. Unsynced data is lost or torn (`SimDisk.crash`).

        Raises `NodeIsDown`.
        """
        machine = self._running(name)
        self._end_boot(machine, "its machine lost power")
        self.network.power_off(machine.host)
        machine.disk = machine.disk.crash(self._disks, out_of_order=out_of_order, clock=self.clock)
        self._tell("crashed", name)

    def configure(self, name: str, **settings: Any) -> None:
        """Set arguments of `quorate.Node` for the later starts of one node: `sim.configure("n1", version="2", zone="b")`.

        Before `async with`, they also apply to its first start.
        """
        self._own_settings[name if name in self.names else self._machine(name).name].update(settings)

    def restart(self, name: str) -> None:
        """Start the node's process, unless it runs. `await sim.up(name)` waits until the node is open."""
        machine = self._machine(name)
        if machine.boot is not None:
            return
        machine.boots += 1
        if not machine.host.up:
            self.network.power_on(machine.host)
        start_s = self.tape.stream(f"clock/{name}").uniform(1.0, 100_000.0)
        group = Group(name, world_s=self.now, local_s=start_s, rate=machine.rate)
        group.slowness = machine.slowness
        clock = self._make_clock(group)
        clock.wall_offset_s = machine.wall_offset_s
        settings = self._settings | self._own_settings[name]
        runtime = Runtime(
            network=HostNetwork(self.network, machine.host, group),
            clock=clock,
            entropy=self.tape.stream(f"node/{name}/{machine.boots}"),
            disk=machine.disk if name in self._with_disk else None,
            has_children=True,
            start_child=partial(SimChild, self.program, self.program.add(group, clock)),
            replace_backend=lambda _: self.runners.backend(settings),
        )
        node = group.context.run(self._make_node, group, name, runtime)
        boot = machine.boot = Boot(machine.boots, group, clock, node)
        self._tell("started", name)
        boot.task = self.loop.create_task(
            self._run(machine, boot), context=group.context.copy(), name=f"node {name}"
        )

    def launch(self, name: str, settings: Mapping[str, Any], main: Callable[[Node], Awaitable[str]]) -> None:
        """Start a member on a machine of its own, with these arguments of `quorate.Node`, as a pool's back end does.

        Its process opens the node, runs `main`, which returns why it ends, closes the node, and exits.
        """
        if name not in self._machines:
            self._add_machine(name)
            for other in self._isolated:
                self.cut(name, other)
        self._machines[name].main = main
        self._own_settings[name] = dict(settings)
        self.restart(name)

    async def stop(self, name: str, *, drain_s: float | None = 30.0, cancel: bool = False) -> None:
        """Stop the process, as SIGTERM does: drain (unless None), then close. Raises `NodeIsDown`, `NodeDied`.

        With `cancel`, the program stops using the node before it closes it: the node is no longer ready, the work of `start`
        is cancelled and raises `NodeDied`, and there is an event "closing".
        """
        machine = self._running(name)
        boot = machine.boot
        assert boot is not None
        if not boot.ready:
            raise NodeIsDown(f"{name} is not open")

        async def close() -> None:
            if drain_s is not None:
                await boot.node.drain(drain_s)
            if cancel:
                self._cancel_work(name, boot)
            await boot.node.close()

        await self.start(name, close())
        if machine.boot is boot:
            self._end_boot(machine, "it was stopped")
            self.network.kill(machine.host)
            machine.disk = machine.disk.kill(clock=self.clock)
            self._tell("stopped", name)

    def pause(self, name: str, seconds: float | None = None, *, after: int = 0) -> None:
        """Pause the node's process, as SIGSTOP does, for `seconds` or until `resume`. Raises `NodeIsDown`.

        With `after`, the process first runs that many more callbacks, so that it stops in the middle of its work.
        """
        machine = self._running(name)
        assert machine.boot is not None
        boot = machine.boot
        machine.pauses += 1
        pause = machine.pauses
        if after:
            if not boot.group.paused:
                boot.group.light(after, lambda: self._tell("paused", name))
        else:
            self.loop.pause(boot.group)
            self._tell("paused", name)
        if seconds is not None:

            def over() -> None:
                if machine.boot is boot and machine.pauses == pause:
                    self.resume(name)

            self.loop.call_at_world(self.now + seconds, over, (), self.network.world)

    def resume(self, name: str) -> None:
        """Let a paused process continue. Does nothing if the process is not paused."""
        boot = self._machine(name).boot
        if boot is not None:
            boot.group.put_out()
        if boot is not None and boot.group.paused:
            self._machine(name).pauses += 1
            self._tell("resumed", name)
            self.loop.resume(boot.group)

    def held_callbacks(self, name: str) -> int:
        """Return how many callbacks of the node pauses have held so far."""
        machine = self._machine(name)
        return machine.held + (machine.boot.group.held_count if machine.boot is not None else 0)

    def slow(self, name: str, factor: float) -> None:
        """Make the node's computing take `factor` times as long, also after restarts. 1.0 is the normal speed."""
        if factor <= 0:
            raise ConfigError(f"the factor must be positive, not {factor}")
        machine = self._machine(name)
        machine.slowness = factor
        if machine.boot is not None:
            machine.boot.group.slowness = factor
        self.trace.event(self.now, f"slow {name} {factor!r}")

    def computed_s(self, name: str) -> float:
        """Return how many seconds the node has spent computing so far."""
        machine = self._machine(name)
        return machine.computed_s + (machine.boot.group.computed_s if machine.boot is not None else 0.0)

    def longest_turn_s(self, name: str) -> float:
        """Return the longest time that the node has blocked its loop, in seconds on a processor of normal speed."""
        machine = self._machine(name)
        return max(machine.longest_turn_s, machine.boot.group.longest_s if machine.boot is not None else 0.0)

    def skew(self, name: str, rate: float) -> None:
        """Set the rate of the node's monotonic clock, also after restarts. 1.0 is correct."""
        if rate <= 0:
            raise ConfigError(f"the rate of a clock must be positive, not {rate}")
        machine = self._machine(name)
        machine.rate = rate
        if machine.boot is not None:
            machine.boot.group.set_rate(rate, self.now)
        self.trace.event(self.now, f"skew {name} {rate!r}")

    def jump(self, name: str, seconds: float) -> None:
        """Move the node's wall clock forward or (negative) back, also for later boots."""
        machine = self._machine(name)
        machine.wall_offset_s += seconds
        if machine.boot is not None:
            machine.boot.clock.wall_offset_s += seconds
        self.trace.event(self.now, f"jump {name} {seconds!r}")

    def clock_of(self, name: str) -> SimClock:
        """Return the clock of the node's process. Raises `NodeIsDown`."""
        boot = self._running(name).boot
        assert boot is not None
        return boot.clock

    def disk(self, name: str) -> SimDisk:
        """Return the node's disk, as its current or next boot sees it."""
        return self._machine(name).disk

    def replace_disk(self, name: str, disk: SimDisk | None = None) -> None:
        """Replace the disk of a stopped node with another one, or with an empty one.

        Raises `SimulationError` if the node is running.
        """
        machine = self._machine(name)
        if machine.boot is not None:
            raise SimulationError(f"{name} is running, so its disk was not replaced. Stop the node first.")
        latency_s = machine.disk.latency_s
        machine.disk = disk or SimDisk(name, clock=self.clock)
        machine.disk.latency_s = latency_s
        self.trace.event(self.now, f"{'new' if disk is None else 'other'} disk {name}")

    # -- faults of the network -----------------------------------------------------------------------------

    def link(self, source: str, target: str) -> LinkState:
        """Return the link from one node to another. Each direction has its own."""
        return self.network.link(self._machine(source).host.name, self._machine(target).host.name)

    def host(self, name: str) -> Host:
        """Return the node's machine, as the network sees it."""
        return self._machine(name).host

    def cut(self, a: str, b: str, *, one_way: bool = False) -> None:
        """Block data from `a` to `b`, and back unless `one_way`, without notice. Each `cut` needs its own `mend`."""
        for link in self._links_between(a, b, one_way):
            link.cuts += 1
        self.trace.event(self.now, f"cut {a} {b} {one_way}")

    def mend(self, a: str, b: str, *, one_way: bool = False) -> None:
        """Undo one `cut`. Does nothing if there is none."""
        self.trace.event(self.now, f"mend {a} {b} {one_way}")
        for link in self._links_between(a, b, one_way):
            link.cuts = max(0, link.cuts - 1)
            link.changed()

    def isolate(self, name: str) -> None:
        """Cut a node off from all others, and from the database until `heal`."""
        if self.has_database:
            self._isolations.append(self.database.trouble("silent", nodes=[name]))
        self._isolated.append(name)
        for other in self._machines:
            if other != name:
                self.cut(name, other)

    def heal(self) -> None:
        """Undo all cuts and holds. Delays, bandwidths and slow readers stay."""
        self.trace.event(self.now, "heal")
        self._isolated.clear()
        while self._isolations:
            self._isolations.pop().end()
        for link in self.network.links():
            link.cuts = link.holds = 0
            link.changed()

    def hold(self, a: str, b: str, *, one_way: bool = False) -> None:
        """Block data like `cut`, but deliver what was held immediately after `release`."""
        for link in self._links_between(a, b, one_way):
            link.holds += 1
        self.trace.event(self.now, f"hold {a} {b} {one_way}")

    def release(self, a: str, b: str, *, one_way: bool = False) -> None:
        """Undo one `hold`. Does nothing if there is none."""
        self.trace.event(self.now, f"release {a} {b} {one_way}")
        for link in self._links_between(a, b, one_way):
            link.holds = max(0, link.holds - 1)
            link.changed()

    def reset(self, a: str, b: str) -> int:
        """Reset all connections between two nodes, at both ends. Returns how many."""
        self.trace.event(self.now, f"reset {a} {b}")
        return self.network.reset(self._machine(a).host.name, self._machine(b).host.name)

    def half_open(self, a: str, b: str) -> int:
        """Drop `a`'s ends of its connections to `b`, without notifying `b`. Returns how many."""
        self.trace.event(self.now, f"half-open {a} {b}")
        return self.network.half_open(self._machine(a).host.name, self._machine(b).host.name)

    # -- what happened -------------------------------------------------------------------------------------

    def trace_hash(self) -> str:
        """Return a hash of all events so far: deliveries, faults, starts and exits of nodes, and those of workloads."""
        return self.trace.hexdigest()

    def stats(self) -> SimStats:
        """Return the counts of events, messages, bytes and connections so far."""
        return SimStats(self.loop.events, self.network.messages, self.network.bytes, self.network.connections)

    # -- inside --------------------------------------------------------------------------------------------

    def _add_machine(self, name: str) -> None:
        disk = SimDisk(name, clock=self.clock)
        disk.latency_s = SYNC_S
        self._machines[name] = Machine(name, self.network.add_host(name), disk)

    def _make_database(self) -> None:
        stream = self.tape.stream("database")
        self._database = DatabaseServer(
            WorldClock(self.loop, self.network.world),
            stream,
            latency_s=stream.choice(DATABASE_LATENCIES_S),
            notifies=stream.chance(0.5),
        )
        if stream.chance(0.3):
            self._database.tables.read_rows = self._database.tables.trim_rows = 16
        if stream.chance(0.3):
            self._with_disk = self.names[:1]

    def _make_clock(self, group: Group) -> SimClock:
        return SimClock(self.loop, group)

    def _make_node(self, group: Group, name: str, runtime: Runtime) -> Node:
        founders = [self.full(each) for each in self.founders]
        cluster = {"voters": len(founders) if self.voters_change else founders, "cluster": founders}
        store = {"store": self.database.connect(name, runtime.clock)} if self.has_database else cluster
        own = self._own_settings[name]
        if name in self.names:
            settings = self._settings | store | own
        else:  # a runner is told where its cluster is
            settings = own | (store if self.has_database else {})
        return SimNode(group, self.full(name), cookie=COOKIE, runtime=runtime, **settings)

    async def _run(self, machine: Machine, boot: Boot) -> None:
        """Run the program of a node's process: open the node, and close it if it fails.

        Like `quorate node`, it starts again after it has left a second cluster.
        """
        try:
            await boot.node.open()
        except Exception as error:  # noqa: BLE001 -- a program would print it and exit
            if self._entering and isinstance(error, ConfigError | NotASingleton):
                for future in (one for each in self._machines.values() for one in each.waiting):
                    if not future.done():
                        future.set_exception(error)
            self._exit(machine, boot, "refused", error)
            return
        boot.ready = True
        waiting, machine.waiting = machine.waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(None)
        self._tell("ready", machine.name)
        if machine.main is not None:
            why = await machine.main(boot.node)
            boot.ready = False
            await boot.node.close()
            self._exit(machine, boot, "exited", why)
            return
        failure = await boot.node.failed()
        boot.ready = False
        await boot.node.close()
        self._exit(machine, boot, "stopped" if boot.node.yielded else "failed", failure)

    def _exit(self, machine: Machine, boot: Boot, kind: EventKind, error: Exception | str) -> None:
        """End the process. The process calls this itself, as its last step."""

        def gone() -> None:
            if machine.boot is boot:
                self._end_boot(machine, f"it {kind}: {error}")
                self.network.kill(machine.host)
                machine.disk = machine.disk.kill(clock=self.clock)
                self._tell(kind, machine.name, str(error))
                if kind == "stopped":
                    self.restart(machine.name)

        self.loop.call_soon(gone, context=self.network.world)

    def _cancel_work(self, name: str, boot: Boot) -> None:
        boot.ready = False
        for outside, task in boot.work.items():
            if task is not asyncio.current_task() and not task.done() and not outside.done():
                task.cancel()
                outside.set_exception(NodeDied(f"{name} was stopped before the work was done"))
                outside.exception()  # mark it as retrieved, because the caller need not await it
        self._tell("closing", name)

    def _end_boot(self, machine: Machine, why: str) -> None:
        boot, machine.boot = machine.boot, None
        assert boot is not None
        self.loop.end(boot.group)
        if (kernel := boot.node._kernel) is not None:
            for cell in kernel.cells.values():
                if isinstance(cell, ConvoyCell):
                    self.loop.close_at_end(cell.parked())
        if self.has_database:
            self.database.disconnect(machine.name)
        machine.held += boot.group.held_count
        machine.computed_s += boot.group.computed_s
        machine.longest_turn_s = max(machine.longest_turn_s, boot.group.longest_s)
        work, boot.work = boot.work, {}
        for outside in work:
            if not outside.done():
                outside.set_exception(NodeDied(f"{machine.name} exited before the work was done: {why}"))
                outside.exception()  # mark it as retrieved, because the caller need not await it

    def _tell(self, kind: EventKind, name: str, detail: str = "") -> None:
        self.trace.event(self.now, f"{kind} {name} {detail}")
        event = SimEvent(self.now, kind, name, detail)
        for callback in list(self._callbacks) if name in self.names else [self.runners.happened]:
            self.network.world.copy().run(callback, event)

    def _machine(self, name: str) -> Machine:
        machine = self._machines.get(name)
        if machine is None:
            raise ConfigError(f"there is no node {name!r} in this simulation, only {', '.join(self.names)}")
        return machine

    def _running(self, name: str) -> Machine:
        machine = self._machine(name)
        if machine.boot is None:
            raise NodeIsDown(f"{name} is not running")
        return machine

    def _links_between(self, a: str, b: str, one_way: bool) -> list[LinkState]:
        there = self.link(a, b)
        return [there] if one_way else [there, self.link(b, a)]
