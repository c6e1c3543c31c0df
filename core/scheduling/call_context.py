"""The chain of processes that wait for the code that is running. It is used to detect call cycles."""

from collections.abc import Callable
from contextvars import ContextVar

from quorate.core.errors import (
    CallCycle,
)
from quorate.core.values.pid import Pid


class CallContext:
    """The context of one message being handled, or of a body while it runs. Calls made in it carry its `chain`.

    Tasks that the handler starts inherit it as a context variable. Once it is `done`, it no longer applies to them.
    """

    __slots__ = ("chain", "done")

    def __init__(self, chain: tuple[Pid, ...]) -> None:
        self.chain = chain  # each process waits for the next one; the handling process is last
        self.done = False

    @property
    def process(self) -> Pid:
        """The handling process."""
        return self.chain[-1]


CALL_CONTEXT: ContextVar[CallContext | None] = ContextVar("quorate_handling", default=None)

CURRENT_PID: ContextVar[Pid | None] = ContextVar("quorate_pid", default=None)
"""The process that the running code belongs to. Unlike `CALL_CONTEXT`, it also holds for `def` methods, and for all its tasks."""


def current_sender() -> int:
    """The serial under which signals of the running code keep their order. 0 in plain asyncio code."""
    pid = CURRENT_PID.get()
    return 0 if pid is None else pid.serial


def current_call_chain() -> tuple[Pid, ...]:
    """The processes that wait for the running code, and its own process last."""
    handling = CALL_CONTEXT.get()
    return () if handling is None or handling.done else handling.chain


def call_chain_or(stand_in: Pid) -> tuple[Pid, ...]:
    """Like `current_call_chain`, but empty only in plain asyncio code. `stand_in` represents a process that stays free while it waits."""
    handling = CALL_CONTEXT.get()
    if handling is not None and not handling.done and handling.chain:
        return handling.chain
    return () if CURRENT_PID.get() is None else (stand_in,)


def current_process() -> Pid | None:
    """The process whose code is running. None in plain asyncio code, and in tasks that have outlived their handler."""
    handling = CALL_CONTEXT.get()
    return None if handling is None or handling.done else handling.process


def check_cycle(chain: tuple[Pid, ...], target: Pid, describe: Callable[[Pid], str] | None = None) -> None:
    """Raise `CallCycle` if `target` waits, directly or through other processes, for the process that would call it."""
    if target in chain:
        path = (*chain[chain.index(target) :], target)
        shown = " -> ".join(map(str, path))
        call = "the call" if describe is None else f"the call to {describe(target)}"
        raise CallCycle(
            f"{call} would wait for itself ({shown}); nothing happened. Call a method of the same object directly, as "
            "self.method(), or send the message without waiting (ref.after_save in a Durable, otherwise ref.cast)",
            path,
        )
