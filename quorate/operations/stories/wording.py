"""Puts messages, results and states into words, once without their values and once with them.

The work is limited whatever their size. Nothing is decoded with the user's types, because that could have effects.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

from quorate.core import CallerError, CallRejected, Down, Exit, ExitSignal, RemoteError, safe_repr
from quorate.core.distribution.call_results import EXCEPTION, RAISED, VALUE
from quorate.core.servers.invocation import STREAM
from quorate.core.servers.late_calls import UNTIL
from quorate.core.servers.optional_state import Continue, IdleTimeout
from quorate.core.servers.replies import LATER
from quorate.core.values.text import replace_surrogates
from quorate.durable.entities.mask import STARS, Mask
from quorate.durable.outbox.rows import key_of
from quorate.durable.transactions.parts import Parts
from quorate.registry.records.addresses import describe
from quorate.registry.records.literals import text_of_key
from quorate.registry.records.troubles import failure_in
from quorate.registry.routing import once
from quorate.registry.routing import outbox_calls as protocol
from quorate.registry.routing.messages import DELETE, IMPORT, MESSAGE, RECONCILE, REMINDER

VALUE_CHARS = 200
VALUES = 12  # arguments of a call, or parts of a state
LAST_ITEMS = 3
DECODED_BYTES = 4096
LOOKED_AT = 100  # parts of a save
HIDDEN = "…"
NEEDS_TICKET = "has not run yet: the sender first gets a ticket"

_OWN = {
    DELETE: "deletion",
    IMPORT: "import",
    protocol.REFUSED: "refusal of one of its messages",
    protocol.LIST: "listing of its outbox",
    protocol.RETRY: "operator's retry of its messages",
    protocol.DROP: "operator's drop of its messages",
}
_HOOKS: dict[type, str] = {
    Down: "handle_down",
    ExitSignal: "handle_exit",
    Continue: "handle_continue",
    IdleTimeout: "handle_timeout",
}
_ANSWERS = {
    protocol.DONE: "is done",
    protocol.UNMARKED: "is done",
    protocol.TICKET: NEEDS_TICKET,
    protocol.BEGUN: "is not run again, because it is partly done",
}


class Words(NamedTuple):
    """See `Line`."""

    text: str
    with_values: str = ""
    other: str = ""

    def within(self, before: str, after: str = "") -> "Words":
        return Words(
            before + self.text + after, self.with_values and before + self.with_values + after, self.other
        )


def of_value(before: str, value: object) -> Words:
    return Words(before, f"{before} {safe_repr(value, VALUE_CHARS)}")


def of_message(mask: Mask, how: str, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Words:
    """A message as its sender has written it. `how` is put before an ordinary one."""
    try:
        return _of_variant(mask, how, method, args, kwargs)
    except Exception:  # noqa: BLE001 -- a peer chooses the method and its arguments
        return _of_call(method, args, kwargs).within(how)


def _of_variant(mask: Mask, how: str, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Words:
    if method.endswith(UNTIL):
        return _of_variant(mask, how, method.removesuffix(UNTIL), args[1:], kwargs)
    name = method.partition(" ")[0]
    if method.endswith(STREAM):
        return _of_call(name, args[1:], kwargs).within(how, " as a stream")
    if method.endswith(once.ONCE):
        key = f" with the key {args[0][:4].hex()}" + " again" * (args[1] is not None)
        return _of_call(name, args[2:], kwargs).within(how, key)
    if method.endswith(protocol.DELIVER):
        attempt = protocol.Attempt(*args)
        words = of_stored_call(mask, name, attempt.arguments)
        words = words.within(
            f"message {short_key(key_of(attempt.stream, attempt.number))}: ", " from the outbox of"
        )
        return words._replace(other=describe((attempt.shard, attempt.entity)))
    if method.startswith(REMINDER):
        reminder = args[0].reminder
        again = f", attempt {reminder.tries + 1}" * bool(reminder.tries)
        return of_stored_call(mask, reminder.method, reminder.arguments).within("reminder ", again)
    if method in (MESSAGE, RECONCILE):
        return _of_call("handle_info" if method == MESSAGE else "reconcile", args[:1], {}).within(how)
    return Words(_OWN[method]) if method in _OWN else _of_call(method, args, kwargs).within(how)


def of_plain_message(item: object) -> Words:
    """One that was sent to the process, not to its reference."""
    return _of_call(_HOOKS.get(type(item), "handle_info"), [item], {})


def of_stored_call(mask: Mask, method: str, arguments: bytes) -> Words:
    match _decoded(mask, arguments):
        case [list(args), dict(kwargs), *_]:
            return _of_call(method, args, kwargs)
        case other:
            return _of_call(method, [other], {})


def _of_call(method: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Words:
    name = replace_surrogates(method[:VALUE_CHARS])
    named = chain((("", value) for value in args), ((f"{key}=", value) for key, value in kwargs.items()))
    shown = [key[:VALUE_CHARS] + safe_repr(value, VALUE_CHARS) for key, value in islice(named, VALUES)]
    return Words(f"{name}({HIDDEN * bool(shown)})", replace_surrogates(f"{name}({', '.join(shown)})"))


def short_key(key: str) -> str:
    """The end of a `delivery_key`, by which a reader finds the message in the stories of its sender and its receiver."""
    return key[20:]


def of_result(mask: Mask, method: str, value: Any) -> tuple[bool, Words]:
    """What a method has returned, and whether that is an error. Some variants return an encoded reply."""
    method = method.removesuffix(UNTIL)
    if value is LATER:
        return False, Words("replies later")
    match value:
        case (int(kind), bytes(body)) if method.endswith((once.ONCE, protocol.DELIVER)):
            if kind < 0 and method.endswith(once.ONCE):
                return True, Words(f"is refused: it {body[:VALUE_CHARS].decode(errors='replace')}")
            return of_answer(mask, kind, body)
    return False, Words("returns") if value is None else of_value("returns", value)


def of_answer(mask: Mask, kind: int, body: bytes) -> tuple[bool, Words]:
    """An encoded reply, or an answer to a message of an outbox."""
    if kind < 0:
        return kind == protocol.BEGUN, Words(_ANSWERS.get(kind, "is answered"))
    value = _decoded(mask, body)
    if kind == VALUE:
        return of_result(mask, "", value)
    name, details = "an error", value
    match value:
        case [str(name), details, *_] if kind in (EXCEPTION, RAISED):
            pass
        case {"$type": str(name), **fields}:
            details = fields
    return True, of_value(f"raises {name[:VALUE_CHARS]}", details)


def of_error(kind: type | None, error: BaseException) -> Words:
    """What a method of this class has raised, with its place. The library's wrappers are left out."""
    if isinstance(error, CallRejected):
        cause = error.answer.__cause__
        error = cause if isinstance(error.answer, RemoteError) and cause is not None else error.answer
    if isinstance(error, CallerError):
        error = error.error
    if isinstance(error, Exit):
        return of_value("exits", error.reason)
    if isinstance(error, RemoteError):
        return of_value(f"raises RemoteError, for {error.type_name}", error.text)
    failure = failure_in(kind, error, 2 * VALUE_CHARS)[1]
    return Words(failure.brief, failure.text).within("raises ", f" at {failure.where}" * bool(failure.where))


def of_changes(mask: Mask, changes: Iterable[tuple[bytes, bytes | None]]) -> Words | None:
    """The user's parts among these, or None if there are none."""
    parts = [(part, data) for part, data in islice(changes, LOOKED_AT) if part[0]]
    if not parts:
        return None
    names, values = dict[str, None](), list[str]()
    for part, data in parts[:VALUES]:
        field, is_row, key = part.partition(b"\0")
        names[name := field[:VALUE_CHARS].decode(errors="replace")] = None
        path = [name]
        if is_row:  # of a table or a dict, whose keys may be the secrets; or a field of a record
            path.append(HIDDEN if mask.hides(name) else text_of_key(key)[:VALUE_CHARS])
            name = f"{name}[{path[1]}]"
        if data is None:
            values.append(f"{name} as deleted")
        else:
            values.append(f"{name} = {repr(STARS) if mask.hides(*path) else _saved(mask, data, *path)}")
    return Words(", ".join(names), ", ".join(values)).within("", ", and more" * (len(parts) > VALUES))


def of_state(mask: Mask, parts: Parts) -> Words | None:
    rows = (
        (b"%s\0%s" % (name, key), data) for name, table in parts.tables.items() for key, data in table.items()
    )
    return of_changes(mask, chain(parts.values.items(), rows))


def _saved(mask: Mask, data: bytes, *path: str) -> str:
    """A list usually changes at its end, so that is the part to show of a long one."""
    text = safe_repr(value := _decoded(mask, data, *path), VALUE_CHARS)
    if isinstance(value, list) and len(value) > LAST_ITEMS and text.endswith(HIDDEN):
        return f"[<{len(value) - LAST_ITEMS:,} more>, {safe_repr(value[-LAST_ITEMS:], VALUE_CHARS)[1:]}"
    return text


class _Large(int):
    def __repr__(self) -> str:
        return f"<{self:,} bytes>"


def _decoded(mask: Mask, data: bytes, *path: str) -> Any:
    return mask.decode(data, *path) if len(data) <= DECODED_BYTES else _Large(len(data))
