"""Finds what a run has left in its process, on which the next run may rely: threads, processes, imports, and changed objects.

It compares all objects that the function can reach, and runs none of their code. It follows functions, classes and modules unless
they belong to a library (`libraries.py`). Whatever it cannot compare counts as changed.
A library may call further code of the application, such as the receiver of a signal. So the values in all the application's modules are
compared too, as far as that is possible.

Of the loaded libraries, it compares the modules' variables, but not the content of their values.
"""

import gc
import locale
import logging
import os
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dis import opmap
from itertools import chain, zip_longest
from operator import is_
from re import Pattern
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

from quorate.core.host.libraries import is_installed, is_library

OBJECTS = 20_000  # that are compared
MODULES = 100  # of libraries. A run that imports more should not do so again
# The objects of these packages never change, or only to be faster.
_STEADY = frozenset(
    "__future__ _abc _struct _thread annotationlib datetime decimal django enum logging pathlib quorate re typing zoneinfo".split()  # noqa: SIM905 -- shorter
)
_ATOMS = frozenset({type(None), bool, int, float, complex, str, bytes, range, object, type(...), CodeType})
# The types that are written in C, and whose whole content the garbage collector shows.
_CLEAR = frozenset(
    """object tuple list dict set frozenset deque OrderedDict defaultdict SimpleNamespace mappingproxy cell method partial property
    staticmethod classmethod _lru_cache_wrapper member_descriptor getset_descriptor method_descriptor wrapper_descriptor _tuplegetter
    classmethod_descriptor GenericAlias UnionType Generic frozendict sentinel int float str bytes""".split()  # noqa: SIM905 -- shorter
)
# Variables that the ordinary use of a library sets.
_CACHES = frozenset(
    """asyncio.events._event_loop_policy django.utils.translation.trans_real._default platform._uname_cache tempfile._name_sequence
    time.altzone time.timezone time.tzname urllib.request._opener uuid._last_timestamp uuid._node""".split()  # noqa: SIM905 -- shorter
)
_HEAP_TYPE, _IMMUTABLE_TYPE = 1 << 9, 1 << 8

Reached = tuple[str, object]  # an object, after the name of the global through which it was found


class Leftovers:
    """Create it before the function runs. `unseen` says what it cannot compare, as in "it ...", or is ""."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._modules = set(sys.modules)
        self._surroundings = _surroundings()
        self.unseen = ""
        package = function.__module__.partition(".")[0]
        self._application = {
            name: scope
            for name, module in list(sys.modules.items())
            if (file := (scope := getattr(module, "__dict__", {})).get("__file__"))
            and (name.partition(".")[0] == package or not is_installed(file))
            and _is_followed(name)
        }
        self._libraries = [
            (name, vars(module), vars(module).copy())
            for name, module in list(sys.modules.items())
            if type(module) is ModuleType and is_library(name, vars(module).get("__file__"))
        ]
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
        if len(imported := sys.modules.keys() - self._modules) > MODULES:
            return f"imports {len(imported)} modules"
        if own := sorted(filter(_is_followed, imported)):
            return f"imports {own[0]} while it runs"
        for what, now in _surroundings().items():
            if now != self._surroundings[what]:
                return f"changes {what}"
        for (name, old), (other, new) in zip_longest(self._before, self._reached(), fillvalue=("", self)):
            if old is not new and not (type(old) is type(new) is int and old == new):
                return f"changes {name or other}"
        if variable := self._assigned():
            return f"changes {variable}"
        return self.unseen

    def _assigned(self) -> str:
        """New variables do not count, because lazy imports make those."""
        for module, now, before in self._libraries:
            if all(map(is_, before.values(), now.values(), strict=False)):
                continue
            for name, old in before.items():
                if now.get(name) is not old and not _is_cache(f"{module}.{name}", now.get(name)):
                    return f"{module}.{name}"
        return ""

    def _reached(self) -> list[Reached]:
        reached: list[Reached] = [(self._function.__qualname__, self._function)]
        seen = set[int]()
        for name, value in reached:  # the list grows meanwhile
            if len(reached) > OBJECTS:
                self.unseen = self.unseen or f"reaches too many objects to compare, such as those of {name}"
                break
            if type(value) not in _ATOMS and id(value) not in seen:
                seen.add(id(value))
                reached.extend(self._parts(name, value))
        return reached + self._other_values(seen)

    def _other_values(self, seen: set[int]) -> list[Reached]:
        """The application's globals and what they contain, the nearest first. The job may never touch them, so none is `unseen`."""
        reached = [one for scope in self._application.values() for one in scope.items() if one[0][:2] != "__"]
        unseen, limit = self.unseen, len(reached) + OBJECTS
        for name, value in reached:
            if len(reached) > limit:
                break
            kind = type(value)
            if kind in _ATOMS or kind is FunctionType or issubclass(kind, ModuleType) or id(value) in seen:
                continue
            if not issubclass(kind, type) or vars(value).get("__module__") in self._application:
                seen.add(id(value))
                reached.extend(self._parts(name, value))
        self.unseen = unseen
        return reached

    def _parts(self, name: str, value: Any) -> Iterator[Reached]:
        kind = type(value)
        parts: list[object] = []
        if kind is FunctionType:
            parts = [vars(value).get("__wrapped__")]
            if _is_followed(value.__globals__.get("__name__")):
                yield from _used_by(value.__code__, value.__globals__)
                parts += [value.__defaults__, value.__kwdefaults__, value.__closure__, *_own(vars(value))]
        elif issubclass(kind, type):
            if _is_followed(vars(value).get("__module__")):
                parts = [*_own(vars(value)), *value.__bases__]
        elif issubclass(kind, ModuleType):
            if _is_followed(vars(value).get("__name__")):
                parts = _own(vars(value))
        elif kind is BuiltinFunctionType:
            parts = [value.__self__]
        elif kind is threading.local:
            parts = [vars(value)]
        elif kind is ContextVar:
            parts = [value.get(None)]
        elif kind is dict:  # the garbage collector omits its keys
            parts = [len(value), *chain.from_iterable(value.items())]
        elif str(kind.__module__).partition(".")[0] not in _STEADY and not _is_shared(value):
            if not all(map(_is_clear, kind.__mro__)):
                self.unseen = self.unseen or f"uses a {kind.__qualname__} in {name}, which may change unseen"
                return
            # The garbage collector omits the names of attributes, and the keys of a dict.
            with suppress(AttributeError):  # first, or making `__dict__` would look like a change
                parts += object.__getattribute__(value, "__dict__")
            if issubclass(kind, dict):
                parts += dict.keys(value)
            parts += gc.get_referents(value)
            parts = [len(parts), *parts]
        yield from ((name, one) for one in parts)


def _is_cache(variable: str, value: object) -> bool:
    if variable == "tempfile.tempdir":  # a setting, which also remembers the default
        return value == os.path.abspath(os.environ.get("TMPDIR") or "/tmp")
    return variable in _CACHES or type(value) in (ModuleType, Pattern)


def _is_followed(module: object) -> bool:
    scope = getattr(sys.modules.get(str(module)), "__dict__", {})
    return str(module).partition(".")[0] != "quorate" and not is_library(str(module), scope.get("__file__"))


def _is_clear(kind: type) -> bool:
    in_python = kind.__flags__ & _HEAP_TYPE and not kind.__flags__ & _IMMUTABLE_TYPE
    is_extension = isinstance(vars(kind).get("__new__"), BuiltinFunctionType)
    return bool(in_python and not is_extension) or kind.__name__ in _CLEAR


def _is_shared(value: object) -> bool:
    """The environment is compared apart. The module `random` seeds its own generator anew in each fork."""
    return value is os.environ or value is getattr(sys.modules.get("random"), "_inst", None)


def _used_by(code: CodeType, scope: dict[str, Any]) -> Iterator[Reached]:
    """The globals that some code names, and the modules that it imports, if they are loaded."""
    yield from ((one, scope[one]) for one in code.co_names if one in scope and one[:2] != "__")
    if opmap["IMPORT_NAME"] in code.co_code[::2]:
        package = str(scope.get("__package__") or "")  # for relative imports
        names = (one.partition(".")[0] for one in (*code.co_names, package))
        yield from ((one, sys.modules[one]) for one in names if one in sys.modules)
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _used_by(inner, scope)


def _own(attributes: Any) -> list[object]:
    """Special methods count, but not what Python and Quorate record under such names."""
    return [
        one
        for name, one in attributes.items()
        if not name.startswith("_quorate") and (not name.startswith("__") or type(one) is FunctionType)
    ]


def _surroundings() -> dict[str, object]:
    """What programs commonly keep in the standard library and in Django."""
    caches = getattr(sys.modules.get("django.core.cache.backends.locmem"), "_caches", {})
    folder = None
    with suppress(OSError):
        folder = os.getcwd()
    return {
        "os.environ": dict(os.environ),
        "its working directory": folder,
        "the default timeout of sockets": socket.getdefaulttimeout(),
        "the locale": locale.setlocale(locale.LC_ALL),
        "the recursion limit": sys.getrecursionlimit(),
        "the root logger": (logging.root.level, [*logging.root.handlers]),
        "Django's cache in memory": {name: dict(one) for name, one in caches.items() if one},
    }


def _has_processes() -> bool:
    """Whether this process has children, or its guard has adopted some."""
    if sys.platform == "linux":  # no other system forks its runs: see `template.py`
        with suppress(ChildProcessError):
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return True
    with suppress(OSError), open("/proc/{0}/task/{0}/children".format(os.getppid()), "rb") as file:
        return len(file.read().split()) > 1
    return False
