"""Decodes the saved state of an entity for a reader: with the user's types, or as values that JSON has.

The second form needs no class, so it also shows a state that cannot be decoded any more:

    a dataclass or a model          {"$type": "shop.Item", "name": "tea"}
    a member of an enum             "shop.Plan.TRIAL"
    bytes                           {"$bytes": "00ff"}
    a tuple or a set                a list
    a time, a UUID, a Decimal ...   its text
"""

import json
import math
from collections.abc import Callable
from typing import Any

import msgpack

from quorate.core import Code, Codec, DecodeError, pack, slices
from quorate.registry.objects.versions import Versioned, unmarked, version_of
from quorate.registry.records.keys import decode_name
from quorate.registry.records.literals import text_of_key

from .catalog import AT_ONCE, Look

_CODEC = Codec()
_SEQUENCES = (Code.TUPLE, Code.SET, Code.FROZENSET)
_LARGEST_INT = 2**63 - 1


async def typed_state(look: Look, codec: Codec) -> tuple[object, int]:
    """The state and its version. Raises `DecodeError`, and `TypeError` if a table has a key that no dict can have."""
    return await _state(look, lambda data: codec.decode(data, limited=False), decode_name)


async def plain_state(look: Look) -> tuple[object, int]:
    """The state as values that JSON has, and its version."""
    return await _state(look, plain_value, text_of_key)


async def _state(
    look: Look, value_of: Callable[[bytes], object], key_of: Callable[[bytes], object]
) -> tuple[object, int]:
    """The values and tables of a `Durable`, or else the checkpoint."""
    if not (look.parts or look.dicts):
        stored = None if look.checkpoint is None else value_of(look.checkpoint)
        return unmarked(stored), version_of(stored) or look.version
    state: dict[str, Any] = {}
    async for some in slices(zip(look.parts[::2], look.parts[1::2], strict=True), AT_ONCE):
        for part, data in some:
            name, is_row, key = part.partition(b"\0")
            if is_row:
                state.setdefault(name.decode(), {})[key_of(key)] = value_of(data)
            else:
                state[name.decode()] = value_of(data)
    for name in look.dicts:
        state.setdefault(name.decode(), {})
    return dict(sorted(state.items())), look.version


def plain_value(data: bytes) -> object:
    try:
        value = _json(_unpacked(data))
    except ValueError, TypeError, RecursionError:
        return _json(data)
    match value:
        case {"$type": "quorate.Versioned", "state": state, "version": int(version)}:
            return Versioned(state, version)
    return value


def _unpacked(data: bytes) -> Any:
    return msgpack.unpackb(data, ext_hook=_extension, object_pairs_hook=_mapping, strict_map_key=False)


def _mapping(pairs: list[tuple[Any, Any]]) -> object:
    """A dict with text as keys. If two keys would have the same text, a list of pairs."""
    found = {key if isinstance(key, str) else json.dumps(_json(key)): value for key, value in pairs}
    return found if len(found) == len(pairs) else list(map(list, pairs))


def _extension(code: int, data: bytes) -> object:
    if code == Code.BIG_INT:
        return int.from_bytes(data, "big", signed=True)
    match code, _unpacked(data):
        case _, members if code in _SEQUENCES:
            return members
        case Code.MESSAGE, [str(name), dict(fields), *_]:
            return {"$type": name, **fields} if name else fields
        case Code.ENUM, [str(name), member, *_]:
            return f"{name}.{member}"
        case Code.REGISTERED | Code.CONVERTED, [str(name), value, *_]:
            return {"$type": name, "value": value}
        case _, body:
            try:
                return str(_CODEC.decode(pack(msgpack.ExtType(code, data)), limited=False))
            except DecodeError:  # such as a reference, which needs a node
                return {"$type": f"extension {code}", "value": body}


def _json(value: Any) -> object:
    if isinstance(value, dict):
        return {key: _json(part) for key, part in value.items()}
    if isinstance(value, list):
        return list(map(_json, value))
    if isinstance(value, bytes):
        return {"$bytes": value.hex()}
    if isinstance(value, int):
        return value if abs(value) <= _LARGEST_INT else str(value)
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    return value if value is None else str(value)
