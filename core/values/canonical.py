"""Encodes equal values to equal bytes, regardless of the order of a dict or of PYTHONHASHSEED, for use as keys."""

import math
from collections.abc import Mapping
from datetime import datetime, time
from decimal import Decimal
from hashlib import blake2b
from typing import Any
from zoneinfo import ZoneInfo

from quorate.core.errors import EncodeError

from .codec import DEPTH_LIMIT, Code, Codec
from .codec.extensions import datetime_from_text, isoformat
from .message_types import field_names_of

_SIMPLE = frozenset({str, int, float, bool, bytes, type(None)})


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
    different names: 1, 1.0 and True, or ("a", 1) and ["a", 1]. `Codec.decode` decodes the result. Raises
    `EncodeError` for NaN, `Decimal`, `time`, `ZoneInfo` and types that have to be exported, and `TooLarge`.
    """
    return _CANONICAL.encode(_ordered(value, 0), "name")


def fingerprint(codec: Codec, args: tuple[Any, ...], kwargs: Mapping[str, Any], size_bytes: int) -> bytes:
    """A digest of arguments that is the same in every process, whatever the order of their dicts. Raises `EncodeError`, `TooLarge`."""
    data = codec.encode_call(args, kwargs)
    if kwargs or not _SIMPLE.issuperset(map(type, args)):
        data = codec.encode([_outline(codec, args), _outline(codec, dict(kwargs))])
    return blake2b(data, digest_size=size_bytes).digest()


def _outline(codec: Codec, value: Any) -> Any:
    """A value that can be encoded, with each container replaced by a digest. The names of classes do not count, for they may change."""
    kind = type(value)
    if kind in _SIMPLE:
        return value
    if (names := field_names_of(kind)) is not None:
        value = {name: getattr(value, name) for name in names}
    if isinstance(value, dict):
        parts = sorted(
            codec.encode([_outline(codec, key), _outline(codec, part)]) for key, part in value.items()
        )
        return ["dict", blake2b(b"".join(parts)).digest()]
    if kind is list or kind is tuple:
        return ["list", blake2b(codec.encode([_outline(codec, part) for part in value])).digest()]
    return value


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
    return value
