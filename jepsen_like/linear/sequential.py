"""Makes a model from plain functions, which say what each operation does if it runs alone.

    counter = sequential_model(
        "counter",
        initial=0,
        writes={"add": lambda count, amount: (count + amount, count + amount)},
        reads={"get": lambda count, _: count},
    )
    check_linearizable(history, counter)

Pure.
"""

from collections.abc import Callable, Hashable, Mapping
from typing import Any

from quorate.core import ConfigError
from quorate.jepsen_like.history import Pair

from .models import Effect, Model, Refusal, Rules, State, freeze, show_value, value_of


def sequential_model(
    name: str,
    *,
    initial: Hashable,
    writes: Mapping[str, Callable[[Any, Any], tuple[Hashable, Any]]],
    reads: Mapping[str, Callable[[Any, Any], Any]] | None = None,
) -> Model:
    """Return the model of an object whose state is `initial` at first. Each key of a history is one such object.

    `writes` and `reads` have a pure function for each f. It gets the state and the value of the invocation. A write returns
    the next state and the reply, and a read returns only the reply. States must be hashable: numbers, tuples, frozensets.
    An operation that failed had no effect. One of unknown outcome takes effect at any later time, or never.
    """
    readers = dict(reads or {})

    def write(f: str, state: State, value: object) -> tuple[State, object]:
        result: Any = writes[f](state, value)
        match result:
            case (after, reply):
                return after, reply
            case _:
                raise ConfigError(
                    f"the write {f!r} of the model {name} must return (next state, reply), not {result!r:.80}"
                )

    def effect(pair: Pair, rules: Rules) -> Effect | None:
        f, value, answered = pair.invoked.f, pair.invoked.value, pair.outcome == "ok"
        only_reads = f in readers
        if pair.outcome == "fail" or (only_reads and not answered):
            return None
        seen = freeze(value_of(pair)) if answered else None

        def step(state: State) -> State:
            after, reply = (state, readers[f](state, value)) if only_reads else write(f, state, value)
            recorded = value if reply is None else reply  # as `History.complete` does
            return after if not answered or freeze(recorded) == seen else Refusal.NOW

        text = f if value is None else f"{f} {show_value(freeze(value))}"
        if answered:
            text += f" returned {show_value(seen)}"
        return Effect((f, freeze(value), answered, seen), step, text, eager=only_reads, reads=only_reads)

    return Model(name, f"the {name}", initial, frozenset([*writes, *readers]), effect, _show)


def _show(state: object) -> str:
    """Sets are sorted, because their order differs between processes."""
    if isinstance(state, frozenset):
        return "{" + ", ".join(sorted(map(_show, state), key=lambda text: (len(text), text))) + "}"
    return repr(state)
