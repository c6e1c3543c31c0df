"""`self.state` of a `Durable`: which instance the running code gets, and whether it may change it.

The transaction that has the turn gets the object's own instance. Each other task gets one for itself, which shows what is
committed. Python cannot forbid a change of that one, so it is compared later: when the task has suspended, at its next
transaction, reply or `yield`, at its end, and at growing intervals. If the task keeps its instance or a table, each commit
brings that up to date. Otherwise its next `self.state` does.

A task that a failed message or block has left behind may still refer to the object's own instance. While a transaction is open,
that instance is compared around each step of such a task, and a change fails the transaction: it may have asked for the change, so
neither saving nor dropping it is safe. The same holds if an inner block fails after a task from outside of it has made a change.
"""

from asyncio import Task, current_task, get_running_loop
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from copy import copy
from dataclasses import dataclass
from threading import get_ident
from typing import Any, TypeVar, get_args, get_origin
from weakref import ref

from quorate.core import CallerError, Timer, slices
from quorate.core.host.real import RealClock
from quorate.core.scheduling.cleanup import PROGRAM
from quorate.durable.models.borders import UNSEEN
from quorate.durable.models.copies import detached
from quorate.durable.models.outdated import Origin, Why
from quorate.durable.models.owners import Owner
from quorate.durable.models.records import ATOMS
from quorate.durable.models.schema import Schema
from quorate.durable.models.slices import early_changes, forget_early, has_many_rows
from quorate.durable.models.snapshot import Snapshot
from quorate.durable.models.state import ModelState
from quorate.durable.models.undo import drop_marks, set_mark, unmark
from quorate.durable.models.unstorable import Unstorable
from quorate.durable.models.upgrades import AT_ONCE, plain_state, upgraded_parts
from quorate.durable.transactions import parts
from quorate.durable.transactions.journal import (
    EXCLUSIVE,
    OVER,
    RUNNING,
    Host,
    Journal,
    running_journal,
)
from quorate.durable.transactions.parts import Changes
from quorate.durable.transactions.transaction_machine import Savepoint, Transaction
from quorate.registry.objects.awaitables import Done

LOOK_S = 60.0  # at most, between two comparisons of a reader's instance
OUTSIDE = (
    "has changed its state outside a transaction, so that change is dropped. In run, jobs, tasks and @reentrant methods, read "
    "and change self.state inside `async with quorate.transaction():`. A value that was read before the block is a copy. "
    "A thread or a callback must not change the state after its message has ended"
)
EDITED = (
    "has put a value into self.state that was changed later, outside its transactions. The state has a copy, so that change "
    "is not saved. If that is intended, assign copy.deepcopy(value) [advice]"
)
BESIDE_BLOCK = (
    "has a task that made a change while an inner quorate.transaction() was open, and that block has failed. The block cannot be "
    "undone alone, so the message is undone too. Await the task before the block, or start it inside"
)
LEFT_BEHIND = (
    "has a task that has changed the state after the message or block that started it had failed. That change is dropped, and "
    "the message in progress is undone too. Instead of asyncio.gather, use asyncio.TaskGroup, which ends its tasks after an "
    "error. Start a worker that serves many messages in take_over"
)
OVERTAKEN = (
    "has saved a change while self.retire() waited for its turn, and now deletes that change too. If the state decides whether "
    "to retire, read it and retire inside one `async with quorate.transaction():` [advice]"
)
IN_THREAD = (
    "cannot use self.state in this thread, because the thread belongs to no open transaction. Read the values first, and pass "
    "them to the thread. Or await asyncio.to_thread(...) in a method that is not @reentrant, or inside "
    "`async with quorate.transaction():`"
)


# The inner blocks in which the running code was started: the transaction of each, and one that stands for the block.
_BLOCKS: ContextVar[tuple[tuple[Transaction, Transaction], ...]] = ContextVar("quorate_blocks", default=())


def _before_step() -> Callable[[], None] | None:
    """See `Program.before_step`. A task of a failed block leaves the transaction around that."""
    owner, one = RUNNING.get()
    for outer, block in _BLOCKS.get():
        if block.failed and outer is one and outer.task is not current_task():
            RUNNING.set((owner, one := block))
    if (journal := running_journal()) is None or not isinstance(view := journal.view, ModelView):
        return None
    checks = [None if one is None else view.watch_step(one), view.watch_removed()]

    def after_step() -> None:
        for check in filter(None, checks):
            check()

    return after_step if any(checks) else None


def _open_calls() -> tuple["ref[Transaction]", ...]:
    """The unanswered reentrant calls for which the running code works."""
    one = RUNNING.get()[1]
    every = () if one is None else (one, *one.serves)
    return tuple(ref(each) for each in every if each.kind is not EXCLUSIVE and each.phase is not OVER)


def _owner(journal: Journal) -> Owner:
    """The loop stands for a cluster without an id, or a simulated one, whose id repeats."""
    cluster_id = journal.owned.cluster_id if isinstance(journal.clock, RealClock) else b""
    loop = get_running_loop()
    return Owner((journal.owned.name, journal.key), cluster_id or ref(loop), loop)


@dataclass(slots=True, eq=False)
class _Reader:
    state: ModelState
    offended: bool = False  # it has made a change, and has not got its error yet
    timer: Timer | None = None
    delay_s: float = LOOK_S  # of that timer

    def compare(self, host: Host) -> None:
        if self.state.changed():
            self.state.forget()
            self.offended = True
            host.warn(OUTSIDE)

    def require_unchanged(self, host: Host) -> None:
        self.compare(host)
        if self.offended:
            self.offended = False
            raise RuntimeError(f"{host} {OUTSIDE}")


class ModelView:
    """The `View` of a state."""

    __slots__ = (
        "_blocks",
        "_clock",
        "_codec",
        "_collected",
        "_commits",
        "_committed",
        "_edited",
        "_fresh",
        "_host",
        "_machine",
        "_own",
        "_program",
        "_readers",
        "_refusal",
        "_schema",
        "_strays",
        "_thread",
        "_upgrading",
    )

    def __init__(self, schema: Schema, journal: Journal) -> None:
        self._schema = schema
        self._clock, self._codec, self._host = journal.clock, journal.codec, journal.host
        self._machine, self._committed = journal.machine, journal.committed
        self._own = ModelState(schema, journal.parts, journal.codec, journal.host.warn, _owner(journal))
        self._own.outdated.authors = _open_calls
        self._edited: set[Snapshot] | None = (
            None  # the removed values that had changed before the running step
        )
        self._strays: dict[ref[Transaction], Origin] = {}  # by open call: what it should not have changed
        self._readers: dict[Task[Any] | None, _Reader] = {}
        self._fresh: dict[_Reader, None] = {}  # the readers that show the last commit
        self._collected = False  # the next commit may change what readers see
        self._commits = 0  # counts those that did
        self._blocks: dict[Savepoint, Transaction] = {}  # see `_BLOCKS`
        self._refusal: str | None = None  # why the open transaction must not commit
        self._program = PROGRAM.get()
        self._thread = get_ident()
        self._upgrading = False
        journal.on_commit = self._on_commit

    async def start(self, journal: Journal, upgrade: Callable[[object], Awaitable[object]] | None) -> None:
        """Upgrade and validate the state, in the transaction of `take_over`. Raises `DecodeError`."""
        one = journal.writer()
        assert one is not None
        if upgrade is not None:
            self._upgrading = True
            data = await upgrade(await plain_state(self._schema, journal.parts, self._codec))
            if not isinstance(data, dict):
                raise TypeError(
                    f"upgrade of {self._host} must change old.state, or return a dict, not a {type(data).__name__}"
                )
            changes = await upgraded_parts(self._schema, journal.parts, self._codec, data)
            async for some in slices(changes.items(), AT_ONCE):
                for part, value in some:
                    journal.change(part, value)
            self._upgrading, self._collected = False, True
        self._own.instance()
        journal.collect(one)  # a default such as uuid4() has to be the same for all readers
        one.edits = 0  # none is the program's, so `take_over` may make calls

    def instance(self) -> Any:
        """Raises `RuntimeError` if the running task has changed what it may only read, and in a thread that may not write."""
        if self._upgrading:
            raise RuntimeError(
                f"{self._host} has no self.state in upgrade yet; change the plain data in old.state"
            )
        if (holder := self._machine.holder) is not None and holder is RUNNING.get()[1]:
            UNSEEN[self._own.memory] = self._thread
            return self._own.instance()
        if get_ident() != self._thread:
            raise RuntimeError(f"{self._host} {IN_THREAD}")
        task = current_task()
        if (reader := self._readers.get(task)) is None:
            state = ModelState(self._schema, self._committed, self._codec, self._host.warn)
            reader = self._readers[task] = _Reader(state)
        if reader.offended or reader not in self._fresh:
            reader.require_unchanged(self._host)
            reader.state.forget()
            self._fresh[reader] = None
        if reader.delay_s:
            self._look_in(0.0, task)
        return reader.state.instance()

    def is_default(self, part: bytes, data: bytes | None) -> bool:
        name, defaults = part.decode(errors="replace"), self._schema.defaults
        return name in defaults and data == self._codec.encode(defaults[name], limited=False)

    def overtaken(self) -> int:
        """A number that grows when a commit changes the state that the running task has read."""
        return self._commits if current_task() in self._readers else 0

    def replace(self, new: object) -> None:
        is_read = any(reader.state.shows(new) for reader in self._readers.values())
        self._own.replace(copy(new) if is_read else new)  # each commit assigns to that of a reader
        UNSEEN[self._own.memory] = self._thread

    def close(self) -> None:
        self._own.close()

    def watch_removed(self) -> Callable[[], None] | None:
        if not self._own.outdated:
            return None
        outer, self._edited = self._edited, set(self._own.outdated.changed(Why.REMOVED))

        def after_step() -> None:
            self._judge_edits()
            self._edited = outer

        return after_step

    def _judge_edits(self) -> None:
        """Deal with the removed values that the running step has changed outside of transactions.

        A task may work off a batch, and must not fail the transaction that is open meanwhile. But a call that changes what
        another one has removed may take it for a part of the state, so that call fails.
        """
        outdated, holder = self._own.outdated, self._machine.holder
        if self._edited is None or get_ident() != self._thread:
            return
        if holder is not None and (holder is RUNNING.get()[1] or holder.task is current_task()):
            return
        for snapshot in outdated.changed(Why.REMOVED):
            if snapshot in self._edited:
                continue
            origin, calls = outdated[snapshot], _open_calls()
            if calls and not any(call in origin.authors for call in calls):
                self._strays[calls[0]] = origin
                outdated.take_back(snapshot)
            else:
                outdated.accept(snapshot)

    def _require_no_stray_edit(self) -> None:
        self._judge_edits()
        for call in _open_calls() if self._strays else ():
            if (origin := self._strays.pop(call, None)) is not None:
                raise Unstorable(origin.why.value).at(origin.path)

    def watch_step(self, origin: Transaction) -> Callable[[], None] | None:
        """Between transactions, `began` notices changes."""
        if not self._machine.turns or origin.task is current_task():
            return None
        if origin is self._machine.holder:
            return self._watch_beside_blocks(origin) if self._blocks else None
        return self._watch_left_behind(origin) if origin.failed and self._refusal is None else None

    def _watch_left_behind(self, failed: Transaction) -> Callable[[], None]:
        changed, one = self._own.guard(), self._machine.turns[0]

        def after_step() -> None:
            reader = self._readers.get(current_task()) if one in failed.serves else None
            if one is self._machine.holder and (changed() or (reader is not None and reader.state.changed())):
                self._refusal = LEFT_BEHIND
                self._host.warn(f"{LEFT_BEHIND} [advice]")

        return after_step

    def _watch_beside_blocks(self, one: Transaction) -> Callable[[], None] | None:
        blocks = [
            each for each in self._blocks.values() if each.undoable and (one, each) not in _BLOCKS.get()
        ]
        if not blocks:
            return None

        def outputs() -> tuple[int, bool, int]:
            work = self._machine.unsaved.get(one)
            return one.edits, one.retires, 0 if work is None else len(work.effects)

        changed, before = self._own.guard(), outputs()

        def after_step() -> None:
            if changed() or outputs() != before:
                for block in blocks:
                    block.undoable = False

        return after_step

    def _watch_steps(self) -> None:
        if self._program is not None:
            self._program.before_step = _before_step

    def _on_commit(self, one: Transaction) -> None:
        if one is not self._machine.holder:
            return
        drop_marks(self._own.memory)
        for savepoint in self._blocks:
            self._blocks[savepoint].undoable = True
        if not self._collected:
            return
        self._commits += 1
        if self._schema.rows:  # see `_slices`
            self._committed.thaw()
        readers, self._fresh, self._collected = self._fresh, {}, False
        for reader in readers:
            if reader.state.is_held():
                with suppress(Exception):  # of a validator; the reader's next `self.state` raises it
                    reader.compare(self._host)
                    reader.state.refresh()
                    self._fresh[reader] = None

    def _look_in(self, delay_s: float, task: "Task[Any] | None") -> None:
        reader = self._readers[task]
        if reader.timer is not None:
            reader.timer.cancel()
        elif task is not None:
            task.add_done_callback(self._look, context=Context())
        reader.timer, reader.delay_s = (
            Context().run(self._clock.call_later, delay_s, self._look, task),
            delay_s,
        )

    def _look(self, task: "Task[Any] | None") -> None:
        if (reader := self._readers.get(task)) is None:
            return
        reader.compare(self._host)
        if task is not None and not task.done() and self._host.alive():
            self._look_in(min(2 * reader.delay_s + 1, LOOK_S), task)
            return
        del self._readers[task]
        self._fresh.pop(reader, None)
        if task is not None:
            task.remove_done_callback(self._look)
        if reader.timer is not None:
            reader.timer.cancel()

    # `View`

    def began(self) -> None:
        self._refusal = None
        UNSEEN[self._own.memory] = self._thread
        if self._own.begin():
            self._host.warn(EDITED, loss=True)
        if self._own.changed():
            self._own.forget()
            self._host.warn(OUTSIDE)

    def changes(self, one: Transaction | None) -> Changes:
        if one is not None and one is self._machine.holder:
            if self._refusal is not None:
                raise RuntimeError(f"{self._host} {self._refusal}")
            if changes := self._own.changes():
                self._collected = True
            return changes
        if (reader := self._readers.get(current_task())) is not None:
            reader.require_unchanged(self._host)
        self._require_no_stray_edit()
        if not self._machine.turns and self._own.changed():
            self._own.outdated.accept_edits(Why.REMOVED)
            self._own.forget()
            raise RuntimeError(f"{self._host} {OUTSIDE}")
        return {}

    def early_changes(self, one: Transaction) -> Iterator[Changes] | None:
        large = self._schema.rows and self._refusal is None and has_many_rows(self._own.memory)
        return self._slices(one) if large and one is self._machine.holder else None

    def _slices(self, one: Transaction) -> Iterator[Changes]:
        for changes in early_changes(self._own.memory):
            if changes:
                self._committed.freeze()
                self._collected = True
            yield changes
            if one is not self._machine.holder:
                return

    def early_undo(self, one: Transaction) -> Iterator[None] | None:
        large = has_many_rows(self._own.memory) or len(self._machine.uncommitted()) > parts.AT_ONCE
        return forget_early(self._own.memory) if large and one is self._machine.holder else None

    def changed(self) -> bool:
        return self._own.changed()

    @contextmanager
    def block(self, one: Transaction, begin: Callable[[], Savepoint]) -> Generator[Savepoint]:
        set_mark(self._own.memory)
        set_mark(self._own.memory, savepoint := begin())
        self._blocks[savepoint] = block = Transaction(EXCLUSIVE, (one,), OVER, sender=one.sender)
        self._watch_steps()
        _BLOCKS.set(blocks := (*_BLOCKS.get(), (one, block)))
        try:
            yield savepoint
        finally:
            del self._blocks[savepoint]
            unmark(self._own.memory, savepoint)
            if _BLOCKS.get() == blocks:  # the garbage collector closes a coroutine in any context
                _BLOCKS.set(blocks[:-1])

    def undoing(self, one: Transaction, since: Savepoint | None) -> None:
        if one is self._machine.holder:
            self._own.forget(since)
            if since is None:
                self._refusal = None
            elif not self._blocks[since].undoable:
                self._refusal = BESIDE_BLOCK
            (one if since is None else self._blocks[since]).failed = True
            self._watch_steps()

    def undone(self, one: Transaction) -> None:
        """The program may keep the instance, so that must not show undone parts until the next `self.state`."""
        if self._collected and one is self._machine.holder:
            with suppress(Exception):  # of a validator; the next `self.state` raises it
                self._own.instance()

    def ended(self, one: Transaction) -> None:
        """A later change through a kept reference is noticed by `began`."""
        if self._strays:
            self._strays.pop(ref(one), None)
        if one is self._machine.holder:
            try:
                self._own.end()
            except Exception as error:  # noqa: BLE001 -- copying runs the user's code, and the turn has to pass on
                self._host.refused(error)
            if self._own.outdated:
                self._watch_steps()
            if self._collected:
                self._committed.thaw()

    def detached(self, value: Any) -> Any:
        if type(value) in ATOMS:
            return value
        if isinstance(value, CallerError):
            detached(value.error)
            return value
        return None if type(value) is Done else detached(value)  # from `return self.set_reminder(...)`


def declared_model(kind: type, root: type) -> Any:
    """The argument that the bases of a class give to the generic class `root`. None if it has no model.

    Raises `TypeError` if they give several, unless the first extends the others.
    """
    found: list[Any] = []
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        origin, arguments = get_origin(base) or base, get_args(base)
        model: Any = getattr(origin, "_quorate_model", None)
        if origin is root and arguments:
            model = arguments[0]
        elif arguments and is_open(model):
            given = dict(zip(origin.__parameters__, arguments, strict=False))
            model = (
                given[model]
                if isinstance(model, TypeVar)
                else model[tuple(given[one] for one in model.__parameters__)]
            )
        if model not in (None, Any, *found):
            found.append(model)
    found = [model for model in found if not is_open(model)] or found
    if any(other not in getattr(found[0], "__mro__", ()) for other in found[1:]):
        raise TypeError(
            f"the bases of {kind.__qualname__} have different models, {found}; an object has one state"
        )
    return found[0] if found else None


def is_open(model: object) -> bool:
    """Whether a model is a type variable, or has any."""
    return isinstance(model, TypeVar) or (
        get_origin(model) is not None and bool(getattr(model, "__parameters__", ()))
    )
