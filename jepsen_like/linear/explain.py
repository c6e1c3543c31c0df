"""Explains why the operations on one key are not linearizable: the smallest window of operations, and a line that says what was expected.

The *culprit* is the first completion that fits no order: the history has an order if it is cut before the culprit, and
none if it is cut after it. (An operation in progress at the cut keeps the effect that its completion reports later, but
may also have had none.)

The *window* is the culprit and the fewest other operations that still rule it out when all remaining ones are excused. An
excused operation may have taken effect in its time, or not at all. The window is minimal: with one more operation excused
there is an order. So a stale read is shown with the write that it missed, and not with the hundred writes before.

The *candidates* are the orders of the window's operations, each up to the first step that real time or the model rules
out. Excused operations may take effect between the steps.

All three are searched for within a budget of steps. If it runs out, the culprit may be later and the window larger than
necessary, but the window still has no order.

In a long history, only a slice before the culprit is searched (see `slices.py`), so the cost does not grow with what came
before. The window then begins with the slice's anchor, which a minimal one might do without. If there is no such slice, the
window shows the culprit's *surroundings*: the last few operations before it, which alone may well have an order. Pure.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import cast

from quorate.jepsen_like.record import Candidate, Window

from .budget import Budget
from .models import ABSENT, Effect, Model, Refusal, State
from .operations import Operation
from .search import Frontier, Search
from .slices import Slice, cut_at, impossible_slice

SHOWN = 3  # possible states that the line lists
SHORT = 100  # operations; a history up to this length is searched whole, unless that was too hard
WHOLE_LIMIT = 1_000  # operations; so is one up to this length, if it has no impossible slice
WINDOW_LIMIT = (
    12  # operations; if the budget leaves a larger window of a long history, the surroundings are shown
)
SURROUNDINGS = 5  # operations
CANDIDATES_LIMIT = 12
ORDERED_LIMIT = 8  # operations; a larger window has no candidates
PERMUTED_LIMIT = 3  # operations; in a larger window, orders that contradict real time are not listed


def explain(key: str | None, operations: Sequence[Operation], model: Model, *, max_steps: int) -> Window:
    """Return the window of a key whose operations have no order. Searches all of them, so it suits short histories."""
    return _window(key, operations, model, 0, Budget(max_steps))


def explain_frontier(
    key: str | None,
    operations: Sequence[Operation],
    model: Model,
    frontier: Frontier,
    known: Slice | None,
    budget: Budget,
) -> Window:
    """Return the window of a key whose search has failed at `frontier`. `known` is an impossible slice, if one was found."""
    cut = cut_at(operations, frontier.latest)
    if len(cut) <= SHORT and known is None:
        return _window(key, cut, model, frontier.earliest, budget)
    window = None
    if found := known or _slice_within(cut, frontier, budget):
        window = _window(
            key,
            found.operations,
            replace(model, initial=found.anchor.effect.leaves),
            frontier.earliest,
            budget,
        )
        window = _anchored(window, found.anchor, cut, model)
    elif len(cut) <= WHOLE_LIMIT:
        window = _window(key, cut, model, frontier.earliest, budget)
    if window is None or (not budget.left and len(window.indices) > 2 * WINDOW_LIMIT):
        return _surroundings(key, cut, model, frontier, exhaustive=known is None)
    return window


def _slice_within(cut: Sequence[Operation], frontier: Frontier, budget: Budget) -> Slice | None:
    """Look for a slice with a part of the budget, so that the rest can make it small."""
    part = Budget(budget.left // 4)
    found = impossible_slice(cut, frontier, part)
    budget.used += part.used
    return found


def _anchored(window: Window, anchor: Operation, cut: Sequence[Operation], model: Model) -> Window:
    """Add the anchor to the window of its slice, unless the culprit is impossible in every state that there ever was."""
    culprit = next(operation for operation in reversed(cut) if operation.completed == window.culprit)
    states = {
        model.initial,
        *(one.effect.leaves for one in cut if one is not culprit and not one.effect.reads),
    }
    if ABSENT not in states and all(isinstance(culprit.effect.step(state), Refusal) for state in states):
        alone = Candidate((culprit.invoked,), window.why)
        return replace(window, indices=_entries([culprit]), candidates=(alone,))
    others = len(window.indices) // 2 - 1
    return replace(
        window,
        indices=tuple(sorted({*_entries([anchor]), *window.indices})),
        why=_no_order(culprit, others + 1) if window.why == _no_order(culprit, others) else window.why,
        candidates=tuple(replace(one, steps=(anchor.invoked, *one.steps)) for one in window.candidates),
    )


def _surroundings(
    key: str | None, cut: Sequence[Operation], model: Model, frontier: Frontier, *, exhaustive: bool
) -> Window:
    """Return the culprit with the last changes before it. Only an `exhaustive` search knows all states at its frontier."""
    culprit = next(operation for operation in reversed(cut) if operation.completed == frontier.latest)
    changes = (one for one in reversed(cut) if one is not culprit and not one.effect.reads)
    why = f"{culprit.effect.text} fits no order of the {len(cut) - 1:,} operations before it"
    if exhaustive and frontier.earliest == frontier.latest and 0 < len(frontier.states) <= SHOWN:
        why += f", after which {model.noun} is {_either(frontier.states, model)}"
    return Window(key, _entries([culprit, *islice(changes, SURROUNDINGS)]), frontier.latest, why)


def _window(
    key: str | None, operations: Sequence[Operation], model: Model, earliest: int, budget: Budget
) -> Window:
    until = _first_bad(operations, model.initial, earliest, budget)
    cut = cut_at(operations, until)
    culprit = next(operation for operation in cut if operation.completed == until)
    kept = _shrink(cut, culprit, model.initial, budget)
    why = _expectation(cut, culprit, model, budget) or _no_order(culprit, len(kept) - 1)
    candidates = (
        _candidates([], kept, _excused(cut, kept), model, budget) if len(kept) <= ORDERED_LIMIT else ()
    )
    return Window(key, _entries(kept), until, why, tuple(islice(candidates, CANDIDATES_LIMIT)))


def _entries(operations: Sequence[Operation]) -> tuple[int, ...]:
    ends = {entry for one in operations for entry in (one.invoked, one.completed) if entry is not None}
    return tuple(sorted(ends))


def _no_order(culprit: Operation, others: int) -> str:
    if not others:
        return f"{culprit.effect.text} cannot be linearized, whatever else took effect"
    return f"{culprit.effect.text} cannot be linearized with the {others} other operations of this window"


def _first_bad(operations: Sequence[Operation], initial: State, earliest: int, budget: Budget) -> int:
    """Return the first completion with which there is no order. Without it there is one. It is not before `earliest`."""
    completions = sorted(operation.completed for operation in operations if operation.completed is not None)
    low, high = bisect_left(completions, earliest), len(completions) - 1  # it is one of these
    while low < high:
        middle = (low + high) // 2
        match budget.impossible(cut_at(operations, completions[middle]), initial):
            case None:
                break
            case True:
                high = middle
            case False:
                low = middle + 1
    return completions[high]


def _shrink(cut: Sequence[Operation], culprit: Operation, initial: State, budget: Budget) -> list[Operation]:
    """Return the culprit and the fewest others that rule it out."""
    needed = [
        operation
        for operation in cut
        if operation.completed is not None and operation is not culprit and not operation.excused
    ]
    needed.sort(key=lambda operation: (_tells(operation.effect), operation.invoked))
    size = max(1, len(needed))
    while needed and budget.left:
        start = 0
        while start < len(needed) and budget.left:
            fewer = needed[:start] + needed[start + size :]
            if _still_impossible(cut, fewer, culprit, initial, budget):
                needed = fewer
            else:
                start += size
        if size == 1:
            break
        size = (size + 1) // 2
    return [*needed, culprit]


def _tells(effect: Effect) -> int:
    """How informative an operation is in a window. The least informative ones are excused first."""
    return 0 if effect.reads else 1 if effect.frees else 2


def _still_impossible(
    cut: Sequence[Operation], needed: Sequence[Operation], culprit: Operation, initial: State, budget: Budget
) -> bool:
    keep = {id(operation) for operation in needed} | {id(culprit)}
    eased = [
        operation
        if id(operation) in keep or operation.completed is None
        else replace(operation, excused=True)
        for operation in cut
        if id(operation) in keep or not operation.effect.reads
    ]
    return budget.impossible(eased, initial) is True


def _expectation(cut: Sequence[Operation], culprit: Operation, model: Model, budget: Budget) -> str | None:
    """Say what the object can be at the culprit. None if that is not why the culprit does not fit, or if it is unknown."""
    others = [_beside_a_probe(operation) for operation in cut if operation is not culprit]
    possible: list[State] = []
    while len(possible) <= SHOWN:
        probe = replace(culprit, effect=_probe(frozenset(possible)), excused=False)
        search = budget.search([*others, probe], (model.initial, ABSENT))
        if search.outcome is None:
            return None
        if search.outcome == "invalid":
            break
        _, state = cast("tuple[State, State]", search.final)
        if not isinstance(culprit.effect.step(state), Refusal):
            return None
        possible.append(state)
    if not possible:
        return None
    return _only(culprit, possible, model)


def _either(states: Sequence[State], model: Model) -> str:
    shown = sorted(model.show(state) for state in states)
    return shown[0] if len(shown) == 1 else f"{', '.join(shown[:-1])} or {shown[-1]}"


def _only(operation: Operation, possible: Sequence[State], model: Model) -> str:
    options = _either(possible[:SHOWN], model)
    if len(possible) > SHOWN:
        return (
            f"{operation.effect.text}, which fits no state that {model.noun} can have here, such as {options}"
        )
    return f"{operation.effect.text}, but {model.noun} can only be {options} here"


def _beside_a_probe(operation: Operation) -> Operation:
    """Return the operation for states that also carry what a probe has seen."""
    plain = operation.effect.step

    def step(state: tuple[State, State]) -> State:
        after = plain(state[0])
        return after if isinstance(after, Refusal) else (after, state[1])

    return replace(operation, effect=replace(operation.effect, step=step))


def _probe(known: frozenset[State]) -> Effect:
    """Return an effect that records the state, unless it is in `known`."""
    return Effect("probe", lambda state: Refusal.NOW if state[0] in known else (state[0], state[0]), "probe")


# -- candidate orders ----------------------------------------------------------------------------------------


def _excused(cut: Sequence[Operation], kept: Sequence[Operation]) -> list[Operation]:
    """Return the operations outside the window that may have changed the state."""
    inside = {id(operation) for operation in kept}
    return [
        _beside_a_probe(operation if operation.completed is None else replace(operation, excused=True))
        for operation in cut
        if id(operation) not in inside and not operation.effect.reads
    ]


def _candidates(
    placed: list[Operation], rest: Sequence[Operation], excused: list[Operation], model: Model, budget: Budget
) -> Iterator[Candidate]:
    """Yield the orders that begin with `placed`, which is possible. Leaves out those that the budget cannot decide."""
    for operation in sorted(rest, key=lambda one: one.invoked):
        order = [*placed, operation]
        steps = tuple(one.invoked for one in order)
        later = [one for one in rest if one is not operation]
        missed = [one for one in later if one.completed is not None and one.completed < operation.invoked]
        if missed:
            if len(placed) + len(rest) <= PERMUTED_LIMIT:
                yield Candidate(
                    steps,
                    f"{operation.effect.text} began (entry {operation.invoked}) only after "
                    f"{missed[0].effect.text} had completed (entry {missed[0].completed})",
                )
            continue
        match _in_order(order, excused, model, budget).outcome:
            case "valid":
                yield from _candidates(order, later, excused, model, budget)
            case "invalid":
                yield Candidate(steps, _refusal(placed, operation, excused, model, budget))
            case _:
                return


def _refusal(
    placed: list[Operation], operation: Operation, excused: list[Operation], model: Model, budget: Budget
) -> str:
    """Say what the object can be after `placed`, where `operation` is impossible."""
    possible: list[State] = []
    while len(possible) <= SHOWN:
        new = Effect("probe", lambda state: Refusal.NOW if state in possible else state, "probe")
        search = _in_order([*placed, replace(operation, effect=new)], excused, model, budget)
        if search.outcome == "invalid" and possible:
            break
        if search.outcome != "valid":
            return f"{operation.effect.text} is impossible here"
        _, (_, state) = cast("tuple[State, tuple[int, State]]", search.final)
        possible.append(state)
    return _only(operation, possible, model)


def _in_order(order: list[Operation], excused: list[Operation], model: Model, budget: Budget) -> Search:
    """Search with the operations of `order` forced into that order."""
    turns = [_in_turn(operation, turn) for turn, operation in enumerate(order)]
    operations = sorted([*excused, *turns], key=lambda operation: operation.invoked)
    return budget.search(operations, (model.initial, (0, ABSENT)))


def _in_turn(operation: Operation, turn: int) -> Operation:
    """Return the operation for states that also carry the next turn, and the state in which the last turn was taken."""
    effect = operation.effect

    def step(state: tuple[State, tuple[int, State]]) -> State:
        after = effect.step(state[0]) if state[1][0] == turn else Refusal.NOW
        return Refusal.NOW if isinstance(after, Refusal) else (after, (turn + 1, state[0]))

    return replace(operation, effect=Effect(("turn", turn), step, effect.text, resets=effect.resets))
