"""A cluster of real processes on this computer, and the context that a workload has in the harness.

    async with RealCluster(RealSpec("store", nodes=3)) as cluster:
        await cluster.machines["n1"].kill()

The cluster supervises its nodes. If one exits and no fault explains it, that is a finding, and the node is started again.
Leaving the block removes all processes, directories and networks. If the harness dies instead, the next cluster does.
"""

import asyncio
import os
import secrets
import shlex
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any, Self, TypeVar

import quorate
from quorate.core import ConfigError
from quorate.core.goals import FILE_VARIABLE
from quorate.jepsen_like.goals import Goals, declared
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.nemesis import topology
from quorate.jepsen_like.record import LeaderRecord
from quorate.jepsen_like.simulation import SimEvent
from quorate.jepsen_like.testing.workload import SimpleWorkload
from quorate.jepsen_like.workloads import WORKLOADS, Workload, find_workload
from quorate.presets import GRACE_S

from .agent import STORE_VARIABLE, Setup
from .errors import CallFailed, HarnessError
from .hosts.clocks import FakeClock
from .hosts.disks import SmallDisk
from .hosts.store import Site, server_logs
from .hosts.workspace import Workspace, sweep
from .journal import JournalReader
from .layout import Layout, RealContext, filled
from .lookout import Lookout
from .machine import Machine, Surroundings
from .networks import find_network
from .networks.backend import PORTS, Backend, Shape
from .spec import RealSpec
from .stores import host_of

T = TypeVar("T")

READ_S = 0.005  # between two reads of the journal
LOOK_S = 0.05
START_S = 60.0  # for all nodes to serve
RESTART_S = 0.5  # how long a node that exited by itself stays down
LINES_SHOWN = 5  # of the log of a node that does not start


class HarnessContext(RealContext):
    """The context of the workload's object in the harness. It collects the entries of all processes."""

    def __init__(self, layout: Layout, cluster: "RealCluster") -> None:
        super().__init__(layout)
        self.entries: list[Op] = []  # as they arrived
        self._cluster = cluster
        self._processes = 0

    def ready(self, name: str) -> bool:
        return self._cluster.machines[name].ready

    def leader(self) -> str | None:
        return self._cluster.leader()

    def on(self, name: str, method: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        return self._cluster.machines[name].call(method.__name__, *args)

    @property
    def history(self) -> History:
        if len(self._history) != len(self.entries):
            self._history = History.merged(self.entries)
        return self._history

    def new_process(self) -> int:
        self._processes += 1
        return self._processes - 1

    def record(self, op: Op) -> None:
        self.entries.append(op)


class RealCluster:
    """The nodes of a spec. `kinds` are the faults to prepare for: some need a special disk or clock from the start.

    `store` replaces that of the spec, and may also be the URL of a database: see `host_of`. `apps` are the parts of the nodes'
    full names before the `@`.

    `findings` describes failures of nodes that no fault explains, and `swept` what earlier runs had left behind.
    Raises `ConfigError`. Entering raises `HarnessError` if the cluster does not start.
    """

    def __init__(
        self,
        spec: RealSpec,
        kinds: Collection[str] = (),
        arguments: Sequence[Any] = (),
        *,
        store: str = "",
        apps: Sequence[str] = (),
    ) -> None:
        self.store = host_of(store or spec.store)
        self.spec = spec
        self.cookie = secrets.token_hex(16)
        self._apps = dict(zip(spec.names, apps, strict=True)) if apps else {}
        self.workload = find_workload(spec.workload)(*arguments)
        self._arguments = arguments  # JSON values
        self.network = self._network()
        self.writes = self.workload.needs_node
        """Whether the agents write keys in the background."""
        self.key_prefix = ""
        """Goes in front of the keys of the planned operations."""
        self.doubts: list[str] = []
        """Failures of the harness at the end of a run."""
        self.machines: dict[str, Machine] = {}
        self.findings: list[str] = []
        self.goals = Goals(declared(type(self.workload), *self.workload.exports))
        self.lookout = Lookout(self.machines)
        self.swept: list[str] = []
        self.leaders: list[LeaderRecord] = []
        self.acknowledged: dict[str, tuple[float, float]] = {}
        """The agents' background writes by key: when each began, and when it was acknowledged."""
        self.failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Gets the exception if the harness's part of the workload, or the supervision, fails."""
        self._kinds = kinds
        self._held: set[str] = set(spec.names)  # nodes whose exits are somebody else's business
        self._closing = False
        self._terms: dict[str, int] = {}
        self._stack = AsyncExitStack()
        self._tasks: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        try:
            await self._build()
            await asyncio.gather(*(machine.start() for machine in self.machines.values()))
            await self._until_started()
        except BaseException:
            await self.__aexit__()
            raise
        self._held.clear()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._held.update(self.spec.names)
        self._closing = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()
        if self.failure.done():
            self.failure.exception()  # the caller need not have asked

    async def _build(self) -> None:
        spec, network, stack = self.spec, self.network, self._stack
        self.swept += await asyncio.to_thread(sweep)
        self.workspace = stack.enter_context(Workspace())
        self._journal = JournalReader(self.workspace.path / "journal")
        stack.callback(self._journal.close)
        self._program_goals = JournalReader(self.workspace.path / "goals")
        stack.callback(self._program_goals.close)
        stack.push_async_callback(network.close)
        await network.open()
        await self.store.open(Site(self.workspace, network, stack, self._fail))
        self.context = HarnessContext(self._layout(), self)
        # The agents import the same library as the harness, wherever it was found.
        path = [str(Path(quorate.__file__).parents[1]), *filter(None, [os.environ.get("PYTHONPATH")])]
        environment = {**self._settings(), "PYTHONPATH": os.pathsep.join(path)}
        if self._program_owns():
            environment[FILE_VARIABLE] = str(self._program_goals.path)
        if sys.dont_write_bytecode:  # each start of a node would compile the library again
            environment |= {
                "PYTHONDONTWRITEBYTECODE": "",
                "PYTHONPYCACHEPREFIX": str(self.workspace.path / "bytecode"),
            }
        for name in spec.names:
            own = environment | {STORE_VARIABLE: self.store.address(name)}
            around = Surroundings(self.context, self.workspace, network, own, self._read, self._happened)
            machine = self.machines[name] = Machine(around, self._setup(name))
            stack.push_async_callback(machine.close)
            if any(kind.startswith("clock-") for kind in self._kinds):
                machine.clock = FakeClock(machine.home / "clock")
        if "disk-full" in self._kinds:  # one is enough, and the others stay on a real disk
            machine = self.machines[spec.names[spec.seed % spec.nodes]]
            machine.data_dir.parent.mkdir()
            machine.small_disk = SmallDisk(self.workspace, machine.data_dir.parent)
            await machine.small_disk.open(machine.wrapped)
        self._start(self._keep_reading())

    def _program_owns(self) -> bool:
        """Whether the agents leave all singletons to the user's program, which then reports its goals.

        The classes of a built-in workload write to the history, so only agents can run them. An attached cluster cannot report goals.
        """
        built_in = isinstance(self.workload, tuple(WORKLOADS.values()))
        return runs_a_program(self.spec) and not built_in and not self.spec.attach

    def _network(self) -> Backend:
        return find_network(self.spec.network)([*self.spec.names, *self.store.machines])

    def _layout(self) -> Layout:
        spec, network = self.spec, self.network
        return Layout(
            {name: [str(network.address(name, port)) for port in range(PORTS)] for name in spec.names},
            time.monotonic(),
            spec.seed,
            spec.nodes - spec.spares,
            as_clients=runs_a_program(spec),
            names={name: f"{app}@{network.address(name)}" for name, app in self._apps.items()},
        )

    def _settings(self) -> dict[str, str | None]:
        """A new cookie, and none of the user's settings, which may lead to a real cluster or its store."""
        own = ("CLUSTER", "NODE", "SECOND_COOKIE", "STATES", "STORE", "TLS_CA", "TLS_CERT", "TLS_KEY")
        cookie = None if self.store.engine == "sqlite" else self.cookie
        return {f"QUORATE_{name}": None for name in own} | {"QUORATE_COOKIE": cookie}

    def _setup(self, name: str) -> Setup:
        spec, layout, host = self.spec, self.context.layout, self.network.listen_host(name)
        data_dir = str(self.workspace.path / name / "disk" / "data")
        program = shlex.split(spec.node_command) or self.workload.command(self.context, name)
        probe = spec.ready or f"tcp://{f'[{host}]' if ':' in host else host}:{{port}}"
        return Setup(
            node=name,
            boot=0,
            workload=spec.workload,
            journal=str(self._journal.path),
            socket=-1,
            data_dir=data_dir,
            listen_host=host,
            preset=spec.preset,
            grace_s=GRACE_S if spec.grace_s is None else spec.grace_s,
            lossless_store=spec.lossless_store,
            path=list(sys.path),
            writes=self.writes,
            only_calls=self._program_owns(),
            arguments=self._arguments,
            store=self.store.engine,
            program=[filled(part, layout, name, host, data_dir) for part in program],
            probe=filled(probe, layout, name, host, data_dir),
        )

    async def _until_started(self) -> None:
        machines = list(self.machines.values())
        await self.until(lambda: not self.not_serving() or any(one.end for one in machines), START_S)
        if self.failure.done():
            self.failure.result()
        if late := [one for one in machines if one.end] or [
            self.machines[name] for name in self.not_serving()
        ]:
            first = late[0]
            why = first.end.detail if first.end else f"it did not serve within {START_S:g} s"
            lines = "".join(f"\n  {line}" for line in first.log().splitlines()[-LINES_SHOWN:])
            raise HarnessError(f"{first.name} did not start: {why}. The end of its log:{lines}")

    # -- its state -----------------------------------------------------------------------------------------

    async def observe(self) -> None:
        """Start the `lookout`, for a user's workload whose clients have nodes."""
        if self.spec.is_users and self.workload.needs_node:
            for name in self.machines:
                self._start(self.lookout.watch(name, self.context.layout))

    async def collect(self) -> dict[str, str]:
        """Return the logs of the nodes and of the store's servers by name, at the end of a run."""
        return {name: machine.log() for name, machine in self.machines.items()} | server_logs(self.workspace)

    async def check_exports(self) -> None:
        """Raise `CallFailed` if the clients wait for a class that the program lacks. All nodes must serve."""
        if not (self.workload.needs_node and self._program_owns()):
            return
        if kinds := await self.machines[self.spec.names[0]].call("agent.find_unexported"):
            raise CallFailed(
                f"the workload uses {', '.join(kinds)}, which no node of the program runs. The harness's clients "
                "run no singletons, so the program must export each class."
            )

    def leader(self) -> str | None:
        """Return the node that considers itself the store's leader, in the highest term and most recently, or None."""
        claims = [
            (one.status.term, one.status.at_s, name)
            for name, one in self.machines.items()
            if one.ready and one.status.leads
        ]
        return max(claims)[2] if claims else None

    def serves(self, name: str) -> bool:
        """Whether a node is ready and has a session."""
        return self.machines[name].ready and self.machines[name].status.serves

    def not_serving(self) -> list[str]:
        return [name for name in self.machines if not self.serves(name)]

    async def until(self, condition: Callable[[], object], limit_s: float) -> bool:
        """Wait until the condition is true, for at most `limit_s` seconds. Returns whether it is."""
        end_s = self.context.now + limit_s
        while not condition():
            if self.context.now >= end_s or self.failure.done():
                return False
            await asyncio.sleep(LOOK_S)
        return True

    @contextmanager
    def holding(self, names: Collection[str]) -> Iterator[None]:
        """Suspend the supervision of these nodes: their exits are expected, and the caller starts them again."""
        self._held.update(names)
        try:
            yield
        finally:
            self._held.difference_update(names)

    async def isolate(self, name: str) -> None:
        """Cut all links of a machine, until `heal`. This replaces the other faults of the network."""
        await self.network.shape(dict.fromkeys(topology.all_of(name, self.network.nodes), Shape(cut=True)))

    async def cut(self, a: str, b: str) -> None:
        """Cut the link between two machines, until `heal`. This replaces the other faults of the network."""
        await self.network.shape(dict.fromkeys([(a, b), (b, a)], Shape(cut=True)))

    async def heal(self) -> int:
        """End all faults of the network. Returns how many packets or chunks its cuts have blocked so far."""
        await self.network.shape({})
        return sum(counts.blocked for counts in (await self.network.counts()).values())

    # -- the agents' records -------------------------------------------------------------------------------

    async def _keep_reading(self) -> None:
        while True:
            self._read()
            await asyncio.sleep(READ_S)

    def _read(self) -> None:
        if self._closing:
            return
        for events in self._program_goals.read():
            self.goals.add(*events)
        for name, *record in self._journal.read():
            try:
                self._receive(self.machines[name], record)
            except Exception as error:  # noqa: BLE001 -- it may be the user's workload; the run ends with it
                self._fail(error)

    def _receive(self, machine: Machine, record: list[Any]) -> None:
        match record:
            case ["entry", *fields]:
                self.context.record(Op(0, *fields))
            case ["tell", method, args]:
                getattr(self.workload, method)(self.context, *args)
            case ["ask", id_, method, args]:
                machine.send("answer", id_, getattr(self.workload, method)(self.context, *args))
            case ["goal", event]:
                self.goals.add(event)
            case ["acknowledged", key, began_s, ended_s]:
                self.acknowledged[key] = began_s, ended_s
            case _:
                machine.receive(record)
                self._note_leader(machine, machine.status.at_s)

    def _note_leader(self, machine: Machine, at_s: float) -> None:
        term = machine.status.term if machine.ready and machine.status.leads else 0
        if term != self._terms.get(machine.name, 0):
            self._terms[machine.name] = term
            self.leaders.append(LeaderRecord(round(at_s * 1e9), machine.name, term, term > 0))

    def _happened(self, event: SimEvent) -> None:
        if self._closing:
            return
        machine = self.machines[event.node]
        self._note_leader(machine, event.at_s)
        try:
            self.workload.happened(self.context, event)
        except Exception as error:  # noqa: BLE001 -- as in `_read`
            self._fail(error)
        if event.kind in ("failed", "refused", "stopped") and event.node not in self._held:
            self.findings.append(
                f"{event.node} {event.kind} at {event.at_s:.3f} s, and no fault explains it: {event.detail}"
            )
            self._start(self._supervise(machine))

    async def _supervise(self, machine: Machine) -> None:
        await machine.exited()
        await asyncio.sleep(RESTART_S)
        if machine.name not in self._held:
            await machine.start()

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        def done(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and (error := task.exception()) is not None:
                self._fail(error)

        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(done)

    def _fail(self, error: BaseException) -> None:
        if not self.failure.done():
            self.failure.set_exception(error)


def runs_a_program(spec: RealSpec) -> bool:
    """Whether the nodes of a spec are another program than the agent. Raises `ConfigError` if one is missing."""
    workload = find_workload(spec.workload)
    runs = bool(spec.node_command or spec.attach) or workload.command is not Workload.command
    if not runs and not workload.needs_node:
        raise ConfigError(
            f"the workload {spec.workload} opens no node, so it needs --node-command or --attach"
        )
    if not runs and issubclass(workload, SimpleWorkload) and workload.node_url:
        raise ConfigError(
            f"the workload {spec.workload} has a node_url, so it needs --node-command or --attach"
        )
    return runs
