"""The linearizability checker: is there an order, consistent with real time, in which all replies are correct?

    result = check_linearizable(history, "cas-register", rules="jepsen", initial=0)
    assert result.verdict.valid, result.verdict

Each key is searched on its own (an object of keys is linearizable if each key is). The searches run in rounds: each key
gets a small budget of steps first, and the undecided ones get four times as much in the next round. So one hard key does
not keep errors in the others from being found. A search that is stuck looks for a short slice without an order (`slices.py`).

If the steps or the memory run out, the verdict is `unknown`. It is `valid` only if every key was decided, and not if all
reads were ignored. If the history has lost ends of the log, see `rollbacks.py`. Pure.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import get_args

from quorate.core import ConfigError
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import excusing, lost_ends
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict, judge

from .budget import Budget
from .explain import explain_frontier
from .models import ABSENT, Model, Rules
from .operations import Operation, Partitions, counted, find_model, partition, unsupported
from .rollbacks import with_rollbacks
from .search import Search
from .slices import Slice, impossible_slice

MAX_STEPS = 2_000_000
MAX_STATES = 1_000_000
FIRST_ROUND_STEPS = 4_000
LATER_ROUNDS_FACTOR = 4
EXPLAIN_STEPS = 200_000  # for all windows together; about a second
WINDOWS_LIMIT = 5  # keys with an explanation; the others are only listed
PATIENCE_STEPS = 2_000  # without progress, before a search looks for an impossible slice
_WITHOUT_EFFECT = {
    "fail": ("failed", "failed, so they had no effect"),
    "info": ("unanswered", "tried to read, but got no reply"),
    "ok": ("null", "read null, which only the rules porcupine check"),
}


@dataclass(frozen=True, slots=True)
class Ignored:
    """Operations on which a verdict does not rest. `reason` is "failed", "unanswered", "null" or "unsupported"."""

    reason: str
    count: int
    why: str


@dataclass(frozen=True, slots=True)
class LinearResult:
    """The verdict, a window for each key without an order (the first few only), and the cost.

    `steps` is the number of configurations tried, and `states` the largest number of them held in memory.
    `explain_steps` were spent on slices and windows. `ignored` counts the operations that were left out.
    `undecided` are the keys for which no order was found or ruled out, because the budget was used up, or another key was invalid first.
    The result is true only if its verdict is valid.
    """

    verdict: Verdict
    windows: tuple[Window, ...] = ()
    steps: int = 0
    states: int = 0
    explain_steps: int = 0
    ignored: tuple[Ignored, ...] = ()
    undecided: tuple[str | None, ...] = ()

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
    ignore: Collection[str] = (),
) -> LinearResult:
    """Judge a history. `model` is a `Model` or one of `MODEL_NAMES`; `initial` is the first value of each object.

    `max_steps` limits the time (about 200,000 to 500,000 steps per second), and `max_states` the memory (some 300 bytes
    each, more for long strings). Both apply to all keys together. `explain_steps` limits the time for making windows small
    after an error was found. Operations that the model does not support are left out. If they return values and no read was
    checked, the verdict is `unknown`, unless `ignore` names their f's.

    Raises `HistoryError` for values that the model cannot read, and `ConfigError` for an unknown model or rules, or for an
    initial value that the model does not take.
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
    searches = {
        key: _KeySearch(operations, model, explain_steps) for key, operations in partitions.operations.items()
    }
    states = _search(searches, max_steps, max_states)
    explained = [key for key, search in searches.items() if search.outcome == "invalid"][:WINDOWS_LIMIT]
    windows = tuple(searches[key].window(key, explain_steps // len(explained)) for key in explained)
    verdict = _verdict(recorded, model, searches, windows, ignore)
    excused = excusing(losses, ["only that each key returns to its state before those rows"])
    return LinearResult(
        replace(verdict, summary=verdict.summary + excused),
        windows,
        sum(search.steps for search in searches.values()),
        states,
        sum(search.explain_steps for search in searches.values()),
        _ignored(recorded, model),
        tuple(key for key, search in searches.items() if search.outcome is None),
    )


class _KeySearch:
    """The search of one key. Each time that it has been stuck four times as long, it looks for an impossible slice again."""

    def __init__(self, operations: Sequence[Operation], model: Model, slice_steps: int) -> None:
        self.explain_steps = 0
        self._operations = operations
        self._model = model
        self._slice_steps = slice_steps
        self._search = Search(operations, model.initial)
        self._slice: Slice | None = None
        self._patience = PATIENCE_STEPS + len(operations) // 32  # looking for a slice passes over all of them
        self._reached = -1  # the earliest entry of the frontier
        self._reached_at = 0  # the number of steps when it was first seen there
        self._next_look = 0

    @property
    def outcome(self) -> str | None:
        return "invalid" if self._slice else self._search.outcome

    @property
    def steps(self) -> int:
        return self._search.steps

    @property
    def states(self) -> int:
        return self._search.states

    def advance(self, steps: int, *, states: int) -> None:
        """As `Search.advance`."""
        most_steps, most_states = self.steps + steps, self.states + states
        while self.outcome is None and self.steps < most_steps and self.states < most_states:
            self._search.advance(
                min(PATIENCE_STEPS, most_steps - self.steps), states=most_states - self.states
            )
            if self.outcome is None:
                self._look_if_stuck()

    def _look_if_stuck(self) -> None:
        frontier = self._search.frontier
        if frontier.earliest != self._reached:
            self._reached, self._reached_at = frontier.earliest, self.steps
            self._next_look = self.steps + self._patience
        elif self.steps >= self._next_look:
            stuck = self.steps - self._reached_at
            self._next_look = self._reached_at + LATER_ROUNDS_FACTOR * stuck
            budget = Budget(min(stuck, self._slice_steps))
            self._slice = impossible_slice(self._operations, frontier, budget)
            self.explain_steps += budget.used

    def window(self, key: str | None, steps: int) -> Window:
        """Explain why there is no order, within this number of steps."""
        budget = Budget(steps)
        window = explain_frontier(
            key, self._operations, self._model, self._search.frontier, self._slice, budget
        )
        self.explain_steps += budget.used
        return window


def _search(searches: Mapping[str | None, _KeySearch], max_steps: int, max_states: int) -> int:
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
    searches: Mapping[str | None, _KeySearch],
    windows: tuple[Window, ...],
    ignore: Collection[str],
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
        summary += f", which does not support {counted(partitions.passed_over)}"
    if partitions.passed_over and not total:
        doubts.append(unsupported(model, partitions.passed_over))
    elif not any(one.effect.reads for operations in partitions.operations.values() for one in operations):
        doubts += _unchecked_reads(partitions, model, ignore)
    return judge("linearizable", problems, total, summary, doubts=doubts)


def _unchecked_reads(partitions: Partitions, model: Model, ignore: Collection[str]) -> list[str]:
    """Return the doubts about a history of which no read was checked."""
    doubts: list[str] = []
    if unread := {f: count for f, count in partitions.unread.items() if f not in ignore}:
        doubts.append(f"no read was checked: {unsupported(model, unread)}")
    if partitions.without_effect.get("ok"):
        doubts.append(
            "no read was checked: all returned null, which Jepsen's rules always accept. To check them, use "
            "--rules porcupine"
        )
    return doubts


def _ignored(partitions: Partitions, model: Model) -> tuple[Ignored, ...]:
    ignored = [
        Ignored(reason, partitions.without_effect[outcome], why)
        for outcome, (reason, why) in _WITHOUT_EFFECT.items()
        if outcome in partitions.without_effect
    ]
    ignored += [
        Ignored("unsupported", count, f"{f!r}, which the model {model.name} does not support")
        for f, count in sorted(partitions.passed_over.items())
    ]
    return tuple(ignored)


def _keys(count: int) -> str:
    return " of 1 key" if count == 1 else f" of {count:,} keys"


def _place(key: str | None) -> str:
    return "" if key is None else f"{key}: "
