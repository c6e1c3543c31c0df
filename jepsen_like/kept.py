"""Kept histories: the whole record of a run in one file, from which its verdict and its report can be made again.

    text = kept(record)         # a header line, then the lines of the history
    record = parse_kept(text)

The header is `{"run": {...}, "entries": 1200}`, with every field of the `RunRecord` except the history. `History.parse` skips
it. The number of entries reveals a file that was cut short. Reading a file checks every type and runs no code. Pure.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, fields, is_dataclass
from types import UnionType
from typing import Any, Literal, TypeVar, get_args, get_origin, get_type_hints

from .goals import Goals
from .history import History, HistoryError, is_header
from .json_values import after_gap, read_json
from .record import RunRecord

LOG_LIMIT = 200_000  # characters of one node's log

_HEADER = re.compile(r'\{\s*(?:"entries"\s*:\s*\d+\s*,\s*)?"run"\s*:\s*\{')

T = TypeVar("T")


def kept(record: RunRecord) -> str:
    """Return the record as JSON lines. Long logs are shortened, and figures that are not JSON become their `repr`."""
    run = {field.name: getattr(record, field.name) for field in fields(record) if field.name != "history"}
    run["logs"] = {node: shortened(text) for node, text in record.logs.items()}
    run["homes"] = list(record.homes.items())  # the keys of a JSON object cannot be numbers
    header = json.dumps({"run": run, "entries": len(record.history)}, separators=(",", ":"), default=_as_json)
    return f"{header}\n{record.history.dump()}"


def parse_kept(text: str) -> RunRecord | None:
    """Return the record that `kept` wrote, or None if the text has no header. Raises `HistoryError`."""
    if not _HEADER.match(text, start := after_gap(text)):
        return None
    line = text.count("\n", 0, start) + 1
    try:
        _, header = next(read_json(text))
        if not is_header(header):
            return None
        history = History.from_json(text)
        run, entries = header["run"], header["entries"]
        record = from_json(RunRecord, {**run, "homes": dict(run.get("homes", ())), "history": history})
        Goals(record.goals).verdict()  # raises if an event is malformed
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise HistoryError(f"line {line} does not describe a run: {type(error).__name__}: {error}") from error
    if entries != len(history):
        raise HistoryError(f"the run had {entries} entries, but the file has {len(history)}")
    return record


def shortened(log: str) -> str:
    """Return at most `LOG_LIMIT` characters: the head and the tail of a log, and a line that says what is missing."""
    if len(log) <= LOG_LIMIT:
        return log
    head, tail = log[: LOG_LIMIT // 4], log[-(LOG_LIMIT * 3 // 4 - 100) :]
    head, tail = head.rpartition("\n")[0] or head, tail.partition("\n")[2] or tail
    return f"{head}\n[{len(log) - len(head) - len(tail):,} characters left out]\n{tail}"


def from_json(kind: type[T], value: Any) -> T:
    """Return the dataclass that `asdict` and `json.dumps` turned into `value`. Raises `TypeError` if it does not fit."""
    if not isinstance(value, dict):
        raise TypeError(f"{value!r:.40} is not a {kind.__name__}")
    hints = get_type_hints(kind)
    return kind(**{name: _typed(hints.get(name, Any), item) for name, item in value.items()})


def _typed(hint: Any, value: Any) -> Any:
    origin, arguments = get_origin(hint), get_args(hint)
    if isinstance(hint, type) and is_dataclass(hint):
        return from_json(hint, value)
    if origin is UnionType:
        if value is None and type(None) in arguments:
            return None
        return value if type(value) in arguments else _typed(arguments[0], value)
    if origin is tuple and isinstance(value, list | tuple):
        return tuple(_typed(arguments[0], item) for item in value)
    if origin in (dict, Mapping) and isinstance(value, dict):
        return {_typed(arguments[0], key): _typed(arguments[1], item) for key, item in value.items()}
    if hint is Any or type(value) is hint or (hint is float and type(value) is int):
        return value
    if origin is Literal and value in arguments:
        return value
    raise TypeError(f"{value!r:.40} is not of the type {getattr(hint, '__name__', hint)}")


def _as_json(value: Any) -> Any:
    return asdict(value) if is_dataclass(value) and not isinstance(value, type) else repr(value)
