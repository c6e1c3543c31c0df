"""Finds what a run has left in its process, on which the next run may rely: threads, processes, imports, and changed objects.

It compares the objects that the function can reach, the nearest first, and runs none of their code. It follows functions, classes
and modules only if they come from the same entry of `sys.path` as the function.
"""

import gc
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice, zip_longest
from types import CodeType, FunctionType, GeneratorType, ModuleType
from typing import Any

from .program import root_of

OBJECTS = 3000  # that are compared
ITEMS = 200  # of one container, beside their number
MODULES = 100  # a run that imports more should not do so again
_CACHING = (
    "logging",
    "django",
    "quorate",
    "pathlib",
    "zoneinfo",
    "typing",
    "enum",
)  # their objects change only to be faster
_OPAQUE = ("random", "itertools", "numpy.random")  # their objects change unseen

Reached = tuple[str, object]  # an object, after the name of the global through which it was found


class Leftovers:
    """Create it before the function runs."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._root = _root(function.__module__)
        self._modules = len(sys.modules)
        self._before = self._reached()
        self._found = ""

    def found(self) -> str:
        """What a run has done, as in "it ...", or "" if none has left anything."""
        self._found = self._found or self._look()
        return self._found

    def _look(self) -> str:
        if others := [one.name for one in threading.enumerate() if one is not threading.current_thread()]:
            return f"leaves the thread {others[0]!r} running"
        if _has_processes():
            return "leaves a process running"
        if (count := len(sys.modules) - self._modules) > MODULES:
            return f"imports {count} modules"
        for (name, old), (other, new) in zip_longest(self._before, self._reached(), fillvalue=("", self)):
            if old is not new and not (type(old) is type(new) is int and old == new):
                return f"changes {name or other}"
        return ""

    def _reached(self) -> list[Reached]:
        reached: list[Reached] = [(self._function.__qualname__, self._function)]
        seen = set[int]()
        for name, value in reached:  # the list grows meanwhile
            if len(reached) < OBJECTS and type(value) not in (int, str, object) and id(value) not in seen:
                seen.add(id(value))
                reached.extend(self._parts(name, value))
        return reached

    def _parts(self, name: str, value: Any) -> Iterator[Reached]:
        kind = type(value)
        if kind is FunctionType and _root(value.__module__) == self._root:
            scope = value.__globals__
            yield from (
                (one, scope[one]) for one in _names(value.__code__) if one in scope and one[:2] != "__"
            )
            inner = [value.__defaults__, value.__kwdefaults__, value.__closure__, *_own(vars(value))]
            yield from ((name, one) for one in (*inner, vars(value).get("__wrapped__")))
        elif kind is FunctionType:
            yield name, vars(value).get("__wrapped__")
        elif issubclass(kind, type | ModuleType):
            module = vars(value).get("__module__" if issubclass(kind, type) else "__name__")
            if _root(module) == self._root:
                yield from ((name, one) for one in _own(vars(value)))
        else:
            yield from ((name, one) for one in _content(value))


def _root(module: object) -> str | None:
    scope = getattr(sys.modules.get(str(module)), "__dict__", {})
    return root_of(str(module), scope["__file__"]) if scope.get("__file__") else None


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for one in code.co_consts:
        if isinstance(one, CodeType):
            yield from _names(one)


def _own(attributes: Any) -> list[object]:
    return [one for name, one in attributes.items() if not name.startswith(("__", "_quorate"))]


def _content(value: Any) -> Iterable[object]:
    kind = type(value)
    package = f"{kind.__module__}."
    if kind is GeneratorType or package.startswith(tuple(f"{one}." for one in _OPAQUE)):
        return [object()]  # it never equals the one before
    if package.partition(".")[0] in _CACHING:
        return ()
    if kind in (dict, list, tuple, set, frozenset, bytearray):
        return [len(value), *islice(chain.from_iterable(value.items()) if kind is dict else value, ITEMS)]
    parts = gc.get_referents(value)
    return [len(parts), *parts[:ITEMS]]


def _has_processes() -> bool:
    """Whether this process has children, or its guard has adopted some."""
    with suppress(ChildProcessError):
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return True
    with suppress(OSError), open("/proc/{0}/task/{0}/children".format(os.getppid()), "rb") as file:
        return len(file.read().split()) > 1
    return False
