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
from .independent import has_keys_in_replies, is_independent
from .models import Model, Rules
from .operations import has_reply, unsupported

KEYS_LIMIT = 10  # that a message names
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
    both_ways = LinearResult(judge("linearizable", [], 0, f"model {model.name}", doubts=[_BOTH_WAYS]))
    if independent is None and is_independent(history) is None:
        return both_ways
    result = check_linearizable(
        history, model, rules=rules, ignore=ignore, max_steps=max_steps, max_states=max_states
    )
    # An order for a register of pairs is also one for each key, so only "invalid" depends on the reading.
    if independent is None and result.verdict.outcome == "invalid" and has_keys_in_replies(history):
        return both_ways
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
    unread = _unread_keys(known, model, rules) if result else {}
    if lost := [key for key, pairs in unread.items() if _reads_null_after_a_write(pairs)]:
        doubts.append(
            f"{_no_read_of(lost)}: null was read after an acknowledged write, which Jepsen's rules always accept. "
            "To check that, use --rules porcupine"
        )
    if not doubts and unread:
        summary = f"{result.verdict.summary} ({_no_read_of(list(unread))})"
        return replace(result, verdict=replace(result.verdict, summary=summary))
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


def _unread_keys(known: Sequence[Pair], model: Model, rules: Rules) -> dict[str, list[Pair]]:
    """Return the operations of each key that has reads, all of which were ignored."""
    by_key: dict[str, list[Pair]] = {}
    for pair in known:
        if pair.invoked.key is not None:
            by_key.setdefault(pair.invoked.key, []).append(pair)
    return {
        key: pairs
        for key, pairs in by_key.items()
        if (reads := [pair for pair in pairs if pair.invoked.f in _READS])
        and all(model.effect(pair, rules) is None for pair in reads)
    }


def _reads_null_after_a_write(pairs: Sequence[Pair]) -> bool:
    """For a key without a checked read. Other reads of null are what an empty register returns, so they hide nothing."""
    done = [
        (pair.invoked, pair.completed)
        for pair in pairs
        if pair.outcome == "ok" and pair.completed is not None
    ]
    written = min((reply.index for asked, reply in done if asked.f not in _READS), default=None)
    return written is not None and any(asked.f in _READS and asked.index > written for asked, _ in done)


def _no_read_of(keys: Sequence[str]) -> str:
    more = f" and {len(keys) - KEYS_LIMIT:,} more" if len(keys) > KEYS_LIMIT else ""
    return f"no read was checked of the key{'s' * (len(keys) > 1)} {', '.join(map(repr, keys[:KEYS_LIMIT]))}{more}"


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
