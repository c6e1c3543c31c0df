"""Loggers: one whose methods never raise, one that other nodes cannot flood, and one that many singletons cannot flood.

`logging` passes on exceptions from the application's handlers and filters. Such an exception during the exit of a
process would leave it neither alive nor dead. So this logger writes them to `sys.stderr`, as
`logging.Handler.handleError` does.
"""

import logging
import sys
import traceback
from collections.abc import Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from .escapes import printable, printable_lines
from .ports import Clock, Timer

RECORDS_LIMIT = 20  # of one kind ...
PERIOD_S = 60.0  # ... in this time
SUMMARY_S = 1.0  # before the first summary; each further one takes twice as long, up to `PERIOD_S`
NAMES_SHOWN = 3  # in the text of a summary
NAMES_LIMIT = 1000  # in its facts
EXAMPLE_LIMIT = 300  # characters of the first record that a summary repeats
# These end a warning that a correct program can get, so it fails no `Sandbox`, unless it is a `LOSS`.
ADVICE = " [advice]"  # about the way that the program is written
NOTICE = " [notice]"  # about a message that has failed or was held up, which may be intended
# The `extra` of a record that tells of data that was lost or counts twice, whatever its level and its mark. A warning of a mere risk
# is none. Such a record fails a `Sandbox` and a `sim_test`. In other tests, pytest's summary shows it (`pytest_quorate.py`).
LOSS: Mapping[str, object] = frozendict({"quorate_loss": True})

FIELDS = ("quorate_node", "quorate_name", "quorate_fence", "quorate_pid")


@dataclass(frozen=True, slots=True)
class Subject:
    """What a log record or a span is about. None: it is not known.

    `name` is that of a singleton, the key of an entity, or a registered name.
    """

    node: str | None
    name: object = None
    fence: int | None = None
    pid: object = None

    def fields(self) -> dict[str, Any]:
        """The known parts as attributes of a record. All but the fence are printable text, which any handler can write."""
        name = self.name
        if name is not None:
            name = printable(name if isinstance(name, str) else repr(name))
        values = self.node, name, self.fence or None, None if self.pid is None else str(self.pid)
        return {key: value for key, value in zip(FIELDS, values, strict=True) if value is not None}


def escape_record(record: logging.LogRecord) -> bool:
    """A filter that escapes the control characters in a record of the library, whose arguments may be users' text.

    Only tracebacks, and records whose format string has a line break, keep theirs. A record that needs no escape is not changed.
    """
    with suppress(Exception):  # a user's `__str__` may raise; the handler reports that
        text = record.getMessage()
        escaped = printable_lines(text) if "\n" in str(record.msg) else printable(text)
        if escaped != text:
            record.msg, record.args = escaped, ()
        if record.exc_info and not record.exc_text:
            trace = logging.Formatter().formatException(record.exc_info)
            if (escaped := printable_lines(trace)) != trace:
                record.exc_text = escaped
    return True


class SafeLogger:
    """The logger with the given name, but its methods never raise."""

    __slots__ = ("_logger",)

    def __init__(self, name: str) -> None:
        self._logger = logging.getLogger(name)
        self._logger.addFilter(escape_record)

    def is_enabled(self, level: int) -> bool:
        return self._logger.isEnabledFor(level)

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

    def warning(self, text: str, *args: object, **options: Any) -> None:
        self._limited(logging.WARNING, text, args, **options)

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


@dataclass(slots=True)
class _Series:
    """Records of one kind. The first one was about `first`, and began with `example`."""

    logger: SafeLogger
    level: int
    example: str
    first: Subject
    ends_at: float
    is_loss: bool
    period_s: float = SUMMARY_S
    count: int = 0  # since the last summary
    names: dict[str, None] = field(default_factory=dict)
    timer: Timer | None = None


class Summaries:
    """Keeps a failure of many singletons from flooding the log. Each node has one.

    The records about the first name of a series are written in full. Those about other names are written at DEBUG, and counted
    in a summary, which has the original level. A series ends with a period in which nothing was counted.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._series: dict[Hashable, _Series] = {}

    def about(self, logger: str, subject: Subject, kind: Hashable = None) -> "SubjectLogger":
        """A logger for records about `subject`. A series has one format string, one type and place of exception, and one `kind`."""
        return SubjectLogger(logger, self, subject, kind)

    def counted(
        self,
        key: Hashable,
        logger: str,
        level: int,
        text: str,
        args: tuple[object, ...],
        subject: Subject,
        *,
        is_loss: bool,
    ) -> bool:
        """Count a record for a summary. Returns False if it has to be written in full."""
        series, now = self._series.get(key), self._clock.monotonic()
        if series is None or (series.timer is None and now >= series.ends_at):
            self._series[key] = _Series(
                SafeLogger(logger), level, _first_line(text, args), subject, now + SUMMARY_S, is_loss
            )
            return False
        if subject.name == series.first.name:
            return False
        series.count += 1
        if len(series.names) < NAMES_LIMIT:
            series.names[subject.fields()["quorate_name"]] = None
        if series.timer is None:
            series.timer = self._clock.call_later(series.ends_at - now, self._summarise, series)
        return True

    def flush(self) -> None:
        """Write the summaries that are not due yet."""
        for series in self._series.values():
            if series.timer is not None:
                series.timer.cancel()
                self._summarise(series)

    def _summarise(self, series: _Series) -> None:
        count, names = series.count, list(series.names)
        series.count, series.names, series.timer = 0, {}, None
        series.period_s = min(2 * series.period_s, PERIOD_S)
        series.ends_at = self._clock.monotonic() + series.period_s
        series.logger.log(
            series.level,
            "%d more (%s%s) like this: %s",
            count,
            ", ".join(names[:NAMES_SHOWN]),
            ", ..." if len(names) > NAMES_SHOWN else "",
            series.example,
            extra=Subject(series.first.node).fields()
            | dict(LOSS if series.is_loss else {})
            | {"quorate": {"event": "summary", "count": count, "names": names}},
        )


class SubjectLogger(SafeLogger):
    """Writes records with the fields of one `Subject`. If that has a name, warnings and errors go through `Summaries`."""

    __slots__ = ("_kind", "_subject", "_summaries")

    def __init__(self, name: str, summaries: Summaries, subject: Subject, kind: Hashable) -> None:
        super().__init__(name)
        self._summaries = summaries
        self._subject = subject
        self._kind = kind

    def _log(self, level: int, text: str, args: tuple[object, ...], options: dict[str, Any]) -> None:
        given = options.get("extra") or {}
        if level >= logging.WARNING and self._subject.name is not None:
            is_loss = LOSS.keys() <= given.keys()
            key = text, _origin(options.get("exc_info")), self._kind, mark_of(_first_line(text, args))
            if self._summaries.counted(
                key, self._logger.name, level, text, args, self._subject, is_loss=is_loss
            ):
                level = logging.DEBUG
        if self.is_enabled(level):
            extra = {**self._subject.fields(), **given}
            super()._log(level, text, args, options | {"extra": extra, "stacklevel": 4})


def mark_of(text: str) -> str:
    """`ADVICE`, `NOTICE` or nothing."""
    return next((mark for mark in (ADVICE, NOTICE) if mark in text), "")


def _origin(error: object) -> Hashable:
    """The type of an exception, and the line that raised it."""
    places = list(traceback.walk_tb(error.__traceback__)) if isinstance(error, BaseException) else []
    return type(error).__qualname__, *[(frame.f_code.co_filename, line) for frame, line in places[-1:]]


def _first_line(text: str, args: tuple[object, ...]) -> str:
    try:
        mark = mark_of(line := (text % args).partition("\n")[0])
        return (line.partition(mark)[0] if mark else line)[:EXAMPLE_LIMIT] + mark
    except Exception:  # noqa: BLE001 -- the `__str__` of a user's exception may raise anything
        return text


def _report_failure(name: str) -> None:
    try:
        sys.stderr.write(f"a handler or filter of the logger {name!r} raised, so a log record was lost:\n")
        traceback.print_exc(file=sys.stderr)
    except OSError, ValueError:  # stderr is closed
        pass
