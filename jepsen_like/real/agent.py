"""The agent: the process that the harness starts on each machine, as `python -m quorate.jepsen_like.real.agent SETUP`.

It opens a `Node`, or starts the user's program as its child, and runs the workload's clients. So faults hit a node and its
clients together. The harness sends it lines of JSON through a socket:

    ["call", id, method, arguments]     run a method of the workload, or "agent.NAME"
    ["answer", id, value]               the result of an "ask"
    ["busy", seconds]                   block the event loop for this long in each turn; 0 ends that

The agent writes to the journal, with its node's name in front of each record:

    "entry", time, process, type, f, key, value     an entry of the history
    "tell", method, arguments                       call a method of the harness's workload
    "ask", id, method, arguments                    the same, with an answer
    "return", id, value / "raise", id, text         the end of a call
    "event", time, kind, detail, damaged            the node is "ready", or has "failed", "refused" or "stopped"
    "status", fields                                a `Status`, ten times a second
    "counts", start, counts                         how often the hooks had run when the node stopped
    "long turn"                                     the event loop was blocked, as "busy" has ordered
    "acknowledged", key, began, ended               a background write has succeeded
    "goal", event                                   the application has reached a goal, or broken one
"""

import asyncio
import itertools
import json
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, TypeVar

from quorate.cluster_store import REPLICATED, core_of
from quorate.consensus import Put, RaftStore, StoreError, absent
from quorate.core import ConfigError, DataDirError, QuorateError, RealEntropy, resolve_cookie
from quorate.core.authentication.tls import resolve_tls
from quorate.jepsen_like.goals import collecting
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.runs.checking import told
from quorate.jepsen_like.sightings import ask_counts, counter_of
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads import find_workload
from quorate.node import Node
from quorate.presets import GRACE_S
from quorate.registry.grace import subscribe_pauses

from .hosts.clocks import repair_sleep
from .hosts.disks import allow_tracing
from .hosts.processes import die_with_parent
from .journal import JournalWriter
from .layout import Layout, RealContext, wall_offset_s
from .probes import until_ready
from .stores import DATABASES

log = logging.getLogger("quorate.harness")

T = TypeVar("T")

STATUS_S = 0.1
WRITE_S = 0.5  # between two background writes
WRITES = b"jepsen/acknowledged/"
ATTACHED = b"jepsen/attached"
DRAIN_S = 10.0
EXPORTS_S = 5.0  # for a program that has just started to announce its exports
SNAPSHOT_AFTER_BYTES = 64_000  # so that a run of a minute has snapshots
LINE_LIMIT_BYTES = 1 << 28
RESUMED = "resumed"  # a note
STORE_VARIABLE = "QUORATE_JEPSEN_STORE"  # has the address, whose password must not be in a command line


@dataclass(frozen=True, slots=True)
class Setup:
    """What an agent is to do, as JSON values. `program` and `probe` have their placeholders filled in."""

    node: str
    boot: int
    workload: str
    journal: str
    socket: int  # a descriptor
    data_dir: str
    listen_host: str
    preset: str
    path: Sequence[str]  # for imports
    program: Sequence[str] = ()
    probe: str = ""
    writes: bool = True
    arguments: Sequence[Any] = ()  # of the workload's class
    attached: bool = False  # the cluster is the user's, and so are the cookie and the TLS files
    store: str = "raft"  # the engine
    only_calls: bool = False  # it leaves all singletons to the program
    grace_s: float = GRACE_S
    lossless_store: bool = False


@dataclass(frozen=True, slots=True)
class Status:
    """The state of a node. `wall_s` is its wall clock minus the monotonic one. `serves`: it has a session."""

    at_s: float = 0.0
    wall_s: float = 0.0
    serves: bool = False
    leads: bool = False
    term: int = 0
    role: str = ""
    commit_index: int = 0
    applied_index: int = 0
    voters: Sequence[str] = ()


def _unexported(node: Node) -> list[str]:
    """Return the classes of this node that have singletons or entities, and no node to run them."""
    singletons = node.singletons
    used = {one.kind for one in (*singletons.status(), *singletons.partitions())}
    offered = {kind for member in singletons.members() if member.weight for kind in member.exports}
    return sorted(used.intersection(node.exports.servers()) - offered)


class AgentContext(RealContext):
    """The context of the workload's object in one start of a node."""

    def __init__(self, layout: Layout, setup: Setup) -> None:
        super().__init__(layout)
        self.stream = Stream(layout.seed, f"workload/{setup.node}/{setup.boot}")
        self.here = setup.node
        self.open_node: Node | None = None
        self.asked: dict[int, asyncio.Future[Any]] = {}
        self._ids = itertools.count(setup.boot << 32)  # an answer to an earlier start matches none
        self._journal = JournalWriter(setup.journal)

    def write(self, *record: Any) -> None:
        self._journal.write(self.here, *record)

    def node(self, name: str) -> Node:
        if name != self.here or self.open_node is None:
            raise self._lacks(f"node({name!r})")
        return self.open_node

    def on(self, name: str, method: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        if name != self.here:
            raise self._lacks(f"on({name!r})")
        return asyncio.create_task(method(self, name, *args))

    def tell(self, method: Callable[..., object], *args: Any) -> None:
        self.write("tell", method.__name__, args)

    async def ask(self, method: Callable[..., T], *args: Any) -> T:
        id_ = next(self._ids)
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self.asked[id_] = answer
        self.write("ask", id_, method.__name__, args)
        return await answer

    @property
    def history(self) -> History:
        raise self._lacks("history")

    def new_process(self) -> int:
        raise self._lacks("new_process")

    def record(self, op: Op) -> None:
        self.write("entry", op.time_ns, op.process, op.type, op.f, op.key, op.value)


class Agent:
    """One start of a node."""

    def __init__(self, layout: Layout, setup: Setup) -> None:
        self._setup = setup
        self._context = AgentContext(layout, setup)
        self._workload = find_workload(setup.workload)(*setup.arguments)
        self._tasks: set[asyncio.Task[None]] = set()
        self._program: asyncio.subprocess.Process | None = None
        self._next_block: asyncio.Handle | None = None  # while the loop is kept busy

    async def run(self) -> int:
        """Serve until SIGTERM, or until the node or the program fails. Returns the exit code."""
        with collecting(partial(self._context.write, "goal")):
            return await self._serve()

    async def _serve(self) -> int:
        context, terminated = self._context, asyncio.Event()
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, terminated.set)
        loop.set_exception_handler(self._unhandled)
        reader, _writer = await asyncio.open_connection(
            sock=socket.socket(fileno=self._setup.socket), limit=LINE_LIMIT_BYTES
        )
        self._start(self._obey(reader))
        try:
            await self._open()
        except (QuorateError, OSError) as error:
            self._event("refused", error)
            return 1
        self._workload.enter(context, context.here)
        self._start(self._report())
        if context.open_node is not None and self._setup.writes:
            self._start(self._write(context.open_node))
        counter = None if context.open_node is None else counter_of(context.open_node)
        self._event("ready")
        failure = asyncio.create_task(self._failure())
        await asyncio.wait([failure, asyncio.create_task(terminated.wait())], return_when="FIRST_COMPLETED")
        if not failure.done() and context.open_node is not None:
            try:
                log.info("drained: %s", await context.open_node.drain(DRAIN_S))
            except StoreError as error:  # another fault may keep it from the store
                log.warning("not drained: %s", error)
        self._keep_busy(0.0)  # from now on, no order could end that
        for task in self._tasks:
            task.cancel()
        await asyncio.sleep(0)
        failed = failure.result() if failure.done() else None
        self._event("stopped" if failed is None else "failed", failed)
        failure.cancel()
        await self._close()
        if counter is not None and not context.layout.as_clients:
            context.write("counts", self._setup.boot, counter())
        return int(failed is not None)

    async def _open(self) -> None:
        setup, layout = self._setup, self._context.layout
        if setup.program:
            self._program = await asyncio.create_subprocess_exec(*die_with_parent(), *setup.program)
            await until_ready(setup.probe, self._program)
        if self._workload.needs_node:
            cookie = None  # with a database, the node finds it by itself
            if setup.store not in DATABASES:
                cookie = resolve_cookie(cookie_file=None, env=os.environ, entropy=RealEntropy())
            node = self._context.open_node = Node(
                layout.full(setup.node),
                cookie=cookie,
                tls=resolve_tls(env=os.environ) if setup.attached else None,
                listen_host=setup.listen_host,
                preset=setup.preset,
                grace_s=setup.grace_s,
                lossless_store=setup.lossless_store,
                weight=0.0 if setup.only_calls else 1.0,
                exports=self._workload.exports_at(self._context, setup.node, setup.boot),
                version=self._workload.version_at(self._context, setup.node, setup.boot),
                **self._store_options(),
            )
            await node.open()
            subscribe_pauses(node.store.session, self._pause_changed)

    def _pause_changed(self, session: int, paused: bool) -> None:
        if not paused:
            self._context.note("witness", RESUMED, self._setup.node)

    def _store_options(self) -> dict[str, Any]:
        """Return the arguments of `Node` that say how it takes part in the store."""
        setup, layout = self._setup, self._context.layout
        if layout.as_clients:
            return {"cluster": layout.founders}
        address = os.environ[STORE_VARIABLE]
        if setup.store in DATABASES:
            return {"store": address, "snapshot_after_bytes": SNAPSHOT_AFTER_BYTES}
        own: dict[str, Any] = {"store": address, "data_dir": setup.data_dir}
        if setup.store not in REPLICATED:
            return own
        return own | {
            "cluster": layout.founders,
            "voters": layout.voters if core_of(setup.store).changes_voters else layout.founders,
            "snapshot_after_bytes": SNAPSHOT_AFTER_BYTES,
        }

    async def _failure(self) -> Exception:
        """Wait until the node has failed, or the program has exited."""

        async def exit_of(program: asyncio.subprocess.Process) -> Exception:
            return ChildProcessError(f"{self._setup.program[0]} exited with code {await program.wait()}")

        node, program = self._context.open_node, self._program
        ends = [*([node.failed()] if node else []), *([exit_of(program)] if program else [])]
        tasks = [asyncio.create_task(end) for end in ends]
        return await (next(asyncio.as_completed(tasks)) if tasks else asyncio.Future())

    async def _close(self) -> None:
        node, program = self._context.open_node, self._program
        if node is not None:
            if program is not None:
                await self._report_counts(node)
            await node.close()
        if program is not None and program.returncode is None:
            program.terminate()
            if (code := await program.wait()) not in (0, -signal.SIGTERM, 128 + signal.SIGTERM):
                raise ChildProcessError(f"{self._setup.program[0]} exited with code {code} after SIGTERM")

    async def _report_counts(self, node: Node) -> None:
        """The counts of a program end with it."""
        with suppress(QuorateError):
            counts = await ask_counts(node, self._context.layout.server(self._setup.node))
            self._context.write("counts", self._setup.boot, counts)

    def _event(self, kind: str, error: Exception | None = None) -> None:
        detail = "" if error is None else f"{type(error).__name__}: {error}"
        log.log(logging.ERROR if error else logging.INFO, "%s %s", kind, detail)
        self._context.write("event", self._context.now, kind, detail, isinstance(error, DataDirError))

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _unhandled(self, loop: asyncio.AbstractEventLoop, details: dict[str, Any]) -> None:
        loop.default_exception_handler(details)
        error = details.get("exception") or RuntimeError(details["message"])
        self._context.surprise(f"the event loop of {self._context.here}", error)

    # -- calls of the harness ------------------------------------------------------------------------------

    async def _obey(self, reader: asyncio.StreamReader) -> None:
        with suppress(ConnectionError):
            async for line in reader:
                match json.loads(line):
                    case ["call", id_, method, args]:
                        self._start(self._call(id_, method, args))
                    case ["answer", id_, value]:
                        if (answer := self._context.asked.pop(id_, None)) and not answer.done():
                            answer.set_result(value)
                    case ["busy", turn_s]:
                        self._keep_busy(turn_s)
        os.killpg(0, signal.SIGKILL)  # the harness is gone

    def _keep_busy(self, turn_s: float) -> None:
        if self._next_block is not None:
            self._next_block.cancel()
        if turn_s > 0:
            self._next_block = asyncio.get_running_loop().call_soon(self._block, turn_s)

    def _block(self, turn_s: float) -> None:
        time.sleep(turn_s)  # computing would also slow the other nodes of this computer
        self._context.write("long turn")
        self._next_block = asyncio.get_running_loop().call_soon(self._block, turn_s)

    async def _call(self, id_: int, method: str, args: list[Any]) -> None:
        context = self._context
        owner = self if method.startswith("agent.") else self._workload
        try:
            result = await getattr(owner, method.removeprefix("agent."))(context, context.here, *args)
            context.write("return", id_, result)
        except Exception as error:
            log.exception("%s failed", method)
            context.write("raise", id_, told(error))

    async def change_voters(self, context: AgentContext, node: str, action: str, nodes: list[str]) -> Any:
        """Return whether the change was made, and what the store said."""
        store = context.node(node).store
        assert isinstance(store, RaftStore)
        try:
            return True, await store.change_voters(action, [context.full(name) for name in nodes])
        except (ConfigError, StoreError) as error:
            return False, str(error)

    async def dial_all(self, context: AgentContext, node: str) -> None:
        """Begin a link to each node that has none, as a message to it would."""
        here = context.node(node)
        links = here.lowlevel.links
        assert links is not None
        for peer in map(context.full, context.nodes):
            if peer != here.name and not here.is_linked(peer):
                links.reach(peer)

    async def find_unexported(self, context: AgentContext, node: str) -> list[str]:
        """Return the classes that the workload uses, and the program does not export."""
        here = context.node(node)
        end_s = context.now + EXPORTS_S
        while _unexported(here) and context.now < end_s:
            await context.sleep(STATUS_S)
        return _unexported(here)

    async def mark_cluster(self, context: AgentContext, node: str, workload: str) -> str | None:
        """Note in the store that a workload leaves its data there. If one already has, return its name instead."""
        store = context.node(node).store
        if (await store.txn([absent(ATTACHED)], [Put(ATTACHED, workload.encode())])).succeeded:
            return None
        item = await store.get(ATTACHED)
        return "a workload" if item is None else item.value.decode()

    async def read_writes(self, context: AgentContext, node: str) -> list[str] | None:
        """Return the keys of all background writes, or None if the store does not answer."""
        try:
            found = await context.node(node).store.range(WRITES)
        except StoreError:
            return None
        return [item.key.removeprefix(WRITES).decode() for item in found]

    # -- in the background ---------------------------------------------------------------------------------

    async def _report(self) -> None:
        while True:
            self._context.write("status", asdict(self._status()))
            await asyncio.sleep(STATUS_S)

    def _status(self) -> Status:
        context = self._context
        wall_s = wall_offset_s()
        if context.open_node is None:
            term = self._workload.led_term(context, context.here)
            return Status(context.now, wall_s, serves=True, leads=term > 0, term=term)
        store = context.open_node.store
        found = store.status()
        beside_leader = context.layout.as_clients and found.leader == context.layout.server(context.here)
        return Status(
            context.now,
            wall_s,
            serves=store.session.valid(),
            leads=store.leads() or beside_leader,
            term=found.term,
            role=found.role,
            commit_index=found.commit_index,
            applied_index=found.applied_index,
            voters=[context.short(name) for name in found.voters],
        )

    async def _write(self, node: Node) -> None:
        """Write new keys, whatever the workload. So the disks are in use, and a lost write is always found."""
        for number in itertools.count():
            key = f"{self._setup.node}/{self._setup.boot}/{number}"
            with suppress(StoreError):
                began_s = self._context.now
                await node.store.txn([], [Put(WRITES + key.encode(), bytes(100))])
                self._context.write("acknowledged", key, began_s, self._context.now)
            await asyncio.sleep(WRITE_S)


class _Formatter(logging.Formatter):
    """Shows the time of the history, which no fault of the wall clock affects."""

    def __init__(self, origin_s: float) -> None:
        super().__init__("%(asctime)s %(levelname)s %(name)s: %(message)s")
        self._origin_s = origin_s

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:
        return f"{time.monotonic() - self._origin_s:8.3f}"


def main(text: str) -> int:
    import uvloop

    layout_fields, setup_fields = json.loads(text)
    layout, setup = Layout(**layout_fields), Setup(**setup_fields)
    sys.path[:] = setup.path
    allow_tracing()
    repair_sleep()
    handler = logging.StreamHandler()
    handler.setFormatter(_Formatter(layout.origin_s))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    return uvloop.run(Agent(layout, setup).run())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
