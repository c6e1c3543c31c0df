"""Stored values as JSON that loses nothing, even in jq. What JSON lacks has a *tag*, which stays with the value when it is moved.

    {"$decimal": "9.90"}                     a type in `_TEXTS`, as text
    {"$dict": [[1, "a"]]}                    a dict with a key that is no text, or begins with $
    {"$type": "shop.Item", "name": "tea"}    a record. A field stays unset while it equals its default in "$unset"
    {"$tuple": [1, 2]}                       any other `Code`, with its body

Values are as msgpack has them, so no class is needed.
"""

import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import date
from decimal import Decimal
from typing import Any

from msgpack import ExtType, unpackb

from quorate.core import Code, Codec, pack
from quorate.core.runtime.real import UUID

from .mask import STARS

EXACT_INT = 2**53 - 1  # beyond it, jq and JavaScript round
CODEC = Codec()
_TAGS: dict[Any, str] = {code: f"${code.name.lower()}" for code in Code} | {Code.BIG_INT: "$int"}
_CODES = {tag: code for code, tag in _TAGS.items()}
_TEXTS: dict[str, Callable[[str], object]] = {
    "$str": str,
    "$int": int,
    "$float": float,
    "$bytes": bytes.fromhex,
    "$uuid": UUID,
    "$decimal": Decimal,
    "$date": date.fromisoformat,
}


def raw(data: bytes) -> Any:
    return unpackb(data, strict_map_key=False)


def tagged(value: Any) -> Any:
    match value:
        case ExtType(Code.MESSAGE, data) if is_object((body := raw(data))[1]) and len(body) <= 3:
            fields = tagged(body[1])
            record = {"$type": body[0], **fields}
            if body[2:]:  # see `PartlySet.from_body`
                unset = [list(fields)[one] if isinstance(one, int) else one for one in body[2]]
                record["$unset"] = {one: tagged(body[1][one]) for one in unset}
            return record
        case ExtType(code, data):
            return {
                _TAGS[code]: str(CODEC.decode(pack(value))) if _TAGS[code] in _TEXTS else tagged(raw(data))
            }
        case list():
            return list(map(tagged, value))
        case dict() if is_object(value):
            return {key: tagged(one) for key, one in value.items()}
        case dict():
            return {"$dict": [tagged(list(pair)) for pair in value.items()]}
        case bytes():
            return {"$bytes": value.hex()}
        case float() if value.is_integer() or not math.isfinite(value):
            return {"$float": repr(value)}
        case int() if abs(value) > EXACT_INT:
            return {"$int": str(value)}
    return {"$str": value} if value == STARS else value


def untagged(given: Any) -> Any:
    """The reverse of `tagged`. Raises `ValueError`."""
    match given:
        case list():
            return list(map(untagged, given))
        case dict() if is_object(given):
            return {key: untagged(one) for key, one in given.items()}
        case {"$type": str(name), "$unset": dict(defaults), **rest}:
            fields = untagged(rest)
            unset = [one for one in defaults if one in rest and rest[one] == defaults[one]]
            return ExtType(
                Code.MESSAGE, pack([name, fields, unset if name else [*map([*rest].index, unset)]])
            )
        case {"$type": str(name), **rest}:
            return ExtType(Code.MESSAGE, pack([name, untagged(rest)]))
        case {"$dict": list(pairs), **rest} if not rest and all(type(one) is list for one in pairs):
            if len(found := dict(untagged(pairs))) < len(pairs):
                raise ValueError('a "$dict" has a key twice')
            return found
        case dict():
            (tag, body), *others = given.items()
            if not others and tag in _CODES and tag not in _TEXTS:
                return ExtType(_CODES[tag], pack(untagged(body)))
            if not others and isinstance(body, str):
                with suppress(KeyError, ValueError, ArithmeticError):
                    return raw(CODEC.encode(_TEXTS[tag](body)))
            raise ValueError(
                f'{given!r:.100} is no valid tag, such as {{"$decimal": "9.90"}} or {{"$dict": [["$a", 1]]}}'
            )
        case int() | float() if abs(given) > EXACT_INT:
            raise ValueError(
                f'{given} may have been rounded, as by jq. Write {{"$int": "..."}} or {{"$float": "..."}}'
            )
    if given == STARS:
        raise ValueError("it has a masked secret. Give the real value")
    return given


def field_names(value: Any) -> set[str]:
    """Those of all records in a tagged value."""
    if isinstance(value, dict):
        return {one for one in value if "$type" in value and one[:1] != "$"} | field_names([*value.values()])
    return {name for one in value for name in field_names(one)} if isinstance(value, list) else set()


def is_object(keys: Iterable[object]) -> bool:
    return all(isinstance(key, str) and not key.startswith("$") for key in keys)
