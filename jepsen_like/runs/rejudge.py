"""Judges a kept history again, without running anything.

The checkers of the workload and the evidence are redone. The other verdicts of the run (`run`, `nodes`, `errors`, `turns`,
`majority`, `bridges`, `isolations`) need more than a history, so they are carried over. So is every verdict that was worse than it is now, since the
history may lack what the checker saw. A run is therefore never better than it was.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from quorate.jepsen_like.checkers import check_evidence
from quorate.jepsen_like.history import HistoryError
from quorate.jepsen_like.kept import parse_kept
from quorate.jepsen_like.linear import Model, Rules, check_strictly, parse_history
from quorate.jepsen_like.record import RunRecord, Window, worst
from quorate.jepsen_like.report.excerpts import shown_windows
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import CONTROLS, WORKLOADS, RunContext, find_workload

from .checking import has_goals, unjudged
from .runner import SERVED_MIN

_RANK = {"valid": 0, "unknown": 1, "invalid": 2}


def rejudge(
    text: str,
    *,
    workload: str | None = None,
    model: Model | None = None,
    rules: Rules = "jepsen",
    independent: bool | None = None,
    ignore: Collection[str] = (),
) -> RunRecord:
    """Return the record of the history in `text`, judged by `model`, or by `workload`, or by the workload that it names.

    `rules`, `independent` and `ignore` are for `model`, as in `check_strictly`.
    A module that only the text names is never imported. Raises `HistoryError` if the text is invalid or does not say how to
    judge it, and `ConfigError` for an unknown `workload`.
    """
    old = parse_kept(text) or _bare(text, workload, model, independent)
    checkers = {verdict.checker for verdict in old.verdicts}
    verdicts: list[Verdict] = []
    windows: Sequence[Window] = ()
    if model is not None:
        linear = check_strictly(old.history, model, rules=rules, independent=independent, ignore=ignore)
        verdicts, windows = [linear.verdict], linear.windows
    elif workload is None and ":" in old.workload:
        raise HistoryError(
            f"its workload is {old.workload!r}, and loading that runs its code. If you trust it, name it with --workload."
        )
    elif (
        workload is not None or old.workload in {*WORKLOADS, *CONTROLS}
    ) and "run" not in checkers:  # the run finished
        verdicts, windows = _check(old, workload or old.workload)
    if "evidence" in checkers:
        verdicts.append(check_evidence(old.history, old.faults, ok_in_faults_min=SERVED_MIN))
    new = _merged(old, verdicts, windows)
    return new if _entries(new) == _entries(old) else replace(new, deliveries=None)


def _bare(text: str, workload: str | None, model: Model | None, independent: bool | None) -> RunRecord:
    """Return the record of a history without a header."""
    history = parse_history(text, independent=False if model is None else independent)
    time_s = max((op.time_s for op in history), default=0.0)
    if model is not None:
        return RunRecord(model.name, None, (), time_s, history, (), where="")
    if workload is None:
        raise HistoryError("it does not name its workload: say how to judge it, with --model or --workload")
    doubt = "the file has no header, so the faults and the errors of the run are unknown"
    verdict = judge("record", [], 0, "only the history was kept", doubts=[doubt])
    return RunRecord(workload, None, (), time_s, history, (verdict,), where="")


def _check(record: RunRecord, name: str) -> tuple[list[Verdict], list[Window]]:
    kind = find_workload(name)
    try:
        workload = kind()
        verdicts, windows = workload.check(RunContext(record.nodes, history=record.history))
    except HistoryError, KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 -- a user's checker may need the state of the run, and fail in any way
        doubt = f"{name} cannot be checked from a history alone: {type(error).__name__}: {error}"
        return [judge("workload", [], 0, "its checkers did not run again", doubts=[doubt])], []
    own = [verdict for verdict in verdicts if verdict.checker != "errors"]
    goals = name == record.workload and has_goals(workload)  # only a run evaluates them
    return own + unjudged(own, goals=goals), windows


def _merged(old: RunRecord, redone: list[Verdict], windows: Sequence[Window]) -> RunRecord:
    verdicts: list[Verdict] = []
    carried: list[str] = []
    for checker in dict.fromkeys(verdict.checker for verdict in (*old.verdicts, *redone)):
        before = [verdict for verdict in old.verdicts if verdict.checker == checker]
        now = [verdict for verdict in redone if verdict.checker == checker]
        if not now or (before and _RANK[worst(before)] > _RANK[worst(now)]):
            verdicts += before
            carried.append(checker)
        else:
            verdicts += now
    return replace(
        old, verdicts=tuple(verdicts), windows=tuple(windows) or old.windows, carried=tuple(carried)
    )


def _entries(record: RunRecord) -> list[tuple[int, ...]]:
    """The entries of each window. Deliveries were recorded only for the windows of the original run."""
    return [window.indices for window in shown_windows(record)]
