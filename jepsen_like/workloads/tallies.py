"""The tallies of `handoff.py`: objects that leave it to the library to save their changes, and to undo those of a failed message.

The seed draws their classes (`shape.py`). They catch no error of a message. A merge adds all that a state has beyond its base, so a wrong
base or a second offer shows as a repeated id. Their notes are those that `checkers/merges.py` and `checkers/restarts.py` read.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import ClassVar, NotRequired, Protocol, TypedDict

from quorate.consensus import StoreError
from quorate.core import DecodeError, Pid, QuorateError, timeout
from quorate.core.goals import reachable
from quorate.jepsen_like.nemesis.cuts import SUCCESSOR
from quorate.jepsen_like.observers import ShardObserver, is_in_open_shard, origin_of_state
from quorate.jepsen_like.simulation import Stream
from quorate.node import Node
from quorate.registry import Parked, Versioned
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.singletons.shards.activation import Activation

from .context import RunContext
from .drawn_classes import Drawn, class_of
from .shape import ADDS, SLOW_S, Program, Shape, Step, Tie, Verb

OFFERED = "handoff: a tally is offered a state"
MERGING = "handoff: a tally with changes of its own begins to merge"
PEER_S = 0.6  # for a call of another tally, which so fails before a session ends
TICK, TICK_S = "tick", 1.0
QUEUED_S = 1.0  # for which a message may wait for others; idleness counts from its arrival
FAILURES = (0,) * 32 + (1,) * 6 + (2, 3)  # of `reconcile` for one state
OWN_IDS = 1 << 48  # the lowest id of a change that no client has requested
NUMBER_BYTES, FRAME_BYTES = 9, 200  # at most: an encoded id or fence, and the rest of a state


class Counted(TypedDict):
    ids: list[int]
    merges: list[int]  # the fences of the parked states in it
    padding: NotRequired[bytes]


class Addition(TypedDict):
    """The argument of a method. One that calls adds the negative id to the `peer`."""

    id: int
    peer: NotRequired[str]


class Surroundings(Protocol):
    """What a tally needs of its workload."""

    context: RunContext
    players: dict[str, Pid]
    """By node: a process that tallies can monitor."""
    cut_off: dict[str, str]
    """By key: the node that has lost its lease, until the next start. Only in a simulation do the nodes share this."""

    async def call(self, node: Node, key: str, method: int, addition: Addition, within_s: float) -> None: ...
    def owned_as(self, node: Node, key: str) -> object: ...
    def count_offer(self, context: RunContext, key: str, fence: int) -> int: ...


class Tally(Drawn):
    """Keeps ids in memory, and carries out the programs of its `shape`."""

    period_s = 3
    around: ClassVar[Surroundings]

    def __init__(self) -> None:
        self._ids: list[int] = []
        self._merges: list[int] = []
        self._has_added = False
        self.saved_at: Callable[[], float | None] = lambda: None  # `TallyObserver` sets it
        self._unsaved: int | None = (
            None  # the change of the ordinary message in progress, until it begins to save
        )
        self._cause: str | None = None  # of its stop
        self._peers: dict[int, str] = {}  # by change
        self._releases: list[Callable[[], object]] = []  # of its ties
        self._tasks: set[asyncio.Task[None]] = set()
        self._session = 0  # of its node, when it started
        self._called_s = self.node.lowlevel.runtime.clock.monotonic()

    def read(self) -> list[int]:
        return list(self._ids)

    def handle_info(self, message: object) -> None:
        if message == TICK:
            self._set_timer()
        elif isinstance(message, int):  # from its group
            self._add(message)

    def upgrade(self, old: Versioned[Counted]) -> Counted:
        return old.state

    def report_stop(self, reason: object, *, is_deleted: bool) -> None:
        """Its process has ended. Only `TallyObserver` can know that, because a class need not have `terminate`."""
        if not self._session:
            return
        cause = self._cause or self._cause_of_stop()
        if cause is None and is_deleted:
            cause = "deletion"
        elif cause is None and isinstance(reason, StoreError):
            cause = "store"
        self._tell(
            "handed over", ids=self._ids[:], cause=cause, is_unreadable=isinstance(reason, DecodeError)
        )
        if cause == "lease":
            self.around.cut_off[self.name] = self.pid.node

    # Hooks

    def _take_over(self, state: Counted | None) -> None:
        if self._session:  # this is right only after a move that is called off
            self._tell("handed over", ids=self._ids[:], cause=None if is_in_open_shard(self) else "move")
        self._ids = list(state["ids"]) if state else []
        self._merges = list(state["merges"]) if state else []
        self._session = self._session or self.node.store.session.id
        self._release()
        if self.shape.joins_group:
            self.node.groups.join(self.name, self.pid)
        for tie in self.shape.ties:
            self._acquire(tie)
        facts = {"saves_first": self.shape.saves_before_replies, "session": self._session}
        self._tell("taken over", ids=self._ids[:], merges=self._merges[:], **facts, **origin_of_state(self))
        if (
            self.around.cut_off.pop(self.name, self.pid.node) != self.pid.node
            and self.shape.is_slow_to_restart
        ):
            reachable(SUCCESSOR)

    def _hand_over(self) -> Counted:
        state: Counted = {"ids": self._ids, "merges": self._merges}
        if self.shape.fills_checkpoint:
            used_bytes = FRAME_BYTES + NUMBER_BYTES * (len(self._ids) + len(self._merges))
            state["padding"] = bytes(max(0, CHECKPOINT_BYTES - used_bytes))
        return state

    def _terminate(self, reason: object) -> None:
        self._cause = self._cause_of_stop()  # a move may be called off before the process ends
        self._release()

    async def _reconcile(self, parked: Parked[Counted]) -> None:
        assert self.shape.reconcile is not None
        context = self.around.context
        self._tell("offered", parked=parked.fence)
        with self._failures_told():
            offers = await context.ask(self.around.count_offer, str(self.name), parked.fence)
            choices = Stream(context.seed, f"merge {self.name} {parked.fence}")
            fails = offers <= choices.choice(FAILURES)
            has_saved = self.saved_at() is not None  # so the parked state is no common base
            if self._has_added and has_saved and not fails:  # a cut now puts two states at risk
                reachable(MERGING)
            reachable(OFFERED)
            await self._wait(self.shape.reconcile.wait_s)
            if choices.chance(0.5) and fails:
                self._refuse("before")
            known = set(parked.base["ids"] if parked.base else ())
            self._ids += [id_ for id_ in parked.state["ids"] if id_ not in known]
            if choices.chance(0.5):
                await self.checkpoint(self._hand_over())  # which must not save a merge that fails
            if fails:
                self._refuse("after")
            self._merges.append(parked.fence)
            self._tell("merged", parked=parked.fence, ids=self._ids[:])

    def _refuse(self, when: str) -> None:
        self._tell("refused")
        raise RuntimeError(f"reconcile fails on purpose, {when} it changes the memory")

    # Programs

    def _called(self, number: int, addition: Addition) -> int:
        self._called_s = self.node.lowlevel.runtime.clock.monotonic()
        if "peer" in addition:
            self._peers[addition["id"]] = addition["peer"]
        return addition["id"]

    async def _perform(self, program: Program, change: int) -> int:
        with self._failures_told(), self._undoing_told(program, change):
            for step in program.steps:
                if (rest := self._take(step, change)) is not None:
                    await rest
        return change

    def _perform_now(self, program: Program, change: int) -> int:
        with self._failures_told(), self._undoing_told(program, change):
            return super()._perform_now(program, change)

    def _take(self, step: Step, change: int) -> Awaitable[object] | None:
        match step.verb:
            case Verb.ADD:
                self._add(change)
            case Verb.WAIT:
                return self._wait(step.seconds)
            case Verb.SAVE:
                return self._save(change)
            case Verb.RAISE:
                raise RuntimeError("the method fails on purpose")
            case Verb.TIME_OUT:
                return self._time_out(step.seconds)
            case Verb.CALL:
                return self._call_peer(change)
            case Verb.REMIND:
                return self._remind(step.seconds)
            case Verb.SPAWN:
                self._tasks.add(task := asyncio.create_task(self._do_task()))
                task.add_done_callback(self._tasks.discard)
        return None

    def _add(self, id_: int) -> None:
        self._ids.append(id_)
        self._has_added = True
        self._tell("added", ids=[id_], own=id_ >= OWN_IDS)

    async def _call_peer(self, change: int) -> None:
        await self.around.call(self.node, self._peers.pop(change), ADDS, {"id": -change}, PEER_S)

    async def _time_out(self, seconds: float) -> None:
        async with timeout(self.node.lowlevel.runtime.clock, seconds):
            await asyncio.Event().wait()

    async def _save(self, change: int) -> None:
        """Only an ordinary message passes the state. Other code could pass the change of a message that fails later."""
        ids, merges = self._ids[:], self._merges[:]
        is_ordinary = self._unsaved == change
        if is_ordinary:
            self._unsaved = None
        if is_ordinary and self.shape.passes_state:
            await self.checkpoint(self._hand_over())
        else:
            await self.checkpoint()
        self._tell("saved", ids=ids, merges=merges)

    async def _do(self, program: Program | None) -> None:
        """Make a change that no client has requested."""
        assert program is not None
        await self._perform(program, OWN_IDS + self.around.context.stream.below(OWN_IDS))

    async def _run(self) -> None:
        while True:
            await self._wait(self.period_s)
            await self._do(self.shape.run)

    async def _do_job(self, at: datetime) -> None:
        await self._do(self.shape.job)

    async def _remember(self) -> None:
        await self._do(self.shape.reminder)

    async def _do_task(self) -> None:
        with suppress(QuorateError):
            await self._do(self.shape.task)

    # Ties

    def _acquire(self, tie: Tie) -> None:
        match tie:
            case "monitor" if (player := self.around.players.get(self.pid.node)) is not None:
                monitor = self.process.monitor(player)
                self._releases.append(lambda: self.process.demonitor(monitor))
            case "timer":
                self._set_timer()
                self._releases.append(lambda: self._timer.cancel())
            case "task":
                self._releases.append(asyncio.create_task(asyncio.Event().wait()).cancel)

    def _set_timer(self) -> None:
        self._timer = self.process.send_after(TICK_S, self.pid, TICK)

    def _release(self) -> None:
        while self._releases:
            self._releases.pop()()

    # Reports

    def _cause_of_stop(self) -> str | None:
        """Return why the object has to stop, as far as its node shows that."""
        node, idle_after_s = self.node, self.shape.idle_after_s
        if node.store.session.id != self._session:
            return "lease"
        status = node.singletons.status_of(self.around.owned_as(node, self.name))
        if status is None or status.assigned != node.name or status.phase != "running":
            return "move"
        if node.singletons.draining:
            return "drain"
        waited_s = QUEUED_S + (SLOW_S if self.shape.starts_slowly else 0.0)
        quiet_s = node.lowlevel.runtime.clock.monotonic() - self._called_s + waited_s
        if idle_after_s is not None and quiet_s >= idle_after_s:
            return "idleness"
        return None

    @contextmanager
    def _failures_told(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self._tell("failed", error=type(error).__name__)
            raise

    @contextmanager
    def _undoing_told(self, program: Program, change: int) -> Iterator[None]:
        """If an ordinary message fails or is cut off before it has begun to save, its change must never count."""
        if program.concurrent:
            yield
            return
        self._unsaved = change
        try:
            yield
        except Exception, asyncio.CancelledError:
            if self._unsaved is not None:
                self._tell("undone", ids=[change])
            raise
        finally:
            self._unsaved = None

    def _tell(self, what: str, **facts: object) -> None:
        context = self.around.context
        value = {"what": what, "node": context.short(self.pid.node), "fence": self.fence, **facts}
        context.note("world", "tally", str(self.name), value)


class TallyObserver(ShardObserver):
    """Tells the tallies of a node when they have saved, and that they have stopped."""

    def starts(self, one: Activation, state: object) -> None:
        super().starts(one, state)
        if isinstance(one.server, Tally) and one.runtime is not None:
            one.server.saved_at = one.runtime.saved_at

    def stops(self, one: Activation, reason: object) -> None:
        super().stops(one, reason)
        if isinstance(one.server, Tally):
            one.server.report_stop(reason, is_deleted=one.is_deleted)


def tally_class(shape: Shape, name: str, around: Surroundings, *, state_version: int = 0) -> type[Tally]:
    """Return a new class with this shape, which the cluster knows by `name`."""
    return class_of(Tally, shape, name, known_as=name, around=around, state_version=state_version)
