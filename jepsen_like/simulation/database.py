"""The simulated side of `LogDatabase`: a server, its troubles, and each node's access to it.

    server = DatabaseServer(clock, entropy)
    node = Node(store=server.connect("n1"))
    with server.trouble("silent", nodes=["n1"]):
        ...
    server.fail_over(lost_s=0.5)

It needs no `Simulation`. Without latency, a call takes a few turns of the loop, and no time.

A statement travels to the server, takes effect atomically, and its reply travels back. Neither a cancellation nor the death of
the caller stops a statement that is under way. It may even reach the next server, as it can through a pool.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, Literal, Self, TypeVar

from quorate.consensus.engines.sql.port import DatabaseProblem, Identity, Row, SnapshotId, View
from quorate.consensus.engines.sql.state_tables import StateTables
from quorate.consensus.store import SessionInfo
from quorate.core import Clock, Entropy

from .state_tables import SimTables
from .tables import Tables

T = TypeVar("T")

TroubleKind = Literal["refusing", "silent", "slow", "lost-reply", "late", "read-only", "full"]

WHERE = "postgresql://database/sim"
READS = frozenset({"read", "get_part", "load", "exact_names"})


@dataclass(slots=True, eq=False)
class Trouble:
    """A fault of the database, which lasts until `end`, or to the end of a `with` block. `hits` counts its statements.

    refusing    a statement fails, without an effect
    silent      statements and replies wait for the end of the trouble
    slow        statements and replies each take up to `delay_s` longer
    lost-reply  a statement has its effect, and fails in doubt
    late        a statement has its effect after `delay_s`. Its caller hears nothing until then, or fails in doubt before
    read-only   a write fails, without an effect
    full        the same, but `trim` works
    """

    kind: TroubleKind
    nodes: Collection[str] | None
    calls: Collection[str] | None
    share: float
    delay_s: float
    hits: int = 0
    over: bool = False
    held: list[Callable[[], None]] = field(default_factory=list)

    def concerns(self, node: str, call: str) -> bool:
        return (
            not self.over
            and (self.nodes is None or node in self.nodes)
            and (self.calls is None or call in self.calls)
        )

    def end(self) -> None:
        self.over = True
        while self.held:
            self.held.pop(0)()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.end()


@dataclass(frozen=True, slots=True)
class Loss:
    """A failover at `at_s` has undone all changes after `since_s`. `rows` are the rows of the log among them.

    `state_rows` counts those of states. A save adds no row to the log, so it can be lost alone.
    """

    since_s: float
    at_s: float
    rows: tuple[Row, ...]
    state_rows: int = 0


class DatabaseServer:
    """A database. `statements` counts those it has run.

    Each way takes from half to one and a half times `latency_s`, and for a node in `jitters_s` up to that much longer.
    """

    def __init__(
        self, clock: Clock, entropy: Entropy, *, latency_s: float = 0.0, notifies: bool = True
    ) -> None:
        self.clock = clock
        self.entropy = entropy
        self.latency_s = latency_s
        self.jitters_s: dict[str, float] = {}
        self.notifies = notifies
        self.tables = Tables(clock)
        self.statements = 0
        self.beats_read = 0  # by those statements
        self.losses: list[Loss] = []
        self._name = b""
        self._troubles: list[Trouble] = []
        self._listeners: dict[SimLog, None] = {}

    def connect(self, node: str = "127.0.0.1", clock: Clock | None = None) -> "SimLog":
        """Return an access for one run of a node. `node` is its host, and `clock` runs its notifications."""
        return SimLog(self, node, clock or self.clock)

    # -- faults --------------------------------------------------------------------------------------------

    def trouble(
        self,
        kind: TroubleKind,
        *,
        nodes: Collection[str] | None = None,
        calls: Collection[str] | None = None,
        share: float = 1.0,
        delay_s: float = 1.0,
    ) -> Trouble:
        """Begin a trouble for a `share` of the `calls` (such as "sign") of these nodes. None means all."""
        trouble = Trouble(kind, nodes, calls, share, delay_s)
        self._troubles = [each for each in self._troubles if not each.over] + [trouble]
        return trouble

    def restart(self) -> None:
        """Become a new server, which has lost nothing."""
        self.tables.change_server()

    def fail_over(self, *, lost_s: float = 0.0, lost_rows: int = 0) -> Loss:
        """Become a new server that lacks the last `lost_s` seconds, and at least `lost_rows` rows. The founding stays."""
        now, changes = self.clock.monotonic(), self.tables.state_changes
        since_s, rows = self.tables.go_back(now - lost_s, lost_rows)
        self.tables.change_server()
        self._name = b""
        self.losses.append(Loss(since_s, now, rows, changes - self.tables.state_changes))
        return self.losses[-1]

    # -- for statements and accesses -----------------------------------------------------------------------

    def name(self) -> bytes:
        """It outlasts a restart, but not a failover."""
        self._name = self._name or self.entropy.token(8)
        return self._name

    def hit(self, kind: TroubleKind, node: str, call: str) -> Trouble | None:
        """Return the trouble of this kind that strikes a call, if any."""
        for trouble in self._troubles:
            if (
                trouble.kind == kind
                and trouble.concerns(node, call)
                and self.entropy.random() < trouble.share
            ):
                trouble.hits += 1
                return trouble
        return None

    def carry(self, node: str, call: str, arrive: Callable[[], None]) -> None:
        """Carry a statement, a reply or a notification between the server and a node."""
        if (silence := self.hit("silent", node, call)) is not None:
            silence.held.append(lambda: self.carry(node, call, arrive))
            return
        delay_s = self.latency_s * (0.5 + self.entropy.random())
        if jitter_s := self.jitters_s.get(node):
            delay_s += jitter_s * self.entropy.random()
        if (slowness := self.hit("slow", node, call)) is not None:
            delay_s += slowness.delay_s * self.entropy.random()
        self.clock.call_later(delay_s, arrive)

    def run(self, work: Callable[[Tables], T]) -> T:
        """Run a statement, and notify the listeners if it has changed the head."""
        self.statements += 1
        before = self.tables.head
        result = work(self.tables)
        if self.notifies and self.tables.head is not before:
            for listener in self._listeners:
                if self.hit("refusing", listener.node, "notify") is None:
                    self.carry(listener.node, "notify", listener.notify)
        return result

    def listen(self, listener: "SimLog") -> None:
        self._listeners[listener] = None

    def forget(self, listener: "SimLog") -> None:
        self._listeners.pop(listener, None)

    def disconnect(self, node: str) -> None:
        """Stop notifying a node whose process has ended."""
        self._listeners = {each: None for each in self._listeners if each.node != node}


class _Statement(Generic[T]):
    """One call on its way to the server, and back."""

    def __init__(self, server: DatabaseServer, node: str, call: str, work: Callable[[Tables], T]) -> None:
        self._server = server
        self._node = node
        self._call = call
        self._work = work
        # A problem is a result, because a caller that has died would never retrieve an exception.
        self.reply: asyncio.Future[T | DatabaseProblem] = asyncio.get_running_loop().create_future()
        server.carry(node, call, self._arrive)

    def settle(self, outcome: T | DatabaseProblem) -> None:
        if not self.reply.done():
            self.reply.set_result(outcome)

    def _arrive(self) -> None:
        if (lateness := self._hit("late")) is None:
            self._run()
            return
        self._server.clock.call_later(lateness.delay_s, self._run)
        if self._server.entropy.random() < 0.5:
            self._answer(_broken())

    def _run(self) -> None:
        try:
            self._admit()
            result = self._server.run(self._work)
        except DatabaseProblem as problem:
            self._answer(problem)
        else:
            self._answer(_broken() if self._hit("lost-reply") else result)

    def _admit(self) -> None:
        if self._hit("refusing"):
            raise DatabaseProblem(f"{WHERE} refuses connections")
        if self._call in READS or (self._call == "open" and self._server.tables.head is not None):
            return
        if self._hit("read-only"):
            raise DatabaseProblem(f"{WHERE} is read-only")
        if self._call != "trim" and self._hit("full"):
            raise DatabaseProblem(f"the disk of {WHERE} is full")

    def _hit(self, kind: TroubleKind) -> Trouble | None:
        return self._server.hit(kind, self._node, self._call)

    def _answer(self, outcome: T | DatabaseProblem) -> None:
        self._server.carry(self._node, self._call, lambda: self.settle(outcome))


def _broken() -> DatabaseProblem:
    return DatabaseProblem(f"the connection to {WHERE} was lost during a statement", in_doubt=True)


class SimLog:
    """The `LogDatabase` of one node. `DatabaseServer.connect` makes it."""

    engine = "postgresql"
    where = WHERE
    proves_deaths = False
    detects_restores = True

    def __init__(self, server: DatabaseServer, node: str, clock: Clock) -> None:
        self.node = node
        self.state_tables = StateTables()
        self._server = server
        self._clock = clock
        self._changed: Callable[[], None] | None = None
        self._under_way: dict[_Statement[Any], None] = {}

    @property
    def notifies(self) -> bool:
        return self._server.notifies and self._changed is not None

    async def own_host(self) -> str:
        return self.node

    async def open(self, proposed: Identity | None) -> Identity:
        wanted = self.state_tables.are_wanted
        found = await self._ask("open", lambda tables: tables.open(proposed, state_tables=wanted))
        self.state_tables.opened(
            WHERE, has_column=self._server.tables.has_state_tables, is_founder=found == proposed
        )
        return found

    async def exact_names(self) -> Sequence[bytes]:
        return await self._ask("exact_names", lambda tables: [self._server.name()])

    def tables_for_states(self) -> SimTables:
        self.state_tables.are_wanted = True
        return SimTables(self._ask, self._clock, self._server.entropy, self.state_tables)

    async def attend(self, holder: str, creation: int, changed: Callable[[], None]) -> None:
        self._changed = changed
        self._server.listen(self)

    async def read(self, after: int, sessions: Sequence[SessionInfo]) -> View:
        ids = [session.id for session in sessions]
        self._server.beats_read += len(ids)
        return await self._ask("read", lambda tables: tables.read(after, ids))

    async def append(self, era: int, mark: int, batch: bytes) -> int | None:
        return await self._ask("append", lambda tables: tables.append(era, mark, batch))

    async def sign(self, era: int, session: int, beat: int) -> bool:
        return await self._ask("sign", lambda tables: tables.sign(era, session, beat))

    async def begin_era(self, before: int, era: int) -> None:
        await self._ask("begin_era", lambda tables: tables.begin_era(before, era))

    async def put_part(self, snapshot: SnapshotId, part: int, data: bytes) -> None:
        await self._ask("put_part", lambda tables: tables.put_part(snapshot, part, data))

    async def get_part(self, snapshot: SnapshotId, part: int) -> bytes | None:
        return await self._ask("get_part", lambda tables: tables.get_part(snapshot, part))

    async def set_snapshot(self, era: int, snapshot: SnapshotId) -> bool:
        return await self._ask("set_snapshot", lambda tables: tables.set_snapshot(era, snapshot))

    async def trim(self, era: int, below: int, revision: int, living: Collection[int]) -> bool:
        kept = frozenset(living)
        return await self._ask("trim", lambda tables: tables.trim(era, below, revision, kept))

    async def close(self) -> None:
        self._changed = None
        self._server.forget(self)
        for statement in self._under_way:
            statement.settle(_broken())

    def notify(self) -> None:
        """Deliver a notification, as a part of the node's process."""
        self._clock.call_later(0.0, self._tell)

    def _tell(self) -> None:
        if self._changed is not None:
            self._changed()

    async def _ask(self, call: str, work: Callable[[Tables], T]) -> T:
        statement = _Statement(self._server, self.node, call, work)
        self._under_way[statement] = None
        try:
            outcome = await statement.reply
        finally:
            del self._under_way[statement]
        if isinstance(outcome, DatabaseProblem):
            raise outcome
        return outcome
