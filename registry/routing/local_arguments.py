"""The arguments of a message to an object on the sender's own node. The object may move, so they should behave as from any node.

So the object gets copies: its state would otherwise share objects with the sender. Arguments that cannot be sent get a warning,
and only a `Durable` gets copies of their containers.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from quorate.core import DecodeError
from quorate.core.processes.kernel import Kernel
from quorate.core.values.inferred_types import has_model
from quorate.registry.description import description_of

SCALARS = frozenset({type(None), bool, int, float, str, bytes})  # need neither a copy nor a check


class LocalArguments:
    """Each node has one. `copy` returns a deep copy of a value, for a `Durable`."""

    def __init__(self, kernel: Kernel, copy: Callable[[Any], Any]) -> None:
        self._copy = copy
        self._codec = kernel.codec
        self._types = kernel.call_types

    def passed(
        self, kind: Any, method: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> tuple[tuple[Any, ...], Any]:
        """Return the arguments for an object of the class `kind`.

        If `kind` is None, the class cannot run here. Then the message waits for an owner elsewhere.
        """
        if kind is None or has_model(kind):
            if kind is not None:
                self._types.encoded(f"{kind.__qualname__}.{method}", args, kwargs)
            with suppress(RecursionError):  # they cannot be sent either
                args, kwargs = self._copy((args, dict(kwargs)))
        elif method in description_of(kind).methods:
            encoded = self._types.encoded(f"{kind.__qualname__}.{method}", args, kwargs)
            if encoded is not None:
                with suppress(DecodeError):  # the validator of a type may refuse what the program has built
                    copies, kwargs = self._codec.decode_attached(*encoded)
                    args = tuple(copies)
        return args, kwargs
