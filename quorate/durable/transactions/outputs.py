"""What a transaction sends to other processes.

Casts wait for its commit, and calls must not precede it.
"""

from collections.abc import Callable, Mapping, Sequence
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any

from quorate.core import Ref
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.scheduling.output_gate import OUTPUT_GATE

from .journal import Journal, running_journal
from .messages import detached_arguments
from .transaction_machine import Transaction


@dataclass(slots=True, eq=False)
class _Held:
    journal: Journal
    to: object
    send: Callable[[], object]
    context: Context  # of its sender, which decides its order and its trace

    def __call__(self) -> None:
        if not self.journal.owned.lasts():
            return
        self.context.run(OUTPUT_GATE.set, None)
        try:
            self.context.run(self.send)
        except Exception as error:  # noqa: BLE001 -- the sender has returned long ago
            self.journal.host.warn(
                f"has saved its changes, but its message to {self.to!r} was dropped: {error}"
            )


class TransactionGate:
    """See `OutputGate`."""

    def holds(
        self, to: object, send: Callable[..., object], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> bool:
        if (found := _writer()) is None:
            if (running := running_journal()) is not None:
                running.refuse_left_behind("send a message")
            return False
        journal = found[0]
        args, kwargs = detached_arguments(journal, args, kwargs)
        journal.after_commit(_Held(journal, to, partial(send, *args, **kwargs), copy_context()))
        return True

    def calling(
        self, to: object, method: object, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        if (found := _writer()) is None:
            return args, kwargs
        journal, one = found
        name = str(getattr(method, "__name__", method)).partition(" ")[0]
        if not getattr(method, "_quorate_idempotent", False) and journal.has_changes(one):
            raise RuntimeError(
                f"{journal.host} cannot call {name} while it has unsaved changes, because the call would stay if they "
                f"were undone. Nothing was sent. Use ref.after_save(...), which is saved with the changes; or call "
                f"before the first change; or `await quorate.commit()` first; or, if {name} only reads, mark it "
                "@quorate.idempotent"
            )
        work = journal.machine.unsaved.get(one)
        if work is not None and any(
            type(held) is _Held and _receiver(held.to) == _receiver(to)  # pyright: ignore[reportFunctionMemberAccess]  # it is a `_Held`
            for held in work.effects
        ):
            raise RuntimeError(
                f"{journal.host} cannot call {name}, because that would overtake its cast to {to!r}, which leaves after the "
                "commit. Nothing was sent. Call before the cast, or `await quorate.commit()` first"
            )
        return detached_arguments(journal, args, kwargs)


GATE = TransactionGate()


def _receiver(to: object) -> object:
    """A process is the same receiver by its ref and by its pid."""
    return to.pid if type(to) is Ref else to


def _writer() -> tuple[Journal, Transaction] | None:
    """A process that a message starts inherits its context, but what it sends is its own."""
    journal = running_journal()
    if journal is None or (one := journal.writer()) is None or one.sender != CURRENT_PID.get():
        return None
    return journal, one
