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
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

from msgpack import ExtType

from quorate.core import Code, Codec, pack
from quorate.core.host.real import UUID, load_time_zone
from quorate.core.values.codec import DEPTH_LIMIT
from quorate.core.values.frozendicts import dict_of, raw

from .effort import Pace
from .mask import STARS

EXACT_INT = 2**53 - 1  # beyond it, jq and JavaScript round
NESTING_LIMIT = DEPTH_LIMIT + 1  # no stored value has more, and decoding hundreds would overflow the stack
TOO_DEEP = "it is nested too deeply"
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
        case dict() | frozendict() if is_object(value):
            return {key: tagged(one) for key, one in value.items()}
        case dict() | frozendict():
            return {"$dict": [tagged(list(pair)) for pair in value.items()]}
        case bytes():
            return {"$bytes": value.hex()}
        case float() if value.is_integer() or not math.isfinite(value):
            return {"$float": repr(value)}
        case int() if abs(value) > EXACT_INT:
            return {"$int": str(value)}
    return {"$str": value} if value == STARS else value


async def untagged(given: Any, pace: Pace, nesting: int = 0) -> Any:
    """The reverse of `tagged`. `nesting` is the number of extensions around the value. Raises `ValueError`."""
    await pace.step()
    if nesting > NESTING_LIMIT:
        raise ValueError(TOO_DEEP)
    match given:
        case str() if given == STARS:
            raise ValueError("it has a masked secret. Give the real value")
        case int() | float() if abs(given) > EXACT_INT:
            raise ValueError(
                f'{given} may have been rounded, as by jq. Write {{"$int": "..."}} or {{"$float": "..."}}'
            )
        case list():
            return [await untagged(one, pace, nesting) for one in given]
        case dict() if is_object(given):
            return {key: await untagged(one, pace, nesting) for key, one in given.items()}
        case {"$type": str(name), "$unset": dict(defaults), **rest}:
            fields = await untagged(rest, pace, nesting + 1)
            unset = [one for one in defaults if one in rest and rest[one] == defaults[one]]
            return ExtType(
                Code.MESSAGE, pack([name, fields, unset if name else [*map([*rest].index, unset)]])
            )
        case {"$type": str(name), **rest}:
            return ExtType(Code.MESSAGE, pack([name, await untagged(rest, pace, nesting + 1)]))
        case {"$dict": list(pairs), **rest} if not rest and all(type(one) is list for one in pairs):
            if len(found := dict_of(await untagged(pairs, pace, nesting))) < len(pairs):
                raise ValueError('a "$dict" has a key twice')
            return found
        case dict():
            (tag, body), *others = given.items()
            if not others and tag in _CODES and tag not in _TEXTS:
                body = await untagged(body, pace, nesting + 1)
                return ExtType(_CODES[tag], pack(_in_its_zone(_CODES[tag], body)))
            if not others and isinstance(body, str):
                with suppress(KeyError, ValueError, ArithmeticError):
                    return raw(CODEC.encode(_TEXTS[tag](body)))
            raise ValueError(
                f'{given!r:.100} is no valid tag, such as {{"$decimal": "9.90"}} or {{"$dict": [["$a", 1]]}}'
            )
    return given


def _in_its_zone(code: int, body: Any) -> Any:
    """Convert a time that was given an offset besides its zone.

    The decoder ignores such an offset. It cannot refuse it, because stored states have some.
    """
    match code, body:
        case Code.LOCAL_DATETIME, [str(text), _, str(zone), *rest] if zone:
            if (moment := datetime.fromisoformat(text)).tzinfo is not None:
                local = moment.astimezone(load_time_zone(zone))
                return [local.replace(tzinfo=None).isoformat(), local.fold, zone, *rest]
        case Code.TIME, [str(text), _, str(zone), *_] if zone:
            if time.fromisoformat(text).utcoffset() not in (None, load_time_zone(zone).utcoffset(None)):
                raise ValueError(
                    f"the time {text:.100} has both an offset and the zone {zone}. Remove the offset"
                )
    return body


async def field_names(data: bytes, pace: Pace) -> set[str]:
    """Those of all records in a stored value."""
    names, waiting = set[str](), [raw(data)]
    while waiting:
        await pace.step()
        match waiting.pop():
            case ExtType(code, body) if code != Code.BIG_INT:
                waiting.append(members := raw(body))
                if code == Code.MESSAGE:
                    names.update(members[1])
            case list(members):
                waiting += members
            case dict() | frozendict() as entries:
                waiting += [*entries, *entries.values()]
    return names


def is_object(keys: Iterable[object]) -> bool:
    return all(isinstance(key, str) and not key.startswith("$") for key in keys)
