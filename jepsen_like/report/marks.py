"""What a report draws: operations and notes as marks, and the times in which nodes led, were down, or held names.

Every entry of the history belongs to a mark. `page_data` returns a run in the form that the page's script reads.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Any, Generic, Literal, TypeVar

from quorate.core.runtime.escapes import printable_lines
from quorate.jepsen_like.checkers import Interval, claim_intervals
from quorate.jepsen_like.history import Completion, History, HistoryError, Op, Process
from quorate.jepsen_like.record import FaultRecord, LeaderRecord, RunRecord, Window

from .text import value_text

DOWN = ("kill", "crash")  # faults of kinds with these prefixes leave their nodes without a process
PAUSED = ("pause",)
_COLUMNS = ("row", "f", "key", "from", "until", "outcome", "note", "invoked", "completed", "asked", "answer")
_OUTCOMES: tuple[Completion, ...] = ("ok", "fail", "info")

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Mark:
    """An operation, or a note (which has no invocation). `until_ns` is None if the operation has no completion."""

    invoked: Op | None
    completed: Op | None

    @property
    def first(self) -> Op:
        op = self.invoked or self.completed
        assert op is not None
        return op

    @property
    def note(self) -> bool:
        return self.invoked is None

    @property
    def from_ns(self) -> int:
        return self.first.time_ns

    @property
    def until_ns(self) -> int | None:
        return None if self.completed is None else self.completed.time_ns

    @property
    def outcome(self) -> Completion:
        """ "info" also if there is no completion."""
        if self.completed is None:
            return "info"
        assert self.completed.type != "invoke"
        return self.completed.type

    @property
    def indices(self) -> tuple[int, ...]:
        return tuple(op.index for op in (self.invoked, self.completed) if op is not None)


@dataclass(frozen=True, slots=True)
class Span:
    """A time in which a node was down or paused. `until_ns` is None if it lasted to the end."""

    node: str
    state: Literal["down", "paused"]
    from_ns: int
    until_ns: int | None


@dataclass(frozen=True, slots=True)
class Reign:
    """A time in which `node` said that it leads in `term`. `until_ns` is None if it lasted to the end."""

    node: str
    term: int
    from_ns: int
    until_ns: int | None


def marks_of(history: History) -> list[Mark]:
    """Return a mark for each operation and each note, in the order of their first entries."""
    marks: list[Mark] = []
    under_way: dict[Process, int] = {}
    for op in history:
        if op.type == "invoke":
            under_way[op.process] = len(marks)
            marks.append(Mark(op, None))
        elif op.process in under_way:
            place = under_way.pop(op.process)
            marks[place] = Mark(marks[place].invoked, op)
        else:
            marks.append(Mark(None, op))
    return marks


def window_marks(window: Window, marks: Iterable[Mark]) -> list[Mark]:
    """Return the marks that have an entry in the window, in the order of the history."""
    wanted = {*window.indices, window.culprit}
    return [mark for mark in marks if not wanted.isdisjoint(mark.indices)]


def reigns_of(leaders: Iterable[LeaderRecord]) -> list[Reign]:
    """Return who led when. Each record of a node replaces its previous one."""
    reigns: list[Reign] = []
    leading: dict[str, LeaderRecord] = {}
    for record in sorted(leaders, key=lambda leader: leader.from_ns):
        before = leading.get(record.node)
        if before is not None and record.leads and before.term == record.term:
            continue
        if before is not None:
            reigns.append(Reign(before.node, before.term, before.from_ns, record.from_ns))
            del leading[record.node]
        if record.leads:
            leading[record.node] = record
    reigns += [Reign(last.node, last.term, last.from_ns, None) for last in leading.values()]
    return sorted(reigns, key=lambda reign: (reign.from_ns, reign.node))


def spans_of(faults: Iterable[FaultRecord]) -> list[Span]:
    """Return when each node was down or paused, as far as the kinds of the faults show it."""
    spans: list[Span] = []
    for fault in faults:
        state: Literal["down", "paused"]
        if fault.kind.startswith(DOWN):
            state = "down"
        elif fault.kind.startswith(PAUSED):
            state = "paused"
        else:
            continue
        spans += [Span(node, state, fault.from_ns, fault.until_ns) for node in fault.nodes]
    return spans


def claims_of(history: History) -> tuple[dict[str, list[Interval]], str]:
    """Return who held each name when, and "" or the reason why this history does not show it."""
    try:
        return claim_intervals(history), ""
    except HistoryError as error:
        return {}, str(error)


def effects_of(history: History) -> dict[str, list[Interval]]:
    """Return, for each name and each of its fences and owners, the time from the first accepted "effect" to the last."""
    found: dict[str, dict[tuple[int, str], Interval]] = {}
    for op in history.notes("effect"):
        match op.value:
            case {"fence": int(fence), "owner": str(owner)} if op.key is not None and op.type == "ok":
                seen = found.setdefault(op.key, {})
                first = seen.get((fence, owner)) or Interval(op.key, fence, owner, op.time_ns, op.time_ns)
                seen[fence, owner] = replace(first, until_ns=op.time_ns)
    return {key: list(seen.values()) for key, seen in found.items()}


def owners_of(record: RunRecord) -> dict[str, list[Interval]]:
    """Return the observed owners of each singleton."""
    found: dict[str, list[Interval]] = {}
    for one in record.owners:
        until_ns = inf if one.until_ns is None else one.until_ns
        found.setdefault(one.key, []).append(Interval(one.key, one.fence, one.node, one.from_ns, until_ns))
    return found


def group_of(kind: str) -> str:
    """Return the group of a kind of fault: the part before the first hyphen."""
    return kind.partition("-")[0]


def end_ns(record: RunRecord) -> int:
    """Return the latest time in the record."""
    times = [round(record.time_s * 1e9), 1]
    times += [op.time_ns for op in record.history]
    times += [time for fault in record.faults for time in (fault.from_ns, fault.until_ns) if time is not None]
    times += [leader.from_ns for leader in record.leaders]
    return max(times)


def process_order(process: Process) -> tuple[int, int, str]:
    """The sort key of processes: numbers by size, then names."""
    return (0, process, "") if isinstance(process, int) else (1, 0, process)


class _Table(Generic[T]):
    """Distinct values, numbered in the order in which they were added."""

    def __init__(self) -> None:
        self.numbers: dict[T, int] = {}

    def number(self, value: T) -> int:
        return self.numbers.setdefault(value, len(self.numbers))


def page_data(record: RunRecord, marks: list[Mark], windows: Sequence[Window] = ()) -> dict[str, Any]:
    """Return the run as the page's script reads it: times in nanoseconds, strings in tables, marks as columns."""
    claims, claims_error = claims_of(record.history)
    effects = {key: held for key, held in effects_of(record.history).items() if key not in claims}
    observed = {key: held for key, held in owners_of(record).items() if key not in claims | effects}
    starts = [mark.from_ns for mark in marks] + [fault.from_ns for fault in record.faults]
    return {
        "workload": printable_lines(record.workload),
        "seed": record.seed,
        "nodes": [printable_lines(node) for node in record.nodes],
        "start": min([0, *starts]),
        "end": end_ns(record),
        **_mark_data(record, marks),
        "faults": _fault_data(record.faults),
        "spans": [[printable_lines(s.node), s.state, s.from_ns, s.until_ns] for s in spans_of(record.faults)],
        "reigns": [
            [printable_lines(r.node), r.term, r.from_ns, r.until_ns] for r in reigns_of(record.leaders)
        ],
        "claims": [claim for held in (claims | effects | observed).values() for claim in _claim_data(held)],
        "by_effects": bool(effects),
        "observed": bool(observed),
        "claims_error": printable_lines(claims_error),
        "windows": [_window_data(window, marks) for window in windows],
    }


def _mark_data(record: RunRecord, marks: list[Mark]) -> dict[str, Any]:
    rows = {p: n for n, p in enumerate(sorted({m.first.process for m in marks}, key=process_order))}
    functions, keys, values = _Table[str](), _Table[str](), _Table[str]()
    columns: dict[str, list[int | None]] = {name: [] for name in _COLUMNS}
    for mark in marks:
        op, invoked, completed = mark.first, mark.invoked, mark.completed
        cells: dict[str, int | None] = {
            "row": rows[op.process],
            "f": functions.number(op.f),
            "key": None if op.key is None else keys.number(op.key),
            "from": mark.from_ns,
            "until": mark.until_ns,
            "outcome": _OUTCOMES.index(mark.outcome),
            "note": int(mark.note),
            "invoked": None if invoked is None else invoked.index,
            "completed": None if completed is None else completed.index,
            "asked": None if invoked is None else values.number(value_text(invoked.value)),
            "answer": None if completed is None else values.number(value_text(completed.value)),
        }
        for name, cell in cells.items():
            columns[name].append(cell)
    return {
        "rows": [printable_lines(str(process)) for process in rows],
        "numbered": [int(isinstance(process, int)) for process in rows],
        "homes": [printable_lines(record.homes.get(process, "")) for process in rows],
        "fs": [printable_lines(f) for f in functions.numbers],
        "keys": [printable_lines(key) for key in keys.numbers],
        "values": list(values.numbers),
        "marks": columns,
    }


def _fault_data(faults: Iterable[FaultRecord]) -> list[dict[str, Any]]:
    """Return the faults with their groups. The timeline has a row for each group."""
    return [
        {
            "group": printable_lines(group_of(fault.kind)),
            "kind": printable_lines(fault.kind),
            "nodes": [printable_lines(node) for node in fault.nodes],
            "from": fault.from_ns,
            "until": fault.until_ns,
            "evidence": fault.evidence,
            "detail": printable_lines(fault.detail),
        }
        for fault in faults
    ]


def _claim_data(held: list[Interval]) -> list[dict[str, Any]]:
    """Return the claims on one name. Claims that overlap are put into different lanes, and are `shared`."""
    ends: list[float] = []
    lasts: list[dict[str, Any]] = []  # the last claim of each lane
    data: list[dict[str, Any]] = []
    for claim in sorted(held, key=lambda interval: (interval.from_ns, interval.fence)):
        lane = next((n for n, end in enumerate(ends) if end <= claim.from_ns), len(ends))
        others = [last for last, end in zip(lasts, ends, strict=True) if end > claim.from_ns]
        for other in others:
            other["shared"] = True
        ends[lane : lane + 1] = [claim.until_ns]
        data.append(
            {
                "key": printable_lines(claim.key),
                "fence": claim.fence,
                "owner": printable_lines(claim.owner),
                "from": claim.from_ns,
                "until": None if claim.until_ns == inf else claim.until_ns,
                "lane": lane,
                "shared": bool(others),
            }
        )
        lasts[lane : lane + 1] = [data[-1]]
    return data


def _window_data(window: Window, marks: list[Mark]) -> dict[str, Any]:
    wanted = {*window.indices, window.culprit}
    members = [n for n, mark in enumerate(marks) if not wanted.isdisjoint(mark.indices)]
    culprits = [n for n in members if window.culprit in marks[n].indices]
    return {
        "key": None if window.key is None else printable_lines(window.key),
        "marks": members,
        "culprit": culprits[0] if culprits else None,
        "why": printable_lines(window.why),
    }
