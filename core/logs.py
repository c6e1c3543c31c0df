"""Adds the node, the name, the fence and the pid to log records. `Subject` describes these attributes.

A record of the application is about the code that logs it, so `LogFilter` takes them from the context. A record of the library
is not: it may be written in the stack of any sender. So it has only what its author states, and the node.
"""

import asyncio
import logging
from collections.abc import Hashable
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from .processes.cell import DEPENDENTS, Cell, subject_of
from .processes.kernel import Kernel
from .runtime.safe_logger import FIELDS, SafeLogger, Subject, escape_record
from .scheduling.call_context import CURRENT_PID
from .values.pid import Pid

# Loggers are global, so the filter of the library's loggers needs a global way to the nodes.
_OPEN: WeakKeyDictionary[asyncio.AbstractEventLoop, WeakSet[Kernel]] = WeakKeyDictionary()


class LogFilter(logging.Filter):
    """Gives the application's records the attributes `quorate_node`, `quorate_name`, `quorate_fence` and `quorate_pid`.

        handler.addFilter(quorate.LogFilter(default="-"))

    Attributes that are not known get the `default`, which a format string needs. With None, they are left out.
    The filter must run in the code that logs: put it on a `QueueHandler`, not behind it. It drops no record.
    """

    def __init__(self, default: object = None) -> None:
        super().__init__()
        self._defaults = {} if default is None else dict.fromkeys(FIELDS, default)

    def filter(self, record: logging.LogRecord) -> bool:
        known = {} if _is_ours(record.name) else log_fields()
        for field, value in (self._defaults | known).items():
            vars(record).setdefault(field, value)
        return True


def log_fields() -> dict[str, Any]:
    """Return what is known of the running code, for `extra=`: `quorate_node`, `quorate_name`, `quorate_fence`, `quorate_pid`."""
    pid = CURRENT_PID.get()
    return (Subject(_only_node()) if pid is None else subject_of(pid, DEPENDENTS.get())).fields()


def current_log(logger: str, kind: Hashable = None) -> SafeLogger:
    """A logger for the library's records about the process whose code is running. See `Summaries.about`."""
    cell = _find(CURRENT_PID.get())
    if cell is None:
        return SafeLogger(logger)
    return cell.kernel.summaries.about(logger, cell.subject(), kind)


def node_opened(kernel: Kernel) -> None:
    """From now on, the library's records may be about this node."""
    _OPEN.setdefault(kernel.loop, WeakSet()).add(kernel)
    for name in list(logging.root.manager.loggerDict):
        if _is_ours(name):  # the filters of a logger do not apply to its children
            logging.getLogger(name).addFilter(_complete)
            logging.getLogger(name).addFilter(escape_record)


def node_closed(kernel: Kernel) -> None:
    kernel.summaries.flush()
    _OPEN.get(kernel.loop, WeakSet()).discard(kernel)


def _is_ours(logger: str) -> bool:
    return logger.startswith("quorate.")


def _kernels() -> list[Kernel]:
    """Those of the nodes that are open on the running loop."""
    loop = asyncio._get_running_loop()
    return [] if loop is None else list(_OPEN.get(loop, ()))


def _find(pid: Pid | None) -> Cell | None:
    cells = () if pid is None else (kernel.find(pid) for kernel in _kernels())
    return next((cell for cell in cells if cell is not None), None)


def _only_node() -> str | None:
    kernels = _kernels()
    return kernels[0].name if len(kernels) == 1 else None


def _complete(record: logging.LogRecord) -> bool:
    """The filter of the library's loggers. A record about a process has its pid among its facts, in the attribute `quorate`."""
    subject = Subject(_only_node())
    if isinstance(pid := getattr(record, "quorate", {}).get("pid"), Pid):
        cell = _find(pid)
        subject = subject_of(pid, None) if cell is None else cell.subject()
    for field, value in subject.fields().items():
        vars(record).setdefault(field, value)
    return True
