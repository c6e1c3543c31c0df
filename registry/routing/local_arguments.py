"""The arguments of a message to an object on the sender's own node. The object may move, so they should behave as from any node.

A class with a model gets copies: its state would otherwise share objects with the sender. Any other class gets the sender's own
objects, as it always has, with a warning if a call changes them. Arguments that cannot be sent are passed on, with a warning.
"""

from asyncio import Future
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from quorate.core.processes.calls import PendingCall
from quorate.core.processes.kernel import Kernel
from quorate.core.values.inferred_types import has_model
from quorate.registry.description import description_of

SCALARS = frozenset({type(None), bool, int, float, str, bytes})  # need neither a copy nor a check
WATCHED_CALLS = 100  # of each method, because they encode their arguments twice


class LocalArguments:
    """Each node has one. `copier` loads the function that returns a deep copy of a value."""

    def __init__(self, kernel: Kernel, copier: Callable[[], Callable[[Any], Any]]) -> None:
        self._copier = copier
        self._types = kernel.call_types
        self._watched: dict[str, int] = {}
        self._unsendable: set[str] = set()  # methods that have had their warning

    @cached_property
    def _copy(self) -> Callable[[Any], Any]:
        return self._copier()

    def passed(
        self, kind: Any, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> tuple[tuple[Any, ...], Any, Callable[[object], None] | None]:
        """Return the arguments for an object of the class `kind`, and perhaps a function to call with the reply or its `PendingCall`.

        If `kind` is None, the class cannot run here. Then the message waits for an owner elsewhere, with copies.
        """
        if kind is None or has_model(kind):
            if kind is not None:
                self._encoded(f"{kind.__qualname__}.{method}", args, kwargs)
            with suppress(RecursionError):  # they cannot be sent either
                args, kwargs = self._copy((args, dict(kwargs)))
        elif method in description_of(kind).methods:
            before = self._encoded(called := f"{kind.__qualname__}.{method}", args, kwargs)
            if before is not None and (count := self._watched.get(called, 0)) < WATCHED_CALLS:
                self._watched[called] = count + 1
                return args, kwargs, self._watcher(called, args, kwargs, before)
        return args, kwargs, None

    def _encoded(self, called: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> object:
        """None if the arguments of this or an earlier call of the method could not be sent."""
        encoded = None if called in self._unsendable else self._types.encoded(called, args, kwargs)
        if encoded is None:
            self._unsendable.add(called)
        return encoded

    def _watcher(
        self, called: str, args: tuple[Any, ...], kwargs: Mapping[str, Any], before: object
    ) -> Callable[[object], None]:
        def compare(reply: object) -> None:
            if type(reply) is PendingCall and isinstance(reply.future, Future):
                reply.future.add_done_callback(compare)  # it runs before the caller goes on
            elif self._types.encoded(called, args, kwargs) != before:
                self._types.warn(
                    called,
                    "would get copies of its arguments",
                    "here they are shared with the caller, and were changed during the call. Change a copy, and return it",
                )

        return compare
