"""The base class of event handlers, which run in an event manager and have their own state.

    class Recent(EventHandler[Order]):
        def __init__(self, count: int) -> None:
            self.orders: deque[Order] = deque(maxlen=count)

        def handle_event(self, event: Order) -> None:
            self.orders.append(event)

        def all(self) -> list[Order]:                   # await recent.call(Recent.all)
            return list(self.orders)

A handler is not a process. It runs in the process of its manager (`gen_event.py`), which keeps the list of
handlers and runs their methods one at a time. A handler must not block or take long, because all other
handlers wait for it. Callbacks and public methods may be `async def`.
"""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, ClassVar, Generic, ParamSpec, TypeVar

from quorate.core.processes.process import Process
from quorate.core.processes.status import ServerStatus
from quorate.core.servers.gen_server import public_methods
from quorate.core.values.exports import Code
from quorate.core.values.pid import Pid

if TYPE_CHECKING:
    from quorate.core.processes.cell import Cell

P = ParamSpec("P")
E = TypeVar("E")
OFFER, RETRACT = "add_handler (with a token)", "delete_handler (by its token)"  # from `Events` to a manager


class Leaving:
    """A handler's request to be removed or, with `kind`, to be replaced."""

    __slots__ = ("args", "kind", "kwargs")

    def __init__(
        self, kind: "Callable[..., EventHandler[Any]] | None", args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        self.kind = kind
        self.args = args
        self.kwargs = kwargs


class EventHandler(Generic[E]):
    """Base class of handlers. `self.pid` and `self.process` are the manager's, and are already available in
    `__init__`.
    """

    _quorate_runs_as: ClassVar[Code] = "event handler"
    _quorate_cell: "Cell"
    _quorate_leaving: Leaving | None = None
    _quorate_methods: ClassVar[dict[str, Callable[..., Any]]] = {}
    _quorate_hooks: ClassVar[frozenset[str]] = frozenset()

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        taken = sorted(_OWN & vars(cls).keys())
        if taken:
            raise TypeError(
                f"{cls.__qualname__}.{taken[0]}: every EventHandler has that name; choose another one"
            )
        cls._quorate_hooks = frozenset(vars(EventHandler))
        cls._quorate_methods = public_methods(cls)

    @property
    def pid(self) -> Pid:
        return self._quorate_cell.pid

    @property
    def process(self) -> Process:
        """The manager's process: send, monitor and so on. Messages to it go to `handle_info` of every handler."""
        return Process(self._quorate_cell)

    # -- callbacks -----------------------------------------------------------------------------------------

    def handle_event(self, event: E) -> Awaitable[object] | None:
        """Handles an event. The default ignores it."""
        return None

    def handle_info(self, message: Any) -> Awaitable[object] | None:
        """Handles a plain message, `Down` or `ExitSignal` that the manager received. The default ignores it."""
        return None

    def terminate(self, reason: object) -> Awaitable[object] | object:
        """Called when the handler is removed. The result goes to the caller of `remove`.

        `reason` is one of:

        - the reason given to `remove` (default "normal")
        - "remove_handler": the handler removed itself
        - ("swapped", id): another handler replaces it
        - ("stop", reason): its owner has exited
        - "stop": the manager is exiting
        - the exception that the handler raised
        """
        return None

    def hand_over(self) -> Any:
        """The state for the handler that replaces this one. The default returns None. May be `async def`."""
        return None

    def take_over(self, state: Any) -> Awaitable[object] | None:
        """Receives the state that `hand_over` of the replaced handler returned."""
        return None

    def format_status(self, status: ServerStatus) -> ServerStatus:
        """Return what crash reports of this handler may show. See `GenServer.format_status`."""
        return status

    # -- removing or replacing itself ----------------------------------------------------------------------

    def remove(self) -> None:
        """Remove this handler when the current callback or method has returned."""
        self._quorate_leaving = Leaving(None, (), {})

    def swap(self, kind: "Callable[P, EventHandler[Any]]", /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Replace this handler with `kind(*args)`, under the same id, when the current callback or method has
        returned.
        """
        self._quorate_leaving = Leaving(kind, args, kwargs)


_OWN = frozenset({"pid", "process", "remove", "swap"})
