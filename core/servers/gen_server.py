"""`GenServer`: a process that runs the public methods of a class for other processes, one message at a time.

    class Counter(GenServer):
        def __init__(self, start: int = 0) -> None:
            self.n = start

        def incr(self, by: int = 1) -> int:
            self.n += by
            return self.n

    ref = await node.start(Counter, start=3)
    total = await ref.call(Counter.incr, by=2)

Other processes can call every public `def` or `async def` method of the class and of its bases up to
`GenServer`. They cannot call callbacks such as `handle_info`, nor names with a leading underscore. They read
an async generator method with `Ref.stream`.

If a method raises an exception, the server exits with it as the reason, and the caller gets `RemoteError`.
`raise Exit(reason)` stops the server on purpose. If the arguments do not match the method's signature, the
caller gets `NotCallable` and the server is not affected. `replies.py` describes deferred replies and errors
that are raised only in the caller, `reentrancy.py` concurrent calls.

When not to use it: a plain object is enough if no other process shares it. A method that blocks the thread
blocks the whole node, so use `asyncio.to_thread` in it.
"""

import inspect
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, ClassVar, TypeVar

from quorate.core.processes.process import Process
from quorate.core.processes.status import ServerStatus
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.exports import Code
from quorate.core.values.pid import Down, ExitSignal, Pid
from quorate.core.values.text import type_and_size

from .generators import Producer, streaming
from .invocation import STREAM
from .late_calls import mark_methods, with_variants
from .replies import From
from .server_cell import ServerCell

log = SafeLogger("quorate.process")
_ABSENT = sentinel("_ABSENT")
T = TypeVar("T")


class GenServer:
    """Base class of servers. A subclass sets its state in `__init__`, where `self.pid` and `self.process` are
    already available.

    An idle server begins a call in the turn of the event loop in which the call is made or arrives. A call from another
    node does not overtake a reply that the server awaits. `CallCycle` is not raised for a cycle through a deferred reply or
    a task; such a call times out. Other processes learn of an exit after `terminate` has finished and the name is free.
    """

    drop_late_calls: ClassVar[bool] = False
    """If True, a call is dropped if its caller's timeout has passed before it begins. So an overloaded server catches up.

    The caller's class has to say so too. Casts, and calls without a timeout, are never dropped.
    """

    _quorate_runs_as: ClassVar[Code] = "server"
    _quorate_cell: ServerCell
    _quorate_methods: ClassVar[dict[str, Callable[..., Any]]] = {}
    _quorate_plain: ClassVar[dict[str, Callable[..., Any]]] = {}  # the methods that are not `async def`
    _quorate_reentrant: ClassVar[frozenset[str]] = frozenset()  # methods whose calls run concurrently
    _quorate_terminates: ClassVar[bool] = False  # whether the class overrides `terminate`
    _quorate_name: ClassVar[str]  # under which the class is exported; not inherited
    _quorate_model: ClassVar[object] = None  # of a `Durable`. In a generic base, it may have type variables
    _quorate_hooks: ClassVar[frozenset[str]] = frozenset()
    _quorate_cell_kind: ClassVar[Any] = None  # set by behaviours that need their own subclass of `ServerCell`

    def __init_subclass__(cls, *, behaviour: bool = False, **kwargs: Any) -> None:
        """With `behaviour=True`, the names that the class defines are callbacks, and other processes cannot call them.

        Raises `TypeError` for a class that redefines a name that every server needs, such as `pid`.
        """
        super().__init_subclass__(**kwargs)
        if behaviour:
            cls._quorate_hooks = frozenset(dir(cls))
        elif taken := sorted(_OWN & vars(cls).keys()):
            raise TypeError(
                f"{cls.__qualname__}.{taken[0]}: every GenServer has that name; choose another one"
            )
        cls._quorate_terminates = cls.terminate is not GenServer.terminate
        if cls.drop_late_calls:
            mark_methods(cls, public_methods(cls) | public_methods(cls, inspect.isasyncgenfunction))
        generators = public_methods(cls, inspect.isasyncgenfunction)
        streams = {name + STREAM: streaming(name, method) for name, method in generators.items()}
        cls._quorate_set_methods(public_methods(cls) | streams)

    @classmethod
    def _quorate_set_methods(cls, methods: dict[str, Callable[..., Any]]) -> None:
        """Set the methods that other processes can call. Behaviours override this."""
        if any(hasattr(method, "_quorate_drops_late") for method in methods.values()):
            methods = with_variants(methods)
        cls._quorate_methods = methods
        cls._quorate_plain = {
            name: method for name, method in methods.items() if not inspect.iscoroutinefunction(method)
        }
        cls._quorate_reentrant = frozenset(
            name for name, method in methods.items() if getattr(method, "_quorate_reentrant", False)
        )

    @property
    def pid(self) -> Pid:
        return self._quorate_cell.pid

    @property
    def process(self) -> Process:
        """This server as a process: send, link, monitor, exit, register, spawn and so on."""
        return self._quorate_process()

    def _quorate_process(self) -> Process:
        return Process(self._quorate_cell)

    def caller(self) -> From[Any]:
        """Return a handle for replying to the current call later, or before the method returns.

            caller: From[str] = self.caller()
            self.waiting.append(caller)
            return caller.later()

        Raises `RuntimeError` if the server is not handling a call or cast. A reply to a cast is discarded. In a call with
        a key, the reply is saved and sent when the method has returned.
        """
        return self._quorate_caller()

    def _quorate_caller(self) -> From[Any]:
        return self._quorate_cell.caller_of_current_call()

    def reply(self, caller: From[T], value: T) -> None:
        """Reply now to a call that another method received, or to the current one. Only the first reply counts."""
        caller.reply(value)

    def continue_with(self, info: object = None) -> None:
        """Run `handle_continue(info)` next, before any other message: after `__init__`, or after the current method.

        This lets a server start quickly and do its slow preparations before the first message. Several
        continuations run in the order requested.
        """
        self._quorate_cell.add_continue(info)

    @property
    def idle_timeout_s(self) -> float | None:
        """After this many seconds without a message, `handle_timeout` is called, and again after each further
        period. None (default): never.
        """
        return self._quorate_cell.idle_timeout_s()

    @idle_timeout_s.setter
    def idle_timeout_s(self, timeout_s: float | None) -> None:
        if timeout_s is not None and not timeout_s > 0:
            raise ValueError(f"a timeout must be over 0 seconds, not {timeout_s:g}")
        self._quorate_cell.set_idle_timeout(timeout_s)

    def handle_continue(self, info: Any) -> Awaitable[object] | None:
        """Runs what `continue_with` requested. May be `async def`. The default raises `NotImplementedError`."""
        raise NotImplementedError(
            f"{type(self).__qualname__} does not define handle_continue, which got a {type(info).__name__}"
        )

    def handle_timeout(self) -> Awaitable[object] | None:
        """Called after `idle_timeout_s` seconds without a message. May be `async def`; `raise Exit()` stops
        the server.

        The default logs a warning.
        """
        log.warning(
            "%s reached its idle timeout, but does not define handle_timeout", self._quorate_cell.describe()
        )
        return None

    def handle_info(self, message: Any) -> Awaitable[object] | None:
        """Handles a message that is neither a call nor a cast. May be `async def`. The default logs and drops it."""
        self._quorate_cell.kernel.limited_log.warning(
            "%s dropped a message that it does not handle: %s",
            self._quorate_cell.describe(),
            type_and_size(message),
        )
        return None

    def handle_down(self, down: Down) -> Awaitable[object] | None:
        """Called when a monitored process has exited. May be `async def`. The default calls `handle_info`."""
        return self.handle_info(down)

    def handle_exit(self, signal: ExitSignal) -> Awaitable[object] | None:
        """Handles a trapped exit signal (`self.process.trap_exits`). May be `async def`. The default calls
        `handle_info`.
        """
        return self.handle_info(signal)

    def terminate(self, reason: object) -> Awaitable[object] | None:
        """Cleans up before the server exits, unless it is killed. May be `async def`; it has a deadline.

        (Erlang calls it only in servers that trap exits. Here it always runs, like a `finally` block.)
        """
        return None

    def format_status(self, status: ServerStatus) -> ServerStatus:
        """Choose the values that crash reports show.

            return status.show(user=self.user, queued=len(self.jobs))
            return dataclasses.replace(status, message="a login")
            return status.show_arguments()

        The default shows only the types and sizes of the attributes, and the types of the message's arguments.
        This method must not be `async`. If it raises,
        reports show neither the state nor the last message. (`sys.get_state` ignores it, because any node
        that may call it may do anything.)
        """
        return status

    def _quorate_identity(self) -> tuple[object, int] | None:
        """The name and fence of a singleton, for log records and spans."""
        return None

    def _quorate_stream(self, method: object, producer: Producer) -> None:
        """Set up the producer of a generator method, before it runs."""

    def _quorate_life(self) -> int:
        """Tells this object from an earlier or later one with its name, for streams that go on. See `generators.py`."""
        return 0

    def _quorate_own_ref(self) -> Any:
        """The ref that `Ref.of` returns, for behaviours whose servers are not addressed by pid."""
        return None

    def _quorate_state(self) -> dict[str, Any]:
        """The server's attributes by name, for `sys` and crash reports. Behaviours add state that they keep elsewhere."""
        names = [name for kind in type(self).__mro__ for name in _slots(kind)]
        found = {name: getattr(self, name) for name in names if hasattr(self, name)} | vars(self)
        return {name: value for name, value in found.items() if not name.startswith("_quorate_")}

    def _quorate_replace(self, changes: Mapping[str, Any]) -> None:
        """Set attributes. See `set_attributes`."""
        set_attributes(self, changes)


def set_attributes(thing: object, changes: Mapping[str, Any]) -> None:
    """Set all of these attributes, or none if one cannot be set.

    Raises `ValueError` for a property or a name reserved by the library, and any exception that setting an
    attribute raises.
    """
    for name in changes:
        if name.startswith("_quorate_") or isinstance(getattr(type(thing), name, None), property):
            raise ValueError(f"{name} is not part of the state, so it cannot be set")
    before = {name: getattr(thing, name, _ABSENT) for name in changes}
    try:
        for name, value in changes.items():
            setattr(thing, name, value)
    except BaseException:
        for name, value in before.items():
            with suppress(AttributeError):
                delattr(thing, name) if value is _ABSENT else setattr(thing, name, value)
        raise


def _slots(kind: type) -> tuple[str, ...]:
    slots = vars(kind).get("__slots__", ())
    return (slots,) if isinstance(slots, str) else tuple(slots)


_OWN = frozenset({"asker", "caller", "continue_with", "idle_timeout_s", "pid", "process", "reply"})


def _returns(member: object) -> bool:
    generates = inspect.isgeneratorfunction(member) or inspect.isasyncgenfunction(member)
    return not generates


def public_methods(cls: type, wanted: Callable[[Any], bool] = _returns) -> dict[str, Callable[..., Any]]:
    """The functions of a class that other processes can call, by name: no callbacks, and none of `GenServer`'s own."""
    hooks = frozenset[str]().union(
        dir(GenServer), *(getattr(base, "_quorate_hooks", ()) for base in cls.__mro__)
    )
    found: dict[str, Callable[..., Any]] = {}
    for name in dir(cls):
        if name.startswith("_") or name in hooks:
            continue
        member = inspect.getattr_static(cls, name)
        if inspect.isfunction(member) and wanted(member):
            found[name] = member
    return found
