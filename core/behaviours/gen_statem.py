"""State machines: servers whose reply to a call depends on their current state, like Erlang's gen_statem.

    class Lock(Enum):
        LOCKED = "locked"
        OPEN = "open"

    class Door(GenStatem[Lock]):
        def __init__(self, code: str) -> None:
            self.code = code
            self.goto(Lock.LOCKED)                      # the initial state

        def unlock(self, code: str) -> bool:            # an event: await ref.call(Door.unlock, code="1234")
            match self.state:
                case Lock.LOCKED:
                    if code == self.code:
                        self.goto(Lock.OPEN)
                        self.state_timeout(5.0, self._relock)
                    return code == self.code
                case Lock.OPEN:
                    return True

        def walk_through(self) -> None:
            if self.state is Lock.LOCKED:
                self.postpone()                         # the caller waits until the door is open

        def _relock(self) -> None:
            self.goto(Lock.LOCKED)

Every public method is an event. It is called and cast like any method of a `GenServer`, with types on both
sides. Other events are the callbacks `handle_info`, `handle_down` and `handle_exit`, and the functions passed
to timeouts and to `next_event`. There is one method per event, which handles all states, and not one function
per state. So callers have a method to name, and a type checker reports a `match` over an enum that misses a
state. (It also knows that `postpone` never returns.)

A state is any value with `==`: a member of an enum, a string, or a frozen dataclass with the data of the
state, such as `Connecting(attempt=2)`. A different value is a different state.

What a handler decides takes effect when it has returned, including `goto`: while it runs, `self.state` does
not change. If the handler crashes, none of it takes effect. An exception for the caller (`replies.py`) is not
a crash, but counts as a reply. `raise Exit(reason, reply=...)` stops the machine. `statem_machine.py` has the
rules. Only events change the state.

When not to use it: a server that has data but no states is a `GenServer`.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, ClassVar, Final, Generic, NoReturn, ParamSpec, TypeVar

from quorate.core.servers.gen_server import GenServer
from quorate.core.servers.invocation import STREAM

from .statem_cell import Deciding, Internal, Postponed, StatemCell
from .statem_machine import Cancel, Machine, Start, Timeout, Update, Which

P = ParamSpec("P")
S = TypeVar("S")

STATE_TIMEOUT: Final = Timeout.STATE
EVENT_TIMEOUT: Final = Timeout.EVENT


class GenStatem(GenServer, Generic[S], behaviour=True):
    """Base class of state machines. `__init__` must set the initial state with `goto`. It may also start timeouts.

    Several actions of one handler on the same timeout apply in order, while OTP's `gen_statem` applies only the last.
    """

    _quorate_cell_kind = StatemCell
    _quorate_enters: ClassVar[bool] = False
    _quorate_machine: Machine[S, Any] | None = None
    _quorate_deciding: Deciding | None = None

    def __init_subclass__(cls, *, behaviour: bool = False, **kwargs: Any) -> None:
        taken = sorted(_FIXED.intersection(vars(cls)))
        if taken:
            raise TypeError(
                f"{cls.__qualname__}.{taken[0]}: every GenStatem has that name; choose another one"
            )
        super().__init_subclass__(behaviour=behaviour, **kwargs)
        if cls._quorate_reentrant:
            raise TypeError(
                f"{cls.__qualname__}: a GenStatem handles one event at a time, so its methods cannot be @reentrant"
            )
        cls._quorate_enters = cls.handle_enter is not GenStatem.handle_enter

    @classmethod
    def _quorate_set_methods(cls, methods: dict[str, Callable[..., Any]]) -> None:
        """A state machine has no streams, because an event is over before its decisions take effect."""
        super()._quorate_set_methods(
            {name: one for name, one in methods.items() if not name.endswith(STREAM)}
        )

    @property
    def state(self) -> S:
        """The state in which the current event is handled. Raises `RuntimeError` in `__init__`, where there
        is none yet.
        """
        if self._quorate_machine is None:
            raise RuntimeError("a state machine has no state before its __init__ has returned")
        return self._quorate_machine.state

    # -- decisions of a handler ----------------------------------------------------------------------------

    def goto(self, state: S) -> None:
        """Change to `state` when this handler has returned.

        If the state differs from the current one, `handle_enter` runs, postponed events are handled again,
        and the state timeout is cancelled. If it is the same, nothing happens.
        """
        self._decides("goto", entering=False).decision.state = state

    def repeat_state(self) -> None:
        """Stay in this state, but run `handle_enter` again when this handler has returned. Timeouts and
        postponed events are kept.
        """
        self._decides("repeat_state", entering=False, starting=False).decision.repeated = True

    def postpone(self) -> NoReturn:
        """Handle this event again, from the start, after the next change of state. Its caller keeps waiting.

        If the machine exits first, the caller gets `CalleeExited`. Effects that the handler had before this
        call remain.

        Earlier decisions of the handler are kept: after `self.goto(...)`, `self.postpone()` has the event
        handled in the new state.
        """
        self._decides("postpone", entering=False, starting=False).decision.postponed = True
        raise Postponed

    def next_event(self, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Handle `function(*args)` as the next event, before all waiting ones. Several are handled in the
        order given.
        """
        deciding = self._decides("next_event", entering=False)
        deciding.decision.inserted.append(Internal(function, args, kwargs))

    def continue_with(self, info: object = None) -> None:
        """Handle `handle_continue(info)` as the next event."""
        self.next_event(self.handle_continue, info)

    # -- timeouts ------------------------------------------------------------------------------------------

    def state_timeout(
        self, delay_s: float, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Handle `function(*args)` as an event in `delay_s` seconds, unless the state changes first.

        If the handler also calls `goto`, the timeout belongs to the new state. There is only one state
        timeout; starting it again replaces it. With a delay of 0, the event comes after the machine's own
        queued events and before any message from outside.
        """
        self._start(Timeout.STATE, delay_s, Internal(function, args, kwargs))

    def event_timeout(
        self, delay_s: float, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Handle `function(*args)` as an event in `delay_s` seconds, unless any other event comes first."""
        self._start(Timeout.EVENT, delay_s, Internal(function, args, kwargs))

    def named_timeout(
        self, name: str, delay_s: float, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Handle `function(*args)` as an event in `delay_s` seconds, unless this name is cancelled or started
        again first.
        """
        self._start(name, delay_s, Internal(function, args, kwargs))

    def update_timeout(
        self, which: Which, function: Callable[P, object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Change the event of a running timeout, but not its time. If it is not running, the event is due
        immediately.

        `which` is a name or `STATE_TIMEOUT`.
        """
        if which is Timeout.EVENT:
            raise ValueError("this event has already cancelled the event timeout; start another one")
        action = Update(which, Internal(function, args, kwargs))
        self._decides("update_timeout").decision.timeouts.append(action)

    def cancel_timeout(self, which: Which) -> None:
        """Cancel a timeout, given by name or as `STATE_TIMEOUT`. Has no effect if it is not running."""
        self._decides("cancel_timeout").decision.timeouts.append(Cancel(which))

    def _start(self, which: Which, delay_s: float, event: Internal) -> None:
        if not delay_s >= 0:
            raise ValueError(f"the delay of a timeout must be 0 seconds or more, not {delay_s}")
        self._decides("a timeout").decision.timeouts.append(Start(which, delay_s, event))

    def _decides(self, what: str, *, entering: bool = True, starting: bool = True) -> Deciding:
        """The decision of the current handler. Raises `RuntimeError` if there is none, or if it may not
        include `what`.
        """
        deciding = self._quorate_deciding
        if deciding is None:
            raise RuntimeError(f"{what} can only be used by a handler, while it handles an event")
        if deciding.entering and not entering:
            raise RuntimeError(f"{what} cannot be used in handle_enter, which is part of a change of state")
        if deciding.starting and not starting:
            raise RuntimeError(f"{what} cannot be used in __init__, where no event is being handled")
        return deciding

    # -- callbacks -----------------------------------------------------------------------------------------

    def handle_enter(self, previous: S) -> Awaitable[object] | None:
        """Called when `self.state` has just been entered, before any event is handled in it. May be `async def`.

        It may start, update and cancel timeouts, but decide nothing else. `previous` equals `self.state` when the
        machine starts and after `repeat_state`. The caller whose event changed the state already has its reply.
        """
        return None

    # -- for `sys` and crash reports -----------------------------------------------------------------------

    def _quorate_state(self) -> dict[str, Any]:
        machine = self._quorate_machine
        return ({} if machine is None else {"state": machine.state}) | super()._quorate_state()

    def _quorate_replace(self, changes: Mapping[str, Any]) -> None:
        """Set attributes. Setting `state` here does not call `handle_enter`, and does not handle postponed
        events again.
        """
        super()._quorate_replace({name: value for name, value in changes.items() if name != "state"})
        if "state" in changes and self._quorate_machine is not None:
            self._quorate_machine.state = changes["state"]


_FIXED: Final = frozenset(
    name for name in vars(GenStatem) if not name.startswith("_") and name != "handle_enter"
)
