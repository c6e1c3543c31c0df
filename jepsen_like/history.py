"""Histories: the operations of clients, their outcomes and their times, in Jepsen's format.

    history = History()
    started = history.invoke(now_s, process=3, f="increment", key="c7", value=1)
    history.complete(now_s, started, "ok", value=42)
    text = history.dump()          # JSON lines: index, time_ns, process, type, f, key, value

An operation is two entries: an `invoke` and its completion. The completion is `ok` (it happened), `fail` (it certainly
did not happen) or `info` (the outcome is unknown; it may still happen later). An `invoke` without a completion counts
as `info`. A process has at most one operation in progress. After an `info`, a client continues as a `new_process`.
Observers, which report what they saw and request nothing, record an `ok` without an `invoke` (`note`). Clients are
numbered; all others (nodes that observe, the nemesis) have names. The nemesis records its actions as `info`, as
Jepsen's does, because they are not operations on the system under test.

Values are JSON: null, true, false, finite numbers, strings, lists, and objects with string keys. They are copied when
they are recorded, so later changes to them do not affect the history. Tuples become lists, so a history that is written
and read again equals the original. Any other value is rejected when it is recorded.

The index is the order of a history: the order in which one recorder learned of the entries. All times are from one
clock. A recorded entry never changes, and a completion always follows its invocation. Pure: no clock, no file.
(The format: https://github.com/jepsen-io/history)
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from math import isfinite
from typing import Any, Literal, cast, get_args

from quorate.core import QuorateError

from .json_values import read_json

OpType = Literal["invoke", "ok", "fail", "info"]
Completion = Literal["ok", "fail", "info"]
Process = int | str

_FIELDS = frozenset(("index", "time_ns", "time", "process", "type", "f", "key", "value"))
_TYPES = get_args(OpType)
_TIME_LIMIT_NS = 10**30  # far beyond any clock, and within the range of a float
_NS = 1_000_000_000
_encode = json.JSONEncoder(separators=(",", ":"), allow_nan=False, check_circular=False).encode


class HistoryError(QuorateError):
    """A text is not a valid history, or an entry cannot follow the previous ones. The message says which and why."""


@dataclass(frozen=True, slots=True)
class Op:
    """One entry. `time_ns` counts from an arbitrary start. `value` is any JSON value; its meaning depends on `f`."""

    index: int
    time_ns: int
    process: Process
    type: OpType
    f: str
    key: str | None = None
    value: Any = None

    @property
    def time_s(self) -> float:
        return self.time_ns / _NS


@dataclass(frozen=True, slots=True)
class Pair:
    """An operation: its invocation, and its completion if there is one."""

    invoked: Op
    completed: Op | None

    @property
    def outcome(self) -> Completion:
        """The type of the completion; "info" if there is none."""
        if self.completed is None:
            return "info"
        assert self.completed.type != "invoke"
        return self.completed.type


class History:
    """An append-only list of entries. `origin_s` is the clock's time at which the history's times are 0."""

    def __init__(self, *, origin_s: float = 0.0) -> None:
        self._origin_s = origin_s
        self._ops: list[Op] = []
        self._open: dict[Process, Op] = {}
        self._last_process = -1

    def __len__(self) -> int:
        return len(self._ops)

    def __iter__(self) -> Iterator[Op]:
        return iter(self._ops)

    def __getitem__(self, index: int) -> Op:
        return self._ops[index]

    # -- recording -----------------------------------------------------------------------------------------

    def new_process(self) -> int:
        """Return a process number that this history, including its parsed entries, has never used."""
        self._last_process += 1
        return self._last_process

    def invoke(
        self, time_s: float, process: Process, f: str, key: str | None = None, value: Any = None
    ) -> Op:
        """Record that an operation begins.

        Raises `HistoryError` if the process has one in progress already, or if `value` is not a JSON value.
        """
        return self._append(time_s, process, "invoke", f, key, value)

    def complete(self, time_s: float, invoked: Op, type_: Completion, value: Any = None) -> Op:
        """Record that an operation ends. If `value` is None, the completion has the value of the invocation.

        Raises `HistoryError` if the operation is not in progress.
        """
        if self._open.get(invoked.process) is not invoked:
            raise HistoryError(f"operation {invoked.index} of process {invoked.process} is not in progress")
        return self._append(
            time_s, invoked.process, type_, invoked.f, invoked.key, invoked.value if value is None else value
        )

    def note(
        self,
        time_s: float,
        process: Process,
        f: str,
        key: str | None = None,
        value: Any = None,
        *,
        type_: Completion = "ok",
    ) -> Op:
        """Record an observation; or an action of the nemesis, with `type_="info"`.

        Raises `HistoryError` if the process has an operation in progress.
        """
        if process in self._open:
            raise HistoryError(
                f"process {process} still has operation {self._open[process].index} in progress"
            )
        return self._append(time_s, process, type_, f, key, value)

    def _append(
        self, time_s: float, process: Process, type_: OpType, f: str, key: str | None, value: Any
    ) -> Op:
        index = len(self._ops)
        if not isinstance(process, int | str) or not (key is None or isinstance(key, str)):
            raise HistoryError(
                f"entry {index}: the process must be a number or a string and the key a string or None, "
                f"not {process!r} and {key!r}"
            )
        time_ns = round((time_s - self._origin_s) * _NS)
        op = Op(index, time_ns, process, type_, f, key, _json(value, index))
        self._admit(op)
        return op

    def _admit(self, op: Op) -> None:
        under_way = self._open.get(op.process)
        if op.type == "invoke":
            if under_way is not None:
                raise HistoryError(
                    f"entry {op.index}: process {op.process} invokes {op.f!r} while its operation "
                    f"{under_way.index} is in progress"
                )
            self._open[op.process] = op
        elif under_way is not None:
            if (under_way.f, under_way.key) != (op.f, op.key):
                raise HistoryError(
                    f"entry {op.index}: process {op.process} completes {op.f!r} of {op.key!r}, but its operation "
                    f"in progress is {under_way.f!r} of {under_way.key!r}"
                )
            del self._open[op.process]
        if isinstance(op.process, int) and op.process > self._last_process:
            self._last_process = op.process
        self._ops.append(op)

    # -- reading -------------------------------------------------------------------------------------------

    def pairs(self, f: str | None = None) -> list[Pair]:
        """The operations (with this `f`), in the order in which they were invoked, without observations."""
        pairs: dict[int, Pair] = {}
        under_way: dict[Process, Op] = {}
        for op in self._ops:
            if f is not None and op.f != f:
                continue  # a completion has the f of its invocation
            if op.type == "invoke":
                under_way[op.process] = op
                pairs[op.index] = Pair(op, None)
            elif op.process in under_way:
                invoked = under_way.pop(op.process)
                pairs[invoked.index] = Pair(invoked, op)
        return list(pairs.values())

    def notes(self, f: str) -> list[Op]:
        """The observations with this `f`, in the order in which they were recorded."""
        return _without_invocation(op for op in self._ops if op.f == f)

    def observations(self) -> list[Op]:
        """All entries that neither begin nor complete an operation, including those of the nemesis."""
        return _without_invocation(self._ops)

    # -- text ----------------------------------------------------------------------------------------------

    def lines(self) -> Iterator[str]:
        """Each entry as one line of JSON."""
        for op in self._ops:
            yield _encode(
                {
                    "index": op.index,
                    "time_ns": op.time_ns,
                    "process": op.process,
                    "type": op.type,
                    "f": op.f,
                    "key": op.key,
                    "value": op.value,
                }
            )

    def dump(self) -> str:
        return "".join(line + "\n" for line in self.lines())

    @classmethod
    def merged(cls, entries: Iterable[Op]) -> "History":
        """Return the history of entries from several recorders with one clock, in the order of their times.

        Entries with the same time keep their order. Raises `HistoryError`.
        """
        return cls.of(sorted(entries, key=lambda op: op.time_ns))

    @classmethod
    def of(cls, entries: Iterable[Op]) -> "History":
        """Return the history of these entries, numbered in the given order. Raises `HistoryError`."""
        history = cls()
        for index, op in enumerate(entries):
            history._admit(Op(index, op.time_ns, op.process, op.type, op.f, op.key, op.value))
        return history

    @classmethod
    def parse(cls, lines: Iterable[str]) -> "History":
        """Parse the lines of a history, as `from_json` does. Raises `HistoryError`."""
        return cls.from_json("\n".join(line.removesuffix("\n") for line in lines))

    @classmethod
    def from_json(cls, text: str, *, paired: bool = False) -> "History":
        """Parse JSON lines or a JSON array. Empty lines, comments and a header are skipped. Raises `HistoryError`.

        An entry needs `process`, `type` and `f`. If it has an `index`, that must be its position. With `paired`,
        an `ok` or a `fail` needs its invocation. Only an entry as `dump` writes it can be an observation: if nobody
        invokes its `f`, or if its process has a name and never invokes that `f`.
        """
        history = cls()
        unpaired: list[tuple[int, Op, bool]] = []
        try:
            for place, (line, record) in enumerate(read_json(text)):
                if place or not is_header(record):
                    in_progress = len(history._open)
                    history._admit_record(line, record)
                    op = history[-1]
                    if paired and len(history._open) == in_progress and needs_invocation(op.process, op.type):
                        dumped = isinstance(record, dict) and record.keys() == _FIELDS - {"time"}
                        unpaired.append((line, op, dumped))
        except ValueError as error:
            raise HistoryError(str(error)) from error
        invoked = {(op.process, op.f) for op in history if op.type == "invoke"} if unpaired else set()
        functions = {f for _, f in invoked}
        for line, op, dumped in unpaired:
            numbered = str(op.process).strip().isdecimal()
            if not dumped or (op.process, op.f) in invoked or (numbered and op.f in functions):
                raise HistoryError(f"line {line}: {not_invoked(op.process, op.f)}")
        return history

    def _admit_record(self, line: int, record: Any) -> None:
        try:
            op = _json_op(record, len(self))
        except HistoryError as error:
            raise HistoryError(f"line {line} is not a history entry: {error}") from None
        try:
            if op.index != len(self):
                raise HistoryError(
                    f"expected index {len(self)}, found {op.index}. If no entry is missing, leave out the indices"
                )
            self._admit(op)
        except HistoryError as error:
            raise HistoryError(f"line {line}: {error}") from None


def _without_invocation(entries: Iterable[Op]) -> list[Op]:
    found: list[Op] = []
    under_way: set[Process] = set()
    for op in entries:
        if op.type == "invoke":
            under_way.add(op.process)
        elif op.process in under_way:
            under_way.discard(op.process)
        else:
            found.append(op)
    return found


def is_nemesis(process: Process) -> bool:
    return isinstance(process, str) and process.startswith("nemesis")


def needs_invocation(process: Process, type_: OpType) -> bool:
    """Whether an entry of a file claims to be the definite outcome of an operation."""
    return type_ in ("ok", "fail") and not is_nemesis(process)


def not_invoked(process: Process, f: str) -> str:
    return f"process {process!r} completes {f!r}, but has no operation in progress"


def is_header(record: object) -> bool:
    """Whether this first value of a file describes the run, and is not an entry: see `kept.py`."""
    return isinstance(record, dict) and "run" in record and "type" not in record


def check_fields(record: Mapping[str, Any]) -> None:
    """Raise `HistoryError` for a field such as `Value`, which must not be ignored as other unknown fields are."""
    for name in sorted(record.keys() - _FIELDS):
        meant = name.strip().lower()
        if meant in _FIELDS and meant not in record:
            raise HistoryError(f"the field {name!r} must be written {meant!r}")


def checked_time(time_ns: int) -> int:
    """Return the time of an entry that was read. Raises `HistoryError` if it is too large."""
    if abs(time_ns) >= _TIME_LIMIT_NS:
        raise HistoryError("the time has more than 30 digits")
    return time_ns


def _json(value: Any, index: int) -> Any:
    """Return a copy of a value, in the form in which it would be read back."""
    match value:
        case None | bool() | int() | str():
            return value
        case float() if isfinite(value):
            return value
        case dict() if all(isinstance(key, str) for key in value):
            return {key: _json(item, index) for key, item in value.items()}
        case list() | tuple():
            return [_json(item, index) for item in value]
    raise HistoryError(f"entry {index}: {value!r} is not a JSON value, so it was not recorded")


def _json_op(record: Any, place: int) -> Op:
    if isinstance(record, list) and len(record) == 4:  # Jepsen's oldest form
        record = dict(zip(("process", "type", "f", "value"), record, strict=True))
    if not isinstance(record, dict):
        raise HistoryError(f"expected an object with process, type, f and value, not {_shown(record)}")
    check_fields(record)
    if missing := [name for name in ("process", "type", "f") if name not in record]:
        raise HistoryError(f"it has no {', '.join(missing)}")
    type_ = record["type"]
    if type_ not in _TYPES:
        raise HistoryError(f"unknown type {_shown(type_)}; use {', '.join(_TYPES)}")
    if type_ == "ok" and "value" not in record and (others := sorted(record.keys() - _FIELDS)):
        raise HistoryError(f'it has {others[0]!r}, but no value. Rename the field, or add "value": null')
    time = "time_ns" if "time_ns" in record else "time"
    key = _field(record, "key", (str, int, type(None)), "a string, a whole number or null")
    return Op(
        _field(record, "index", (int,), "a whole number", place),
        checked_time(_field(record, time, (int,), "a whole number of nanoseconds", place)),
        _field(record, "process", (int, str), "a whole number or a string"),
        cast(OpType, type_),
        _field(record, "f", (str,), "a string"),
        None if key is None else str(key),
        record.get("value"),
    )


def _field(
    record: Mapping[str, Any], name: str, kinds: tuple[type, ...], wanted: str, default: object = None
) -> Any:
    value = record.get(name, default)
    if type(value) not in kinds:
        raise HistoryError(f"{name} must be {wanted}, not {_shown(value)}")
    return value


def _shown(value: object) -> str:
    if isinstance(value, list | dict):
        return "an array" if isinstance(value, list) else "an object"
    return json.dumps(value)[:40]
