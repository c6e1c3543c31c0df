"""Calls the checkers of a workload, in simulated and in real runs.

They are often a user's code. However they end, the run keeps its history, and is valid only if they have said so.
"""

import traceback
from collections.abc import Callable
from typing import Any

from quorate.core import ConfigError
from quorate.jepsen_like.goals import declared
from quorate.jepsen_like.history import History, Pair
from quorate.jepsen_like.nemesis import StillDown
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import Hang, SimulationError
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import RunContext, Workload, no_surprises

SHOWN_FRAMES = 4  # of an unexpected exception

Checked = tuple[list[Verdict], list[Window]]


def check_run(workload: Workload, context: RunContext) -> Checked:
    """Return the workload's verdicts on a finished run, and those that it cannot opt out of. Raises `ConfigError`."""

    def check() -> Checked:
        found: Any = workload.check(context)
        match found:
            case [[*verdicts], [*windows]] if all(isinstance(one, Verdict) for one in verdicts):
                return verdicts, windows
            case _:
                raise ConfigError(f"check must return (verdicts, windows), not {found!r:.80}")

    verdicts, windows = guarded(check)
    verdicts += unjudged(verdicts, goals=has_goals(workload))
    if context.surprises and all(one.checker != "errors" for one in verdicts):
        verdicts.append(no_surprises(context, len(context.history)))
    noted = context.acted and any(op.process != "nemesis" for op in context.history)
    tried = noted or _operations(context.history)
    if doubts := unserved(context.history) if tried else ["no operation was tried"]:
        verdicts.append(judge("clients", [], 1, "the run proves nothing", doubts=doubts))
    return verdicts, windows


def guarded(check: Callable[[], Checked]) -> Checked:
    """Call a checker. A failed `assert` or `pytest.fail` becomes `invalid`, and any other error `unknown`. Raises `ConfigError`."""
    try:
        return check()
    except ConfigError, KeyboardInterrupt:
        raise
    except BaseException as error:  # noqa: BLE001 -- also `SystemExit`, and the exception of `pytest.fail`
        failed = isinstance(error, AssertionError) or type(error).__name__ == "Failed"
        return [unfinished(told(error), failed=failed)], []


def unfinished(why: str, *, failed: bool = False) -> Verdict:
    return judge("checkers", [why] if failed else [], 1, "a checker did not finish", doubts=[why])


def has_goals(workload: Workload) -> bool:
    return bool(declared(type(workload), *workload.exports))


def unjudged(verdicts: list[Verdict], *, goals: bool) -> list[Verdict]:
    """Return the verdict `unknown` if neither goals nor a verdict of the workload's own have judged the run."""
    if goals or any(one.checker != "errors" for one in verdicts):
        return []
    doubt = "the checkers returned no verdict of their own (the name 'errors' is the harness's)"
    return [judge("checkers", [], 1, "nothing was checked", doubts=[doubt])]


def unserved(history: History) -> list[str]:
    """Return a sentence if there were operations, and none of them succeeded."""
    pairs = _operations(history)
    if not pairs or any(pair.outcome == "ok" for pair in pairs):
        return []
    return [f"no operation succeeded, of {len(pairs):,} that were tried"]


def _operations(history: History) -> list[Pair]:
    """Return the operations without the final probes, which show only that the cluster has recovered."""
    return [pair for pair in history.pairs() if not str(pair.invoked.process).startswith("probe/")]


def told(error: BaseException) -> str:
    """Describe the error that ended a run, in one line."""
    cause = error.__cause__
    text = f"{type(error).__name__}: {error}"
    if isinstance(error, SimulationError | StillDown | TimeoutError):  # their messages say where
        return (
            text if cause is None or isinstance(error, Hang) else f"{text} ({type(cause).__name__}: {cause})"
        )
    frames = reversed(traceback.extract_tb(error.__traceback__)[-SHOWN_FRAMES:])
    where = " < ".join(f"{one.name} ({one.filename.rpartition('/')[2]}:{one.lineno})" for one in frames)
    return f"{text} in {where}"
