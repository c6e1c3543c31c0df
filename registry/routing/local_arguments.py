"""The arguments of a message to an object on the sender's own node. The object may move, so they should behave as from any node.

So the object gets copies: its state would otherwise share objects with the sender. Arguments that cannot be sent are passed on,
with a warning.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from quorate.core.processes.kernel import Kernel
from quorate.registry.description import description_of

SCALARS = frozenset({type(None), bool, int, float, str, bytes})  # need neither a copy nor a check


class LocalArguments:
    """Each node has one. `copier` loads the function that returns a deep copy of a value."""

    def __init__(self, kernel: Kernel, copier: Callable[[], Callable[[Any], Any]]) -> None:
        self._copier = copier
        self._types = kernel.call_types
        self._unsendable: set[str] = set()  # methods that have had their warning

    @cached_property
    def _copy(self) -> Callable[[Any], Any]:
        return self._copier()

    def passed(
        self, kind: Any, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> tuple[tuple[Any, ...], Any]:
        """Return the arguments for an object of the class `kind`.

        If `kind` is None, the class cannot run here. Then the message waits for an owner elsewhere.
        """
        if kind is not None and method in description_of(kind).methods:
            self._check(f"{kind.__qualname__}.{method}", args, kwargs)
        with suppress(RecursionError):  # they cannot be sent either
            args, kwargs = self._copy((args, dict(kwargs)))
        return args, kwargs

    def _check(self, called: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
        if called not in self._unsendable and not self._types.can_send(called, args, kwargs):
            self._unsendable.add(called)
