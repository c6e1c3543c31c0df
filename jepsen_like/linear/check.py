"""The linearizability checker: is there an order, consistent with real time, in which all replies are correct?

    result = check_linearizable(history, "cas-register", rules="jepsen", initial=0)
    assert result.verdict.valid, result.verdict

Each key is searched on its own (an object of keys is linearizable if each key is). The searches run in rounds: each key
gets a small budget of steps first, and the undecided ones get four times as much in the next round. So one hard key does
not keep errors in the others from being found. If the steps or the memory run out, the verdict is `unknown`. It is
`valid` only if every key was decided. If the history has lost ends of the log, see `rollbacks.py`. Pure.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import get_args

from quorate.core import ConfigError
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import excusing, lost_ends
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge

from .explain import explain
from .models import ABSENT, Model, Rules
from .operations import Partitions, find_model, partition
from .rollbacks import with_rollbacks
from .search import Search

MAX_STEPS = 2_000_000
MAX_STATES = 1_000_000
FIRST_ROUND_STEPS = 4_000
LATER_ROUNDS_FACTOR = 4
EXPLAIN_STEPS = 200_000  # for all windows together; about a second
WINDOWS_LIMIT = 5  # keys with an explanation; the others are only listed


@dataclass(frozen=True, slots=True)
class LinearResult:
    """The verdict, a window for each key without an order (the first few only), and the cost.

    `steps` is the number of configurations tried, and `states` the largest number of them held in memory.
    The result is true only if its verdict is valid.
    """

    verdict: Verdict
    windows: tuple[Window, ...] = ()
    steps: int = 0
    states: int = 0

    def __bool__(self) -> bool:
        return self.verdict.valid


def check_linearizable(
    history: History,
    model: Model | str,
    *,
    rules: Rules = "jepsen",
    initial: object = ABSENT,
    max_steps: int = MAX_STEPS,
    max_states: int = MAX_STATES,
    explain_steps: int = EXPLAIN_STEPS,
) -> LinearResult:
    """Judge a history. `model` is a `Model` or one of `MODEL_NAMES`; `initial` is the first value of each object.

    `max_steps` limits the time (about 200,000 to 500,000 steps per second), and `max_states` the memory (some 300 bytes
    each, more for long strings). Both apply to all keys together. `explain_steps` limits the time for making windows small
    after an error was found; with 0 a window is as large as its key. Raises `HistoryError` for values that the model cannot
    read, and `ConfigError` for an unknown model or rules, or for an initial value that the model does not take.
    """
    if rules not in get_args(Rules):
        raise ConfigError(f"unknown rules {rules!r}; use {', '.join(get_args(Rules))}")
    if isinstance(model, str):
        model = find_model(model, initial=initial)
    elif initial is not ABSENT:
        raise ConfigError("an initial value can only be given with the name of a model")
    partitions = recorded = partition(history, model, rules)
    if losses := lost_ends(history):
        partitions, model = with_rollbacks(history, losses, recorded, model)
    searches = {key: Search(operations, model.initial) for key, operations in partitions.operations.items()}
    states = _search(searches, max_steps, max_states)
    explained = [key for key, search in searches.items() if search.outcome == "invalid"][:WINDOWS_LIMIT]
    windows = tuple(
        explain(key, partitions.operations[key], model, max_steps=explain_steps // len(explained))
        for key in explained
    )
    steps = sum(search.steps for search in searches.values())
    verdict = _verdict(recorded, model, searches, windows, steps)
    excused = excusing(losses, ["only that each key returns to its state before those rows"])
    return LinearResult(replace(verdict, summary=verdict.summary + excused), windows, steps, states)


def _search(searches: Mapping[str | None, Search], max_steps: int, max_states: int) -> int:
    """Search in rounds until a key is invalid, all are decided, or a budget is used up. Returns the most states held."""
    quota, steps_left, most = FIRST_ROUND_STEPS, max_steps, 0
    held: dict[str | None, int] = {}
    undecided = dict(searches)
    while undecided and steps_left > 0 and sum(held.values()) < max_states:
        for key, search in list(undecided.items()):
            before = search.steps
            search.advance(min(quota, steps_left), states=max_states - sum(held.values()))
            steps_left -= search.steps - before
            held[key] = search.states
            most = max(most, sum(held.values()))
            if search.outcome is not None:
                del undecided[key], held[key]
        if any(search.outcome == "invalid" for search in searches.values()):
            break
        quota *= LATER_ROUNDS_FACTOR
    return most


def _verdict(
    partitions: Partitions,
    model: Model,
    searches: Mapping[str | None, Search],
    windows: tuple[Window, ...],
    steps: int,
) -> Verdict:
    checked = {
        key: sum(operation.completed is not None for operation in operations)
        for key, operations in partitions.operations.items()
    }
    problems = [f"{_place(window.key)}entry {window.culprit}: {window.why}" for window in windows]
    problems += [
        f"{_place(key)}no order explains its {checked[key]:,} answered operations"
        for key, search in searches.items()
        if search.outcome == "invalid" and key not in {window.key for window in windows}
    ]
    doubts = [
        f"{_place(key)}not decided within {search.steps:,} steps and {search.states:,} states"
        for key, search in searches.items()
        if search.outcome is None
    ]
    total = sum(checked.values())
    summary = f"{total:,} answered operations" + ("" if set(checked) <= {None} else _keys(len(checked)))
    summary += f", model {model.name}"
    if partitions.passed_over:
        functions = ", ".join(f"{count:,} {f!r}" for f, count in sorted(partitions.passed_over.items()))
        summary += f", which does not support {functions}"
        if not total:
            doubts.append(f"the model {model.name} does not support {functions}")
    return judge("linearizable", problems, total, summary, doubts=doubts)


def _keys(count: int) -> str:
    return " of 1 key" if count == 1 else f" of {count:,} keys"


def _place(key: str | None) -> str:
    return "" if key is None else f"{key}: "
