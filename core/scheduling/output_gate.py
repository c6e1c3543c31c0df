"""The hook by which a transaction holds back what its code sends. Code without one pays for reading one variable."""

from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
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


def when_due(send: Callable[[Any], object], message: object) -> Callable[[], object]:
    """Return the action of a timer that sends a message. If a gate holds the message, it leaves when it is both due and let through."""
    is_due, passed = False, list[object]()

    def let_through(copy: object) -> None:
        passed.append(copy)
        if is_due:
            send(copy)

    def fire() -> None:
        nonlocal is_due
        is_due = True
        if passed:
            send(passed[0])

    # A call may overtake a timer, so the gate is not told the receiver.
    if (gate := OUTPUT_GATE.get()) is None or not gate.holds(fire, let_through, (message,), {}):
        return partial(send, message)
    return fire


@contextmanager
def ungated() -> Generator[None, None, None]:
    """For the library's own messages, which have to leave whatever becomes of the transaction."""
    token = OUTPUT_GATE.set(None)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector closes a coroutine in any context
            OUTPUT_GATE.reset(token)
