"""The objects of `shapes.py`, which report what they do as `checkers/states.py` expects.

The programs of one object take turns, by a lock or by transactions. So none saves half of another's change, or a checkpoint that lacks another's.
"""

import asyncio
import itertools
from collections.abc import Awaitable, Iterable
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any, ClassVar

from quorate.core import QuorateError, timeout
from quorate.core.goals import reachable
from quorate.durable import Durable, Table, commit, transaction
from quorate.durable.transactions.journal import running_journal
from quorate.jepsen_like.history import Completion
from quorate.registry import Parked

from .context import RunContext
from .drawn_classes import Drawn, class_of
from .shape import Hook, Program, Shape, Step, Verb, method_name

SENT_S = 0.0003
FAILURES = 0.25  # the share of the calls of a flaky hook that raise
READ_FAILURES = 0.03  # the same for `hand_over`, which is called for each message
WRITES = (Verb.DEBIT, Verb.CREDIT, Verb.REMIND)

MIDWAY = "shapes: a message awaits while hand_over would return half of its change"
SAVING = "shapes: a save is under way"
AHEAD = "shapes: a checkpoint is under way that is ahead of the memory for hand_over"
RETIRING = "shapes: an object retires"

Books = dict[str, Any]  # "debits" and "credits", each a list of changes


class Failure(Exception):
    """What a shape raises on purpose."""


class Witness:
    """What the objects of one run share. No fault affects it. Once it is `calm`, hooks no longer raise."""

    context: RunContext

    def __init__(self) -> None:
        self.numbers = itertools.count(1)  # of instances, changes and deletions
        self.job_runs: dict[tuple[object, datetime | None], int] = {}  # the change of each, by name and time
        self.makers: dict[int, str] = {}  # the node of each change
        self.calm = False


class Shaped(Drawn):
    """Carries out the programs of its `shape`. A subclass keeps the state."""

    witness: ClassVar[Witness]

    def __init__(self) -> None:
        self._number = next(self.witness.numbers)
        self._turn = asyncio.Lock()
        self._started = False
        self._midway: int | None = None  # the change of which the state has one half
        self._expiry: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def read(self) -> list[int]:
        self._act("read")
        self._show(start=False)
        return list(self._books()["debits"])

    # The state

    def _books(self) -> Books:
        raise NotImplementedError

    def _enter(self, side: str, change: int) -> None:
        raise NotImplementedError

    async def _save(self) -> None:
        raise NotImplementedError

    async def _save_first(self, change: int) -> None:
        raise NotImplementedError

    # Reports

    @property
    def _owner(self) -> str:
        return f"{self.witness.context.short(self.pid.node)}#{self._number}"

    def _note(self, f: str, value: object) -> None:
        self.witness.context.note("world", f, str(self.name), value)

    def _act(self, what: str, **facts: object) -> None:
        """Have an effect that only the owner may have. The first one shows the state with which this instance has started."""
        if not self._started:
            self._started = True
            self._show(start=True)
        self._note("effect", {"fence": self.fence, "owner": self._owner, "what": what, **facts})

    def _show(self, *, start: bool) -> None:
        self._note("state", {"owner": self._owner, **self._books(), "start": start})

    def _report_write(self, moment: str) -> None:
        """Report a moment when the write that begins now has usually left the node."""
        self.node.lowlevel.runtime.clock.call_later(SENT_S, lambda: reachable(moment))

    # Programs

    def _begin(self, what: str, program: Program) -> int:
        change = next(self.witness.numbers)
        self.witness.makers[change] = self.pid.node
        self._act(what, change=change, message=not program.concurrent)
        return change

    def _called(self, number: int, id_: int | None) -> int:
        """Reports an `id_` as applied."""
        if self._expiry is not None:
            self._expiry.cancel()
        if id_ is not None:
            self._note("applied", {"id": id_})
        return self._begin(method_name(number), self.shape.methods[number])

    async def _perform(self, program: Program, change: int) -> int:
        async with self._turn:
            for step in program.steps:
                if (rest := self._take(step, change)) is not None:
                    await rest
                    self._act(f"after {step}")
        return change

    def _take(self, step: Step, change: int) -> Awaitable[object] | None:
        """Take a step, and return what is left to await."""
        if self._midway not in (None, change):
            raise Failure(
                f"the change {self._midway} has ended in the middle, so the object is about to stop"
            )
        match step.verb:
            case Verb.DEBIT | Verb.CREDIT:
                self._enter(f"{step.verb}s", change)
                self._midway = change if step.verb is Verb.DEBIT else None
            case Verb.WAIT:
                if self._midway and step.seconds and self.shape.hand_over:
                    reachable(MIDWAY)
                return self._wait(step.seconds)
            case Verb.SAVE:
                return self._save()
            case Verb.SAVE_FIRST:
                return self._save_first(change)
            case Verb.RAISE:
                raise Failure(f"the change {change} fails")
            case Verb.RETIRE:
                return self._retire()
            case Verb.RETIRE_WITHIN:
                return self._retire_within(self.witness.context.stream.uniform(0.0, step.seconds))
            case Verb.EXPIRE:
                self._expiry = asyncio.create_task(self._expire(step.seconds))
            case Verb.REMIND:
                return self._remind(step.seconds)
            case Verb.SPAWN:
                assert self.shape.task is not None
                self._tasks.add(task := asyncio.create_task(self._in_background("task", self.shape.task)))
                task.add_done_callback(self._tasks.discard)
        return None

    async def _in_background(self, what: str, program: Program) -> None:
        change = self._begin(what, program)
        with suppress(QuorateError, Failure, RuntimeError):  # for the last, see `TransactionMachine.abandon`
            await self._perform(program, change)

    async def _retire(self) -> None:
        context, value = self.witness.context, {"owner": self._owner, "guarded": self.shape.kind == "entity"}
        invoked = context.invoke(f"retire/{next(self.witness.numbers)}", "delete", str(self.name), value)
        outcome: Completion = "ok"
        reachable(RETIRING)
        try:
            await self._delete()
        except asyncio.CancelledError:
            context.complete(invoked, "info")
            raise
        except QuorateError:  # an entity is deleted in several writes, so any error may leave a part deleted
            outcome = "info"
        context.complete(invoked, outcome)

    async def _delete(self) -> None:
        await self.retire()

    async def _retire_within(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with timeout(self.node.lowlevel.runtime.clock, seconds):
                await self._retire()

    async def _expire(self, seconds: float) -> None:
        await self._wait(seconds)
        await self._retire()

    # What `class_of` makes the hooks of

    def _may_fail(self, hook: Hook | None, share: float = FAILURES) -> None:
        if hook and hook.flaky and not self.witness.calm and self.witness.context.stream.chance(share):
            raise Failure("the hook fails")

    def _take_over(self, state: Books | None) -> None:
        self._may_fail(self.shape.take_over)
        self._act("take over")

    async def _run(self) -> None:
        assert self.shape.run is not None
        while True:
            await self._wait(self.period_s)
            await self._in_background("run", self.shape.run)

    async def _remember(self) -> None:
        assert self.shape.reminder is not None
        await self._perform(self.shape.reminder, self._begin("reminder", self.shape.reminder))

    async def _do_job(self, at: datetime) -> None:
        assert self.shape.job is not None
        runs = self.witness.job_runs
        for status in await self.node.jobs.list(str(self.name)) if self.shape.durable else ():
            if status.last_result == "ok" and (done := runs.pop((status.singleton, status.last_at), None)):
                self.witness.context.note("world", "saved", str(status.singleton), [done])
        runs[self.name, at] = change = self._begin("job", self.shape.job)
        await self._perform(self.shape.job, change)

    def _terminate(self, reason: object) -> Awaitable[None] | None:
        self._may_fail(self.shape.terminate)
        return None


@dataclass
class Sides:
    """Each side has its changes by place, so that a change can be there twice."""

    debits: Table[int, int]
    credits: Table[int, int]


class ShapedDurable(Shaped, Durable[Sides]):
    """Its concurrent programs make their changes in blocks. An error undoes half a change, and the object goes on."""

    def _books(self) -> Books:
        return {"debits": list(self.state.debits.values()), "credits": list(self.state.credits.values())}

    def _enter(self, side: str, change: int) -> None:
        table = getattr(self.state, side)
        table[len(table)] = change

    async def _perform(self, program: Program, change: int) -> int:
        for writes, steps in itertools.groupby(program.steps, lambda step: step.verb in WRITES):
            async with transaction() if writes and program.concurrent else nullcontext():
                for step in steps:
                    if (rest := self._take(step, change)) is not None:
                        await rest
                        self._act(f"after {step}")
        return change

    def _take(self, step: Step, change: int) -> Awaitable[object] | None:
        self._midway = None  # no other program sees half of a change
        return super()._take(step, change)

    async def _save(self) -> None:
        changes = self._books()["debits"]
        self._report_write(SAVING)
        await commit()
        self._note("saved", changes)

    async def _delete(self) -> None:
        """In a message, the commit deletes the object."""
        in_message = (journal := running_journal()) is not None and journal.writer() is not None
        await self.retire()
        if in_message:
            await commit()


class ShapedWithCheckpoints(Shaped):
    """Keeps both sides in its memory."""

    def __init__(self) -> None:
        super().__init__()
        self._memory: Books = {"debits": [], "credits": []}

    def _books(self) -> Books:
        return {side: list(changes) for side, changes in self._memory.items()}

    def _enter(self, side: str, change: int) -> None:
        self._memory[side].append(change)
        if self.shape.hand_over and side == "debits":
            self._note("handed", [change])

    async def _save(self) -> None:
        await self._checkpoint(self._books())

    async def _save_first(self, change: int) -> None:
        if self.shape.may_start_from_parked:
            self._report_write(AHEAD)
        await self._checkpoint({side: [*changes, change] for side, changes in self._memory.items()})
        for side in self._memory:
            self._enter(side, change)

    async def _checkpoint(self, books: Books) -> None:
        self._report_write(SAVING)
        await self.checkpoint(books)
        self._note("saved", books["debits"])

    def _take_over(self, state: Books | None) -> None:
        self._memory = {side: list(_side(state, side)) for side in self._memory}
        super()._take_over(state)

    def _hand_over(self) -> Books:
        self._may_fail(self.shape.hand_over, READ_FAILURES)
        return (
            {**self._books(), "padding": bytes(self.shape.padding_bytes)}
            if self.shape.padding_bytes
            else self._books()
        )

    async def _reconcile(self, parked: Parked[Books]) -> None:
        """Merges what the earlier owner has added to the base. The library saves the result."""
        assert self.shape.reconcile is not None
        await self._wait(self.shape.reconcile.wait_s)
        async with self._turn:
            self._act("reconcile")
            for side in self._memory:
                for change in _side(parked.state, side):
                    if change not in _side(parked.base, side):
                        self._enter(side, change)
            self._may_fail(self.shape.reconcile)

    def _terminate(self, reason: object) -> Awaitable[None] | None:
        """The `async def` makes a last checkpoint, unless it has half of a change."""
        super()._terminate(reason)
        return self._save_last() if self.shape.terminate and self.shape.terminate.wait_s is not None else None

    async def _save_last(self) -> None:
        if not self._midway and not self._turn.locked():
            with suppress(QuorateError):
                await self._save()


def _side(books: Books | None, side: str) -> Iterable[int]:
    return () if books is None else books[side]


def shaped_class(shape: Shape, name: str, witness: Witness) -> type[Shaped]:
    """Return a new class with this shape."""
    base = ShapedDurable if shape.durable else ShapedWithCheckpoints
    return class_of(base, shape, name, witness=witness)
