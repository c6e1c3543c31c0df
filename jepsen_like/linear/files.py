"""Reads histories in this library's format and in those of other tools, from their text.

    JSON lines   this library's: {"index":0,"time_ns":0,"process":3,"type":"invoke","f":"read","key":null,"value":null}
    JSON         of other tools: the same with `time`, with more fields or fewer, or all in one array
    EDN          Jepsen's and Knossos's, a map per line or all in one vector or list:
                 {:process 3, :type :invoke, :f :read, :value nil}; also Porcupine's kv files, which have a :key
    logs         Porcupine's etcd logs: INFO  jepsen.util - 3    :invoke    :cas    [1 2]

The first line that is not a comment decides which format it is. In EDN, keywords become strings, and entries are
numbered in the order of the file. No entry is skipped: if its type is unknown, or if it cannot follow those before it, an
error names its line. Pure: the caller has read the file.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, cast, get_args

from quorate.jepsen_like.history import (
    Completion,
    History,
    HistoryError,
    Op,
    OpType,
    Process,
    check_fields,
    checked_time,
    needs_invocation,
    not_invoked,
)
from quorate.jepsen_like.json_values import after_gap, too_deep

from .edn import EdnSet, Keyword, read_edn, read_edn_entries
from .independent import is_independent, split_by_key

_LOG = re.compile(r"INFO\s+jepsen\.util\s+-\s+(\S+)\s+:(\w+)\s+:([\w-]+)\s+(.*)")
_JSON = re.compile(r'\{\s*["}] | (\[\s*)?\[\s*(\d+|"\w+")\s*,\s*"', re.VERBOSE)
_JSON_NAME = re.compile(r'\{\s*"[^"\n]*"(:|\s+:\s)')  # EDN has no colon after a key
_COMMENT = re.compile(r"#|;|//")
_TAG = re.compile(r"^[ \t]*#[\w.:/-]*[ \t]*[{\[(]", re.MULTILINE)  # a line of EDN that looks like a comment
_NS = 1_000_000_000
_FIELDS: tuple[str, ...] = ("process", "type", "f", "value")


@dataclass(frozen=True, slots=True)
class _Entry:
    line: int
    time_ns: int
    process: Process
    type: OpType
    f: str
    key: str | None
    value: Any


def parse_history(text: str, *, independent: bool | None = None) -> History:
    """Return the history in this text, whatever its format. Raises `HistoryError`, which names the line or the entry.

    If the values are Jepsen's `[key value]`, the entries get these keys. `independent` says whether they are. By default
    the values decide, and they stay as they are if they can be read both ways (see `independent.py`).
    """
    history = _parse(text.removeprefix("\ufeff"))
    if independent is None:
        independent = is_independent(history)
    return split_by_key(history) if independent else history


def _parse(text: str) -> History:
    at = after_gap(text)
    if _JSON.match(text, at) or (
        text.startswith("[", at) and _JSON_NAME.match(text, after_gap(text, at + 1))
    ):
        return History.from_json(text, paired=True)
    if text.startswith("INFO", at):
        return _history(_log_entries(text))
    if text.startswith(("{", "[", "("), at) or _TAG.search(text, 0, at):
        return _history(_edn_entries(text))
    if at == len(text):
        raise HistoryError("the history is empty")
    line, start = text.count("\n", 0, at) + 1, text[at : at + 40].partition("\n")[0]
    raise HistoryError(f"line {line}: neither JSON lines, nor EDN, nor a log of jepsen.util: {start!r}")


def _history(entries: Iterable[_Entry]) -> History:
    history = History()
    under_way: dict[Process, Op] = {}
    for entry in entries:
        try:
            time_s = checked_time(entry.time_ns) / _NS
            if entry.type == "invoke":
                under_way[entry.process] = history.invoke(
                    time_s, entry.process, entry.f, entry.key, entry.value
                )
            elif (invoked := under_way.pop(entry.process, None)) is None:
                _note(history, entry)
            elif (invoked.f, invoked.key) != (entry.f, entry.key):
                raise HistoryError(
                    f"process {entry.process} completes {entry.f!r} of {entry.key!r}, but its operation "
                    f"in progress is {invoked.f!r} of {invoked.key!r}"
                )
            else:
                history.complete(time_s, invoked, entry.type, entry.value)
        except HistoryError as error:
            raise HistoryError(f"line {entry.line}: {error}") from None
        except RecursionError:
            raise HistoryError(too_deep(entry.line)) from None
    return history


def _note(history: History, entry: _Entry) -> None:
    """Record an entry of the nemesis, or an `info` without an operation. A client cannot complete what it did not invoke."""
    if needs_invocation(entry.process, entry.type):
        raise HistoryError(not_invoked(entry.process, entry.f))
    history.note(
        entry.time_ns / _NS,
        entry.process,
        entry.f,
        entry.key,
        entry.value,
        type_=cast(Completion, entry.type),
    )


# -- EDN -----------------------------------------------------------------------------------------------------


def _edn_entries(text: str) -> Iterator[_Entry]:
    for number, (line, value) in enumerate(read_edn_entries(text)):
        if isinstance(value, list) and len(value) == 4:  # the oldest form: [process type f value]
            value = dict(zip(_FIELDS, value, strict=True))
        if not isinstance(value, dict):
            raise HistoryError(f"line {line}: a map with :process, :type, :f and :value was expected")
        try:
            entry = _edn_entry(line, number, value)
        except RecursionError:
            raise HistoryError(too_deep(line)) from None
        yield entry


def _edn_entry(line: int, number: int, found: dict[str, Any]) -> _Entry:
    try:
        check_fields(found)
    except HistoryError as error:
        raise HistoryError(f"line {line}: {error}") from None
    missing = [f":{name}" for name in ("process", "type", "f") if name not in found]
    if missing:
        raise HistoryError(f"line {line}: the entry has no {', '.join(missing)}")
    process, type_, f, key = found["process"], found["type"], found["f"], found.get("key")
    if type_ not in get_args(OpType):
        raise HistoryError(f"line {line}: unknown type {type_!r}; use {', '.join(get_args(OpType))}")
    if isinstance(process, bool) or not isinstance(process, int | str):
        raise HistoryError(f"line {line}: {process!r} is not a process")
    time_ns = found.get("time", number)
    return _Entry(
        line,
        time_ns if isinstance(time_ns, int) else number,
        process if isinstance(process, int) else str(process),
        cast(OpType, str(type_)),
        str(f),
        None if key is None else str(key),
        _plain(found.get("value")),
    )


def _plain(value: Any) -> Any:
    """Return a value as in JSON: keywords and symbols become strings, and sets become sorted lists."""
    if isinstance(value, EdnSet):
        return sorted((_plain(part) for part in value), key=repr)
    if isinstance(value, list):
        return [_plain(part) for part in value]
    if isinstance(value, dict):
        return {str(key): _plain(part) for key, part in value.items()}
    return str(value) if isinstance(value, str) else value


# -- logs of jepsen.util -------------------------------------------------------------------------------------


def _log_entries(text: str) -> Iterator[_Entry]:
    for line, words in enumerate(text.split("\n"), start=1):
        if not words.strip() or _COMMENT.match(words.lstrip()):
            continue
        found = _LOG.fullmatch(words.strip())
        if found is None:
            raise HistoryError(f"line {line}: not an entry of jepsen.util: {words[:60]!r}")
        process, type_, f, rest = found.groups()
        if not process.isdecimal() or len(process) > 100:
            raise HistoryError(f"line {line}: {process[:40]!r} is not a process")
        try:  # a keyword, such as :timed-out, is no value
            values = [None if isinstance(value, Keyword) else _plain(value) for _, value in read_edn(rest)]
        except HistoryError as error:
            raise HistoryError(
                f"line {line}: {rest[:60]!r} is not a value ({str(error).partition(': ')[2]})"
            ) from None
        except RecursionError:
            raise HistoryError(too_deep(line)) from None
        if type_ not in get_args(OpType) or len(values) != 1:
            raise HistoryError(f"line {line}: a type, an f and one value were expected")
        yield _Entry(line, line, int(process), cast(OpType, type_), f, None, values[0])
