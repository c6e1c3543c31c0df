"""Digests of the globals that a function reads, by which a parent finds out that its child process has other values.

It follows functions of the same module, and `module.NAME`. Plain values are compared up to a fixed size. All other objects
count as equal, and none of their code is run.
"""

import dis
import hashlib
import inspect
import sys
from collections.abc import Callable, Iterator
from itertools import islice, pairwise
from types import CodeType, FunctionType, LazyImportType, ModuleType
from typing import Any

FUNCTIONS = 50  # that are followed
PARTS = 1000  # of one value
CHARACTERS = 1000  # of one string


class ReadGlobals:
    """The globals that a function reads. `assigned` are those that it also sets."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._places: dict[str, tuple[dict[str, Any], str]] = {}
        self.assigned: set[str] = set()
        function = inspect.unwrap(function)
        if not isinstance(function, FunctionType):
            return
        scope, codes = function.__globals__, [function.__code__]
        for code in islice(codes, FUNCTIONS):  # the list grows meanwhile
            codes.extend(one for one in code.co_consts if isinstance(one, CodeType))
            self.assigned.update(
                one.argval for one in dis.get_instructions(code) if one.opname == "STORE_GLOBAL"
            )
            for name, attribute in _reads(code):
                value: Any = scope.get(name)
                self._places[name] = scope, name
                if type(value) is FunctionType and value.__globals__ is scope and value.__code__ not in codes:
                    codes.append(value.__code__)
                elif (
                    attribute
                    and type(value) is ModuleType
                    and value.__name__.partition(".")[0] not in sys.stdlib_module_names
                ):
                    self._places[f"{name}.{attribute}"] = vars(value), attribute

    def digests(self) -> dict[str, bytes]:
        """Of the present values, by name. A lazy import has none until it is used."""
        return {
            name: digest_of(scope.get(key))
            for name, (scope, key) in self._places.items()
            if key in scope and not key.startswith("__") and type(scope[key]) is not LazyImportType
        }


def _reads(code: CodeType) -> Iterator[tuple[str, str | None]]:
    """The name of each global that is loaded, and of the attribute that is taken from it."""
    steps = (one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG")
    for one, following in pairwise(steps):
        if one.opname == "LOAD_GLOBAL":
            yield one.argval, following.argval if following.opname == "LOAD_ATTR" else None


def digest_of(value: object) -> bytes:
    return hashlib.sha256(_text(value, PARTS).encode()).digest()


def _text(value: Any, parts: int) -> str:
    kind: object = type(value)
    if kind in (type(None), bool, float):
        return repr(value)
    if kind is int:
        return hex(value)
    if kind in (str, bytes):
        return f"{len(value)} {value[:CHARACTERS]!a}"
    if kind not in (list, tuple, dict, frozendict, set, frozenset):
        return "object"
    if len(value) >= parts:
        return f"{len(value)} items"
    # A copy, because another thread may change it.
    items = tuple(value.copy().items() if kind in (dict, frozendict) else value)
    # Sorted, because the order of whatever was made from a set differs between processes.
    return f"[{','.join(sorted(_text(one, parts // max(len(items), 2)) for one in items))}]"
