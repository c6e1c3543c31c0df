"""The results of simulated runs, and their form as JSON."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from quorate.jepsen_like.coverage import Coverage
from quorate.jepsen_like.goals import GoalEvent
from quorate.jepsen_like.history import History
from quorate.jepsen_like.kept import from_json
from quorate.jepsen_like.record import FaultRecord, RunRecord, Window
from quorate.jepsen_like.report import RunSummary, document, summarise
from quorate.jepsen_like.verdict import Outcome, Verdict, judge

from .spec import RunSpec

Which = Literal["none", "failing", "all"]


@dataclass(frozen=True, slots=True)
class Keep:
    """What is kept of a run besides its summary: for no run, for those that are not valid ("failing"), or for all."""

    histories: Which = "failing"
    pages: Which = "none"
    trace: bool = False


@dataclass(frozen=True, slots=True)
class Result:
    """The result of one run. `history` holds its kept history (see `kept.py`) and `page` its HTML report. Each is "" if it was not kept.

    The summary has the figure `wall_s`, the seconds of real time that the run took. All else follows from the spec.
    """

    spec: RunSpec
    summary: RunSummary
    history: str = ""
    page: str = ""
    trace: tuple[str, ...] = ()
    goals: tuple[GoalEvent, ...] = ()
    marks: Mapping[str, int] = field(default_factory=dict)

    @property
    def outcome(self) -> Outcome:
        return self.summary.outcome


def lost(spec: RunSpec, why: str, command: str | None = None) -> Result:
    """Return the result of a run that returned nothing: `unknown`."""
    verdict = judge("run", [], 0, "the run returned nothing", doubts=[why])
    record = RunRecord(spec.workload, spec.seed, spec.names, spec.time_s, History(), (verdict,))
    return Result(spec, summarise(replace(record, command=spec.command() if command is None else command)))


def result_as_json(result: Result) -> dict[str, Any]:
    """Return a result as JSON, without its spec, which the caller has."""
    return {
        "summary": document(result.summary),
        "history": result.history,
        "page": result.page,
        "trace": list(result.trace),
        "goals": list(result.goals),
        "marks": dict(result.marks),
    }


def result_from_json(spec: RunSpec, found: dict[str, Any]) -> Result:
    """Return the result that `result_as_json` wrote."""
    summary = summary_from_json(found["summary"])
    trace, goals = tuple(found["trace"]), tuple(found["goals"])
    attempted = spec.attempted(summary.figures)
    return Result(attempted, summary, found["history"], found["page"], trace, goals, found["marks"])


def summary_from_json(found: dict[str, Any]) -> RunSummary:
    """Return the summary that `report.document` wrote, as in `results.json`."""
    return RunSummary(
        workload=found["workload"],
        seed=found["seed"],
        nodes=tuple(found["nodes"]),
        time_s=found["time_s"],
        outcome=found["outcome"],
        verdicts=tuple(from_json(Verdict, verdict) for verdict in found["verdicts"]),
        faults=tuple(from_json(FaultRecord, fault) for fault in found["faults"]),
        windows=tuple(from_json(Window, window) for window in found["windows"]),
        operations=found["operations"],
        trace_hash=found["trace_hash"],
        command=found["command"],
        figures=found["figures"],
        coverage=from_json(Coverage, found["coverage"]) if "coverage" in found else None,
    )
