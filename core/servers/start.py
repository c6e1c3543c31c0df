"""Starts servers. The process is created first; then `__init__` runs in it, before any message is handled.

If `__init__` raises, no process is left behind.
"""

from collections.abc import Callable
from contextvars import copy_context
from typing import Any, TypeVar
from weakref import ref

from quorate.core.errors import CalleeExited
from quorate.core.processes.cell import always
from quorate.core.processes.kernel import Kernel
from quorate.core.scheduling.call_context import CALL_CONTEXT, CURRENT_PID
from quorate.core.scheduling.pause import Pause
from quorate.core.scheduling.system_exit import as_error
from quorate.core.servers.dependents import guard
from quorate.core.values.exports import Factory
from quorate.core.values.pid import Exit
from quorate.core.values.text import safe_repr

from .control import ProcessControl
from .gen_server import GenServer
from .inline_cell import InlineServerCell
from .invocation import run_init
from .server_cell import ServerCell

S = TypeVar("S", bound=GenServer)


def start(
    kernel: Kernel,
    server_class: Callable[..., GenServer],
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
    gate: Callable[[], bool | Pause] | None = None,
    lasts_s: Callable[[], float] = always,
) -> ServerCell:
    """Start a server and run its `__init__` synchronously, in the new process's context.

    With a `gate`, the server and everything that it starts run only while `gate()` is True; `lasts_s` is
    described at `start_held`.

    Raises what `__init__` raises, but `CalleeExited` if that is `Exit(reason)`.
    """
    if not (isinstance(server_class, type) and issubclass(server_class, GenServer)):
        raise TypeError(f"{server_class!r} is not a GenServer class")
    if ref(server_class) not in kernel.exports.examined:
        kernel.exports.infer(server_class)
    server = server_class.__new__(server_class)
    kind: type[ServerCell] = server_class._quorate_cell_kind or InlineServerCell
    cell = kind(kernel, kernel.new_pid(), copy_context(), server)
    server._quorate_cell = cell
    cell.scheduled = True  # no message is handled before __init__ has returned
    kernel.adopt(cell)
    if gate is not None:
        cell.need_control().dependents = cell.context.run(guard, cell, gate, lasts_s)
    try:
        cell.context.run(_initialise, cell, args, kwargs)
    except Exit as refusal:
        _discard_failed_start(cell, refusal.reason)
        raise CalleeExited(
            f"{cell.label} refused to start: {safe_repr(refusal.reason)}", refusal.reason
        ) from None
    except BaseException as error:
        _discard_failed_start(cell, error)
        raise
    cell.become_idle()
    return cell


def _initialise(cell: ServerCell, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    CURRENT_PID.set(cell.pid)
    if CALL_CONTEXT.get() is not None:
        CALL_CONTEXT.set(None)
    run_init(cell.server, args, kwargs)
    cell.initialised()


def _discard_failed_start(cell: ServerCell, reason: object) -> None:
    cell.mark_exiting(reason)
    cell.finish()


def start_held(
    kernel: Kernel,
    server: Callable[..., S],
    gate: Callable[[], bool | Pause],
    lasts_s: Callable[[], float] = always,
    factory: Factory | None = None,
) -> tuple[S, ProcessControl]:
    """Start a server that handles no message before `release`, and none while `gate()` is False or a `Pause`.

    `lasts_s()` returns for how many more seconds no other process can act in place of this one. Once it is 0
    or less and the gate is closed, the server's handlers and everything that it has started are closed and
    cannot await anything any more. Only a library that releases what they hold goes on.

    Whatever the server starts belongs to it (`control.dependents`). Its `__init__` gets the arguments of `factory`.
    Raises what that raises.
    """
    args, kwargs = ((), {}) if factory is None else (factory.args, dict(factory.kwargs))
    try:
        cell = start(kernel, server, args, kwargs, gate, lasts_s)
    except SystemExit as leaving:
        raise as_error(leaving) from leaving
    control = cell.need_control()
    control.kept = True
    control.hold()
    return cell.server, control  # type: ignore[return-value]  # `start` created it from `server`
