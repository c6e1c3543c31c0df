"""What all shards of a node share: the store, the clock, the transport, the time limits and the queues for bulk work."""

import logging
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from itertools import islice
from operator import methodcaller
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakSet

from quorate.consensus import Store
from quorate.consensus.node_session import NodeSession
from quorate.core import Backlog, ConfigError, EncodeError, Pid, ProcessNode, Ref, Subject, TooLarge
from quorate.core.host.debugging import DebugClock
from quorate.core.scheduling.pause import Pause
from quorate.registry.call_time import CallTime
from quorate.registry.grace import timing_with_grace
from quorate.registry.lease_time import LeaseTime
from quorate.registry.logs import log_about
from quorate.registry.objects.functions import blocking_function
from quorate.registry.objects.singleton import Singleton, state_types
from quorate.registry.objects.versions import Versioned
from quorate.registry.records.directory import Directory
from quorate.registry.records.failures import Failures
from quorate.registry.records.job_watch import JobWatch
from quorate.registry.records.keys import decode_name, is_partition, noun_of, partition_named
from quorate.registry.records.renames import Renames
from quorate.registry.records.singleton_records import partition_spec
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.timetable import Budget

from .deadline import Deadline
from .fitness import Fitness
from .message import Message
from .pacer import Pacer
from .saves import Saves
from .state_reports import StateReports
from .storage_on_demand import StorageOnDemand

if TYPE_CHECKING:
    from quorate.registry.objects.children import Children

log = logging.getLogger("quorate.registry")

REPORT_S = 0.1  # short, so that the times in the logs of several nodes can be compared
STARTS_AT_ONCE = 25  # in one turn of the loop: of partitioned singletons, or of reminders


@dataclass(frozen=True, slots=True)
class HostConfig:
    """The time limits of a host, in seconds."""

    drain_s: float = 30.0  # for the messages in progress, and for their saves, in a planned move
    prepare_s: float = 10.0  # for the target to confirm that it has the state, or another part of it
    park_s: float = 5.0  # like `drain_s`, when the node stops without a drain, or has lost its session
    # For a live node to say whether it has the last state, before a new owner starts without it.
    ask_s: float = 10.0


class ShardListener(Protocol):
    """Hears of all activations, while somebody watches any object. `quorate/operations/stories/` implements it."""

    def arrived(self, shard: bytes, message: Message) -> None: ...

    def starts(self, one: Any, state: object) -> None: ...

    def stops(self, one: Any, reason: object) -> None: ...


class Site:
    """`ref(name, key)` makes the reference to the object with that key in a shard."""

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        renames: Renames,
        transport: SingletonTransport,
        config: HostConfig,
        ref: Callable[[bytes, bytes], Ref[Any]],
        storage: StorageOnDemand,
    ) -> None:
        self.node = node
        self.kernel = node.lowlevel.kernel
        self.codec = node.lowlevel.kernel.codec
        self.clock = node.lowlevel.runtime.clock
        self.now = self.clock.monotonic
        self.store = store
        self.directory = directory
        self.is_stopping = directory.is_stopping
        self.renames = renames
        self.transport = transport
        self.task = transport.task
        self.config = config
        self.drains: list[Deadline] = []  # of the drains in progress, which add and remove them
        self.pid = transport.pid
        self.ref = ref
        self.storage = storage
        self.failures = Failures(self.class_of)
        self.fitness = Fitness()
        self.reports = StateReports(self.clock, self.failures)
        self.saves = Saves(self.clock, self.task)
        self.listener: ShardListener | None = None
        self.on_work: Callable[[], object] = lambda: None
        self.starts = Backlog(self.clock, STARTS_AT_ONCE)
        self.due = Budget(self.clock, self.starts)
        self.stops = Backlog(self.clock)
        self.pacer = Pacer(node, store.session, self.stops)
        self.partitions: Counter[type] = Counter()  # that run here, by the class of their entities
        self.children: WeakSet[Children] = WeakSet()  # of the activations that have any
        self.groups = TxnGroups(store, self.clock)
        self.job_watch = JobWatch(store)
        node.exports.export(Versioned, "quorate.Versioned")
        self.no_state = self.encode_state(None, "None")
        self._reports: dict[str, dict[bytes, int]] = {}  # fences by name, for the line that will list them
        self._gate_of: tuple[int, Callable[[], bool | Pause]] = (0, lambda: False)
        self._has_warned_of_idle = False
        self._kinds: set[type] = set()  # classes whose state types are exported
        if (timing := timing_with_grace(store)) is not None and isinstance(store.session, NodeSession):
            node.lowlevel.kernel.may_pause = True
            store.session.subscribe_pauses(self._pause_changed)
            CallTime(node.lowlevel.kernel, store.session, timing.session_ttl_s * (1 - timing.drift))

    def _pause_changed(self, session: int, paused: bool) -> None:
        """Commands, queued threads and work on pools have no gate. The child processes of `def` functions have guards."""
        if paused:
            Backlog(self.clock).add(methodcaller("meet_pause"), self.kernel.ungated_work)

    def lease_time(self) -> LeaseTime:
        return LeaseTime(self.store.session, self.clock)

    def deadline(self) -> Deadline | None:
        """While this node drains: the times of the drain that ends first."""
        return min(self.drains, key=lambda one: one.ends_at) if self.drains else None

    def watch_work(self, on_work: Callable[[], object]) -> None:
        """For the harness: call back when a job begins a run, and when a loop has saved a checkpoint."""
        self.on_work = on_work

    def warn_of_idle_partitions(self) -> None:
        """Tell a program that asks for owners why some are missing, once. A `Sandbox` does not fail on this logger."""
        if not self._has_warned_of_idle:
            self._has_warned_of_idle = True
            logging.getLogger("quorate.node").warning(
                "an idle shard of entities has no owner, so show() gives owner=None for its entities, and partitions() omits it. "
                "If you need an entity's owner, call the entity first"
            )

    def listen(self, listener: ShardListener | None) -> None:
        self.listener = listener

    async def kill_children(self) -> None:
        """Wait until no child process is left. Only then may the session be closed, which lets other nodes take over."""
        left = list(self.children)
        for children in left:
            children.kill()
        for children in left:
            await children.ended()

    def latest_router(self, node: str) -> Pid | None:
        """The process of a node that sends messages to shards, if the node has a session."""
        member = self.directory.members.get(node)
        return member.host if member is not None else None

    def kinds(self) -> frozenset[str]:
        """The exported names of the classes that can run here."""
        servers = self.node.exports.servers()
        return frozenset(
            name for name, kind in servers.items() if issubclass(kind, Singleton) and not self.skips(kind)
        )

    def skips(self, kind: type) -> bool:
        """Whether this is a plain `def` function that development mode leaves out, for lack of child processes."""
        runtime = self.node.lowlevel.runtime
        if runtime.has_children or not isinstance(runtime.clock, DebugClock):
            return False
        return blocking_function(kind) is not None

    def runnable(self, kind: str) -> type[Singleton[Any]] | None:
        """The class exported as `kind`, or None if it cannot run here. Exports the types of its state too."""
        thing = self.node.exports.startable(kind)
        if not (isinstance(thing, type) and issubclass(thing, Singleton)):
            return None
        if thing not in self._kinds:
            self._kinds.add(thing)
            for part in state_types(thing):
                try:
                    self.node.exports.export(part)
                except ConfigError as error:
                    log.error("the state of %s cannot be stored, or moved to another node: %s", kind, error)
        return thing

    def class_of(self, name: bytes) -> str:
        """The name of a shard's class, as the store has it."""
        if is_partition(name):
            return partition_named(name).kind
        spec = self.directory.wants.get(name)
        return "" if spec is None else spec.kind

    def kind_of(self, name: bytes) -> type[Singleton[Any]] | None:
        """The class of the objects in a shard, if it is `runnable`."""
        spec = self.directory.wants.get(name)
        if spec is None and is_partition(name):  # a reply may report an appointment before the directory does
            spec = partition_spec(name)
        return None if spec is None else self.runnable(self.renames.kind_for(name, spec))

    def encode_state(self, state: object, what: str) -> bytes:
        """Encode a state, whatever its size, because it must not be lost. Raises `EncodeError`."""
        failed = "cannot be stored, so nothing was stored"
        return self.codec.encode(state, what, limited=False, stored=True, failed=failed)

    def decode_state(self, data: bytes | None) -> object:
        """Raises `DecodeError`."""
        return None if data is None else self.codec.decode(data, limited=False)

    def gate(self, session: int) -> Callable[[], bool | Pause]:
        """Return a function that says whether this session is alive. In jeopardy, its answer is a `Pause`, which is true.

        All shards under that session share it.
        """
        if session != self._gate_of[0]:
            current = self.store.session
            self._gate_of = (
                session,
                (
                    partial(current.is_alive, session)
                    if isinstance(current, NodeSession)
                    else lambda: current.id == session
                ),
            )
        return self._gate_of[1]

    def send(self, to: Pid, name: bytes, item: object) -> None:
        """Send a message about a shard to another host or router. If it cannot be encoded, log an error."""
        try:
            self.transport.send(to, name, item)
        except (EncodeError, TooLarge) as error:
            log_about(self.node, decode_name(name)).error(
                "a message about the singleton %r cannot be sent to %s: %s", decode_name(name), to, error
            )

    def later(self, delay_s: float, act: Callable[..., object], *args: object) -> None:
        self.clock.call_later(delay_s, self.transport.submit, act, *args)

    def report(self, text: str, name: bytes, fence: int, level: int = logging.WARNING) -> None:
        """Log `text % singletons`: one line for all singletons for which this is called within `REPORT_S`."""
        names = self._reports.get(text)
        if names is None:
            names = self._reports[text] = {}
            self.later(REPORT_S, self._reported, text, level)
        names[name] = fence

    def _reported(self, text: str, level: int) -> None:
        names = self._reports.pop(text)
        name, fence = next(iter(names.items()))
        subject = (
            Subject(self.node.name, decode_name(name), fence) if len(names) == 1 else Subject(self.node.name)
        )
        log.log(level, text, some_singletons(names, 3), extra=subject.fields())


def some_singletons(names: Collection[bytes], limit: int) -> str:
    """Return the number of singletons or partitions and the names of the first `limit`, for use in a sentence."""
    some = ", ".join([repr(decode_name(name)) for name in islice(names, limit)])
    nouns = sorted(set(map(noun_of, names)))
    if len(names) == 1:
        return f"the {nouns[0]} {some}"
    return f"{len(names)} {'s and '.join(nouns)}s ({some}{', ...' * (len(names) > limit)})"
