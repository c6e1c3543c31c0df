"""Runs a message of a `Durable` as one transaction, and holds its reply back until that is durable.

| the method                 | its transaction             |
|----------------------------|-----------------------------|
| returns, or raises `Exit`  | commit                      |
| raises a declared error    | undo                        |
| asks for a `Retry`         | undo                        |
| raises any other exception | undo; the object goes on    |
| is cancelled               | undo                        |
"""

from asyncio import current_task, sleep
from collections.abc import Awaitable, Callable, Coroutine, Generator, Mapping, Sequence
from functools import partial
from inspect import iscoroutinefunction, unwrap
from types import CoroutineType, coroutine
from typing import Any

from quorate.core import CallCycle, CallerError, CallRejected, Exit, RemoteError, call_method
from quorate.core.scheduling.call_context import check_cycle, current_call_chain
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.generators import Producer
from quorate.core.servers.replies import expected_in
from quorate.core.values.text import exception_parts

from .journal import EXCLUSIVE, OPEN, RUNNING, SAVE_S, SEALED, STALLED, Journal
from .parts import LIFE
from .transaction_machine import Kind, Life, Phase, Transaction
from .way import asks_for_retry

Method = Callable[..., Any]
Told = tuple[type[Exception], ...]  # what a method raises for its caller
FAILURES = (Exception, CallerError)  # after which a transaction may still await, unlike a cancellation


class Unsaved(Exit):
    """Ends a process that could not save the changes of its message. So that message does not count as handled."""


def kind_of(method: Method) -> Kind:
    if not hasattr(method, "_quorate_reentrant"):
        return EXCLUSIVE
    return Kind.ENDLESS if hasattr(method, "_quorate_streams") else Kind.REENTRANT


def is_plain(method: Method) -> bool:
    """Whether it is a `def` method, also beneath its decorators."""
    return not (iscoroutinefunction(method) or iscoroutinefunction(unwrap(method)))


def runs_ahead(method: Method) -> Method:
    """Mark a method that does all its work through `handle_plainly`, or in a coroutine that it returns. See `durable/convoy.py`."""
    vars(method)["_quorate_runs_ahead"] = True
    return method


async def handle(
    journal: Journal,
    work: Callable[[], Awaitable[Any]],
    told: Told = (),
    *,
    contained: bool = True,
    begun: Transaction | None = None,
) -> Any:
    """Await `work()` as one transaction, and return when that is durable. It is exclusive, unless another one was `begun` for it.

    Unless errors are `contained`, an undeclared one is raised as it is.
    """
    one, replies = begun or journal.begin(EXCLUSIVE), True
    try:
        one.task = current_task()
        if one.phase is Phase.WAITING:
            _refuse_cycle(journal)
            await journal.turn(one)
            await journal.require_kept(one)
        if one.phase is STALLED:
            one.phase = OPEN
        else:
            await journal.earlier_commits(one)
        try:
            try:
                result = await work()
            except Exit:
                await prepare(journal, one)
                raise
            await prepare(journal, one)
        except FAILURES as error:
            await journal.prepare_undo(one, error)
            raise
        return result
    except BaseException as error:
        answer = _after_error(journal, one, error, told, contained=contained)
        replies = answer is not None
        if answer is None or answer is error:
            raise
        raise answer from None
    finally:
        retires = journal.machine.life is not Life.LIVING
        if replies:
            journal.write(one)
        journal.end(one)
        try:
            if replies:
                await journal.written()
        except told as error:
            raise _unsaved(error, told) from error
        if replies and retires:
            await journal.require_kept(one)


def handle_plainly(
    journal: Journal,
    method: Method,
    server: object,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    told: Told,
) -> Any:
    """`handle` for a `def` method, which needs no task. Only its reply waits. First ask `Journal.must_wait`."""
    one, machine, answer = journal.begin(EXCLUSIVE), journal.machine, None
    try:
        result = call_method(method, server, args, kwargs)
        if journal.host.unbegun is not None and method is not _first_step:
            journal.host.verify()
        collects = method is not _first_step  # or `invoke` has done it
        if type(result) is CoroutineType or one.retires or (collects and journal.view.early_changes(one)):
            one.phase, rest = STALLED, handle(journal, partial(_rest, journal, result), told, begun=one)
            one.unbegun += (result, rest) if type(result) is CoroutineType else (rest,)
            return rest
        if collects:
            result = journal.view.detached(result)
            journal.collect(one)
    except BaseException as error:
        if one.retires and isinstance(error, Exit):
            one.phase = STALLED
            return handle(journal, partial(_raise_when_written, journal, error, told), told, begun=one)
        if isinstance(error, FAILURES) and journal.view.early_undo(one):
            undo = _first_step(_fail, journal, error)  # now, before a task of the message can see its changes
            one.phase, rest = STALLED, handle(journal, partial(_rest, journal, undo), told, begun=one)
            one.unbegun += (undo, rest)
            return rest
        result, answer = None, _after_error(journal, one, error, told, contained=True)
        if answer is None:
            journal.end(one)
            raise
    journal.write(one)
    journal.end(one)
    if answer is not None and (isinstance(answer, Exit) or not machine.writes):
        return _raise_when_written(journal, answer, told)
    if not machine.writes:
        if machine.failure is not None:
            raise _unsaved(machine.failure, told)
        return result
    reply = Withheld(result, answer)
    journal.when_written(partial(_release, reply, told) if told else reply.release)
    return reply


def handle_eagerly(journal: Journal, work: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> Any:
    """`handle_plainly` for the coroutine `work(transaction, *args)`, which awaits only `invoke` of a `def` method."""
    return handle_plainly(journal, _first_step, work, args, {}, ())


def _first_step(work: Callable[..., Coroutine[Any, Any, Any]], *args: Any) -> Any:
    """Returns the result, or a coroutine for the rest if `invoke` needs a task after all."""
    one = RUNNING.get()[1]
    assert one is not None
    steps, one.eager = work(one, *args), True
    try:
        steps.send(None)
    except StopIteration as done:
        return done.value
    finally:
        one.eager = False
    one.unbegun += (steps,)
    return _go_on(steps)


async def _go_on(steps: Coroutine[Any, Any, Any]) -> Any:
    return await _resumed(steps)


@coroutine
def _resumed(steps: Any) -> Generator[Any, None, Any]:
    """`await` refuses a coroutine that has begun."""
    return (yield from steps)


async def invoke(
    journal: Journal, method: Method, server: object, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Any:
    """Call a user's method inside `handle`. Its changes are in the parts when this returns, and undone if it raises."""
    if (one := journal.current()) is None:
        return await result_of(journal, method, server, args, kwargs)
    one.edits = 0
    try:
        try:
            result = await result_of(journal, method, server, args, kwargs)
        except Exit:
            journal.collect(one)
            raise
        await journal.collect_in_slices(one)
    except BaseException as error:
        if not isinstance(error, Exit):
            journal.view.detached(error)
            try:
                if isinstance(error, FAILURES):
                    await journal.prepare_undo(one, error)
            finally:
                journal.undo(one)
        raise
    return result


async def result_of(
    journal: Journal, method: Method, server: object, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Any:
    """Call a `def` or `async def` method."""
    result = call_method(method, server, args, kwargs)
    if type(result) is CoroutineType:
        if (one := RUNNING.get()[1]) is not None and one.eager:
            one.unbegun += (result,)
            await sleep(0)  # the rest needs a task
        result = await result
    if journal.host.unbegun is not None:
        journal.host.verify()
    return journal.view.detached(result)


def detached_arguments(
    journal: Journal, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Calls on one node pass references. Neither side may change the state of the other through them."""
    detached = journal.view.detached
    return tuple(map(detached, args)), dict(zip(kwargs, map(detached, kwargs.values()), strict=True))


async def prepare(journal: Journal, one: Transaction) -> None:
    """Do all that can still fail a transaction. Its commit has to follow without an `await`."""
    await journal.collect_in_slices(one)
    if one.retires:
        one.retires = False
        if one.sealed:
            raise RuntimeError(f"{journal.host} cannot retire {SEALED}")
        await journal.host.retire()


def _refuse_cycle(journal: Journal) -> None:
    """While a block has the turn, its process looks idle, and takes calls without a look at their chain."""
    try:
        check_cycle(current_call_chain()[:-1], journal.host.pid, lambda _: str(journal.host))
    except CallCycle as cycle:
        raise CallRejected(cycle) from None


def _after_error(
    journal: Journal, one: Transaction, error: BaseException, told: Told, *, contained: bool
) -> BaseException | None:
    """Apply the table. Returns what to raise after the commit, or None if the transaction is aborted."""
    if asks_for_retry(error):
        journal.undo(one)
        return error
    declared = isinstance(error, CallRejected) or expected_in(error, told) is not None
    if isinstance(error, Exit):
        try:
            error.reply = journal.view.detached(error.reply)
            journal.collect(one)
        except Exception as unstorable:  # noqa: BLE001 -- the user's validators run
            return _after_error(journal, one, unstorable, told, contained=contained)
        return error
    journal.view.detached(error)
    journal.undo(one)
    if declared:
        return error
    goes_on = contained and journal.machine.failure is None and journal.owned.lasts()
    if not (goes_on and isinstance(error, Exception)):
        return None
    journal.host.failed(error, saved=one.sealed)
    answer = RemoteError(*exception_parts(error))
    answer.__cause__ = error
    return CallRejected(answer)


async def _rest(journal: Journal, result: Any) -> Any:
    if isinstance(result, Coroutine):
        result = await result
        journal.host.verify()
    return journal.view.detached(result)


async def _fail(one: Transaction, journal: Journal, error: BaseException) -> None:
    await journal.prepare_undo(one, error)
    raise error


async def _raise_when_written(journal: Journal, error: BaseException, told: Told) -> None:
    try:
        await journal.written()
    except told as failure:
        raise _unsaved(failure, told) from failure
    raise error


def _release(reply: Withheld, told: Told, error: Exception | None) -> None:
    reply.release(None if error is None else _unsaved(error, told))


def _unsaved(error: Exception, told: Told) -> BaseException:
    """The process cannot go on, because its state is not that of the store. So the error must not count as a reply."""
    if not isinstance(error, told):
        return error
    unsaved = Unsaved(error)
    unsaved.__cause__ = error
    return unsaved


class StreamCommits:
    """Commits the transaction of a generator method at each `yield`. If it `saves`, each item waits until that is durable."""

    def __init__(self, journal: Journal, producer: Producer, fence: int, *, saves: bool) -> None:
        message = journal.current()
        assert message is not None
        self._journal = journal
        self._message = message
        self._life = b"%d" % fence if producer.outlet.resumes else None
        self._saves = self._waits = saves
        self._save_at = journal.clock.monotonic() + SAVE_S

    async def prepare(self, item: object) -> object:
        """See `Producer`."""
        journal = self._journal
        machine, parts, one = journal.machine, journal.parts, journal.writer() or self._message
        copy = journal.view.detached(item)
        await prepare(journal, one)
        changed = one in machine.unsaved
        journal.settle(one)
        if machine.life is not Life.LIVING:
            await journal.require_kept(one)
        if self._life and parts.get(LIFE) is None and journal.has_content():
            journal.change_apart(LIFE, self._life)
            self._waits = True  # a life that a crash has lost would look like a deletion
        if self._waits:
            journal.write(one)
            await journal.written()
            self._waits = self._saves
        elif (now := journal.clock.monotonic()) >= self._save_at and not machine.is_midway(
            EXCLUSIVE, Kind.REENTRANT
        ):
            self._save_at = now + SAVE_S  # a timer may never find the state whole
            journal.write(one)
        elif changed:
            journal.save_later()
        return copy

    def is_midway(self) -> bool:
        """See `Producer`."""
        return self._message in self._journal.machine.unsaved or self._journal.has_changes(self._message)
