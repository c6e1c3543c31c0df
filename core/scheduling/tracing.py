"""The ports through which a node traces calls and casts. `quorate.integrations.otel` is a `Tracer`, and `quorate/operations/stories/` a `Listener`.

A request carries a *trace*, which only a `Tracer` can read. If that is a `str`, it travels to other nodes as an additional field.
Nodes without a tracer pass it on when a singleton moves.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from quorate.core.runtime.safe_logger import Subject

TRACE_LIMIT = 1024  # characters; a longer trace from a peer is ignored
CALL, CAST = "call", "cast"


class Handling(Protocol):
    """The span of a method that handles a traced request."""

    def current(self) -> AbstractContextManager[object]:
        """Make it the context of the running code."""
        ...

    def end(self, error: BaseException | None) -> None: ...


class Tracer(Protocol):
    """Makes the traces of a node's requests, and reads them."""

    def local_call(self) -> object:
        """The trace for a call to a process of this node, which has no spans."""
        ...

    def call(self, method: str, target: object) -> AbstractContextManager[str]:
        """The caller's span. It gives the trace for the request."""
        ...

    def cast(self) -> str | None:
        """The trace for a cast, or None if the sender is in no span."""
        ...

    def handle(self, trace: object, /, kind: str, method: str, subject: Subject) -> Handling:
        """A server of the class `kind` begins to handle a request. `trace` may be any text from a peer."""
        ...


class Listener(Protocol):
    """Hears what the code of a node sends. Unlike a `Tracer`, it changes neither a request nor its way."""

    def sends(
        self, how: str, to: object, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Callable[[object, BaseException | None], None] | None:
        """The running code sends a `CALL` or a `CAST`. The result may be called with the reply or the error. Neither raises."""
        ...


def portable(trace: object) -> str | None:
    """The trace if it may be sent to another node, or accepted from one."""
    return trace if type(trace) is str and 0 < len(trace) <= TRACE_LIMIT else None
