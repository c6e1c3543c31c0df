"""The hook by which a transaction holds back what its code sends. Code without one pays for reading one variable."""

from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Protocol


class OutputGate(Protocol):
    """Nodes, processes, references and groups ask it before they send."""

    def holds(
        self, to: object, send: Callable[..., object], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bool:
        """Whether it takes over a message that has no reply. Then it calls `send` with the arguments later, or never."""
        ...

    def calling(
        self, to: object, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[Any, Any]:
        """Returns the arguments for a call. Raises `RuntimeError` if it must not be made now."""
        ...


OUTPUT_GATE: ContextVar[OutputGate | None] = ContextVar("quorate_output_gate", default=None)


@contextmanager
def ungated() -> Generator[None, None, None]:
    """For the library's own messages, which have to leave whatever becomes of the transaction."""
    token = OUTPUT_GATE.set(None)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector closes a coroutine in any context
            OUTPUT_GATE.reset(token)
