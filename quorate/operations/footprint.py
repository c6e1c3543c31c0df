"""Estimates how much memory an object keeps alive, in bounded time."""

import gc
import sys
from collections import deque
from itertools import chain, islice
from types import FunctionType, MethodType, ModuleType
from typing import cast

SAMPLE = 8  # elements of a container that are measured; the others are assumed to be like them
VISITS_LIMIT = 400
DEPTH_LIMIT = 8
_ATOMS = (str, bytes, int, float, bool, type(None))
_SHARED = (type, ModuleType, FunctionType, MethodType)
_SHARED_MODULES = ("quorate.", "asyncio.", "_asyncio", "uvloop.", "logging", "threading")
_MESSAGES = "quorate.core.processes.calls"


def footprint(*roots: object) -> int:
    """Return the estimated bytes of the roots and of what they refer to.

    Classes, functions, and the objects of this library and of asyncio are left out, because they lead to the whole program. No
    code of the application runs, except for `__sizeof__`.
    """
    seen: set[int] = set()

    def size(thing: object, depth: int) -> float:
        kind = type(thing)
        if id(thing) in seen or issubclass(kind, _SHARED):
            return 0
        if (
            kind not in _ATOMS
            and kind.__module__ != _MESSAGES
            and str(kind.__module__).startswith(_SHARED_MODULES)
        ):
            return 0
        seen.add(id(thing))
        try:
            own = sys.getsizeof(thing)
        except Exception:  # noqa: BLE001 -- a broken `__sizeof__` must not hide all other processes
            return 0
        if kind in _ATOMS or depth >= DEPTH_LIMIT:
            return own
        parts, count = _parts(thing)
        measured = [size(part, depth + 1) for part in parts if len(seen) < VISITS_LIMIT]
        return own + (sum(measured) * count / len(measured) if measured else 0)

    return int(sum(size(root, 0) for root in roots))


def _parts(thing: object) -> tuple[list[object], int]:
    """Some of the objects that `thing` refers to, and the number of all."""
    kind = type(thing)
    if issubclass(kind, dict):
        items = dict.items(cast("dict[object, object]", thing))
        if len(items) <= 4 * SAMPLE:  # probably a record, whose values are not alike
            return list(chain.from_iterable(items)), 2 * len(items)
        return list(chain.from_iterable(islice(items, SAMPLE))), 2 * len(items)
    for base in (list, tuple, set, frozenset, deque):
        if issubclass(kind, base):
            return list(islice(base.__iter__(thing), SAMPLE)), base.__len__(thing)  # type: ignore[arg-type]  # it is one
    parts = gc.get_referents(thing)
    return parts[: 4 * SAMPLE], len(parts)
