"""The ways into a `Durable`. Each runs a method of the user as a transaction."""

from asyncio import Task
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from inspect import isawaitable, iscoroutinefunction
from types import CoroutineType
from typing import Any, Protocol

from quorate.core import CallError, Request, TooLarge
from quorate.core.scheduling.task_driver import awaiting
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.control import SystemTask
from quorate.registry.due.delivery import Due, remind
from quorate.registry.due.state_reminders import StateReminders
from quorate.registry.due.waker import WAKE
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.former_arguments import former_digests
from quorate.registry.outbox.mail import has_mail
from quorate.registry.outbox.methods import methods_for
from quorate.registry.routing.messages import DELETE, RECONCILE, REMINDER
from quorate.registry.routing.once import ONCE
from quorate.registry.transactions.journal import EXCLUSIVE, Journal
from quorate.registry.transactions.messages import (
    Method,
    Unsaved,
    detached_arguments,
    handle,
    handle_eagerly,
    handle_plainly,
    invoke,
    is_plain,
    kind_of,
    result_of,
    runs_ahead,
)
from quorate.registry.transactions.transaction_machine import Transaction

from .convoy import ConvoyCell
from .runtime import DurableRuntime


class Server(Protocol):
    _quorate_runtime: DurableRuntime


class DurableCell(ConvoyCell):
    """Runs `handle_info`, `handle_continue` and the other callbacks as transactions, like the methods."""

    __slots__ = ()

    def _invoke(self, item: Any) -> Any:
        server: Any = self.server
        if type(item) is Request or type(item) is SystemTask or server._quorate_runtime.journal is None:
            return super()._invoke(item)
        return (
            None
            if server._quorate_runtime.dormant
            else _saving_callback(server, partial(super()._invoke, item))
        )

    def _run_terminate(self) -> Any:
        server: Any = self.server
        self._terminated |= server._quorate_runtime.dormant
        return super()._run_terminate()

    def refuser(self) -> Callable[[CallError], None] | None:
        server: Any = self.server
        journal: Journal | None = server._quorate_runtime.journal
        if journal is not None:
            for one in journal.machine.turns[1:]:
                steps: object = one.task.get_coro() if isinstance(one.task, Task) else one
                if steps is self.driver:
                    return partial(journal.refuse_turn, one)
        return None


def ways_in(raw: dict[str, Method], hook: Method | None) -> dict[str, Method]:
    """All that the process handles, for a class that has the methods `raw`, and this `on_refused`."""
    return (
        {name: _unkeyed(name, method) for name, method in raw.items()}
        | {name + ONCE: _keyed(name, method) for name, method in raw.items() if name.isidentifier()}
        | {REMINDER: _remind, WAKE: _wake}
        | methods_for(raw, hook)
    )


def _saving(method: Method, *, own: bool = False) -> Method:
    """Make a method a transaction. If one of the library's `own` fails, the object crashes, also with a model."""
    told, kind = getattr(method, "_quorate_raises", ()), kind_of(method)

    async def saving(server: Server, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        journal, kept = runtime.journal or runtime.loaded(), runtime.kept
        if journal.typed and not own:
            args, kwargs = detached_arguments(journal, args, kwargs)
        work = partial(result_of, journal, method, server, args, kwargs)
        begun = journal.begin(kind, () if kept is None else kept.served())
        return await handle(journal, work, told, contained=not own, begun=begun)

    def saving_plainly(server: Server, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        journal, kept = runtime.journal or runtime.loaded(), runtime.kept
        if journal.must_wait() or (kept is not None and kept.follows()):
            return saving(server, *args, **kwargs)  # only a task can wait, and knows its callers
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        return handle_plainly(journal, method, server, args, kwargs, told)

    return wraps(method)(saving if iscoroutinefunction(method) else saving_plainly)


@_saving
def _saving_callback(server: Server, callback: Callable[[], Any]) -> object:
    result = callback()
    return result if type(result) is CoroutineType else awaiting(result) if isawaitable(result) else None


async def _remind(server: Server, delivery: Due) -> None:
    """Without a model, only the call of the method is a transaction."""
    own = server._quorate_runtime.reminders
    await (own.handle(server, delivery) if isinstance(own, StateReminders) else remind(server, delivery))


@_saving
def _wake(server: Server) -> object:
    if server._quorate_runtime.dormant and not has_mail(server._quorate_runtime.loaded().parts):
        return server._quorate_runtime.retire()
    server._quorate_runtime.agenda().review()
    return None


def _unkeyed(name: str, method: Method) -> Method:
    saving = _saving(method, own=name in (DELETE, RECONCILE))
    return runs_ahead(saving) if name.isidentifier() and is_plain(method) else saving


def _keyed(name: str, method: Method) -> Method:
    """The variant of a method for calls with a key."""
    kind = kind_of(method)

    def answer(
        message: Transaction,
        server: Server,
        token: bytes,
        first: float | None,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Coroutine[Any, Any, Any]:
        runtime = server._quorate_runtime
        journal, kernel = runtime.loaded(), runtime.cell.kernel
        kept = runtime.kept or runtime.keep_replies()
        run = partial(invoke, journal, method, server, args, kwargs)

        async def run_beside() -> Any:
            with kept.follow(message, kernel.new_pid()):
                return await run()

        former = partial(former_digests, kernel.exports, method, name, args, kwargs)
        return kept.answer(token, first, method, message, run if kind is EXCLUSIVE else run_beside, former)

    async def keyed(server: Server, token: bytes, first: float | None, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        journal, kept = runtime.loaded(), runtime.kept
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        message = journal.begin(kind, () if kept is None else kept.served())
        work = partial(answer, message, server, token, first, args, kwargs)
        return await _repeatably(journal, handle(journal, work, begun=message))

    def keyed_plainly(server: Server, token: bytes, first: float | None, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        journal, kept = runtime.loaded(), runtime.kept
        if journal.must_wait() or (kept is not None and kept.is_busy()):
            return keyed(server, token, first, *args, **kwargs)
        if journal.typed:
            args, kwargs = detached_arguments(journal, args, kwargs)
        try:
            result = handle_eagerly(journal, answer, server, token, first, args, kwargs)
        except Exception as error:
            if _is_unsaved(journal, error):
                raise Unsaved(error) from error
            raise
        if type(result) is Withheld:
            result.watch(lambda error: Unsaved(error) if error and _is_unsaved(journal, error) else error)
        return _repeatably(journal, result) if type(result) is CoroutineType else result

    vars(keyed)["_quorate_reentrant"] = kind is not EXCLUSIVE
    return runs_ahead(keyed_plainly) if is_plain(method) else keyed


async def _repeatably(journal: Journal, steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        return await steps
    except Exception as error:
        if _is_unsaved(journal, error):
            raise Unsaved(error) from error
        raise


def _is_unsaved(journal: Journal, error: BaseException) -> bool:
    """Whether the caller should repeat a call with a key, as it does after `Unsaved`."""
    lost = isinstance(error, ClaimLost) and error is not journal.retired
    return (lost or error is journal.machine.failure) and not isinstance(error, TooLarge)
