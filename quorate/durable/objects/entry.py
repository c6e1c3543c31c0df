"""The one path by which a method of a `Durable` is reached. Its kind decides how it runs, and its `Way` what the commit records.

| way in               | its `Way`        | the record       |
|----------------------|------------------|------------------|
| call, cast, callback | none             | nothing          |
| call with a key      | `KeyedCall`      | the reply        |
| message of an outbox | `MarkedDelivery` | its mark         |
| reminder             | `ReminderRun`    | that it has run  |
"""

from asyncio import Task
from collections.abc import Callable, Container, Coroutine
from functools import partial, wraps
from inspect import isawaitable, iscoroutinefunction
from types import CoroutineType
from typing import Any, Protocol, cast

from quorate.core import CallError, Pid, Request, reentrant
from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.scheduling.task_driver import awaiting
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.control import SystemTask
from quorate.durable.outbox.mail import has_mail
from quorate.durable.outbox.receiver import MarkedDelivery
from quorate.durable.reminders.delivery import Due
from quorate.durable.reminders.state_reminders import StateReminders, StateRun
from quorate.durable.transactions.journal import EXCLUSIVE, Journal
from quorate.durable.transactions.messages import (
    Method,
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
from quorate.durable.transactions.transaction_machine import Kind
from quorate.durable.transactions.way import Way
from quorate.registry.objects.deliveries import remind
from quorate.registry.routing.messages import DELETE, IMPORT, RECONCILE, REENTRANT_REMINDER, REMINDER, WAKE
from quorate.registry.routing.once import ONCE
from quorate.registry.routing.outbox_calls import DELIVER, Attempt

from .convoy import ConvoyCell
from .former_arguments import former_digests
from .kept_replies import KeyedCall
from .outbox_methods import methods_for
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

    def may_serve(self, signs: Container[Pid]) -> bool:
        """See `Journal.served`. The chain of an inline call is not known yet."""
        request = self._current
        return type(request) is not Request or any(pid in signs for pid in request.chain)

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
    methods = {name: _entry(method, own=name in (DELETE, RECONCILE)) for name, method in raw.items()}
    for name, method in raw.items():
        if name.isidentifier():
            methods[name + ONCE] = _entry(method, partial(_keyed_call, name))
            methods[name + DELIVER] = _entry(method, _delivery)
            for variant in ("", ONCE, DELIVER) if is_plain(method) else ():
                runs_ahead(methods[name + variant])

    async def reminder(server: Server, due: Due, kind: Kind = EXCLUSIVE) -> None:
        """An object without reminders in its state may still get one that was due in the coordination store."""
        runtime, method = server._quorate_runtime, raw.get(due.reminder.method)
        if isinstance(runtime.reminders, StateReminders):
            await _in_task(server, method, kind, StateRun(server, runtime.cell.kernel, method, due))
        else:
            await remind(server, due)

    @reentrant
    async def reentrant_reminder(server: Server, due: Due) -> None:
        await reminder(server, due, Kind.REENTRANT)

    own: dict[str, Method] = {REMINDER: reminder, REENTRANT_REMINDER: reentrant_reminder, WAKE: _wake}
    return methods | own | {IMPORT: _import} | methods_for(hook)


async def _import(server: Server, *order: Any) -> object:
    return await server._quorate_runtime.host().meet_import(*order)


def _entry(method: Method, way_of: Callable[..., Way] | None = None, *, own: bool = False) -> Method:
    """Make a method a transaction. If one of the library's `own` fails, the object crashes."""
    told, kind = getattr(method, "_quorate_raises", ()), kind_of(method)

    async def enter(server: Server, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        if way_of is not None:
            return await _in_task(server, method, kind, way_of(runtime, method, *args, **kwargs))
        journal = runtime.journal or runtime.loaded()
        if not own:
            args, kwargs = detached_arguments(journal, args, kwargs)
        work = partial(result_of, journal, method, server, args, kwargs)
        begun = journal.begin(kind, journal.served() if journal.signs else ())
        return await handle(journal, work, told, contained=not own, begun=begun)

    def enter_plainly(server: Server, /, *args: Any, **kwargs: Any) -> Any:
        runtime = server._quorate_runtime
        journal = runtime.journal or runtime.loaded()
        if journal.must_wait() or (
            journal.signs and cast(DurableCell, runtime.cell).may_serve(journal.signs)
        ):
            return enter(server, *args, **kwargs)  # only a task can wait, and knows its callers
        if way_of is None:
            args, kwargs = detached_arguments(journal, args, kwargs)
            return handle_plainly(journal, method, server, args, kwargs, told)
        if (way := way_of(runtime, method, *args, **kwargs)).must_wait:
            return _in_task(server, method, kind, way)
        try:
            result = handle_eagerly(journal, way.run, partial(invoke, journal, method, server))
        except BaseException as error:
            if way.watch is None or (other := way.watch(error)) is error:
                raise
            raise other from error
        if type(result) is Withheld and way.watch is not None:
            result.watch(way.watch)
        return _watched(way, result) if type(result) is CoroutineType and way.watch else result

    if way_of is None:
        return wraps(method)(enter if iscoroutinefunction(method) else enter_plainly)
    return enter_plainly if is_plain(method) else enter if kind is EXCLUSIVE else reentrant(enter)


async def _in_task(server: Server, method: Any, kind: Kind, way: Way) -> Any:
    journal = server._quorate_runtime.loaded()
    one = journal.begin(kind, journal.served() if journal.signs else ())
    steps = handle(journal, partial(way.run, one, partial(invoke, journal, method, server)), begun=one)
    if kind is EXCLUSIVE or (handling := CALL_CONTEXT.get()) is None:
        return await _watched(way, steps)
    sign, signs = server._quorate_runtime.cell.kernel.new_pid(), journal.signs or {}
    handling.chain, signs[sign], journal.signs = (sign, *handling.chain), one, signs
    try:
        return await _watched(way, steps)
    finally:
        del signs[sign]


async def _watched(way: Way, steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        return await steps
    except BaseException as error:
        if way.watch is None or (other := way.watch(error)) is error:
            raise
        raise other from error


def _keyed_call(name: str, runtime: DurableRuntime, method: Method, /, *fields: Any, **kwargs: Any) -> Way:
    journal, kernel, (token, first), args = runtime.loaded(), runtime.cell.kernel, fields[:2], fields[2:]
    args, kwargs = detached_arguments(journal, args, kwargs)
    former = partial(former_digests, kernel.exports, method, name, args, kwargs)
    return KeyedCall(runtime.kept or runtime.keep_replies(), method, args, kwargs, token, first, former)


def _delivery(runtime: DurableRuntime, method: Method, *fields: Any, failures: int = 0) -> Way:
    mail, attempt = runtime.mail or runtime.need_mail(), Attempt(*fields)
    way = MarkedDelivery(
        mail.receiver,
        mail.sender,
        method,
        attempt,
        failures,
        dormant=runtime.dormant,
    )
    if way.of_deleted and not runtime.description.prepares:
        way.dormant = False  # it needs no new life
    return way


@_entry
def _saving_callback(server: Server, callback: Callable[[], Any]) -> object:
    result = callback()
    if result is None or type(result) is CoroutineType:
        return result
    return awaiting(result) if isawaitable(result) else None


@_entry
def _wake(server: Server) -> object:
    if server._quorate_runtime.dormant and not has_mail(server._quorate_runtime.loaded().parts):
        return server._quorate_runtime.retire()
    server._quorate_runtime.agenda().review()
    return None
