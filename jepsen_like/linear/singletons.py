"""The model of the names of singletons: each is free, or has the singleton that one creator has given its first state.

    create   invoked with the state, a text; ok true: the name was free; ok false: it was not
    find     ok null: the name is free; ok {"state"}: the singleton has that first state; ok {}: it exists, but has not replied
    remove   ok true: the name is free now; ok false: it was free

Concurrent removals of one singleton may all succeed, as those of `Singletons.remove` do.
"""

from collections.abc import Callable

from quorate.jepsen_like.history import Pair

from .models import Effect, Model, Refusal, Rules, State, malformed, show_value, value_of

FUNCTIONS = frozenset({"create", "find", "remove"})


def singletons() -> Model:
    """The state is the first state of the singleton, or None for a free name."""
    return Model("singletons", "the singleton", None, FUNCTIONS, _effect, show_value)


def _effect(pair: Pair, rules: Rules) -> Effect | None:
    f, first = pair.invoked.f, pair.invoked.value
    if pair.outcome == "fail" or (f == "find" and pair.outcome != "ok"):
        return None
    match f, value_of(pair) if pair.outcome == "ok" else True:
        case "create", True:
            return Effect(
                (f, first), lambda now: first if now is None else Refusal.NOW, f"create with {first!r}"
            )
        case "remove", True:
            return Effect(f, lambda now: None, "remove", frees=True)
        case ("find", None) | ("remove", False):
            return _read(f"{f} saw no singleton", lambda now: now is None)
        case "find", {"state": state}:
            return _read(f"find saw the state {state!r}", lambda now: now is not None and now == state)
        case ("find", {}) | ("create", False):
            return _read(f"{f} saw a singleton", lambda now: now is not None)
    raise malformed(pair.completed or pair.invoked, "null or an object" if f == "find" else "true or false")


def _read(text: str, holds: Callable[[State], bool]) -> Effect:
    return Effect(text, lambda now: now if holds(now) else Refusal.NOW, text, eager=True, reads=True)
