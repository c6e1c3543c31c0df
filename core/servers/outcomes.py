"""Decides what happens when a handler raises: what the caller gets, when, and whether the process exits.

| the handler raised                               | the caller gets | when        | the process     |
|--------------------------------------------------|-----------------|-------------|-----------------|
| `CallRejected`, e.g. for an unknown method       | the error in it | immediately | goes on         |
| anything while its gate is closed                | `CalleeExited`  | immediately | goes on         |
| `CancelledError` while the process was exiting   | `CalleeExited`  | after exit  | exits as before |
| `TypeError`, because the arguments do not fit    | `NotCallable`   | immediately | goes on         |
| `CallerError`, or an error that `@raises` lists  | that error      | immediately | goes on         |
| `Exit(reason, reply=...)`                        | the reply       | after exit  | exits           |
| `Exit(reason)`                                   | `CalleeExited`  | after exit  | exits           |
| `CancelledError` otherwise                       | `CalleeExited`  | after exit  | exits           |
| anything else                                    | `RemoteError`   | after exit  | crashes         |

"After exit" means after `terminate`, when the process's name is free and its files are closed. An exception group
of nothing but errors for the caller counts as the first of them.
"""

from asyncio import CancelledError
from dataclasses import dataclass

from quorate.core.errors import CalleeExited, NotCallable, RemoteError
from quorate.core.processes.calls import Request
from quorate.core.values.pid import CANCELLED, NO_REPLY, Exit, Pid
from quorate.core.values.text import exception_parts, safe_repr

from .invocation import CallRejected, is_signature_error
from .replies import for_the_caller


@dataclass(frozen=True, slots=True)
class Outcome:
    """The consequences of an exception."""

    answer: Exception | None  # raised in the caller; None: the caller gets `reply`
    reply: object = None
    after_exit: bool = False  # the caller gets it after the process has exited
    ends: bool = False  # the process exits with `reason`
    reason: object = None
    crashed: bool = False  # a crash is reported


@dataclass(frozen=True, slots=True)
class Circumstances:
    """The state of the server whose handler raised."""

    pid: Pid
    label: str
    exiting: bool
    reason: object  # the exit reason, if it is exiting
    gate_open: bool
    frames: int  # of this library in the traceback, above the method's; 0: the method was already running


def outcome_of(error: BaseException, item: object, method: object, where: Circumstances) -> Outcome:
    """Return the consequences of an exception. `item` is the message that was being handled, `method` the
    method of a call.
    """
    if isinstance(error, CallRejected):
        return Outcome(error.answer)
    cancelled = isinstance(error, CancelledError)
    if (cancelled and where.exiting) or not (where.exiting or where.gate_open):
        why = where.reason if where.exiting else "its node may no longer run it"
        stopped = CalleeExited(f"{where.pid} was stopped while it handled the call: {safe_repr(why)}", why)
        return Outcome(stopped, after_exit=where.exiting, crashed=not cancelled)
    if type(item) is Request:
        if where.frames and is_signature_error(error, where.frames):
            return Outcome(NotCallable(f"{where.label}.{item.method}: {error}; nothing happened"))
        told = for_the_caller(method, error)
        if told is not None:
            return Outcome(told)
    if isinstance(error, Exit):
        why = error.reason
        if error.reply is not NO_REPLY and type(item) is Request:
            return Outcome(None, error.reply, after_exit=True, ends=True, reason=why)
        ended = CalleeExited(f"{where.pid} exited while it handled the call: {safe_repr(why)}", why)
        return Outcome(ended, after_exit=True, ends=True, reason=why)
    if cancelled:
        ended = CalleeExited(f"{where.pid} was cancelled while it handled the call", CANCELLED)
        return Outcome(ended, after_exit=True, ends=True, reason=CANCELLED)
    crash = RemoteError(*exception_parts(error))
    crash.__cause__ = error
    return Outcome(crash, after_exit=True, ends=True, reason=error, crashed=True)
