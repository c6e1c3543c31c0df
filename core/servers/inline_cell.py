"""Handles calls to idle servers synchronously in the caller's turn of the event loop, or in the turn in which they arrive.

This makes a call cheap: it needs no queue and no wake-up, and a future only if the method has to wait. A call
never overtakes a waiting message or reply. The method runs in its own process's context, and an `async def` method
also in its own task. (In a `def` method, `asyncio.current_task()` is the caller's task.)
"""

from collections.abc import Mapping
from sys import exc_info
from types import CoroutineType
from typing import Any

from quorate.core.processes.calls import PendingCall, Request
from quorate.core.processes.cell import NOT_INLINE, NOTHING, Gate
from quorate.core.processes.status import ALIVE
from quorate.core.scheduling.call_context import CallContext, current_call_chain
from quorate.core.scheduling.cleanup import may_not_go_on
from quorate.core.scheduling.pause import Pause
from quorate.core.scheduling.scheduler import DEPTH_LIMIT
from quorate.core.scheduling.task_driver import Steps, TaskDriver, raising, returning, went_on
from quorate.core.scheduling.withheld import Withheld

from .channel import Outlet
from .optional_state import OptionalState
from .replies import LATER
from .server_cell import ServerCell

CONTEXTS_LIMIT = 100  # exceptions of a `__context__` chain that are examined
_INLINE = sentinel("_INLINE")  # the current message is an inline call without a `Request`


class InlineServerCell(ServerCell):
    """A server that handles calls synchronously while it is idle."""

    __slots__ = ()

    def call_inline(self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
        """Run the first step of a method now, in the process's own context. For a `def` method that is all of
        it. See `Cell.call_inline`.
        """
        if (
            self.scheduled
            or self.mailbox is not None
            or self.state != ALIVE
            or (self.optional is not None and not self._may_call_inline(self.optional))
            or (self.control is not None and not self.control.admits_inline())
        ):
            return NOT_INLINE
        try:
            method = self._plain.get(name)
            if method is None:
                return self._step_inline(name, args, kwargs)
            self.scheduled = True  # messages that arrive now go to the mailbox
            self._current = _INLINE
            monitor = self.kernel.scheduler.monitor
            tick = monitor.tick
            try:
                if kwargs:  # (most calls have none, and this check is faster than an empty `**`)
                    result = self.context.run(method, self.server, *args, **kwargs)
                else:
                    result = self.context.run(method, self.server, *args)
            except BaseException as error:  # noqa: BLE001 -- as in `_begin`
                failure = error
            else:
                if monitor.tick != tick:
                    self.kernel.scheduler.ticked(self, tick, f"in {name}")
                if type(result) is CoroutineType:
                    return self._step_inline(name, args, kwargs, result)
                if type(result) is Withheld:
                    return self._withheld_inline(result, name, args, kwargs)
                if self._current is not _INLINE or result is LATER:
                    return self._answered_inline(result, name, args, kwargs)
                self._current = NOTHING
                if self.gate is not None and not self._may_return(self.gate):
                    return self._delayed_inline(result, name, args, kwargs)
                if (
                    self.mailbox is None
                    and self.urgent is None
                    and (self.control is None or self.control.queued is None)
                    and self.optional is None
                    and self.state == ALIVE
                ):
                    self.scheduled = False
                else:
                    self.become_idle()
                return result
            if monitor.tick != tick:
                self.kernel.scheduler.ticked(self, tick, f"in {name}")
            try:
                return self._failed_inline(failure, name, args, kwargs, frames=1)
            finally:
                del failure  # its traceback refers to this frame
        except BaseException:
            # No exception of the method gets here: the stack is full, or Ctrl-C interrupted this function.
            # The cleanup is written out, because calling a method on a full stack would raise again.
            if self._call_context is not None:
                self._call_context.done = True
                self._call_context = None
            if self.driver is not None:
                self.driver.abandoned = True
                self.driver = None
            self._current = NOTHING
            idle = (
                self.mailbox is None
                and self.urgent is None
                and self.optional is None
                and self.control is None
            )
            if idle and self.state == ALIVE:
                self.scheduled = False
            elif self.scheduled and self not in self.kernel.scheduler.ready:
                self.kernel.scheduler.ready.append(self)
                self.kernel.scheduler.arm()
            raise

    def serve(self, request: Request) -> bool:
        """Take a turn for this call now, without the mailbox and the run queue. See `Cell.serve`."""
        scheduler, name = self.kernel.scheduler, request.method
        plain = self._plain.get(name)
        if (
            scheduler.inline_budget <= 0
            or self.mailbox is not None
            or self.scheduled
            or self.state != ALIVE
            or (plain is None and name not in self.server._quorate_methods)
            or name in self.server._quorate_reentrant
            or (self.optional is not None and not self._may_call_inline(self.optional))
            or not (self.control is None or self.control.admits_inline())
        ):
            return False
        self.scheduled, self._budget = True, 0
        if self.pid.serial in self.kernel.deadlines.waking:
            # An earlier reply comes first. A turn of the run queue may already be ahead of the task that waits for it.
            scheduler.loop.call_soon(scheduler.requeue, self)
            return False
        scheduler.inline_budget -= 1
        tick = scheduler.monitor.tick
        try:
            if plain is None:
                steps = self.context.run(self._begin, request)
            else:
                steps = self.context.run(self._begin_plain, request, plain)
            if steps is None:
                self.become_idle()
            else:
                self._drive(steps)
        except BaseException as error:  # noqa: BLE001 -- as in a turn of the run queue
            scheduler.turn_failed(self, error)
        if scheduler.monitor.tick != tick:
            scheduler.ticked(self, tick, f"in {name}")
            scheduler.inline_budget = 0  # further calls go to the run queue, whose turns are limited in time
        if scheduler.inline_budget <= scheduler.inline_limit // 2:
            scheduler.renew_soon()
        return True

    def become_idle(self) -> None:
        """As `ServerCell.become_idle`, with a shortcut for when no message has arrived in the meantime."""
        if (
            self.mailbox is None
            and self.urgent is None
            and (self.control is None or self.control.queued is None)
            and self.optional is None
            and self.state == ALIVE
        ):
            self.driver = None
            self.scheduled = False
        else:
            super().become_idle()

    def current_request(self) -> Request | None:
        return self._inline_request() if self._current is _INLINE else super().current_request()

    def _may_call_inline(self, optional: OptionalState) -> bool:
        """Whether a server with optional state can take an inline call now."""
        optional.active = True
        return not optional.starting

    def _step_inline(
        self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any], steps: Any = None
    ) -> Any:
        """`call_inline` for a coroutine: that of an `async def` method, or one that a `def` method returned (`steps`)."""
        kernel = self.kernel
        scheduler = kernel.scheduler
        if steps is None:
            server = self.server
            method = server._quorate_methods.get(name)
            if method is None or name in server._quorate_reentrant:
                return NOT_INLINE
            self.scheduled = True
            self._current = _INLINE
            try:
                steps = method(server, *args, **kwargs)  # creates the coroutine; none of its code runs yet
            except BaseException as error:  # noqa: BLE001 -- as in `_begin`
                return self._failed_inline(error, name, args, kwargs, frames=1)
        chain = current_call_chain()
        self._call_context = handling = CallContext((*chain, self.pid) if chain else (self.pid,))
        self.driver = driver = kernel.task_cache.of(self)
        driver.follower = follower = None if self.control is None else self.control.copier
        if scheduler.depth >= DEPTH_LIMIT:
            return self._begin_later(handling, steps, name, args, kwargs)
        awaited: Any = None
        failure: BaseException | None = None
        tick = scheduler.monitor.tick
        scheduler.depth += 1
        try:
            awaited = driver.first_step(handling, steps)
        except BaseException as error:  # noqa: BLE001 -- as in `_begin`
            failure = error
            steps.close()  # in case it never started
        finally:
            scheduler.depth -= 1
            if scheduler.monitor.tick != tick:
                scheduler.ticked(self, tick, went_on(steps))
        if failure is not None:
            try:
                if isinstance(failure, Exception) and type(self.check_gate()) is Pause:
                    return self._begin_later(handling, raising(failure), name, args, kwargs)
                return self._failed_inline(failure, name, args, kwargs)
            finally:
                del failure  # its traceback refers to this frame
        finished = driver.finished
        if awaited is finished:
            result, finished.value = finished.value, None
            if self.control is not None and (answer := self.check_gate()) is not True:
                if answer:  # a pause
                    return self._begin_later(handling, returning(result), name, args, kwargs)
                closed = may_not_go_on()
                return self._failed_inline(closed, name, args, kwargs)
            return self._answered_inline(result, name, args, kwargs)
        driver.go_on(awaited)
        if follower is not None:
            follower.after_step()
        request = self._inline_request(name, args, kwargs)
        request.chain = chain
        caller = request.caller
        return caller.opener if type(caller) is Outlet else caller

    def _begin_later(
        self, handling: CallContext, steps: Steps, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        """`_step_inline` when inline calls are nested too deeply, or must wait: the server's task takes the first step."""
        assert isinstance(self.driver, TaskDriver)
        self.driver.begin_later(handling, steps)
        request = self._inline_request(name, args, kwargs)
        request.chain = handling.chain[:-1]
        return request.caller

    def _withheld_inline(
        self, result: Withheld, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        request = self._inline_request(name, args, kwargs)
        request.chain = current_call_chain()
        self._drive(result)
        return request.caller

    def _answered_inline(
        self, result: object, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        if self._current is _INLINE and result is not LATER:
            self._current = NOTHING
            if self._call_context is not None:
                self._call_context.done = True
                self._call_context = None
            if self.gate is not None and not self._may_return(self.gate):
                return self._delayed_inline(result, name, args, kwargs)
        else:  # the method has called `caller`
            request = self._inline_request(name, args, kwargs)
            self._succeeded(result)
            caller = request.caller
            result = caller.opener if type(caller) is Outlet else caller
        self.become_idle()
        return result

    def _may_return(self, gate: Gate) -> bool:
        """An inline call has ended. Returns whether the copier and the gate let its result leave now."""
        if self.control is not None and self.control.verify is not None:
            return False
        copier = None if self.control is None else self.control.copier
        return (copier is None or copier.renew(True)) and gate.check() is True

    def _delayed_inline(
        self, result: object, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Any:
        request = self._inline_request(name, args, kwargs)
        self._succeeded(result)
        self.become_idle()
        return request.caller

    def _failed_inline(
        self,
        error: BaseException,
        name: str,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        *,
        frames: int = 0,
    ) -> Any:
        handled = exc_info()[1]
        if handled is not None:
            forget_context(error, handled)
        request = self._inline_request(name, args, kwargs)
        request.chain = current_call_chain()
        self._failed(error, frames=frames)
        self.become_idle()
        caller = request.caller
        return caller.opener if type(caller) is Outlet else caller

    def _inline_request(
        self, name: str = "", args: tuple[Any, ...] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Request:
        """The current inline call as a `Request` with a `PendingCall`."""
        request = self._current
        if type(request) is not Request:
            stand_in = None if self.control is None else self.control.stand_in
            pending = PendingCall((stand_in or self.kernel.loop.create_future)(), name, self.pid)
            self._current = request = Request(name, args, kwargs or {}, pending)
        elif name:
            request.method, request.args, request.kwargs = name, args, kwargs or {}
            caller = request.caller.opener if type(request.caller) is Outlet else request.caller
            if type(caller) is PendingCall:
                caller.method = name
        return request


def forget_context(error: BaseException, handled: BaseException) -> None:
    """Cut the exception that the caller was handling out of the `__context__` chain of what the method raised."""
    inner: BaseException | None = error
    for _ in range(CONTEXTS_LIMIT):
        if inner is None or inner is handled:
            return
        if inner.__context__ is handled:
            inner.__context__ = None
            return
        inner = inner.__context__
