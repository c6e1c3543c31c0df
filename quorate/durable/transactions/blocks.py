"""`quorate.transaction()` and `quorate.commit()`: the transactions that a program begins or commits itself."""

from asyncio import current_task
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from functools import partial

from quorate.core import CallCycle, CallRejected, Exit, Pid, Timer
from quorate.core.deadlocks.awaiters import tasks_awaiting
from quorate.core.processes.turns import TurnWait
from quorate.core.scheduling.call_context import CALL_CONTEXT, CallContext, check_cycle, current_call_chain
from quorate.core.scheduling.task_driver import TaskDriver
from quorate.core.servers.reentrancy import BLOCK, ReentrantCall

from .journal import EXCLUSIVE, RUNNING, SEALED, Journal, running_journal
from .messages import prepare
from .transaction_machine import Phase, Transaction
from .way import running_way

WARN_S, PARENT_S = 2.0, 30.0  # for a task that waits for the end of the transaction that has started it
LOOK_S = 0.25  # between two looks whether that transaction awaits the task
AWAITED = "has a transaction that awaits a task whose quorate.transaction() waits for its end. Await that task outside of it"


@asynccontextmanager
async def transaction(*, last: bool = False) -> AsyncGenerator[None, None]:
    """Change the state of a `Durable` in `run`, a job, a task or a `@reentrant` method.

        async with quorate.transaction():
            self.state.offset = offset

    The block is handled like a message. It waits for its turn and for earlier commits, other messages wait for it, and an error undoes it.
    When it has ended, its changes are durable. Read `self.state` inside the block: what was read before is a copy, which must not be changed.

    Inside a message or another block of the same task, an error undoes the block alone, and the outer one commits. In another task that a message has
    started, it waits for the end of that message, for at most 30 s.

    With `last=True`, the block is the last commit of its method, also of one that is not `@reentrant`. The same commit completes the
    method's reminder or its message of `Ref.after_save`, so no later error or crash repeats or refuses that. A call with a key is
    completed if it has its reply by then, from `self.caller().reply(...)`. A change after the block raises `RuntimeError`, and so does
    such a block inside another, or after the end of its method. If the block fails, it completes nothing, and another may follow.

    Raises `RuntimeError` outside of a `Durable`, `CallCycle` if its wait is a deadlock, and what `commit` raises.
    """
    journal = _journal_for("transaction()")
    outer, running = journal.current(), RUNNING.get()
    is_inner, end = outer is not None and outer.task is current_task() and outer is journal.writer(), None
    if last and (outer := _unended(journal, outer)).kind is EXCLUSIVE and (outer.blocks or not is_inner):
        raise RuntimeError(
            f"{journal.host} cannot begin quorate.transaction(last=True) inside another block, or in a task of a method that is "
            "not @reentrant. Put last=True on the method's outermost block. In a reminder, @reentrant counts only if the class sets "
            "`reentrant_reminders = True`"
        )
    if outer is not None and is_inner:
        _require_unsealed(journal, outer)
        with journal.view.block(outer, partial(journal.savepoint, outer)) as savepoint:
            outer.blocks += 1
            try:
                try:
                    yield
                except Exit as raised:
                    end = raised
                if last:
                    await prepare(journal, outer)
            except BaseException:
                journal.undo(outer, savepoint)
                raise
            finally:
                outer.blocks -= 1
                journal.machine.release(savepoint)
        if last:
            _seal(outer)
            journal.write(outer)
            await _durable(journal, outer)
        if end is not None:
            raise end
        return
    journal.view.changes(None)
    call = outer if outer is not None and outer.kind is not EXCLUSIVE else None
    if call is not None:
        check_cycle(current_call_chain(), journal.host.pid, lambda _: str(journal.host))
    one = journal.begin(EXCLUSIVE, () if call is None else (call, *call.serves))
    one.blocks = 1
    try:
        if one.phase is Phase.WAITING:
            await (_turn if outer is call else _turn_after_parent)(journal, one)
        one.task = current_task()
        await journal.earlier_commits(one)
        _require_unsealed(journal, call)
        with _occupying(journal.host.pid), journal.host.occupied_by(one.task):
            try:
                yield
            except Exit as raised:
                end = raised
            journal.view.changes(None)
            await prepare(journal, one)
        if last:
            _seal(_unended(journal, call))
    except BaseException as error:
        try:
            if isinstance(error, Exception):
                await journal.prepare_undo(one, error)
        finally:
            journal.undo(one)
        raise
    else:
        journal.write(one)
    finally:
        if RUNNING.get()[1] is one:  # the garbage collector closes a coroutine in any context
            RUNNING.set(running)
        journal.end(one)
    await _durable(journal, one)
    if end is not None:
        raise end


def _unended(journal: Journal, message: Transaction | None) -> Transaction:
    if message is None or message.returned or message.phase is Phase.OVER:
        text = "refuses a quorate.transaction(last=True), because its method has ended, or it has none. Let a method await it"
        journal.host.warn(text)  # `gather` and `shield` drop the error
        raise RuntimeError(f"{journal.host} {text}")
    return message


def _require_unsealed(journal: Journal, message: Transaction | None) -> None:
    if message is not None and message.sealed:
        raise RuntimeError(f"{journal.host} cannot begin a block {SEALED}")


def _seal(message: Transaction) -> None:
    """The commit has to follow without an `await`."""
    if (way := running_way()) is not None and way.message is message:
        way.complete()
        if way.completed:
            message.before_write = None
    message.sealed = True


async def commit() -> None:
    """Commit what the running message of a `Durable` has done so far, and wait until that is durable.

    A later error undoes only what follows. In code that has no transaction, it waits until what was read is durable.

    Raises `EncodeError` for a state that cannot be stored, and `RuntimeError` outside of a `Durable`. After `TooLarge`,
    `StaleFence` and `ClaimLost`, the object stops.
    """
    journal = _journal_for("commit()")
    if (one := journal.writer()) is None:
        await journal.save()
        return
    await prepare(journal, one)
    journal.write(one)
    await _durable(journal, one)


async def _durable(journal: Journal, one: Transaction) -> None:
    await journal.written()
    try:
        await journal.require_kept(one)
    except CallRejected:
        if one.serves or journal.retired is None:
            raise
        raise journal.retired from None


def _journal_for(what: str) -> Journal:
    if (journal := running_journal()) is None:
        raise RuntimeError(
            f"quorate.{what} is for the code of a running Durable: its methods, run, its jobs, and the tasks that they start"
        )
    return journal


async def _turn(journal: Journal, one: Transaction, text: str = AWAITED) -> None:
    task = current_task()
    timer: Timer | None

    def look() -> None:
        nonlocal timer
        # Any other message may wait with a timeout, which `tasks_awaiting` does not see.
        is_kin = text is not AWAITED or any(
            call in holder.serves for holder in journal.machine.turns[:1] for call in one.serves[:1]
        )
        if is_kin and task and any(waiting is _holder(journal) for waiting in tasks_awaiting(task)):
            journal.refuse_turn(one, CallCycle(f"{journal.host} {text}", (journal.host.pid,) * 2))
        else:
            timer = journal.clock.call_later(LOOK_S, look)

    is_handler = task is not None and isinstance(task.get_coro(), TaskDriver) and text is AWAITED
    timer = None if is_handler else journal.clock.call_later(LOOK_S, look)
    wait = TurnWait(task, partial(_holder, journal), partial(journal.refuse_turn, one))
    try:
        with journal.host.awaited_by(wait):
            await journal.turn(one)
    except CallRejected as refusal:  # the block has not begun, but the call that it serves has
        raise refusal.answer from None
    finally:
        if timer is not None:
            timer.cancel()


def _holder(journal: Journal) -> object:
    return journal.machine.turns[0].task if journal.machine.turns else None


async def _turn_after_parent(journal: Journal, one: Transaction) -> None:
    text = (
        "has a task whose quorate.transaction() waits for the end of the message that has started it. If the message awaits that "
        "task, as gather and wait_for do, neither can go on: leave the block out, because the task is a part of the message"
    )
    warning = journal.clock.call_later(WARN_S, journal.host.warn, text)
    try:
        async with journal.owned.lease_time().timeout(PARENT_S):
            await _turn(journal, one, text)
    except TimeoutError:
        raise RuntimeError(f"{journal.host} {text}") from None
    finally:
        warning.cancel()


@contextmanager
def _occupying(pid: Pid) -> Generator[None, None, None]:
    """The object waits for the calls that the block makes, so they carry it in their chain."""
    outer, chain = CALL_CONTEXT.get(), current_call_chain()
    if type(outer) is ReentrantCall and not outer.done:
        outer.block = outer.cell.kernel.new_pid()
        BLOCK.set(outer.block)
        try:
            yield
        finally:
            outer.block = None
        return
    CALL_CONTEXT.set(inner := CallContext(chain if pid in chain else (pid, *chain)))
    try:
        yield
    finally:
        inner.done = True
        if CALL_CONTEXT.get() is inner:
            CALL_CONTEXT.set(outer)
