"""Finds mistakes in a user's test that would otherwise make it pass, or fail with an obscure error."""

import inspect
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any

from quorate.core import ConfigError
from quorate.jepsen_like.linear import LinearResult
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict


def verdicts_in(found: object, source: str) -> tuple[list[Verdict], list[Window]]:
    """Unpack the result of a checker, or a list of such results. Raises `ConfigError`, which names the `source`."""
    match found:
        case Verdict():
            return [found], []
        case LinearResult():
            return [found.verdict], list(found.windows)
        case [*several]:
            parts = [verdicts_in(one, source) for one in several]
            return [one for part in parts for one in part[0]], [one for part in parts for one in part[1]]
        case _:
            raise ConfigError(
                f"{source} must be a verdict, as from judge() or check_linearizable(), not {found!r:.80}"
            )


def require_list(name: str, value: object) -> None:
    """Raise `ConfigError` if one value was given instead of a list."""
    if not isinstance(value, list | tuple | set | frozenset):
        shown = getattr(value, "__name__", None) or repr(value)
        raise ConfigError(f"{name} must be a list: write {name}=[{shown:.80}]")


def kinds_text(faults: str | Sequence[object]) -> str:
    """Return kinds of faults as `--faults` takes them. Raises `ConfigError`."""
    if isinstance(faults, str):
        return faults
    require_list("faults", faults)
    if not all(isinstance(kind, str) for kind in faults):
        raise ConfigError(f'faults must be names such as ["partition", "kill"], not {faults!r:.80}')
    return ",".join(map(str, faults)) or "none"


class Awaits:
    """Finds calls of async methods that were never awaited. Python only warns of them."""

    def __init__(self) -> None:
        self._calls: list[tuple[str, Coroutine[Any, Any, Any]]] = []

    def watch(self, name: str, owner: object, *methods: str) -> None:
        """Track the calls of these methods of one object, which the test knows as `name`."""
        for method in methods:
            setattr(owner, method, partial(self._call, f"{name}.{method}", getattr(owner, method)))

    def forgotten(self) -> list[str]:
        """Return a sentence for each method with a call that has not begun. Closes these calls."""
        names: dict[str, None] = {}
        for name, call in self._calls:
            if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
                names[name] = None
                call.close()
        return [f"{name}(...) was never awaited, so it did nothing" for name in names]

    def _call(
        self, name: str, method: Callable[..., Coroutine[Any, Any, Any]], /, *args: Any, **options: Any
    ) -> Coroutine[Any, Any, Any]:
        call = method(*args, **options)
        self._calls.append((name, call))
        return call
