"""A logger whose methods never raise, and one that other nodes cannot flood.

`logging` passes on exceptions from the application's handlers and filters. Such an exception during the exit of a
process would leave it neither alive nor dead. So this logger writes them to `sys.stderr`, as
`logging.Handler.handleError` does.
"""

import logging
import sys
import traceback
from typing import Any

from .ports import Clock

RECORDS_LIMIT = 20  # of one kind ...
PERIOD_S = 60.0  # ... in this time


class SafeLogger:
    """The logger with the given name, but its methods never raise."""

    __slots__ = ("_logger",)

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)

    def debug(self, text: str, *args: object, **options: Any) -> None:
        self._log(logging.DEBUG, text, args, options)

    def info(self, text: str, *args: object, **options: Any) -> None:
        self._log(logging.INFO, text, args, options)

    def warning(self, text: str, *args: object, **options: Any) -> None:
        self._log(logging.WARNING, text, args, options)

    def error(self, text: str, *args: object, **options: Any) -> None:
        self._log(logging.ERROR, text, args, options)

    def exception(self, text: str, *args: object, **options: Any) -> None:
        """Log an error with the exception that is being handled."""
        self._log(logging.ERROR, text, args, {"exc_info": True} | options)

    def log(self, level: int, text: str, *args: object, **options: Any) -> None:
        self._log(level, text, args, options)

    def _log(self, level: int, text: str, args: tuple[object, ...], options: dict[str, Any]) -> None:
        try:
            self._logger.log(level, text, *args, **{"stacklevel": 3, **options})
        except Exception:  # noqa: BLE001 -- the application's handlers and filters may raise anything
            if logging.raiseExceptions and sys.stderr is not None:
                _report_failure(self._logger.name)


class LimitedLogger:
    """For events that other nodes can cause at any rate. It writes `RECORDS_LIMIT` records with the same `text` in each period."""

    def __init__(self, name: str, clock: Clock) -> None:
        self._logger = SafeLogger(name)
        self._clock = clock
        self._periods: dict[str, tuple[float, int]] = {}  # by text: its end, and the events in it

    def warning(self, text: str, *args: object) -> None:
        self._limited(logging.WARNING, text, args)

    def error(self, text: str, *args: object) -> None:
        self._limited(logging.ERROR, text, args)

    def exception(self, text: str, *args: object) -> None:
        """Log an error with the exception that is being handled."""
        self._limited(logging.ERROR, text, args, exc_info=True)

    def _limited(self, level: int, text: str, args: tuple[object, ...], **options: Any) -> None:
        now, note = self._clock.monotonic(), ""
        ends_at, events = self._periods.get(text, (now, 0))
        if now >= ends_at:
            if events > RECORDS_LIMIT:
                note = f" ({events - RECORDS_LIMIT} earlier records of this kind were left out)"
            ends_at, events = now + PERIOD_S, 0
        self._periods[text] = ends_at, events + 1
        if events + 1 == RECORDS_LIMIT:
            note = f" (further records of this kind are left out for {ends_at - now:.0f} s)"
        if events < RECORDS_LIMIT:
            self._logger._log(level, text + note, args, {"stacklevel": 4, **options})


def _report_failure(name: str) -> None:
    try:
        sys.stderr.write(f"a handler or filter of the logger {name!r} raised, so a log record was lost:\n")
        traceback.print_exc(file=sys.stderr)
    except (OSError, ValueError):  # stderr is closed
        pass
