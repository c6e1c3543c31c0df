"""The arguments of a message to an object on the sender's own node. The object may move, so they should behave as from any node.

A class with a model gets copies: its state would otherwise share objects with the sender. Any other class gets the sender's own
objects, as it always has, with a warning if a call changes them. Arguments that cannot be sent are passed on, with a warning.
"""

from asyncio import Future
from collections.abc import Callable, Mapping
from typing import Any

from quorate.core import DecodeError
from quorate.core.processes.calls import PendingCall
from quorate.core.processes.kernel import Kernel
from quorate.core.values.inferred_types import has_model

SCALARS = frozenset({type(None), bool, int, float, str, bytes})  # need neither a copy nor a check
WATCHED_CALLS = 100  # of each method, because they encode their arguments twice


class LocalArguments:
    """Each node has one."""

    def __init__(self, kernel: Kernel) -> None:
        self._codec = kernel.codec
        self._types = kernel.call_types
        self._watched: dict[str, int] = {}
        self._unsendable: set[str] = set()  # methods that have had their warning

    def passed(
        self, kind: Any, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> tuple[tuple[Any, ...], Any, Callable[[object], None] | None]:
        """Return the arguments for an object of the class `kind`, and perhaps a function to call with the reply or its `PendingCall`."""
        if kind is None or method not in kind._quorate_methods:
            return args, kwargs, None
        called, copies = f"{kind.__qualname__}.{method}", has_model(kind)
        if called in self._unsendable and not copies:
            return args, kwargs, None
        if (before := self._types.encoded(called, args, kwargs)) is None:
            self._unsendable.add(called)
        elif copies:
            try:
                values, kwargs = self._codec.decode_attached(*before)
                args = tuple(values)
            except DecodeError as error:
                self._types.warn(called, "would fail", error)
        elif (count := self._watched.get(called, 0)) < WATCHED_CALLS:
            self._watched[called] = count + 1
            return args, kwargs, self._watcher(called, args, kwargs, before)
        return args, kwargs, None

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
