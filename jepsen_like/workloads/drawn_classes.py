"""Turns a `Shape` into a class of singletons or entities, for the workloads `shapes` and `handoff`.

The library treats a class by the hooks that it defines. So a base class has the code of each hook under a private name, and `class_of`
defines only those hooks that the shape has.
"""

import asyncio
import itertools
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any, ClassVar, TypeVar

from quorate.core import reentrant, sleep
from quorate.jepsen_like.history import History
from quorate.jepsen_like.verdict import Verdict
from quorate.registry import Singleton, every, idempotent
from quorate.registry.records.keys import FEW_PARTITIONS, encode_name, partition_of

from .context import RunContext
from .shape import Hook, Program, Shape, Step, method_name


class Drawn(Singleton[Any]):
    """A subclass says what the steps of a program do. For each other part of a shape, it has a method such as `_take_over` or `_run`."""

    shape: ClassVar[Shape]
    period_s: ClassVar[int] = 1  # of `run` and of the job

    def _called(self, number: int, argument: Any, /) -> int:
        """A method begins. Returns the number of its change."""
        raise NotImplementedError

    def _take(self, step: Step, change: int) -> Awaitable[object] | None:
        """Take a step, and return what is left to await."""
        raise NotImplementedError

    async def _perform(self, program: Program, change: int) -> int:
        """Take all steps, and return `change`."""
        raise NotImplementedError

    def _perform_now(self, program: Program, change: int) -> int:
        """`_perform` for a program that awaits nothing."""
        for step in program.steps:
            self._take(step, change)
        return change

    async def _do_job(self, at: datetime) -> None:
        raise NotImplementedError

    async def _remember(self) -> None:
        raise NotImplementedError

    def _remind(self, after_s: float) -> Awaitable[None]:
        return self.set_reminder(getattr(self, "reminder"), after_s=after_s)  # noqa: B009 -- not of each class

    def _wait(self, seconds: float | None) -> Awaitable[None]:
        return sleep(self.node.lowlevel.runtime.clock, seconds) if seconds else asyncio.sleep(0)


D = TypeVar("D", bound=Drawn)


def class_of(
    base: type[D], shape: Shape, name: str, *, known_as: str | None = None, **attributes: object
) -> type[D]:
    """Return a new subclass with this shape. `known_as` is the `name=` of a `class` line."""
    members: dict[str, Any] = {method_name(n): _method(n, program) for n, program in enumerate(shape.methods)}
    for hook in ("take_over", "hand_over", "terminate"):
        if (form := getattr(shape, hook)) is not None:
            members[hook] = _hook(form, getattr(base, f"_{hook}"))
    for hook in ("reconcile", "run"):
        if getattr(shape, hook) is not None:
            members[hook] = getattr(base, f"_{hook}")

    async def job(self: Drawn, at: datetime) -> None:
        await self._do_job(at)

    async def reminder(self: Drawn) -> None:
        await self._remember()

    if shape.job is not None:
        members["job"] = every(base.period_s, missed=shape.missed)(job)
    if shape.reminder is not None:
        members["reminder"] = reminder
    partitioned = FEW_PARTITIONS if shape.has_few_partitions else shape.kind == "partitioned singleton"
    settings = {
        "partitioned": partitioned,
        "idle_after_s": shape.idle_after_s,
        "copy_every_s": shape.copy_every_s,
    }
    own = {"__module__": base.__module__, "shape": shape, **attributes}
    return type(name, (base,), members | settings | own, name=known_as)


def _method(number: int, program: Program) -> Callable[..., Any]:
    """The method returns the number of its change."""

    def plain(self: Drawn, argument: Any) -> int:
        return self._perform_now(program, self._called(number, argument))

    async def awaiting(self: Drawn, argument: Any) -> int:
        return await self._perform(program, self._called(number, argument))

    method: Any = awaiting if program.awaits else plain
    method.__name__ = method.__qualname__ = method_name(number)
    method = reentrant(method) if program.concurrent else method
    declared: Callable[..., Any] = idempotent(method) if program.idempotent else method
    return declared


def _hook(form: Hook, body: Callable[..., Any]) -> Callable[..., Any]:
    async def awaiting(self: Drawn, *args: object) -> object:
        await self._wait(form.wait_s)
        result = body(self, *args)
        return await result if asyncio.iscoroutine(result) else result

    return body if form.wait_s is None else awaiting


def neighbours(kind: str, key: str, *, prefix: str) -> Iterator[str]:
    """Yield keys such as "prefix/7" that are in the partition of `key`. `kind` is the name under which the cluster knows the class."""
    shared = partition_of(kind, encode_name(key))
    keys = (f"{prefix}/{number}" for number in itertools.count(1))
    return (one for one in keys if partition_of(kind, encode_name(one)) == shared)


def note_shapes(context: RunContext, shapes: Mapping[str, Shape]) -> None:
    """Record the shapes for `with_shapes`, by the beginning that the keys of a class have in common."""
    for prefix, shape in shapes.items():
        context.note("witness", "shape", prefix, str(shape))


def with_shapes(verdict: Verdict, history: History) -> Verdict:
    """Add the shapes of the classes that its problems name."""
    problems = "\n".join(verdict.problems)
    named = [op for op in history.notes("shape") if re.search(rf"{re.escape(str(op.key))}\b", problems)]
    return replace(verdict, problems=(*verdict.problems, *(f"{op.key} is: {op.value}" for op in named)))
