"""Encodes any value as valid JSON, which strict parsers such as `jq` and a browser's accept."""

import json
import math
from collections.abc import Mapping


def json_text(document: object, indent: int | None = None) -> str:
    """The document in ASCII. What JSON lacks becomes text: NaN, infinities, bytes, lone surrogates, other keys and objects.

    A mapping in which two keys would get the same text becomes a list of pairs, so that no item is lost.
    """
    return json.dumps(_plain(document), indent=indent, allow_nan=False)


def _plain(value: object) -> object:
    if value is None or isinstance(value, int):
        return value
    if isinstance(value, str):
        return value if value.isascii() else value.encode("utf-8", "backslashreplace").decode()
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value)
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, list | tuple):
        return [_plain(part) for part in value]
    if isinstance(value, Mapping):
        found = {_key(key): _plain(part) for key, part in value.items()}
        return found if len(found) == len(value) else _plain(list(value.items()))
    return _plain(repr(value))


def _key(key: object) -> str:
    plain = _plain(key)
    return plain if isinstance(plain, str) else json.dumps(plain)
