"""The state of one running `Durable`, and the way of its changes to the store. The shell of `transaction_machine.py`.

Methods that take no transaction act on that of the running code. Tasks that a message starts share its transaction while it lasts.
"""

from asyncio import Future, current_task, get_running_loop, sleep
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from contextvars import Context, ContextVar
from functools import partial
from itertools import chain
from typing import Any, Protocol
from weakref import ref

from quorate.core import CalleeExited, CallError, CallRejected, Clock, Codec, Pid, Timer, slices
from quorate.core.deadlocks.awaiters import is_abandoned
from quorate.core.processes.turns import TurnWait
from quorate.core.scheduling.call_context import CURRENT_PID, current_call_chain
from quorate.core.servers.generators import DELETED
from quorate.durable.stores.owned import Loaded, Owned, Save
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.listener import Ended, ObjectListener

from .parts import AT_ONCE, Changes, EarlierParts, Parts
from .transaction_machine import (
    Effect,
    Kind,
    Life,
    Phase,
    Savepoint,
    Transaction,
    TransactionMachine,
    Waiter,
    Write,
)

SAVE_S = 1.0  # after which a change is saved if no reply has needed it
SEALED = (
    "after its quorate.transaction(last=True). That block is saved, and this is not; move it into the block"
)

# A task of another library may keep its context for ever, so the reference to the state is weak.
RUNNING: ContextVar[tuple["ref[Journal] | None", Transaction | None]] = ContextVar(
    "quorate_transaction", default=(None, None)
)
OPEN, OVER, STALLED, EXCLUSIVE = Phase.OPEN, Phase.OVER, Phase.STALLED, Kind.EXCLUSIVE


class Host(Protocol):
    """The process of a `Durable`. Its `str` names the object."""

    pid: Pid

    @property
    def unbegun(self) -> object:
        """None if `verify` has nothing to check."""

    def verify(self) -> None:
        """Raise if the method that has just ended must not be committed."""

    def alive(self) -> bool: ...

    def occupied_by(self, task: object) -> AbstractContextManager[None]:
        """Tells the search for deadlocks that its messages wait for this task."""
        ...

    def awaited_by(self, wait: TurnWait) -> AbstractContextManager[None]:
        """Tells the search for deadlocks that a block waits for its turn."""
        ...

    def warn(self, text: str, *, loss: bool = False) -> None:
        """With `loss`, the text tells of data that was lost or counts twice."""

    def refused(self, error: Exception) -> None:
        """The store will never have what is in memory."""

    def failed(self, error: BaseException, *, saved: bool) -> None:
        """A message has raised an error that it does not declare, and the object goes on."""

    async def retire(self) -> None: ...

    async def not_retiring(self) -> None: ...


class View(Protocol):
    """What stands between the user's code and the parts."""

    def began(self) -> None:
        """A transaction has got the turn."""

    def changes(self, one: Transaction | None) -> Changes:
        """What the running code has changed in place since the last call. Raises if that cannot be stored, or is not allowed."""
        ...

    def early_changes(self, one: Transaction) -> Iterator[Changes] | None:
        """If `changes` would hold up the loop, slices to apply before it. Nothing happens until they are iterated."""
        ...

    def early_undo(self, one: Transaction) -> Iterator[None] | None:
        """If an undo would hold up the loop, steps to take before it. Nothing happens until they are iterated."""
        ...

    def changed(self) -> bool:
        """Whether the transaction that has the turn has changed anything in place since `changes`."""
        ...

    def block(self, one: Transaction, begin: Callable[[], Savepoint]) -> AbstractContextManager[Savepoint]:
        """Surrounds an inner block and its undo. It calls `begin`."""
        ...

    def undoing(self, one: Transaction, since: Savepoint | None) -> None:
        """The parts are about to be taken back."""

    def undone(self, one: Transaction) -> None: ...

    def ended(self, one: Transaction) -> None: ...

    def is_default(self, part: bytes, data: bytes | None) -> bool:
        """Whether it reads the same as a missing part."""
        ...

    def detached(self, value: Any) -> Any:
        """A reply or an argument, without its connection to the state."""


class Journal:
    """Call `load`, and set `view`, before anything else."""

    __slots__ = (
        "__weakref__",
        "_awaited_turns",
        "_pause",
        "_timer",
        "clock",
        "closed",
        "codec",
        "host",
        "key",
        "listener",
        "machine",
        "on_commit",
        "owned",
        "parts",
        "retired",
        "runs_ahead",
        "saved_at",
        "signs",
        "token",
        "view",
    )

    def __init__(self, owned: Owned, key: bytes, codec: Codec, clock: Clock, host: Host) -> None:
        self.owned = owned
        self.key = key
        self.codec = codec
        self.clock = clock
        self.host = host
        self.parts = Parts()
        self.machine = TransactionMachine(self.parts)
        self.view: View
        self.on_commit: Callable[[Transaction], None] | None = None  # called when `committed` has its changes
        self.listener: ObjectListener | None = None
        self.closed = False
        self.retired: ClaimLost | None = None  # nothing is saved any more
        self.saved_at: float | None = None
        self.runs_ahead = False  # see `durable/convoy.py`
        self.signs: dict[Pid, Transaction] | None = None  # see `served`
        self.token: Loaded  # names the claim under which the state was loaded
        self._timer: Timer | None = None
        self._pause: Transaction | None = None  # keeps the turn from writers while readers wait to begin
        self._awaited_turns: dict[Transaction, Future[Exception | None]] = {}

    async def load(self) -> None:
        self.token, loaded = await self.owned.load(self.key).result()
        async for some in slices(loaded.items(), AT_ONCE):
            for part, data in some:
                self.parts.set(part, data)

    @property
    def committed(self) -> EarlierParts:
        """The parts without the changes of open transactions."""
        return EarlierParts(self.parts, self.machine.uncommitted)

    # The transaction of the running code

    def current(self) -> Transaction | None:
        journal, one = RUNNING.get()
        return None if one is None or one.phase is OVER or journal is not ref(self) else one

    def served(self) -> tuple[Transaction, ...]:
        """The reentrant ways that wait for the running code, whose changes count as theirs. Each has a sign in the chain of its calls."""
        signs = self.signs or {}
        return tuple(signs[pid] for pid in current_call_chain() if pid in signs)

    def writer(self) -> Transaction | None:
        """The current transaction, if it has the turn."""
        return one if (one := RUNNING.get()[1]) is self.machine.holder else None

    def require_writer(self, what: str) -> None:
        """Raise `RuntimeError` if the running code may only read."""
        if self.writer() is None:
            raise RuntimeError(
                f"{self.host} cannot use {what} here, so nothing happened. In run, jobs, tasks and @reentrant methods, "
                "put it inside `async with quorate.transaction():`"
            )
        if (one := RUNNING.get()[1]) is not None and one.sealed:
            raise RuntimeError(f"{self.host} cannot use {what} {SEALED}")

    def refuse_left_behind(self, what: str) -> None:
        """Raise `RuntimeError` in a task that a failed message or block has awaited. It also warns, because `gather` drops such an error.

        Any other task of that message may be a worker that serves later ones, so it only gets a warning.
        """
        journal, one = RUNNING.get()
        if one is not None and one.failed and journal is ref(self) and one.sender == CURRENT_PID.get():
            if (task := current_task()) is None or not is_abandoned(task):
                self.host.warn(
                    f"lets a task {what}, although the message or block that started it has failed. If the task is a part "
                    "of that message, use asyncio.TaskGroup. If it is a worker, start it in take_over [advice]"
                )
                return
            text = (
                f"cannot {what} in a task whose message or block has failed, so nothing happened. Use asyncio.TaskGroup, which "
                "ends its tasks after an error. If the task should go on, put this inside `async with quorate.transaction():`"
            )
            self.host.warn(text)
            raise RuntimeError(f"{self.host} {text}")

    def change(self, part: bytes, data: bytes | None) -> Transaction | None:
        """Change a part. Returns the current transaction."""
        if self.closed:
            raise RuntimeError("the state cannot be changed any more, because it was handed over")
        one = self.current()
        self.machine.change(one or self.machine.background, part, data)
        if one is None or one.kind is Kind.ENDLESS:
            self.save_later()
        return one

    def after_commit(self, effect: Effect) -> None:
        """Call `effect` when the changes so far are durable, and not after an undo. It runs outside of any process, and must not raise."""
        one = self.current() or self.machine.background
        self.machine.work_of(one).effects.append(effect)
        if one.kind is Kind.ENDLESS:
            self.save_later()

    def on_undo(self, effect: Effect) -> None:
        """Call `effect` if the changes so far are undone, when the parts are as they were."""
        if (one := self.current()) is not None:
            self.machine.work_of(one).undos.append(effect)

    async def save(self) -> None:
        """Commit midway, and wait until that is durable. Raises what `quorate.commit` raises."""
        one, retires = self.current() or self.machine.background, self.machine.life is not Life.LIVING
        self.collect(one)
        self.write(one)
        await self.written()
        if retires:
            await self.host.not_retiring()
        if self.retired is not None:
            raise self.retired

    # Changes that belong to no message

    def change_apart(self, part: bytes, data: bytes | None) -> None:
        """The change is saved with the next write."""
        self.machine.change_apart(part, data)

    async def save_apart(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Save these now, without the changes of a message in progress."""
        for part, data in changes.items():
            self.machine.change_apart(part, data)
        if not self.host.alive():
            self.machine.abandon()
        self._carry_out(self.machine.commit([]))
        await self.written()

    def save_later(self) -> None:
        """Write within `SAVE_S`, or after a message that is midway then."""
        if self._timer is None:
            self._timer = self.clock.call_later(SAVE_S, self._save_unasked)

    def _save_unasked(self) -> None:
        self._timer = None
        self.write(self.machine.background)

    # The steps of a transaction, for `messages.py`

    def begin(self, kind: Kind, serves: tuple[Transaction, ...] = ()) -> Transaction:
        """Begin the transaction of the running code. Await `turn` and `earlier_commits`. Call `end` in any case."""
        one = Transaction(kind, serves)
        RUNNING.set((ref(self), one))
        if kind is EXCLUSIVE:
            one.sender = CURRENT_PID.get()
            self.machine.ask_turn(one)
            if one.phase is OPEN:
                self.view.began()
        return one

    async def turn(self, one: Transaction) -> None:
        if one.phase is Phase.WAITING:
            self._awaited_turns[one] = granted = get_running_loop().create_future()
            try:
                if (refusal := await granted) is not None:
                    raise refusal
            finally:
                del self._awaited_turns[one]
            self.view.began()

    def must_wait(self) -> bool:
        """Whether a `def` method cannot begin now."""
        machine = self.machine
        if machine.turns or machine.background in machine.unsaved:
            return True
        return bool(machine.writes) and not self.runs_ahead and machine.is_saving()

    async def earlier_commits(self, one: Transaction) -> None:
        """Wait until the commits that it would see are durable, so that its code may act outside. Raises as `written` does."""
        machine = self.machine
        if machine.background in machine.unsaved:  # of a stream that yields unsaved
            self.write(machine.background)
        if one.kind is EXCLUSIVE:
            if machine.failure is not None or (machine.writes and machine.is_saving()):
                await self.written()
            return
        if self._pause is not None and not machine.is_saving():
            await sleep(0)  # earlier readers are about to begin
        while machine.failure is not None or machine.is_saving():
            await (self._written_in_pause() if self._pause is None else self.written())

    async def _written_in_pause(self) -> None:
        """It does not wait for the turn, whose holder may wait for the reader."""
        self._pause = pause = Transaction(EXCLUSIVE)
        self.machine.ask_turn(pause)
        try:
            await self.written()
            while self.machine.is_saving():
                await self.written()
        finally:
            self._pause = None
            self.end(pause)

    def refuse_turn(self, one: Transaction, error: CallError) -> None:
        """Fail a message that waits for its turn."""
        _resolve(self._awaited_turns[one], CallRejected(error))

    def collect(self, one: Transaction) -> None:
        """Take in what it has changed in place. Raises what `View.changes` raises."""
        if changes := self.view.changes(one):
            self._apply(one, changes)

    async def collect_in_slices(self, one: Transaction) -> None:
        """Like `collect`. Only its own task pauses, because the transaction might end while another one does."""
        if (early := self.view.early_changes(one)) is not None and (one.eager or one.task is current_task()):
            for changes in early:
                self._apply(one, changes)
                await sleep(0)
        self.collect(one)

    def _apply(self, one: Transaction, changes: Changes) -> None:
        for part, data in changes.items():
            self.machine.change(one, part, data)
        if one.sealed and one.edits:
            self.undo(one)  # the method may catch the error
            raise RuntimeError(f"{self.host} cannot change its state {SEALED}")
        if changes and self.closed:
            raise RuntimeError("the state cannot be changed any more, because it was handed over")

    def has_changes(self, one: Transaction) -> bool:
        """Whether an exclusive transaction has changed anything since its last commit."""
        return bool(one.edits) or one.retires or self.view.changed()

    def has_content(self) -> bool:
        """Whether the next write would leave a part of the user in the store."""
        return bool(self.committed.names())

    def hold_reply(self, one: Transaction, answer: Effect, undo: Effect, *, is_own: bool) -> None:
        """Call `answer` when what `one` has seen is durable. A reply to its own caller commits it."""
        self.after_commit(answer)
        self.on_undo(undo)
        if (is_own or self.writer() is None) and not one.retires:
            self.write(one)

    def savepoint(self, one: Transaction) -> Savepoint:
        self.collect(one)
        return self.machine.savepoint(one)

    def write(self, one: Transaction) -> None:
        """Commit what was collected."""
        machine = self.machine
        saved = machine.saved_with(one)
        for each in saved:
            for call in (each, *each.serves):
                if call.before_write is not None:
                    call.before_write(each)
            if each.phase is STALLED:
                machine.abandon()
        if not self.host.alive():  # the next process of an entity may have loaded the state
            machine.abandon()
        write = machine.commit(saved)
        if self._timer is not None and not machine.unsaved:
            self._timer.cancel()
            self._timer = None
        self._carry_out(write)
        if self.on_commit is not None:
            self.on_commit(one)

    def settle(self, one: Transaction) -> None:
        """Commit what was collected, and leave it to a later write."""
        self.machine.settle(one)
        if self.on_commit is not None:
            self.on_commit(one)

    def undo(self, one: Transaction, since: Savepoint | None = None) -> None:
        """Take its work back. It stays open."""
        self.view.undoing(one, since)
        undos = self.machine.undo(one, since)
        self.view.undone(one)
        for undo in undos:
            undo()

    async def prepare_undo(self, one: Transaction, error: BaseException) -> None:
        """Do most of a large undo in slices. `undo` has to follow without an `await`, also if this is cancelled.

        Meanwhile a stand-in has the turn, so the tasks of the message can neither read nor commit half of its changes.
        """
        if (steps := self.view.early_undo(one)) is None or not (one.eager or one.task is current_task()):
            return
        self.view.detached(error)
        self.machine.pass_turn(one, stand_in := Transaction(EXCLUSIVE, task=one.task))
        try:
            for _ in chain([None], steps, self.machine.undo_early(stand_in, AT_ONCE)):
                await sleep(0)
                if stand_in.phase is OVER:
                    return
        finally:
            self.machine.pass_turn(stand_in, one)

    def end(self, one: Transaction) -> None:
        self.view.ended(one)
        if one.failed and RUNNING.get()[1] is one:  # only the tasks that it has started are left behind
            RUNNING.set((ref(self), None))
        if (following := self.machine.end(one)) is not None and following in self._awaited_turns:
            _resolve(self._awaited_turns[following], None)

    @contextmanager
    def last_transaction(self) -> Generator[None, None, None]:
        """For `hand_over`, when no other code runs. Afterwards, the last changes are being saved, and further ones are refused."""
        for unbegun in self.machine.turns[::-1]:
            self.undo(unbegun)
            self.end(unbegun)
        one = self.begin(EXCLUSIVE)
        one.task = current_task()
        try:
            yield
            self.collect(one)
        except BaseException:
            self.undo(one)
            self.save_later()
            raise
        finally:
            self.settle(one)
            self.end(one)
        self.write(self.machine.background)
        self.closed = True

    # Writes

    def _carry_out(self, write: Write) -> None:
        if write.changes:
            ended: Callable[[Save, Exception | None], None] = self._write_ended
            if self.listener is not None:
                ended = partial(self._told_write_ended, self.listener.saves(write.changes))
            self.owned.save(Save(self.key, self.token, write.changes, ended))
        else:
            for effect in write.effects:
                Context().run(effect)

    def _told_write_ended(self, tell: Ended, save: Save, error: Exception | None) -> None:
        tell(error or self.token.refusal)
        self._write_ended(save, error)

    def _write_ended(self, save: Save, error: Exception | None) -> None:
        refusal, failed = self.token.refusal, self.machine.failure is not None
        write = self.machine.written(error or refusal)
        if error is None and refusal is None:
            self.saved_at = self.clock.monotonic()
        elif (
            error is not None and not failed and self.owned.lasts() and self.host.alive() and not self.closed
        ):
            self.host.refused(error)
        for effect in write.effects:
            Context().run(effect)
        for waiter in write.waiters:
            waiter(self.machine.failure)

    def when_written(self, waiter: Waiter) -> None:
        """Call `waiter` at the end of the last write, or now if none is under way."""
        if self.machine.writes:
            self.machine.writes[-1].waiters.append(waiter)
        else:
            waiter(self.machine.failure)

    async def written(self) -> None:
        """Wait until all commits so far are durable. Raises why they never will be."""
        error = self.machine.failure
        if self.machine.writes:
            ended: Future[Exception | None] = get_running_loop().create_future()
            self.when_written(partial(_resolve, ended))
            error = await ended
        if error is not None:
            raise error

    # Retirement

    async def retire(self, delete: Callable[[], Awaitable[None]]) -> None:
        """Await `delete()`, which calls `mark_retired` as soon as there is no way back."""
        self.machine.begin_retirement(self.current())
        try:
            await delete()
        except Exception:
            self.machine.call_off_retirement()
            self.save_later()
            raise

    def mark_retired(self, error: ClaimLost) -> None:
        self.retired = error
        self.machine.retired()

    async def require_kept(self, one: Transaction) -> None:
        """Fail a message whose reply may depend on changes that `retire` drops. The process goes on, for the one that retires."""
        if self.machine.may_lose(one):
            await self.host.not_retiring()
            if self.retired is not None:
                text = (
                    f"{self.retired.name!r} was retired or deleted while it handled the call, so the changes of its state "
                    "are dropped. Other effects of the call may have happened. If it is an entity, call again to start a new one"
                )
                raise CallRejected(CalleeExited(text, DELETED))


def running_journal() -> Journal | None:
    """That of the `Durable` to which the running code belongs."""
    journal = RUNNING.get()[0]
    return None if journal is None else journal()


def _resolve(ended: Future[Exception | None], error: Exception | None) -> None:
    if not ended.done():  # or its waiter was cancelled
        ended.set_result(error)
