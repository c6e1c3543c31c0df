"""The real `Copy` of one object, with stand-ins for its process, its activation, its lease and the store.

* Half of a message or of a merge is never saved or left behind. An older state never replaces a newer one.
* What was acknowledged is in the store or is left behind. Without `reconcile`, it is in the store before its answer leaves.
* `reconcile` begins only when the store has the copy, or else the ownership's mark. The copy then stays as it is until the merge is
  saved. A state is saved or left as merged if and only if it has the merge. `merge_world.py` relies on these rules.
* An answer waits only for a message or a write. When all is quiet, the store has the memory.

Faults: a write in doubt, a lost lease, and a failure of a message, of `reconcile` or of `run`.

Assumptions:

* After each event, all tasks run until they have to wait. So two events never share a turn of the loop.
* The object neither retires nor has streams, and no `checkpoint(state)` begins during a merge. `reconcile` changes the state
  before it first waits.

The search cannot copy a coroutine. So a state is a description of the run, with the place of each task, and each step replays the first
story that has led there.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace
from typing import Any

from quorate.consensus import OutcomeUnknown
from quorate.core import TooLarge
from quorate.core.servers.screens import Answer
from quorate.registry.description import Description
from quorate.registry.errors import ClaimLost
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.singletons.shards.copy import Copy

from .world import State, Step, World

HALF, PARKED, PADDING = "half of a change", "the parked change", "padding"
SILENT = logging.getLogger(__name__)
SILENT.disabled = True

HELD = "an answer waits"
MERGED = "a merge is saved"
MARKED = "the ownership is marked"
UNDONE = "an object ends in a merge, and leaves nothing"
LEFT = "a copy is left that the store lacks"
GIVEN = "a given state is saved"


@dataclass(frozen=True, slots=True)
class Encoded:
    """Stands in for the bytes of a state."""

    changes: frozenset[str] = frozenset()

    def __len__(self) -> int:
        return 1 + CHECKPOINT_BYTES * (PADDING in self.changes)


class Loop(asyncio.AbstractEventLoop):
    """Runs real tasks, futures and locks, without a clock or a socket."""

    def __init__(self) -> None:
        self.ready: deque[Any] = deque()

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        self.ready.append(partial(callback, *args))

    def create_future(self) -> "asyncio.Future[Any]":
        return asyncio.Future(loop=self)

    def get_debug(self) -> bool:
        return False

    def settle(self) -> None:
        while self.ready:
            self.ready.popleft()()


class Run:
    """One story. It is the server, the cell, the control, the activation, the lease and the site of its `copy`, and their `Saves`."""

    fence, term, log, state_version, used = 1, "x", SILENT, 0, True
    server = cell = site = kernel = saves = property(lambda self: self)
    dependents = SimpleNamespace(used=False)

    def __init__(self, world: "Copying", loop: Loop) -> None:
        self.world, self.loop = world, loop
        self.copy_every_s = 60.0 if "seldom" in world.kind else None
        self._quorate_description = Description(hands_over=True, reconciles="merges" in world.kind)
        self.memory: frozenset[str] = frozenset()
        self.stored = Encoded()
        self.made = self.checkpoints = 0
        self.message = ""  # the one in progress: "call" or "merge"
        self.stage = "runs"  # then "stops" or "exits", and "is gone"
        self.has_lease = True
        self.has_failed = False  # `run` has, and the process does not know yet
        self.has_merged = self.is_held = self.is_marked = self.is_planned = self.is_watched = False
        self.is_recorded = (
            False  # the merge, by a write to the store; a large state goes only to the node's disk
        )
        self.before_merge: Encoded | None = None  # the copy, from the beginning of `reconcile`
        self.unanswered: list[str] = []
        self.promised: frozenset[str] = frozenset()  # what must outlast the object
        self.acknowledged: frozenset[str] = frozenset()
        self.waits: dict[str, asyncio.Future[str]] = {}  # for the store, or in `reconcile`
        self.tasks: list[asyncio.Task[None]] = []
        self.unsaved: dict[object, float] = {}
        self.reached: list[str] = []
        self.copy = Copy(self, self, self, self.stored)

    # What the copy asks for

    def hand_over(self) -> Encoded:
        return Encoded(self.memory)

    def encode_state(self, state: Encoded, what: str) -> Encoded:
        return state

    def reentrant_calls(self) -> int:
        return "works" in self.world.kind

    def has_whole_state(self) -> bool:
        return not self.message

    def awaits_running_code(self) -> bool:
        return False

    def runs_plain_handler(self) -> bool:
        return False

    def last_message(self) -> str | None:
        return self.message or None

    def lease_time(self) -> SimpleNamespace:
        return SimpleNamespace(timeout=lambda _: nullcontext())

    def now(self) -> float:
        return 0.0

    def plan(self, copy: Copy, delay_s: float) -> None:
        self.is_planned = True

    def watch(self, copy: Copy) -> None:
        self.is_watched = True

    def unwatch(self, copy: Copy) -> None:
        self.is_watched = False

    def task(self, steps: Any) -> "asyncio.Task[None]":
        self.tasks.append(asyncio.Task(steps, loop=self.loop))
        return self.tasks[-1]

    async def persist(self, write: Any) -> bool:
        while self.has_lease:
            with suppress(OutcomeUnknown):
                await write()
                return True
        return False

    def valid(self) -> bool:
        return self.has_lease

    async def decided(self) -> None: ...

    async def not_retiring(self) -> None: ...

    async def _outcome(self, what: str) -> str:
        assert what not in self.waits, f"{what} overlaps another"
        self.waits[what] = self.loop.create_future()
        try:
            return await self.waits[what]
        finally:
            del self.waits[what]

    async def secure(self, data: Encoded, *, has_merged: bool) -> None:
        self._require_whole(data, "saved")
        if PADDING in data.changes and "entity" in self.world.kind:
            raise TooLarge("it is an entity", size_bytes=len(data), limit_bytes=CHECKPOINT_BYTES)
        outcome = await self._outcome("the write")
        if outcome != "lost":
            assert self.stored.changes - {"given"} <= data.changes, "an older state replaces a newer one"
            self.stored = data
            self.is_recorded |= self.is_held and PADDING not in data.changes
        if outcome != "confirmed":
            raise OutcomeUnknown("no reply")

    async def mark_merge(self) -> None:
        if not self.is_marked and await self._outcome("the mark") != "confirmed":
            raise OutcomeUnknown("no reply")
        self.is_marked = True
        self.reached.append(MARKED)

    def hold_merge(self, fence: int) -> None:
        self.is_held = True

    def _require_whole(self, data: Encoded, what: str) -> None:
        assert HALF not in data.changes, f"half of a change is {what}"
        assert (PARKED in data.changes) >= self.is_held, f"a state is {what} as merged, but lacks the merge"
        assert (PARKED in data.changes) <= self.is_held, f"a merge is {what} without its record"

    # Messages

    def _change(self, *more: str) -> None:
        """Make a change and answer, as `ServerCell.answer` does."""
        self.made += 1
        change = str(self.made)
        self.memory |= {change, *more}
        self.unanswered.append(change)
        answer = Answer(partial(self._sent, change), lambda _: self.unanswered.remove(change))
        if self.copy.renew(self.has_whole_state()):
            answer.send()
        else:
            self.reached.append(HELD)
            self.copy.hold(answer)

    def _sent(self, change: str) -> None:
        self.unanswered.remove(change)
        assert "merges" in self.world.kind or change in self.stored.changes, "an answer precedes its save"
        self.acknowledged |= {change}
        if self.copy_every_s is None:
            self.promised |= {change}

    def _begin(self, message: str) -> None:
        if self.copy.has_work:
            self.copy.before_message()
        self.message = message

    def call_begins(self) -> None:
        self._begin("call")
        self.call_changes()

    def call_waits(self) -> None:
        self._begin("harmless call")
        self.copy.after_step()

    def call_changes(self) -> None:
        self.copy.before_step()
        self.message = "call"
        self.memory |= {HALF}
        self.copy.after_step()

    def call_ends(self, *more: str) -> None:
        self.copy.before_step()
        self.message = ""
        if not self.has_failed:
            self.memory -= {HALF}
        self._change(*more)

    def reentrant_call(self) -> None:
        self._change()

    def run_fails(self) -> None:
        self.memory |= {HALF}
        self.has_failed = True
        self.copy.spoil()

    def visit(self) -> None:
        self.is_planned = False
        self.copy.visit()

    def ends(self, what: str, outcome: str) -> None:
        self.waits[what].set_result(outcome)

    # Checkpoints of a task

    def checkpoint(self, how: str) -> None:
        self.checkpoints += 1
        self.task(self._checkpoint_given() if how == "given" else self._checkpoint())

    async def _checkpoint(self) -> None:
        changes = self.memory - {HALF, PARKED}
        with suppress(ClaimLost, TooLarge):
            await self.copy.checkpoint(None)()
            assert changes <= self.stored.changes, "a checkpoint returns before its save"

    async def _checkpoint_given(self) -> None:
        data = Encoded(self.memory - {HALF} | {"given"})
        with suppress(ClaimLost, OutcomeUnknown):
            await self.copy.checkpoint_of(data, partial(self.secure, has_merged=False), None)()
            self.memory |= {"given"}
            self.promised |= {"given"}
            self.reached.append(GIVEN)

    # A merge

    def merge_begins(self) -> None:
        self._begin("merge")
        self.has_merged = True
        self.task(self._merge())

    async def _merge(self) -> None:
        try:
            await self.copy.merge(self._reconcile, 0)
        except ClaimLost, ValueError:
            self.copy.spoil()
            self.task(self._exit())
            return
        assert self._store_knows_of_merge(), "a merge ends with neither a save nor a mark"
        self.promised |= {PARKED}
        self.reached.append(MERGED)
        self.message, self.before_merge = "", None
        self.copy.renew(True)

    def _store_knows_of_merge(self) -> bool:
        return self.is_marked or self.is_recorded

    async def _reconcile(self) -> None:
        self.before_merge = self.copy.data
        assert self.before_merge == self.stored or self.is_marked, "reconcile begins before the copy is saved"
        self.memory |= {HALF}
        if await self._outcome("reconcile") == "raises":
            raise ValueError
        self.memory |= {PARKED}
        if not self.has_failed:
            self.memory -= {HALF}

    # The end

    def exits(self) -> None:
        self.task(self._exit())

    def loses_lease(self) -> None:
        self.has_lease = False
        self.copy.interrupt()
        if self.message or self.has_failed:
            self.exits()
        else:
            self.stops()

    def stops(self) -> None:
        self.stage = "stops"
        self.task(self._stop())

    async def _end_work(self) -> None:
        work = [one for one in self.tasks if one.get_coro().__name__.startswith(("_merge", "_checkpoint"))]
        for task in work:
            task.cancel()
        if work:
            await asyncio.wait(work)

    async def _exit(self) -> None:
        """As `Activation._last_down` and `leave_copy` do."""
        self.stage = "exits"
        self.copy.spoil()
        await self._end_work()
        await self.copy.flush()
        self.copy.close()
        if self.before_merge is not None and self.copy.is_saved:
            self.reached.append(UNDONE)
        self._gone(None if self.copy.is_saved else self.copy.data)

    async def _stop(self) -> None:
        """As `Activation.hand_over` does."""
        await self._end_work()
        await self.copy.settle()
        self.copy.finish()
        self.copy.close()
        self.promised |= self.acknowledged
        self._gone(self.copy.data)

    def _gone(self, left: Encoded | None) -> None:
        self.stage = "is gone"
        if left is not None:
            self._require_whole(left, "left")
        if left not in (None, self.stored):
            self.reached.append(LEFT)
            assert PARKED not in left.changes or self._store_knows_of_merge(), "an unknown merge is left"
        lost = self.promised - (left or self.stored).changes
        assert not lost, f"the acknowledged changes {sorted(lost)} are lost"

    # For the search

    def play(self, event: str, *args: str) -> None:
        self.reached = []
        getattr(self, event)(*args)
        self.loop.settle()
        ended, self.tasks = [one for one in self.tasks if one.done()], [t for t in self.tasks if not t.done()]
        errors = [one.exception() for one in ended if not one.cancelled()]
        for error in filter(None, errors):
            raise error
        if self.before_merge is not None and not self.is_held:
            assert self.copy.data == self.before_merge, "a copy is taken during a merge"
        assert not self.unanswered or self.message or self.waits, "an answer waits for nothing"

    def end(self) -> None:
        while self.tasks:
            tasks, self.tasks = self.tasks, []
            for task in tasks:
                task.cancel()
                task.add_done_callback(lambda task: task.cancelled() or task.exception())
            self.loop.settle()

    def form(self) -> Hashable:
        fields = {name: getattr(self.copy, name) for name in Copy.__slots__}
        own = {name: value for name, value in vars(self).items() if name not in ("reached", "tasks")}
        return self._form([*fields.values(), *own.values(), *map(self._places, self.tasks)])

    def _places(self, task: "asyncio.Task[None]") -> list[object]:
        """Where each coroutine of a task waits, and with which variables."""
        places, steps = [], task.get_coro()
        while frame := getattr(steps, "cr_frame", None):
            places.append([frame.f_code.co_qualname, frame.f_lasti, *frame.f_locals.values()])
            steps = steps.cr_await
        return places

    def _form(self, thing: Any) -> Hashable:
        match thing:
            case None | int() | float() | str() | frozenset():
                return thing
            case Encoded():
                return thing, thing is self.copy.data
            case list() | tuple():
                return tuple(map(self._form, thing))
            case dict():
                return self._form(list(thing))
            case partial():
                return self._form(thing.args)
        return type(thing).__name__


@dataclass(frozen=True, slots=True)
class Known:
    """The first story that has led to a state, and what the search asks about that state."""

    story: tuple[tuple[str, ...], ...]
    steps: list[Step]
    is_settled: bool


@dataclass
class Copying(World):
    """An object makes up to that many `changes` and `checkpoints`, and one merge. `kind` has words for its class:

    * "merges": it has `reconcile`;
    * "works": it has `run`, tasks and reentrant calls;
    * "seldom": it has `copy_every_s`, and its state may grow too large for the store;
    * "entity": its node cannot keep such a state on its disk either.
    """

    kind: str = ""
    changes: int = 2
    checkpoints: int = 0
    faults: int = 1
    goals: tuple[str, ...] = field(default=(), repr=False)

    def parts(self) -> dict[str, object]:
        self._numbers: dict[Hashable, int] = {}
        self._known: list[Known] = []
        with self._replayed(()) as run:
            return {"run": self._number(run, ())}

    @contextmanager
    def _replayed(self, story: tuple[tuple[str, ...], ...]) -> Iterator[Run]:
        run = Run(self, Loop())
        asyncio._set_running_loop(run.loop)
        try:
            for event in story:
                run.play(*event)
            yield run
        finally:
            run.end()
            asyncio._set_running_loop(None)

    def _number(self, run: Run, story: tuple[tuple[str, ...], ...]) -> int:
        number = self._numbers.setdefault(run.form(), len(self._known))
        if number == len(self._known):
            has_all = run.stage == "is gone" or run.memory <= run.stored.changes or PADDING in run.memory
            self._known.append(Known(story, list(self._steps(run)), has_all and not run.tasks))
        return number

    def play(self, state: State, *event: str) -> None:
        story = (*self._known[state["run"]].story, event)
        with self._replayed(story) as run:
            state["run"] = self._number(run, story)
            for goal in run.reached:
                state.reach(goal)

    def steps(self, state: State, part: str) -> list[Step]:
        return self._known[state[part]].steps

    def check_quiet(self, state: State) -> None:
        assert self._known[state["run"]].is_settled, "a change is never saved, or a task never ends"

    def _steps(self, run: Run) -> Iterator[Step]:
        for what in run.waits:
            if what == "reconcile":
                yield Step("reconcile returns", self.play, "ends", what, "returns")
                yield Step("reconcile raises", self.play, "ends", what, "raises", fault=True)
                continue
            yield Step(f"the store confirms {what}", self.play, "ends", what, "confirmed")
            for outcome in ("landed", "lost"):
                yield Step(f"{what} is in doubt, and {outcome}", self.play, "ends", what, outcome, fault=True)
        if run.is_planned or run.is_watched:
            yield Step("a background save is due", self.play, "visit")
        if run.stage == "runs":
            yield from self._messages(run)
            yield from self._ends(run)
            if "works" in self.kind and not run.has_failed:
                yield from self._work(run)

    def _messages(self, run: Run) -> Iterator[Step]:
        if run.message == "call":
            yield Step("the call ends", self.play, "call_ends")
            if "seldom" in self.kind:
                yield Step("the call ends with a large state", self.play, "call_ends", PADDING, optional=True)
        elif run.message == "harmless call":
            yield Step("the call changes the state, and waits again", self.play, "call_changes")
        elif not run.message:
            if run.made < self.changes:
                yield Step("a call begins", self.play, "call_begins", optional=True)
            if run.made < self.changes and "works" in self.kind:
                yield Step(
                    "a call begins, and waits without a change", self.play, "call_waits", optional=True
                )
            if "merges" in self.kind and not run.has_merged:
                yield Step("a merge begins", self.play, "merge_begins", optional=True)

    def _work(self, run: Run) -> Iterator[Step]:
        yield Step("run fails halfway", self.play, "run_fails", fault=True)
        if run.made + run.message.endswith("call") < self.changes:
            yield Step(
                "a reentrant call makes a change, and ends", self.play, "reentrant_call", optional=True
            )
        if run.checkpoints < self.checkpoints:
            yield Step("a task calls checkpoint()", self.play, "checkpoint", "", optional=True)
            if not run.copy.is_merging and PADDING not in run.memory:
                yield Step("a task calls checkpoint(state)", self.play, "checkpoint", "given", optional=True)

    def _ends(self, run: Run) -> Iterator[Step]:
        yield Step("the lease is lost", self.play, "loses_lease", fault=True)
        if run.has_failed:
            yield Step("the process exits", self.play, "exits")
        elif run.message:
            yield Step(f"the {run.message} fails, or is stopped", self.play, "exits", fault=True)
        else:
            yield Step("the object stops in order", self.play, "stops", optional=True)


SAVES = Copying("works", checkpoints=1, goals=(HELD, LEFT, GIVEN))
MERGES = Copying("merges", goals=(MERGED, UNDONE, LEFT))
WORKS = Copying("merges works", changes=1, checkpoints=1, goals=(HELD, MERGED, UNDONE, GIVEN))
SELDOM = Copying("merges seldom works", changes=1, goals=(HELD, MERGED, MARKED))
ENTITY = Copying("merges seldom entity", goals=(MERGED, MARKED, LEFT))

NAMED = {"saves": SAVES, "merges": MERGES, "works": WORKS, "seldom": SELDOM, "entity": ENTITY}
SMALL = list(NAMED.values())
LARGE = [
    Copying("works", checkpoints=2, faults=2, goals=SAVES.goals),
    Copying("merges works", checkpoints=1, faults=2, goals=WORKS.goals),
    Copying("merges seldom works", checkpoints=1, goals=SELDOM.goals),
    Copying("merges seldom works entity", changes=1, checkpoints=1, faults=2, goals=ENTITY.goals),
]
