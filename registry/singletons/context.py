"""What all singletons of a node share: the store, the clock, the transport and the time limits."""

import asyncio
import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass
from itertools import islice
from math import inf
from typing import Any

from quorate.consensus import Store, StoreError
from quorate.core import Backlog, ConfigError, EncodeError, Pid, ProcessNode, Ref, Subject, TooLarge
from quorate.registry.entities.pacer import Pacer
from quorate.registry.entities.singleton import Singleton, state_types
from quorate.registry.entities.versions import Versioned
from quorate.registry.logs import log_about
from quorate.registry.placement.departures import Departures
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import decode_name
from quorate.registry.records.parking import Parking
from quorate.registry.records.singleton_records import Missing
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.routing.bulk import Bulk, WithState, large_states
from quorate.registry.routing.lost_links import LostLinks
from quorate.registry.routing.transport import SingletonTransport
from quorate.registry.states.owned import Stores
from quorate.registry.states.port import StateStore

log = logging.getLogger("quorate.registry")

REPORT_S = 0.1  # short, so that the times in the logs of several nodes can be compared
STARTS_AT_ONCE = (
    25  # in one turn of the loop: of singletons in partitions, or of reminders, which may start entities
)
SESSIONS_S = 0.1  # for which owners that start share one read of the sessions


@dataclass(frozen=True, slots=True)
class HostConfig:
    """The time limits of a host, in seconds."""

    drain_s: float = 30.0  # for the messages in progress, and for `hand_over`, in a planned move
    prepare_s: float = 10.0  # for the target to confirm that it has the state, or another part of it
    park_s: float = 5.0  # like `drain_s`, when the node stops or has lost its session
    # For a live node to say whether it has the last state, before a new owner starts without it.
    ask_s: float = 10.0


class HostContext:
    """See the module. `ownership_changed` is called whenever a singleton starts or stops running here."""

    lost_links: LostLinks

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        transport: SingletonTransport,
        parking: Parking,
        config: HostConfig,
        changed: Callable[[], object],
        ref: Callable[[bytes], Ref[Any]],
        entity_ref: Callable[[bytes, bytes], Ref[Any]],
        states: StateStore | None,
    ) -> None:
        self.node = node
        self.kernel = node.kernel
        self.codec = node.kernel.codec
        self.clock = node.runtime.clock
        self.store = store
        self.directory = directory
        self.transport = transport
        self.bulk = Bulk(transport, self.clock)
        self.parking = parking
        self.config = config
        self.pid: Pid = transport.pid
        self.ownership_changed = changed
        self.ref = ref
        self.entity_ref = entity_ref
        self.entity_backlog = Backlog(self.clock)  # of entities to stop
        self.partitions: dict[
            tuple[type, type], set[object]
        ] = {}  # that run here, by the class of their entities and their own
        self.pacer = Pacer(node, self.entity_backlog)
        self.departures = Departures(self.clock, self.entity_backlog)
        self.given: dict[bytes, int] = {}
        """By name: the fences under which large states moved to owners that do not have them on disk yet."""
        self.in_hand: set[tuple[bytes, int]] = set()
        """Ownerships, by name and fence, whose states are being saved or parked, although their processes may be gone."""
        self.moved: set[bytes] = set()
        """Names of singletons that have moved away from here."""
        self.holders: dict[str, None] = {}
        """The nodes on which singletons that run here may have left states, until these expire."""
        self.session_since = inf
        """When this node got its present session."""
        self.groups = TxnGroups(store, self.clock, transport.task)
        self.stores = Stores(store, self.groups, self.clock, transport.task, states)
        self.starts = Backlog(self.clock, STARTS_AT_ONCE)
        node.exports.export(Versioned, "quorate.Versioned")
        self.no_state = self.encode_state(None, "None")
        self._sessions: asyncio.Task[set[str] | None] | None = None
        self._reports: dict[str, dict[bytes, int]] = {}  # fences by name, for the line that will list them
        self._gate_of: tuple[int, Callable[[], bool]] = (0, lambda: False)
        self._kinds: set[type] = set()  # classes whose state types are exported

    def latest_router(self, node: str) -> Pid | None:
        """The process of a node that sends messages to singletons, if the node has a session."""
        member = self.directory.members.get(node)
        return member.host if member is not None else None

    def now(self) -> float:
        return self.clock.monotonic()

    def kinds(self) -> frozenset[str]:
        """The exported names of the classes that can run here."""
        servers = self.node.exports.servers()
        return frozenset(name for name, kind in servers.items() if issubclass(kind, Singleton))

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

    def encode_state(self, state: object, what: str) -> bytes:
        """Encode a singleton's state, whatever its size, because it must not be lost. Raises `EncodeError`."""
        failed = "cannot be stored, so nothing was stored"
        return self.codec.encode(state, what, limited=False, failed=failed)

    def decode_state(self, data: bytes) -> object:
        """Raises `DecodeError`."""
        return self.codec.decode(data, limited=False)

    def gate(self, session: int) -> Callable[[], bool]:
        """Return a function that says whether this session is alive. All singletons under that session share it."""
        if session != self._gate_of[0]:
            current = self.store.session
            self._gate_of = session, lambda: current.id == session
        return self._gate_of[1]

    def send(self, to: Pid, name: bytes, item: object) -> None:
        """Send a message about a singleton to another host or router. If it cannot be encoded, log an error."""
        try:
            self.transport.send(to, name, item)
        except (EncodeError, TooLarge) as error:
            log_about(self.node, decode_name(name)).error(
                "a message about the singleton %r cannot be sent to %s: %s", decode_name(name), to, error
            )

    def send_state(self, to: Pid, name: bytes, item: WithState) -> None:
        """Send a message with a state to a host, in parts if it is large."""
        if to != self.pid and large_states(item):
            self.bulk.send(to, name, item)
        else:
            self.transport.send(to, name, item)

    def away_s(self, node: str) -> float:
        """For how long a node has been no member. Only this node's present session counts, so an outage of the store does not."""
        if node in self.directory.members:
            return 0.0
        return max(0.0, self.now() - max(self.session_since, self.directory.left_at.get(node, -inf)))

    def left_nothing(self, state: Missing) -> bool:
        """Whether a state that the store lists as missing certainly does not exist, because its node has none."""
        member = self.directory.members.get(state.node)
        return member is not None and state.fence < member.nothing_before

    def never_existed(self, state: Missing) -> bool:
        """Whether the ownership has certainly ended without any state that was not in the store.

        Then no node has it either. A node that has started again since, or has lost its disk, cannot tell.
        """
        member = self.directory.members.get(state.node)
        return member is not None and 0 < member.since <= state.fence < member.nothing_before

    async def has_session(self, node: str) -> bool:
        """Whether a node has a session, though it may not be a member yet. True if the store does not say.

        Calls within `SESSIONS_S` share a read.
        """
        if self._sessions is None:
            self._sessions = self.transport.task(self._read_sessions())
            self.clock.call_later(SESSIONS_S, self._forget_sessions)
        holders = await asyncio.shield(self._sessions)
        return holders is None or node in holders

    async def _read_sessions(self) -> set[str] | None:
        """The nodes with a session; None if the store does not say."""
        try:
            return {session.holder for session in await self.store.sessions()}
        except StoreError:
            return None

    def _forget_sessions(self) -> None:
        self._sessions = None

    def left_here(self, name: bytes) -> None:
        """A singleton has stopped here because the session was lost. If it left a state, that is parked."""
        raise NotImplementedError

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
    """Return the number of singletons and the names of the first `limit`, for use in a sentence."""
    some = ", ".join([repr(decode_name(name)) for name in islice(names, limit)])
    if len(names) == 1:
        return f"the singleton {some}"
    return f"{len(names)} singletons ({some}{', ...' * (len(names) > limit)})"
