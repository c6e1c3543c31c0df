"""PySyncObj as published, as a control for the checkers: `--workload tests.consensus.engines.pysyncobj.stock:StockRegister`.

Each simulated node has a replica with the default settings, whose messages travel over the links between the nodes. Only the
sockets, the clock and the randomness are replaced. The clients do what those of the workload `register` do. They read by the
log, too, since reads of the local copy are not meant to be current.
"""

import asyncio
import gzip
import importlib
import pickle
from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, ClassVar

from quorate.consensus.engines.pysyncobj.library import load_algorithm, require_library
from quorate.core import Process, RemoteName, timeout
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.workloads import Outcome, PlannedOp, RunContext, planned
from quorate.jepsen_like.workloads.register import NOTHING, RegisterWorkload
from quorate.node import Node

PERIOD_S = 0.05  # between two ticks, as in the library's own thread
PATIENCE_S = 15.0  # of a client: longer than most partitions

RECENT = 200  # registers that are still read
COMPACT_ENTRIES = (
    30  # in the log before a snapshot is made; 5000 by default, which these short runs never reach
)

require_library()  # it must be imported before a simulation begins
serializer: Any = importlib.import_module("pysyncobj.serializer")
serializer.gzip = SimpleNamespace(GzipFile=partial(gzip.GzipFile, mtime=0))  # it would ask for the time


class Replica:
    """A replicated dictionary on one node."""

    def __init__(self, node: Node, names: list[str], stream: Stream) -> None:
        library: Any = load_algorithm()
        library.__dict__.update(
            monotonicTime=node.lowlevel.runtime.clock.monotonic,
            random=SimpleNamespace(random=lambda: stream.uniform(0.0, 1.0)),
            createPoller=lambda _: SimpleNamespace(poll=lambda _: None),
        )
        self._node = node
        # The library keeps its peers in sets. With text as their ids, the order of its messages would differ in each process.
        self._peers = {name: library.Node(number) for number, name in enumerate(names)}

        class Transport(library.Transport):  # type: ignore[misc] # the library has no types
            ready = True

            def send(self, to: Any, message: Any) -> bool:
                if names[to.id] not in node.nodes():
                    return False
                node.send(RemoteName(names[to.id], "stock"), (node.name, pickle.dumps(message)))
                return True

        class Dictionary(library.SyncObj):  # type: ignore[misc]
            def __init__(self, *args: Any, **options: Any) -> None:
                super().__init__(*args, **options)
                self.values: dict[str, int] = {}

            @library.replicated  # type: ignore[untyped-decorator]
            def write(self, key: str, value: int) -> None:
                self.values[key] = value

            @library.replicated  # type: ignore[untyped-decorator]
            def cas(self, key: str, old: int, new: int) -> bool:
                if self.values.get(key, NOTHING) != old:
                    return False
                self.values[key] = new
                return True

            @library.replicated  # type: ignore[untyped-decorator]
            def read(self, key: str) -> int:
                return self.values.get(key, NOTHING)

        self._transport = Transport(None, None, None)
        others = [self._peers[name] for name in names if name != node.name]
        settings = library.SyncObjConf(autoTick=False, logCompactionMinEntries=COMPACT_ENTRIES)
        self.dictionary = Dictionary(self._peers[node.name], others, settings, transport=self._transport)
        self._linked: set[str] = set()

    async def serve(self, process: Process) -> None:
        process.register("stock")
        while True:
            try:
                sender, message = await process.receive(timeout_s=PERIOD_S)
                self._transport._onMessageReceived(self._peers[sender], pickle.loads(message))
            except TimeoutError:
                pass
            linked = set(self._node.nodes()) & self._peers.keys()
            for name in sorted(linked - self._linked):
                self._transport._onNodeConnected(self._peers[name])
            for name in sorted(self._linked - linked):
                self._transport._onNodeDisconnected(self._peers[name])
            self._linked = linked
            self.dictionary.doTick(0.0)

    async def call(self, method: str, *args: Any) -> Outcome:
        """Everything but success counts as an unknown outcome, in favour of the library."""
        done: asyncio.Future[tuple[Any, int]] = asyncio.get_running_loop().create_future()

        def answered(result: Any, reason: int) -> None:
            if not done.done():
                done.set_result((result, reason))

        getattr(self.dictionary, method)(*args, callback=answered)
        try:
            async with timeout(self._node.lowlevel.runtime.clock, PATIENCE_S):
                result, reason = await done
        except TimeoutError:
            return "info", {"error": "no reply"}
        return ("info", {"error": f"reason {reason}"}) if reason else ("ok", result)


class WriteOnce(RegisterWorkload):
    """Clients write new registers, and read those of others. So no later write hides that one was lost."""

    name = "write-once"
    doc = "new registers, each written once"

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        written = 0

        def draw(stream: Stream) -> tuple[str, str, Any]:
            nonlocal written
            if not written or stream.chance(0.5):
                written += 1
                return "write", f"r{written}", written
            return "read", f"r{written - stream.below(min(written, RECENT))}", None

        return planned(stream, nodes, time_s, rate, draw)


class StockRegister(WriteOnce):
    """See the module."""

    name = "stock"
    doc = "PySyncObj as published"
    untouched: ClassVar[tuple[str, ...]] = ("disk", "rot", "directory", "peer")

    def __init__(self) -> None:
        super().__init__()
        self._replicas: dict[str, Replica] = {}

    async def begin(self, context: RunContext) -> None:
        for name in context.sim.names:
            self._start(context, name)

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "ready":
            self._start(context, event.node)

    def _start(self, context: RunContext, name: str) -> None:
        node = context.sim.node(name)
        replica = Replica(node, [context.sim.full(each) for each in context.sim.names], context.stream)
        self._replicas[name] = replica
        node.spawn(replica.serve)

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        replica = self._replicas[node]

        async def action() -> Outcome:
            if op.f == "read":
                return await replica.call("read", op.key)
            arguments = op.value if op.f == "cas" else [op.value]
            type_, result = await replica.call(op.f, op.key, *arguments)
            return ("fail" if result is False else type_), result if type_ == "info" else op.value

        return await context.operation(process, op.f, op.key, op.value, action)
