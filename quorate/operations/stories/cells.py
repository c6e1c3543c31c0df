"""The cells of objects whose stories are told. They report the beginning and the end of each message, on each way that it can take.

A cell has such a class only while somebody watches its object. So other cells pay nothing, not even a check.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from quorate.core import Request
from quorate.core.processes.calls import PendingCall
from quorate.core.processes.cell import NOT_INLINE
from quorate.core.scheduling.task_driver import Steps
from quorate.core.scheduling.withheld import Withheld
from quorate.core.servers.control import SystemTask
from quorate.core.servers.inline_cell import InlineServerCell
from quorate.core.servers.reentrancy import ReentrantCall
from quorate.durable.objects.entry import DurableCell
from quorate.registry.objects.runtime import runtime_of

from .narrator import TURN, Narrator
from .wording import of_message


class NarratedCell(InlineServerCell):
    __slots__ = ()

    @property
    def _narrator(self) -> Narrator | None:
        """None once the process is dead."""
        return getattr(runtime_of(self.server), "listener", None)

    def call_inline(self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Any:
        if self.scheduled or (narrator := self._narrator) is None:
            return super().call_inline(name, args, kwargs)
        turn = narrator.expect(name, partial(of_message, narrator.mask, "call ", name, args, kwargs), 0.0)
        self.context.run(TURN.set, turn)
        answer = super().call_inline(name, args, kwargs)
        if answer is NOT_INLINE:
            narrator.call_off()
        elif type(answer) is PendingCall:
            narrator.confirm()
        else:
            narrator.returned(turn, answer)
        return answer

    def _begins(self, item: object) -> None:
        if (narrator := self._narrator) is not None:
            narrator.current = None
            TURN.set(None if type(item) is SystemTask else narrator.begins(item))

    def _begin(self, item: Any) -> Steps | Withheld | None:
        self._begins(item)
        return super()._begin(item)

    def _begin_plain(self, request: Request, method: Callable[..., Any]) -> Steps | Withheld | None:
        self._begins(request)
        self.need_optional()  # then the result passes through `_succeeded`
        return super()._begin_plain(request, method)

    def _succeeded(self, value: object) -> None:
        if (narrator := self._narrator) is not None:
            narrator.returned(narrator.current, value)
        super()._succeeded(value)

    def _failed(self, error: BaseException, *, frames: int = 0) -> None:
        if (narrator := self._narrator) is not None:
            narrator.raised(narrator.current, error)
        super()._failed(error, frames=frames)

    def _start_reentrant(self, request: Request, steps: Steps) -> None:
        if (narrator := self._narrator) is not None:
            narrator.aside[request], narrator.current = narrator.current, None
        super()._start_reentrant(request, steps)

    def reentrant_returned(self, call: ReentrantCall, value: object) -> None:
        if (narrator := self._narrator) is not None:
            narrator.returned(narrator.aside.pop(call.request, None), value)
        super().reentrant_returned(call, value)

    def reentrant_raised(self, call: ReentrantCall, error: BaseException) -> None:
        if (narrator := self._narrator) is not None:
            narrator.raised(narrator.aside.pop(call.request, None), error)
        super().reentrant_raised(call, error)


class NarratedDurableCell(NarratedCell, DurableCell):
    __slots__ = ()

    def _outcome_of(self, request: Request) -> Any:
        if (narrator := self._narrator) is not None:
            first = narrator.current
            self._begins(request)
            narrator.aside[request], narrator.current = narrator.current, first
        return super()._outcome_of(request)

    def _take_up(
        self, request: Request, outcome: Withheld | Steps | BaseException
    ) -> Steps | Withheld | None:
        if (narrator := self._narrator) is not None:
            narrator.current = narrator.aside.pop(request, None)
            TURN.set(narrator.current)
        return super()._take_up(request, outcome)


_NARRATED: dict[type, type] = {InlineServerCell: NarratedCell, DurableCell: NarratedDurableCell}
_SILENT = {narrated: kind for kind, narrated in _NARRATED.items()}


def narrate(cell: Any, narrator: Narrator) -> None:
    """Have a cell report its messages. None of its code may be on the stack. That of a `GenStatem` stays silent."""
    if type(cell) in _NARRATED:
        cell.__class__ = _NARRATED[type(cell)]
        item = cell.last_message()
        if item is not None and type(item) is not SystemTask:
            cell.context.run(TURN.set, narrator.begins(item, "already in progress: "))


def silence(cell: Any) -> None:
    """The inverse of `narrate`."""
    if type(cell) in _SILENT:
        cell.__class__ = _SILENT[type(cell)]
        cell.context.run(TURN.set, None)
        if (optional := cell.optional) is not None and optional.is_unused():
            cell.optional = None
