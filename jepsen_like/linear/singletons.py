"""The singletons in the model of the registry. A singleton's first state stands for it as the owner of the name.

    create-singleton  invoked with the state, a text; ok true: the name was free; ok false: it was not
    find-singleton    ok null: the name is free; ok {"state"}: it has that first state; ok {}: it exists, but has not replied
    remove-singleton  ok true: the name is free now; ok false: it was free

Concurrent removals of one singleton may all succeed, as those of `Singletons.remove` do.
"""

from collections.abc import Callable
from dataclasses import replace

from quorate.jepsen_like.history import Pair

from .models import Effect, Refusal, State, Tenure, malformed, value_of

CREATE, FIND, REMOVE = "create-singleton", "find-singleton", "remove-singleton"
SINGLETON_FUNCTIONS = frozenset({CREATE, FIND, REMOVE})


def singleton_effect(pair: Pair) -> Effect | None:
    f = pair.invoked.f
    if pair.outcome == "fail" or (f == FIND and pair.outcome != "ok"):
        return None
    match f, value_of(pair) if pair.outcome == "ok" else True:
        case "create-singleton", True:
            return _create(pair)
        case "remove-singleton", True:
            return Effect(f, Tenure.freed, f, frees=True)
        case ("find-singleton", None) | ("remove-singleton", False):
            return _read(f"{f} saw none", lambda owner: owner is None)
        case "find-singleton", {"state": state}:
            return _read(f"{f} saw the state {state!r}", lambda owner: owner is not None and owner == state)
        case ("find-singleton", {}) | ("create-singleton", False):
            return _read(f"{f} saw one", lambda owner: owner is not None)
    raise malformed(pair.completed or pair.invoked, "null or an object" if f == FIND else "true or false")


def _create(pair: Pair) -> Effect:
    if not isinstance(first := pair.invoked.value, str):
        raise malformed(pair.invoked, "a text")

    def step(tenure: Tenure) -> State:
        return replace(tenure, owner=first) if tenure.owner is None else Refusal.NOW

    return Effect((CREATE, first), step, f"{CREATE} with {first!r}")


def _read(text: str, holds: Callable[[str | None], bool]) -> Effect:
    def step(tenure: Tenure) -> State:
        return tenure if holds(tenure.owner) else Refusal.NOW

    return Effect(text, step, text, eager=True, reads=True)
