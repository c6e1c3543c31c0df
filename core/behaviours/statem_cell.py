"""Runs a `GenStatem`: a server whose next event comes from its state machine first, and then from its mailbox.

For each event, the cell runs the handler, lets the machine apply the handler's decision, runs `handle_enter`
if a state is entered, and starts or cancels the timers that the machine returns. The caller of a postponed
event keeps waiting. No event starts before the previous decision is committed, and no call gets two replies.
"""

from asyncio import CancelledError
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from inspect import isawaitable
from types import CoroutineType
from typing import TYPE_CHECKING, Any, ClassVar, Protocol, cast

from quorate.core.errors import CalleeExited
from quorate.core.processes.calls import PendingCall, Request
from quorate.core.processes.cell import NOT_INLINE
from quorate.core.processes.crash_report import outline_of_call
from quorate.core.processes.status import ALIVE, EXITING
from quorate.core.runtime.ports import Timer
from quorate.core.scheduling.call_context import current_call_chain
from quorate.core.scheduling.pause import Pause
from quorate.core.scheduling.scheduler import DEPTH_LIMIT
from quorate.core.scheduling.task_driver import Steps, awaiting, raising, returning
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.control import SystemTask
from quorate.core.servers.invocation import ServerCallbacks, is_signature_error, no_such_method
from quorate.core.servers.replies import LATER, for_the_caller
from quorate.core.servers.server_cell import ServerCell
from quorate.core.values.text import safe_repr

from .statem_machine import Decision, Effect, Keep, Machine, SetTimer, Which

if TYPE_CHECKING:
    from quorate.core.processes.kernel import Kernel
    from quorate.core.values.pid import Pid

_NO_ANSWER = sentinel(
    "_NO_ANSWER"
)  # in place of a result: the caller keeps waiting, or already has its reply
_OWN = sentinel("_OWN")  # the next item is an event of the machine itself
_STARTED = sentinel("_STARTED")  # the first event: the initial state is entered


class _Fired:
    """A timer has fired. It waits in the mailbox, in order with messages from outside."""

    __slots__ = ("timer", "which")
    _quorate_internal = True  # mailbox limits do not apply to it

    def __init__(self, which: Which, timer: int) -> None:
        self.which = which
        self.timer = timer


class Internal:
    """An event that the machine created itself: a function to call, from a timeout or `next_event`."""

    __slots__ = ("args", "function", "kwargs")

    def __init__(
        self, function: Callable[..., object], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        self.function = function
        self.args = args
        self.kwargs = kwargs

    def _quorate_outline(self) -> str:
        name = getattr(self.function, "__qualname__", type(self.function).__name__)
        return outline_of_call(name, self.args, self.kwargs)

    def __repr__(self) -> str:
        shown = [repr(arg) for arg in self.args] + [f"{key}={value!r}" for key, value in self.kwargs.items()]
        return f"{getattr(self.function, '__qualname__', self.function)}({', '.join(shown)})"


class Postponed(BaseException):
    """Raised by `postpone` to leave the handler. A `BaseException`, like `Exit`."""


class Deciding:
    """What the current handler has decided (None: nothing), and what it may not decide."""

    __slots__ = ("entering", "made", "starting")

    def __init__(self, *, starting: bool = False) -> None:
        self.made: Decision[Any, Any] | None = None
        self.starting = starting  # in `__init__`
        self.entering = False  # in `handle_enter`

    @property
    def decision(self) -> Decision[Any, Any]:
        if self.made is None:
            self.made = Decision()
        return self.made


class StatemCallbacks(ServerCallbacks, Protocol):
    """The part of `GenStatem` that its cell uses."""

    _quorate_deciding: Deciding | None
    _quorate_enters: ClassVar[bool]
    _quorate_machine: Machine[Any, Any] | None

    def handle_enter(self, previous: Any) -> Awaitable[object] | None: ...


class StatemCell(ServerCell):
    """A process whose body is a `GenStatem`."""

    __slots__ = ("_first", "_machine", "_timers")

    def __init__(self, kernel: "Kernel", pid: "Pid", context: Any, server: StatemCallbacks) -> None:
        super().__init__(kernel, pid, context, server)
        self._machine: Machine[Any, Any] = Machine(None)
        self._first: Deciding | None = Deciding(starting=True)
        self._timers: dict[int, Timer] | None = None
        server._quorate_deciding = self._first

    def initialised(self) -> None:
        """Create the machine after `__init__`. Raises `TypeError` if `__init__` set no initial state."""
        statem, first = self._statem, self._first
        assert first is not None
        state = first.decision.state
        if isinstance(state, Keep):
            raise TypeError(f"{self.label}.__init__ must set the initial state with self.goto(...)")
        first.entering = True
        statem._quorate_deciding = None
        self._machine = statem._quorate_machine = Machine(state)

    @property
    def _statem(self) -> StatemCallbacks:
        return cast("StatemCallbacks", self.server)

    # -- the next event ------------------------------------------------------------------------------------

    def _source(self) -> deque[Any] | None:
        if self._first is None and not self._machine.has_next():
            return super()._source()
        if self.control is None:
            return deque((_OWN,))
        return self.control.system_tasks() or (deque((_OWN,)) if self.control.may_handle() else None)

    def _take(self, source: deque[Any]) -> Any:
        item = super()._take(source)
        if item is _OWN:
            return _STARTED if self._first is not None else self._machine.next()
        if type(item) is _Fired:
            event = self._machine.fired(item.which, item.timer)
            return item if event is None else event
        return item

    def _pump(self) -> Steps | Withheld | None:
        while self._budget > 0:
            if self.state != ALIVE:
                return self._run_terminate() if self.state == EXITING else None
            if (source := self._source()) is None:
                return None
            item = self._take(source)
            self._budget -= 1
            steps = None if type(item) is _Fired else self._begin(item)  # a timeout that was cancelled
            if steps is not None:
                return steps
        return None

    def call_inline(self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
        """Handle an event of a `def` method now, in the process's own context. See `Cell.call_inline`."""
        idle = not self.scheduled and self.mailbox is None and self.control is None and self.state == ALIVE
        if not idle or name not in self.server._quorate_plain or self.kernel.scheduler.depth >= DEPTH_LIMIT:
            return NOT_INLINE
        self.scheduled = True  # messages that arrive now go to the mailbox
        pending = PendingCall(self.kernel.loop.create_future(), name, self.pid)
        scheduler = self.kernel.scheduler
        tick = scheduler.monitor.tick
        steps = self.context.run(self._begin, Request(name, args, kwargs, pending, current_call_chain()))
        if steps is None:
            self.become_idle()
        else:
            self._drive(steps)
        if scheduler.monitor.tick != tick:
            scheduler.ticked(self, tick)
        return pending

    def set_idle_timeout(self, timeout_s: float | None) -> None:
        raise TypeError(
            f"{self.label}: a GenStatem has no idle_timeout_s; use its own timeouts, such as event_timeout"
        )

    # -- one event -----------------------------------------------------------------------------------------

    def _invoke(self, item: Any) -> Any:
        statem, kind = self._statem, type(item)
        if kind is SystemTask:
            return item.function(statem)
        if item is _STARTED:
            return self._start()
        deciding = statem._quorate_deciding = Deciding()
        try:
            if kind is Request:
                method = statem._quorate_methods.get(item.method)
                if method is None:
                    raise no_such_method(self, statem, item)
                result = method(statem, *item.args, **item.kwargs)
            elif kind is Internal:
                result = item.function(*item.args, **item.kwargs)
            else:
                result = super()._invoke(item)
        except Postponed:
            result = None
        except BaseException as error:
            if not self._raised_for_caller(item, error, begun=not is_signature_error(error, 1)):
                raise
            result = _NO_ANSWER
        if type(result) is CoroutineType or (
            kind is not Request and result is not None and isawaitable(result)
        ):
            return result
        return self._decided(item, deciding, result)

    def _start(self) -> Any:
        first, self._first = self._first, None
        assert first is not None
        self._statem._quorate_deciding = first
        return self._enter(_STARTED, first, self._machine.state)

    def _raised_for_caller(self, item: Any, error: BaseException, *, begun: bool = True) -> bool:
        """If a handler raised an exception for its caller, send it. Returns whether it was one; it counts as
        a reply.
        """
        if not begun or type(item) is not Request:
            return False
        told = for_the_caller(self._statem._quorate_methods.get(item.method), error)
        if told is None:
            return False
        self._fail(item, told)
        return True

    def _decided(self, item: Any, deciding: Deciding, value: object) -> Any:
        """Apply the handler's decision. Returns the reply, or the coroutine of `handle_enter` if that has to
        be awaited.
        """
        if deciding.made is None:
            self._statem._quorate_deciding = None
            self._perform(self._machine.keep())
            return value
        if deciding.decision.postponed:
            value = _NO_ANSWER
        previous = self._machine.state
        if not self._machine.move(deciding.decision) or not self._statem._quorate_enters:
            self._commit(item, deciding)
            return value
        if value is not _NO_ANSWER and type(item) is Request:
            self._give(item, value)
            if value is not LATER:
                item.answered()
                item.chain = ()
                if self._call_context is not None:
                    self._call_context.chain = (self.pid,)
        return self._enter(item, deciding, previous)

    def _enter(self, item: Any, deciding: Deciding, previous: object) -> Any:
        deciding.entering = True
        result = self._statem.handle_enter(previous)
        if result is not None and isawaitable(result):
            return result if type(result) is CoroutineType else awaiting(result)
        self._commit(item, deciding)
        return _NO_ANSWER

    def _commit(self, item: Any, deciding: Deciding) -> None:
        """Commit everything that this event has led to, and carry it out."""
        machine, decision = self._machine, deciding.decision
        self._statem._quorate_deciding = None
        effects = machine.begin(decision) if item is _STARTED else machine.commit(item, decision)
        self._perform(effects)

    def _succeeded(self, value: object) -> None:
        if value is _NO_ANSWER:
            self._over()
            self._renew_copy()
        else:
            super()._succeeded(value)

    def _over(self) -> object:
        self._statem._quorate_deciding = None
        return super()._over()

    # -- called by the task of an `async def` handler ------------------------------------------------------

    def returned(self, value: object) -> Steps | None:
        deciding = self._statem._quorate_deciding
        if deciding is None:
            return super().returned(value)
        if type(self.check_gate()) is Pause:
            return returning(value)
        try:
            if deciding.entering:
                self._commit(self._current, deciding)
                return super().returned(_NO_ANSWER)
            outcome = self._decided(self._current, deciding, value)
        except BaseException as error:  # noqa: BLE001 -- from handle_enter, or a state's `==`
            return super().raised(error)
        if type(outcome) is CoroutineType and deciding.entering:
            steps: Steps = outcome
            return steps
        return super().returned(outcome)

    def raised(self, error: BaseException) -> Steps | None:
        deciding = self._statem._quorate_deciding
        if deciding is not None and self.state == ALIVE:
            if isinstance(error, Exception) and type(self.check_gate()) is Pause:
                return raising(error)
            if isinstance(error, Postponed):
                return self.returned(None)
            if not deciding.entering and self._raised_for_caller(self._current, error):
                return self.returned(_NO_ANSWER)
            if deciding.entering and isinstance(error, CancelledError) and not self.gate_open():
                self._commit(self._current, deciding)  # the state counts as entered
        return super().raised(error)

    # -- timers --------------------------------------------------------------------------------------------

    def _perform(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            if self._timers is None:
                self._timers = {}
            if isinstance(effect, SetTimer):
                self._timers[effect.id] = self.kernel.clock.call_later(
                    effect.delay_s, self._time_is_up, effect.which, effect.id
                )
            else:
                timer = self._timers.pop(effect.id, None)
                if timer is not None:
                    timer.cancel()

    def _time_is_up(self, which: Which, timer: int) -> None:
        if self._timers is not None:
            self._timers.pop(timer, None)
        self.accept(_Fired(which, timer))

    # -- exit ----------------------------------------------------------------------------------------------

    def drop_mailbox(self) -> None:
        super().drop_mailbox()
        events, effects = self._machine.close()
        self._perform(effects)
        why = CalleeExited(f"{self.pid} exited before it replied: {safe_repr(self.reason)}", self.reason)
        for event in events:
            if type(event) is Request:  # postponed, so its handler has run at least once
                self._fail_after_exit(event, why)
