"""Judges a history from a file, for which the model is the only checker.

A workload knows what it records, and has other checkers for what its model leaves out. A file may use other names or forms
than the model expects. So here the verdict is `unknown` whenever it could depend on something that was not understood. Pure.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace

from quorate.jepsen_like.history import History, HistoryError, Pair, is_nemesis, not_invoked
from quorate.jepsen_like.verdict import judge

from .check import MAX_STATES, MAX_STEPS, LinearResult, check_linearizable
from .independent import is_independent
from .models import Model, Rules
from .operations import has_reply, unsupported

_READS = ("read", "get")
_BLIND_WRITES = ("write", "put", "append")
_NEED_VALUES = (*_READS, "write")
_BOTH_WAYS = "the values may be Jepsen's [key value], or plain pairs: say which, with --independent or --no-independent"


def check_strictly(
    history: History,
    model: Model,
    *,
    rules: Rules = "jepsen",
    independent: bool | None = None,
    ignore: Collection[str] = (),
    max_steps: int = MAX_STEPS,
    max_states: int = MAX_STATES,
) -> LinearResult:
    """Judge as `check_linearizable` does, but give no verdict that operations unknown to the model could change.

    `independent` is what `parse_history` was told. `ignore` names the f's that neither read nor change the objects.
    Raises `HistoryError` also if an operation of the model has a completion, but no invocation.
    """
    for op in history.observations():
        if op.f in model.functions and not is_nemesis(op.process):
            raise HistoryError(f"entry {op.index}: {not_invoked(op.process, op.f)}")
    if independent is None and is_independent(history) is None:
        return LinearResult(judge("linearizable", [], 0, f"model {model.name}", doubts=[_BOTH_WAYS]))
    result = check_linearizable(
        history, model, rules=rules, ignore=ignore, max_steps=max_steps, max_states=max_states
    )
    pairs = [pair for pair in history.pairs() if not is_nemesis(pair.invoked.process)]
    known = [pair for pair in pairs if pair.invoked.f in model.functions]
    keys = {None, *(pair.invoked.key for pair in known)}
    strange = [
        pair
        for pair in pairs
        if pair.invoked.f not in model.functions and pair.invoked.f not in ignore and pair.outcome != "fail"
        if pair.invoked.key in keys or has_reply(pair)
    ]
    if result.verdict.outcome == "unknown" or _refuted_anyway(result, strange):
        return result
    doubts = _emptiness(known) if result else []
    if strange:
        names = unsupported(model, Counter(pair.invoked.f for pair in strange))
        doubts.append(f"{names}. Rename them, or use --ignore if they neither read nor change {model.noun}")
    if not doubts and result and all(pair.invoked.f in _BLIND_WRITES for pair in known):
        summary = f"{result.verdict.summary} (none of them reads, so any order fits)"
        return replace(result, verdict=replace(result.verdict, summary=summary))
    if not doubts:
        return result
    checked = result.verdict.checked
    summary = f"{checked:,} answered operations, model {model.name}"
    return replace(result, verdict=judge("linearizable", [], checked, summary, doubts=doubts), windows=())


def _refuted_anyway(result: LinearResult, strange: Sequence[Pair]) -> bool:
    """Whether a key has no order, and none of the unknown operations can have changed it."""
    changed = {pair.invoked.key for pair in strange if pair.invoked.f not in _READS}
    return None not in changed and any(window.key not in changed for window in result.windows)


def _emptiness(known: Sequence[Pair]) -> list[str]:
    """Return why the operations of the model would have an order whatever the system did."""
    if not any(pair.outcome == "ok" for pair in known):
        return ["no operation succeeded"]
    reads = [pair for pair in known if pair.invoked.f in _READS]
    if reads and not any(pair.outcome == "ok" for pair in reads):
        return [f"no read was checked: none of {len(reads):,} succeeded"]
    if all(pair.invoked.f in _NEED_VALUES and pair.invoked.value is None for pair in known) and not any(
        map(has_reply, known)
    ):
        return ["no operation has a value: is it in another field than 'value'?"]
    return []
