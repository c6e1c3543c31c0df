"""The singleton classes that stand for functions: those with `@only_one`, `@cron` or `@every`."""

import sys
from collections.abc import Callable
from datetime import datetime
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from quorate import lazy
from quorate.core.children.program import MAIN, Origin
from quorate.core.values.exports import name_of_main
from quorate.registry.description import Description

from .schedule import Schedule, call_job
from .singleton import HANDED_OVER, Singleton

if TYPE_CHECKING:
    from .blocking import Worker

S = TypeVar("S", bound=Singleton[Any])


class _LastState:
    """`own.state`: the last checkpoint, unless the function assigns its own."""

    def __get__(self, server: "Function | None", kind: type | None = None) -> Any:
        return None if server is None else server._quorate_last


class Function(Singleton[Any]):
    """An `async def` function gets the instance as `own`. For a plain `def`, it has a `Worker`."""

    state: Any = _LastState()
    _quorate_function: ClassVar[Any]
    _quorate_origin: ClassVar[Origin]
    _quorate_blocks: ClassVar[bool] = False
    _quorate_last: object = None
    if TYPE_CHECKING:  # `get_type_hints` of a subclass must not need what may not be loaded
        _quorate_worker: Worker | None = None
    else:
        _quorate_worker = None

    def take_over(self, state: object) -> None:
        self._quorate_last = state

    async def checkpoint(self, state: object = HANDED_OVER) -> None:
        await super().checkpoint(state)
        self._quorate_last = state

    def _quorate_is_debugged(self) -> bool:
        return self._quorate_worker is not None and self._quorate_worker.debugged

    def _quorate_in_child(self) -> "Worker":
        if self._quorate_worker is None:
            from .blocking import Worker

            self._quorate_worker = Worker(self, self._quorate_function, self._quorate_origin)
        return self._quorate_worker


def job_class(
    function: Callable[..., Any], schedule: Schedule, name: str | None, origin: Origin
) -> type[Function]:
    """The class that has a function as its only job. It has the singleton's name, so a job with `name=` can be renamed."""

    async def job(self: Function, at: datetime) -> None:
        if self._quorate_blocks:
            time = at.timestamp()
            next_s = schedule.after(time + 0.001) - time  # `at` is rounded, perhaps down
            await self._quorate_in_child().run((time, schedule.zone), next_s=next_s)
        else:
            await call_job(function, at, self)

    vars(job)["_quorate_schedule"] = schedule
    module = (
        name_of_main(sys.modules.get(function.__module__))
        if function.__module__ in MAIN
        else function.__module__
    )
    key = name or f"{module}.{function.__qualname__}"
    names = {"_quorate_name": key, "_quorate_is_named": name is not None}
    return class_of(function, key, origin, _job=standing_for(function, job), **names)


def standing_for[M](function: object, method: M) -> M:
    """The method that calls a function is `@idempotent` if that is."""
    if hasattr(function, "_quorate_idempotent"):
        vars(method)["_quorate_idempotent"] = True
    return method


def class_of(function: Callable[..., Any], name: object, origin: Origin, **members: object) -> type[Function]:
    if not iscoroutinefunction(function):
        lazy.load(lazy.CHILDREN)
    members |= {key: getattr(function, key) for key in ("__module__", "__qualname__", "__doc__")}
    members |= {
        "_quorate_function": staticmethod(function),
        "_quorate_origin": origin,
        "_quorate_blocks": not iscoroutinefunction(function),
    }
    return only_one_class(function.__name__, Function, name, members)


def only_one_class(
    title: str, base: type[S], key: object, members: dict[str, Any], name: str | None = None
) -> type[S]:
    """A class whose export starts the singleton `key`."""
    members = members | {"_quorate_description": Description(only_one=key)}
    return cast("type[S]", type(title, (base,), members, name=name))


def blocking_function(kind: type) -> Callable[..., Any] | None:
    """The plain `def` function for which a class stands, if any."""
    return kind._quorate_function if issubclass(kind, Function) and kind._quorate_blocks else None
