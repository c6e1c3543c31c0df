"""Jepsen's independent keys: histories whose values are `[key, value]`, and whose entries have no key of their own.

    write [0 1]      read [0 nil], answered with [0 1]      cas [0 [1 2]]

A register can hold pairs too, and a plain cas is `[old, new]`. So the form counts as certain only if every operation
has it, and either every read is invoked with `[key, null]`, or there is no read and every cas is `[key, [old, new]]`. Pure.
(https://jepsen-io.github.io/jepsen/jepsen.independent.html)
"""

import json
from dataclasses import replace
from typing import Any

from quorate.jepsen_like.history import History, HistoryError, Op, Process, is_nemesis

_WITHOUT_ARGUMENT = frozenset({"read", "get", "whereis", "acquire"})
_KNOWN = _WITHOUT_ARGUMENT | {"write", "cas", "put", "append", "release", "register", "unregister"}


def is_independent(history: History) -> bool | None:
    """Whether the values are `[key, value]`, or None if the history can be read both ways."""
    asked = [op for op in history if op.type == "invoke" and op.f in _KNOWN and not is_nemesis(op.process)]
    if not asked or any(op.key is not None for op in asked):
        return False
    reads = [_is_pair(op.value) and op.value[1] is None for op in asked if op.f in _WITHOUT_ARGUMENT]
    if not all(map(_has_the_form, asked)):
        return None if any(reads) else False
    swaps = [op.value[0] is not None and not isinstance(op.value[0], list) for op in asked if op.f == "cas"]
    evidence = reads or swaps
    return True if evidence and all(evidence) else None


def has_keys_in_replies(history: History) -> bool:
    """Whether the values could be `[key, value]`, except that reads are invoked with null and only their replies are pairs."""
    asked = _with_keys_of_replies(history)
    known = [op for op in asked if op.type == "invoke" and op.f in _KNOWN and not is_nemesis(op.process)]
    return asked != list(history) and all(
        op.key is None and (_has_the_form(op) or _is_bare_read(op)) for op in known
    )


def split_by_key(history: History) -> History:
    """Return the history with the key of each `[key, value]` as the entry's key. Raises `HistoryError`."""
    keys: dict[Process, str] = {}  # of the operations in progress
    entries: list[Op] = []
    for op in _with_keys_of_replies(history):
        if op.type != "invoke":
            entries.append(_completion(op, keys.pop(op.process)) if op.process in keys else op)
        elif is_nemesis(op.process) or not (op.f in _KNOWN or _is_pair(op.value)) or _is_bare_read(op):
            entries.append(op)
        elif op.key is not None:
            raise HistoryError(f"entry {op.index} has the key {op.key!r}, so its value cannot name another")
        elif not _has_the_form(op):
            raise _malformed(op, "[key, [old, new]]" if op.f == "cas" else "[key, value]")
        else:
            keys[op.process] = _key(op.value[0])
            entries.append(replace(op, key=keys[op.process], value=op.value[1]))
    return History.of(entries)


def _with_keys_of_replies(history: History) -> list[Op]:
    """Return the entries. A read that was invoked with null and has returned a value is invoked with `[its key, null]`."""
    replies = {
        pair.invoked.index: pair.completed.value
        for pair in history.pairs()
        if _is_bare_read(pair.invoked) and pair.outcome == "ok" and pair.completed is not None
    }
    return [
        op
        if (reply := replies.get(op.index)) is None
        else replace(op, value=[reply[0], None] if _is_pair(reply) else reply)
        for op in history
    ]


def _is_bare_read(op: Op) -> bool:
    return op.f in ("read", "get") and op.key is None and op.value is None


def _completion(op: Op, key: str) -> Op:
    """Only an `ok` must repeat the key, because the others often carry an error instead."""
    if _is_pair(op.value) and _key(op.value[0]) == key:
        return replace(op, key=key, value=op.value[1])
    if op.type == "ok" and op.value is not None:
        raise _malformed(op, f"[{key}, value]")
    return replace(op, key=key)


def _has_the_form(op: Op) -> bool:
    return _is_pair(op.value) and (op.f != "cas" or _is_pair(op.value[1]))


def _is_pair(value: Any) -> bool:
    return isinstance(value, list) and len(value) == 2


def _key(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, sort_keys=True)


def _malformed(op: Op, wanted: str) -> HistoryError:
    return HistoryError(
        f"entry {op.index}: {op.f!r} has the value {json.dumps(op.value):.60} where {wanted} was expected. "
        "If the values do not name keys, use --no-independent"
    )
