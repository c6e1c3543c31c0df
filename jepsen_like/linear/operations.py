"""Turns a history into the operations that a search orders, in one partition per key.

An operation consists of its effect and two places in the history. It takes effect after the entry `invoked` and before
the entry `completed`. Without `completed` it may take effect at any later time, or never. These are the full intervals
that the history allows.

Operations from which nothing follows are left out: reads without a reply, and what certainly did not happen. So are those
that the model does not support. All of them are counted. Entries of a process named nemesis are not operations.
"""

from bisect import insort
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from quorate.core import ConfigError
from quorate.jepsen_like.history import History, Pair, is_nemesis

from .models import ABSENT, Effect, Model, Rules, cas_register, fenced_mutex, key_value, mutex
from .registry import registry

MODEL_NAMES = ("cas-register", "kv", "mutex", "fenced-mutex", "registry")


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation. `excused`: it may have had no effect, although it was completed."""

    invoked: int
    completed: int | None
    effect: Effect
    excused: bool = False


@dataclass(frozen=True, slots=True)
class Partitions:
    """The operations by key, each in the order of invocation, and how many of each unsupported f were passed over.

    `unread` counts those of them that returned a value. `without_effect` counts by outcome the supported operations from
    which nothing follows.
    """

    operations: Mapping[str | None, tuple[Operation, ...]]
    passed_over: Mapping[str, int]
    unread: Mapping[str, int] = field(default_factory=dict[str, int])
    without_effect: Mapping[str, int] = field(default_factory=dict[str, int])


def find_model(name: str, *, initial: object = ABSENT) -> Model:
    """Return a model by its name. Raises `ConfigError` if it is unknown, or does not take an initial value."""
    match name:
        case "cas-register":
            return cas_register() if initial is ABSENT else cas_register(initial)
        case "kv":
            return key_value() if initial is ABSENT else key_value(initial)
    if name not in MODEL_NAMES:
        raise ConfigError(f"unknown model {name!r}; use {', '.join(MODEL_NAMES)}")
    if initial is not ABSENT:
        raise ConfigError(f"the model {name!r} takes no initial value")
    return {"mutex": mutex, "fenced-mutex": fenced_mutex, "registry": registry}[name]()


def partition(history: History, model: Model, rules: Rules = "jepsen") -> Partitions:
    """Return the operations of each key. Raises `HistoryError` for values that the model cannot read."""
    found: dict[str | None, list[Operation]] = {}
    general: list[Operation] = []
    passed_over: Counter[str] = Counter()
    unread: Counter[str] = Counter()
    without_effect: Counter[str] = Counter()
    for pair in history.pairs():
        if is_nemesis(pair.invoked.process):
            continue
        if pair.invoked.f not in model.functions:
            passed_over[pair.invoked.f] += 1
            if has_reply(pair):
                unread[pair.invoked.f] += 1
            continue
        effect = model.effect(pair, rules)
        everywhere = pair.invoked.f in model.everywhere
        operations = general if everywhere else found.setdefault(pair.invoked.key, [])
        if effect is None:
            without_effect[pair.outcome] += 1
            continue
        completed = None if pair.outcome == "info" or pair.completed is None else pair.completed.index
        operations.append(Operation(pair.invoked.index, completed, effect))
    for op, effect in model.implied(list(history.pairs())) if model.implied else ():
        insort(found.setdefault(op.key, []), Operation(op.index, None, effect), key=lambda one: one.invoked)
    for operations in found.values():
        _add_general(operations, general)
    by_key = {key: tuple(operations) for key, operations in found.items()}
    return Partitions(by_key, passed_over, unread, without_effect)


def has_reply(pair: Pair) -> bool:
    """Whether an operation succeeded, and returned something other than its own argument."""
    done = pair.completed
    return done is not None and done.type == "ok" and done.value not in (None, pair.invoked.value)


def counted(functions: Mapping[str, int]) -> str:
    return ", ".join(f"{count:,} {f!r}" for f, count in sorted(functions.items()))


def unsupported(model: Model, functions: Mapping[str, int]) -> str:
    return f"the model {model.name} does not support {counted(functions)}"


def _add_general(operations: list[Operation], general: list[Operation]) -> None:
    """Add the operations that apply to every key to those of one key, if they can matter there."""
    if not general:
        return
    names = {operation.effect.name for operation in operations}
    doubtful = {operation.effect.name for operation in operations if operation.completed is None}
    for operation in general:
        concerns = operation.effect.concerns
        if concerns is None or any(map(concerns, names)):
            spares = operation.effect.bounded and concerns is not None and any(map(concerns, doubtful))
            operations.append(replace(operation, excused=spares))
    operations.sort(key=lambda operation: operation.invoked)
