"""Encodes equal values to equal bytes, regardless of the order of a dict or of PYTHONHASHSEED, for use as keys."""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING
from datetime import datetime, time
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from hashlib import blake2b
from typing import Any
from zoneinfo import ZoneInfo

from quorate.core.errors import EncodeError

from .changed_fields import former_names, stands_for_value
from .codec import DEPTH_LIMIT, Code, Codec
from .codec.extensions import datetime_from_text, isoformat, without_zone_name
from .message_types import field_names_of, is_model

_PLAIN = frozenset({str, int, bool, bytes, type(None)})


def _refuse(value: object) -> object:
    raise EncodeError("a name cannot have this type, since equal values of it can differ; use a string")


def _codec() -> Codec:
    codec = Codec()
    codec.extend(datetime, Code.DATETIME, isoformat, datetime_from_text)  # with an offset, not with its zone
    for kind, code in ((Decimal, Code.DECIMAL), (time, Code.TIME), (ZoneInfo, Code.ZONE)):
        codec.extend(kind, code, _refuse, _refuse)
    return codec


_CANONICAL = _codec()


def canonical(value: object) -> bytes:
    """Encode a name for use as a key. Equal values give equal bytes, in every process and release.

    Dicts and sets are sorted by the bytes of their keys, and -0.0 becomes 0.0. Values of different types are
    different names: 1, 1.0 and True, or ("a", 1) and ["a", 1]. `Codec.decode` decodes the result. Raises `TooLarge`, and
    `EncodeError` for NaN, `Decimal`, `time`, `ZoneInfo`, an unsorted frozendict and types that have to be exported.
    """
    return _CANONICAL.encode(_ordered(value, 0), "name")


def fingerprint(
    codec: Codec, args: Sequence[Any], kwargs: Mapping[str, Any], size_bytes: int, *, thawed: bool = False
) -> bytes:
    """A digest that is the same for equal arguments, in every process. Raises `EncodeError`, `TooLarge`.

    If it is `thawed`, a frozendict counts as a dict.
    """
    if kwargs or not _PLAIN.issuperset(map(type, args)):
        codec.encode_call(tuple(args), kwargs)  # its error names the argument, and it limits the depth
        by_name = [["by name", _outline(codec, dict(kwargs), thawed)]] if kwargs else []
        args = [_outline(codec, one, thawed) for one in args] + by_name
    return blake2b(codec.encode(list(args), "arguments"), digest_size=size_bytes).digest()


def _outline(codec: Codec, value: Any, thawed: bool) -> Any:
    """One form for all values that are equal, with a digest in place of each container.

    A deploy may rename a class, or add a field with a default. So neither the name nor such fields count.
    In an inferred type, a field counts by its oldest name, and a member of an enum by its value. Others keep their released digests.
    """
    kind = type(value)
    if kind in _PLAIN:
        return value
    if isinstance(value, Enum) and stands_for_value(value) and codec.is_inferred(kind):
        return value.value
    if isinstance(value, float | Decimal):
        with suppress(ValueError, OverflowError):  # it is not finite
            ratio = Fraction(value)
            whole = ratio.denominator == 1 and abs(ratio) < 1 << 63
            return ratio.numerator if whole else ["ratio", hex(ratio.numerator), hex(ratio.denominator)]
    if isinstance(value, datetime) and value.tzinfo is not None:
        return ["time", value.timestamp()]
    if (names := field_names_of(kind)) is not None:
        defaults = _defaults_of(kind)
        former = former_names(kind) if codec.is_inferred(kind) else {}
        parts = {name: getattr(value, name) for name in names}
        pairs = [
            [former.get(name, [name])[-1], _outline(codec, one, thawed)]
            for name, one in parts.items()
            if one != defaults.get(name, MISSING)
        ]
    elif isinstance(value, dict) or (thawed and kind is frozendict):
        pairs = [[_outline(codec, key, thawed), _outline(codec, part, thawed)] for key, part in value.items()]
    elif kind is list or kind is tuple or (kind is deque and codec.is_inferred(kind)):
        return ["list", blake2b(codec.encode([_outline(codec, part, thawed) for part in value])).digest()]
    else:
        return kind(map(without_zone_name, value)) if kind in (set, frozenset) else without_zone_name(value)
    return ["dict", blake2b(b"".join(sorted(map(codec.encode, pairs)))).digest()]


def _defaults_of(kind: Any) -> dict[str, Any]:
    """The defaults of a class with fields, as far as they are values."""
    if is_model(kind):
        return {name: field.default for name, field in kind.model_fields.items()}
    fields = getattr(kind, "__dataclass_fields__", {})
    return {name: field.default for name, field in fields.items()} | getattr(kind, "_field_defaults", {})


def _ordered(value: Any, depth: int) -> Any:
    """The same value with its dicts sorted by their encoded keys, since msgpack keeps their order."""
    if depth > DEPTH_LIMIT:
        raise EncodeError(f"nested more than {DEPTH_LIMIT} deep", "name")
    kind = type(value)
    if kind is float:
        if math.isnan(value):
            raise EncodeError("NaN cannot be part of a name, since it never equals itself", "name")
        return value + 0.0  # -0.0 becomes 0.0
    if kind is dict:
        pairs = [(_ordered(key, depth + 1), _ordered(part, depth + 1)) for key, part in value.items()]
        return dict(sorted(pairs, key=lambda pair: _CANONICAL.encode(pair[0], "name")))
    if kind is list or kind is tuple or kind is set or kind is frozenset:
        return kind(_ordered(part, depth + 1) for part in value)
    if kind is frozendict:
        _require_sorted(value, depth)
    return value


def _require_sorted(value: Any, depth: int) -> None:
    """Sorting it instead would give a stored name another state. Raises `EncodeError`."""
    if _CANONICAL.encode(value, "name") != _CANONICAL.encode(_ordered(dict(value), depth), "name"):
        raise EncodeError(
            "the order of a frozendict would count, so an equal one could be another name. Use a dict, or a tuple",
            "name",
        )
