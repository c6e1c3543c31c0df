"""Event managers: processes in which any number of handlers receive the same events, like Erlang's gen_event.

    class Orders(GenEvent[Order]):
        pass

    orders = Events(await node.start(Orders))
    recent = await orders.add(Recent, 10)
    orders.notify(Order("tea"))
    print(await recent.call(Recent.all))

Use a manager through `Events` and `HandlerRef` (`event_refs.py`), on its own node or from others.

The manager owns the list of handlers. It handles one event after the other, and passes each to the handlers
in the order in which they were added. If a handler raises an exception, only that handler is removed, and the
crash is logged. The other handlers, the manager and the sender of the event are not affected. If the handler
has an owner, the owner gets a `HandlerGone` message.

Owners are linked to the manager, as in Erlang. When an owner exits, its handlers are removed. When the
manager is killed, the owner gets its exit signal; when the manager exits normally, it gets only
`HandlerGone`. For this the manager traps exits. Exit signals from processes that own no handler stop it, as
they would any other process. (https://www.erlang.org/doc/apps/stdlib/gen_event.html)
"""

import asyncio
import inspect
from collections.abc import Callable, Coroutine, Mapping, Sequence
from inspect import isawaitable
from typing import Any, Generic, ParamSpec, TypeVar

from quorate.core.errors import (
    CalleeExited,
    CallError,
    EncodeError,
    HandlerExists,
    NoHandler,
    NotCallable,
    RemoteError,
    TooLarge,
)
from quorate.core.processes.crash_report import hint_at_values, message_of, texts
from quorate.core.processes.exits import is_reason
from quorate.core.processes.status import ALIVE, ServerStatus
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.servers.gen_server import GenServer, set_attributes
from quorate.core.servers.invocation import CallRejected, run_init
from quorate.core.servers.replies import CallerError, for_the_caller
from quorate.core.values.pid import NORMAL, SHUTDOWN, Down, Exit, ExitSignal, HandlerGone, Pid
from quorate.core.values.text import exception_parts, safe_repr

from .event_handler import OFFER, RETRACT, EventHandler

log = SafeLogger("quorate.process")

P = ParamSpec("P")
E = TypeVar("E")
Kind = Callable[..., EventHandler[Any]]
_CALLABLE = frozenset(
    (
        "add_handler",
        "call_handler",
        "delete_handler",
        "notify",
        "swap_handler",
        "sync_notify",
        "which_handlers",
    )
)
_NOTHING = sentinel("_NOTHING")


class _Entry:
    """One handler in the list of its manager."""

    __slots__ = ("handler", "id", "owner", "token", "waits", "wanted")

    def __init__(self, id: str, handler: EventHandler[Any], owner: Pid | None) -> None:
        self.id = id
        self.handler = handler
        self.owner = owner
        self.token: object = None  # of the call that has added it
        self.wanted = False  # another caller was told that it exists, so it cannot be retracted
        self.waits = {
            hook
            for hook in ("handle_event", "handle_info")
            if inspect.iscoroutinefunction(getattr(handler, hook))
        }


class _Begun:
    """The outcome of a callback that was called before the coroutine of `_publish_rest` started."""

    __slots__ = ("failure", "result")

    def __init__(self, result: object = None, failure: BaseException | None = None) -> None:
        self.result = result
        self.failure = failure


class GenEvent(GenServer, Generic[E], behaviour=True):
    """Base class of event managers. It can also be used directly, for events of any type. Call it through `Events`.

    `Events` calls the methods here. Classes of handlers are sent between nodes by the names under which they
    are exported.
    """

    _quorate_handlers: dict[str, _Entry] | None = None
    _quorate_owners: dict[Pid, bool] | None = None  # True: this manager made the link

    @classmethod
    def _quorate_set_methods(cls, methods: dict[str, Callable[..., Any]]) -> None:
        own = {name: inspect.getattr_static(cls, name) for name in _CALLABLE}
        super()._quorate_set_methods(
            methods | own | {OFFER: cls._quorate_offer, RETRACT: cls._quorate_retract}
        )

    @property
    def _handlers(self) -> dict[str, _Entry]:
        if self._quorate_handlers is None:
            self._quorate_handlers = {}
        return self._quorate_handlers

    @property
    def _owners(self) -> dict[Pid, bool]:
        if self._quorate_owners is None:
            self._quorate_owners = {}
        return self._quorate_owners

    # -- methods that `Events` calls ------------------------------------------------------------------------

    def notify(self, event: E) -> Any:
        """Pass an event to every handler."""
        return self._publish("handle_event", event)

    def sync_notify(self, event: E) -> Any:
        """As `notify`. It is called, not cast, so the caller waits until every handler has handled the event."""
        return self._publish("handle_event", event)

    def add_handler(
        self,
        kind: Kind,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        id: str | None = None,
        owner: Pid | None = None,
    ) -> str:
        """Add `kind(*args, **kwargs)`, and return its id (default: the name of its class).

        Raises `HandlerExists`, and `RemoteError` or `CalleeExited` if its `__init__` raises.
        """
        id = self._free_id(kind, id)
        try:
            handler = self._made(kind, args, kwargs or {})
        except BaseException as error:
            if self._passes(error):
                raise
            raise CallRejected(_raised_for_caller(error, f"the handler {id!r} could not be added")) from None
        self._put(_Entry(id, handler, owner))
        return id

    async def _quorate_offer(
        self,
        token: object,
        seen: object,
        old: str | None,
        kind: Kind,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        id: str | None,
        owner: Pid | None,
    ) -> tuple[str | None, object]:
        """`add_handler` for a caller that retracts the handler if it is cancelled. Returns the id and None.

        With `old`, it is `swap_handler`. A handler that has replaced another has its state, so it cannot be retracted.

        If another such call has taken the id, its retraction may be in the mailbox. The result is then None and the token of
        that call. The caller asks again, behind the retraction, with that token as `seen`.
        """
        rival = self._handlers.get(id or getattr(kind, "__name__", ""))
        if rival is not None and rival.id != old and not rival.wanted and rival.token not in (None, seen):
            return None, rival.token
        replaces, handler = old in self._handlers, (kind, args, kwargs, id, owner)
        added: Any = self.add_handler(*handler) if old is None else self.swap_handler(old, *handler)
        new: str = await added if isawaitable(added) else added  # a subclass may override it
        entry = None if replaces else self._handlers.get(new)
        if entry is not None and entry is not rival and entry.token is None:
            entry.token = token
        return new, None

    async def _quorate_retract(self, token: object) -> None:
        for entry in [one for one in self._handlers.values() if one.token == token and not one.wanted]:
            await self._take_out(entry, NORMAL, NORMAL)

    async def delete_handler(self, id: str, reason: object = NORMAL) -> Any:
        """Remove a handler, and return the result of its `terminate(reason)`. Raises `NoHandler`."""
        return await self._take_out(self._entry(id), reason, NORMAL)

    async def swap_handler(
        self,
        old: str,
        kind: Kind,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        id: str | None = None,
        owner: Pid | None = None,
    ) -> str:
        """Replace the handler `old`, and return the id of the new one. `old.hand_over()` provides the state
        for `take_over(state)`.

        If `old` does not exist, the new handler is simply added. If the new one cannot be added, the old one
        is removed all the same. Raises the same errors as `add_handler`.
        """
        id = self._free_id(kind, id, besides=old)
        try:
            await self._swap(self._handlers.get(old), id, kind, args, kwargs or {}, owner)
        except BaseException as error:
            if self._passes(error):
                raise
            raise CallRejected(_raised_for_caller(error, f"the handler {id!r} could not be added")) from None
        return id

    async def call_handler(
        self, id: str, method: str, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        """Call a public method of a handler. Raises `NoHandler`, `NotCallable`, and the same errors as `Ref.call`."""
        entry = self._entry(id)
        function = entry.handler._quorate_methods.get(method)
        if function is None:
            raise CallRejected(
                NotCallable(f"the handler {id!r} has no public method {method!r:.100}; nothing happened")
            )
        try:
            result = function(entry.handler, *args, **(kwargs or {}))
            if isawaitable(result):
                result = await result
        except BaseException as error:
            trace = error.__traceback__
            if self._passes(error):
                raise
            if isinstance(error, TypeError) and trace is not None and trace.tb_next is None:
                raise CallRejected(NotCallable(f"{id}.{method}: {error}; nothing happened")) from None
            told = for_the_caller(function, error)
            if told is not None:
                await self._heed(entry)
                raise CallerError(told) from None
            await self._crashed(entry, error, (method, *args))
            raise CallRejected(
                _raised_for_caller(error, f"the handler {id!r} removed itself during the call")
            ) from None
        await self._heed(entry)
        return result

    def which_handlers(self) -> list[str]:
        """The ids of the handlers, in the order in which they were added."""
        return list(self._handlers)

    def install(self, kind: Callable[P, EventHandler[Any]], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Add a handler in the manager's own `__init__`, so that a restarted manager has it again."""
        id = self._free_id(kind, None)
        self._put(_Entry(id, self._made(kind, args, kwargs), None))

    # -- callbacks of the process --------------------------------------------------------------------------

    def handle_info(self, message: Any) -> Any:
        return self._publish("handle_info", message)

    def handle_down(self, down: Down) -> Any:
        return self._publish("handle_info", down)

    def handle_exit(self, signal: ExitSignal) -> Any:
        if signal.pid in self._owners:
            return self._owner_gone(signal)
        if not is_reason(signal.reason, NORMAL):
            raise Exit(signal.reason)
        return None

    async def terminate(self, reason: object) -> None:
        """Remove all handlers. A subclass that overrides this must call it."""
        for entry in list(self._handlers.values()):
            await self._take_out(entry, "stop", SHUTDOWN)

    # -- events --------------------------------------------------------------------------------------------

    def _publish(self, hook: str, message: object) -> Coroutine[Any, Any, None] | None:
        """Call a callback of every handler. As soon as one has to be awaited, return a coroutine for the rest."""
        entries = tuple(self._handlers.values())
        for number, entry in enumerate(entries):
            if hook in entry.waits:
                return self._publish_rest(entries[number:], hook, message, None)
            try:
                result = getattr(entry.handler, hook)(message)
            except BaseException as error:
                if self._passes(error):
                    raise
                return self._publish_rest(entries[number:], hook, message, _Begun(failure=error))
            if entry.handler._quorate_leaving is not None or (result is not None and isawaitable(result)):
                return self._publish_rest(entries[number:], hook, message, _Begun(result))
        return None

    async def _publish_rest(
        self, entries: tuple[_Entry, ...], hook: str, message: object, begun: _Begun | None
    ) -> None:
        for entry in entries:
            try:
                if begun is None:
                    result = getattr(entry.handler, hook)(message)
                elif begun.failure is not None:
                    raise begun.failure
                else:
                    result = begun.result
                if result is not None and isawaitable(result):
                    await result
            except BaseException as error:
                if self._passes(error):
                    raise
                await self._crashed(entry, error, message)
            else:
                await self._heed(entry)
            begun = None

    async def _heed(self, entry: _Entry) -> None:
        """Remove or replace the handler, if it has requested that."""
        leaving, entry.handler._quorate_leaving = entry.handler._quorate_leaving, None
        if leaving is None:
            return
        if leaving.kind is None:
            await self._take_out(entry, "remove_handler", NORMAL)
            return
        try:
            await self._swap(entry, entry.id, leaving.kind, leaving.args, leaving.kwargs, entry.owner)
        except BaseException as error:
            if self._passes(error):
                raise
            self._report(entry, error, leaving)
            self._tell_owner(entry.owner, entry.id, error)

    # -- adding and removing handlers ----------------------------------------------------------------------

    def _entry(self, id: str) -> _Entry:
        entry = self._handlers.get(id)
        if entry is None:
            raise CallRejected(NoHandler(f"{self.pid} has no handler {id!r:.100}; nothing happened"))
        return entry

    def _free_id(self, kind: object, id: str | None, besides: str | None = None) -> str:
        if not (isinstance(kind, type) and issubclass(kind, EventHandler)):
            raise CallRejected(NotCallable(f"{kind!r:.200} is not an EventHandler class; nothing happened"))
        id = id or kind.__name__
        if id != besides and id in self._handlers:
            self._handlers[id].wanted = True
            raise CallRejected(
                HandlerExists(f"{self.pid} already has a handler {id!r:.100}; nothing happened")
            )
        return id

    def _made(self, kind: Kind, args: Sequence[Any], kwargs: Mapping[str, Any]) -> EventHandler[Any]:
        made: Any = kind
        handler: EventHandler[Any] = made.__new__(made)
        handler._quorate_cell = self._quorate_cell
        run_init(handler, args, kwargs)
        return handler

    def _put(self, entry: _Entry) -> None:
        self._handlers[entry.id] = entry
        owner = entry.owner
        if owner is not None and owner not in self._owners:
            cell = self._quorate_cell
            self._owners[owner] = cell.links is None or owner not in cell.links
            self.process.trap_exits = True
            self.process.link(owner)

    async def _swap(
        self,
        old: _Entry | None,
        id: str,
        kind: Kind,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        owner: Pid | None,
    ) -> None:
        state: Any = _NOTHING
        if old is not None:
            try:
                state = old.handler.hand_over()
                if isawaitable(state):
                    state = await state
            except BaseException as error:
                if self._passes(error):
                    raise
                state = _NOTHING
                self._report(old, error, "hand_over", in_hook=True)
            await self._take_out(old, ("swapped", id), ("swapped", id))
        handler = self._made(kind, args, kwargs)
        if state is not _NOTHING:
            result = handler.take_over(state)
            if isawaitable(result):
                await result
        self._put(_Entry(id, handler, owner))

    async def _take_out(self, entry: _Entry, reason: object, told: object) -> Any:
        """Remove a handler and run its `terminate(reason)`. Its owner gets `told` as the reason."""
        del self._handlers[entry.id]
        result: Any = None
        try:
            result = entry.handler.terminate(reason)
            if isawaitable(result):
                result = await result
        except BaseException as error:
            if self._passes(error):
                raise
            result = None
            self._report(entry, error, "terminate", in_hook=True)
        self._tell_owner(entry.owner, entry.id, told)
        return result

    async def _crashed(self, entry: _Entry, error: BaseException, message: object) -> None:
        """Remove a handler that raised an exception."""
        reason = error.reason if isinstance(error, Exit) else error
        if reason is error:
            self._report(entry, error, message)
        await self._take_out(entry, reason, reason)

    # -- owners --------------------------------------------------------------------------------------------

    def _tell_owner(self, owner: Pid | None, id: str, reason: object) -> None:
        """Send `HandlerGone` to an owner, and unlink it if it owns no other handler."""
        if owner is None:
            return
        kernel = self._quorate_cell.kernel
        gone = HandlerGone(self.pid, id, reason)
        if not kernel.is_here(owner):
            try:
                kernel.codec.encode(gone)
            except EncodeError, TooLarge:
                gone = HandlerGone(self.pid, id, safe_repr(reason))
        kernel.forward(owner, gone)  # queued even if the link to its node is busy
        more = any(other.owner == owner for other in self._handlers.values())
        if not more and self._owners.pop(owner, False):
            self.process.unlink(owner)

    async def _owner_gone(self, signal: ExitSignal) -> None:
        """Remove the handlers of an owner that has exited. The manager exits too if they were linked before."""
        ours = self._owners.pop(signal.pid)
        for entry in list(self._handlers.values()):
            if entry.owner == signal.pid:
                entry.owner = None  # the owner is dead: send it no `HandlerGone`
                await self._take_out(entry, ("stop", signal.reason), None)
        if not ours and not is_reason(signal.reason, NORMAL):
            raise Exit(signal.reason)

    # -- failures ------------------------------------------------------------------------------------------

    def _passes(self, error: BaseException) -> bool:
        """Whether an exception does not come from the handler, but from stopping the manager or the program."""
        if isinstance(error, asyncio.CancelledError):
            return self._quorate_cell.state != ALIVE or not self._quorate_cell.gate_open()
        return isinstance(error, KeyboardInterrupt | GeneratorExit | CallRejected)

    def _report(self, entry: _Entry, error: BaseException, message: object, *, in_hook: bool = False) -> None:
        """Log the crash of a handler as one structured record, like that of a process: see `crash_report.py`."""
        handler = entry.handler
        try:
            status = handler.format_status(ServerStatus(_attributes(handler), message, error))
            shown = texts(status)
        except BaseException as failure:  # noqa: BLE001 -- `format_status` may raise anything; nothing is shown then
            status = ServerStatus(reason=error)
            shown = {"state": f"(format_status raised {type(failure).__name__}: nothing is shown)"}
        handled = None if in_hook else message
        last_message = message_of(status, handled)
        log.error(
            "handler %r of %s raised %s and was removed; last message: %s",
            entry.id,
            self._quorate_cell.describe(),
            safe_repr(status.reason),
            last_message + hint_at_values(status, handled),
            exc_info=error if status.reason is error else None,
            extra={
                "quorate": {
                    "event": "handler_crash",
                    "pid": self.pid,
                    "name": self._quorate_cell.name,
                    "handler": entry.id,
                    "kind": type(handler).__qualname__,
                    "reason": status.reason,
                    "last_message": last_message,
                    "state": shown,
                    "owner": entry.owner,
                }
            },
        )

    def _quorate_state(self) -> dict[str, Any]:
        handlers = {id: _attributes(entry.handler) for id, entry in self._handlers.items()}
        return {"handlers": handlers} | super()._quorate_state()

    def _quorate_replace(self, changes: Mapping[str, Any]) -> None:
        """Set attributes of the manager, and those of handlers, which `handlers` maps by id."""
        handlers = changes.get("handlers", {})
        unknown = sorted(handlers.keys() - self._handlers.keys())
        if unknown:
            raise ValueError(f"there is no handler {unknown[0]!r}")
        super()._quorate_replace({name: value for name, value in changes.items() if name != "handlers"})
        for id, attributes in handlers.items():
            set_attributes(self._handlers[id].handler, attributes)


def _attributes(handler: EventHandler[Any]) -> dict[str, Any]:
    """The state of a handler, for `sys` and crash reports."""
    return {name: value for name, value in vars(handler).items() if not name.startswith("_quorate_")}


def _raised_for_caller(error: BaseException, what: str) -> CallError:
    """The error for a caller when a handler raised `error`."""
    if isinstance(error, Exit):
        return CalleeExited(f"{what}: {safe_repr(error.reason)}", error.reason)
    answer = RemoteError(*exception_parts(error))
    answer.__cause__ = error
    return answer
