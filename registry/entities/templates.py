"""Turns the JSON of `contents.py` back into stored values. A *template* supplies the types that JSON lacks.

The template is the value from which the JSON was made, or its `outline`. Values are as msgpack has them, so no class is needed.
"""

import json
import math
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

from msgpack import ExtType, unpackb

from quorate.core import Code, Codec, pack
from quorate.core.runtime.real import UUID

from .contents import plain_value
from .mask import STARS

EXACT_INT = 2**53  # beyond it, jq and JavaScript round
_CODEC = Codec()
_SEQUENCES = (Code.TUPLE, Code.SET, Code.FROZENSET)
_NAMED = (Code.MESSAGE, Code.REGISTERED, Code.CONVERTED)
_PARSERS: dict[int, Callable[[str], object]] = {
    Code.BIG_INT: int,
    Code.UUID: UUID,
    Code.DECIMAL: Decimal,
    Code.DATE: date.fromisoformat,
    Code.TIME: time.fromisoformat,
    Code.DATETIME: datetime.fromisoformat,
}


def raw(data: bytes | None) -> Any:
    return None if data is None else unpackb(data, strict_map_key=False)


def outline(value: Any) -> Any:
    """A value without the texts, bytes and numbers that JSON carries, so that an export has no hidden copy of them."""
    match value:
        case ExtType(code, data) if code in _SEQUENCES:
            return ExtType(code, pack(outline(raw(data))))
        case ExtType(code, data) if code in _NAMED:
            name, body, *rest = raw(data)
            defaults = {one: body[one] for one in _unset(body, rest)} if code == Code.MESSAGE else {}
            return ExtType(code, pack([name, outline(body) | defaults if defaults else outline(body), *rest]))
        case list():
            return list(map(outline, value))
        case dict():
            return {key: outline(one) for key, one in value.items()}
        case float():
            return math.copysign(0.0, 1 if value else value) if math.isfinite(value) else value
        case int():
            return value if abs(value) > EXACT_INT else None
    return value if isinstance(value, ExtType) or value == STARS else None


class Restorer:
    """Unless its templates `are_outlines`, a member of a list finds its own even if it has moved."""

    def __init__(self, *, are_outlines: bool, has_model: bool) -> None:
        self._are_outlines = are_outlines
        self._has_model = has_model

    def value(self, given: Any, template: Any) -> Any:
        """Raises `ValueError`."""
        if given == STARS:
            if template != STARS and (self._are_outlines or template is None):
                raise ValueError("it has a masked secret, whose value is not stored. Give the real value")
            return template
        match template, given:
            case ExtType(code, data), list() if code in _SEQUENCES:
                return ExtType(code, pack(self._list(given, raw(data))))
            case ExtType(code, data), dict() if code in _NAMED:
                return ExtType(code, pack(self._named(code, given, *raw(data))))
            case dict(), dict():
                keys = {_key_text(key): key for key in template}
                keys = {text: key for text, key in keys.items() if text in given} | {
                    text: self._new_key(text, template) for text in given if text not in keys
                }
                return {key: self.value(given[text], template.get(key)) for text, key in keys.items()}
            case dict(), list() if isinstance(_shown(template), list):  # two keys have the same text
                return dict(self._list(given, list(map(list, template.items()))))
            case ExtType(), _ if _shown(template) == given:
                return template
            case _, list():
                return self._list(given, template if isinstance(template, list) else [])
            case _, {"$bytes": str(text)} if len(given) == 1:
                return bytes.fromhex(text)
            case _, dict():
                return self.value(given, {})
        return self._scalar(given, template)

    def _new_key(self, text: str, template: dict[Any, Any]) -> object:
        other = next(iter(template), "")
        return int(text) if type(other) is int and text.removeprefix("-").isdecimal() else text

    def _list(self, given: list[Any], templates: list[Any]) -> list[Any]:
        texts = [] if self._are_outlines else [_text(_shown(one)) for one in templates]
        moved, members = dict(zip(texts, templates, strict=False)), []
        for at, one in enumerate(given):
            template = templates[min(at, len(templates) - 1)] if templates else None
            if texts and [text := _text(one)] != texts[at : at + 1]:
                if STARS in text and text not in moved:
                    raise ValueError("it has a masked secret in a list. Give the real value")
                template = moved.get(text, template)
            members.append(self.value(one, template))
        return members

    def _named(self, code: int, given: dict[str, Any], name: str, body: Any, *rest: Any) -> list[Any]:
        name = (given := dict(given)).pop("$type", name) if name else name
        if code != Code.MESSAGE:
            return [name, self.value(given.get("value"), body), *rest]
        fields = self.value(given, body)
        if name and not self._has_model and (new := fields.keys() - body.keys()):
            raise ValueError(f"the stored {name} has no field {min(new)!r}")
        unset = [one for one in _unset(body, rest) if one in fields and pack(fields[one]) == pack(body[one])]
        marks = unset if name else [list(fields).index(one) for one in unset]
        return [name, fields, marks, *rest[1:]] if rest else [name, fields]

    def _scalar(self, given: Any, template: Any) -> Any:
        if type(template) is float and (type(given) is int or given in ("nan", "inf", "-inf")):
            return template if given == template else float(given)
        if type(template) is int and abs(template) > EXACT_INT and given != template:
            if given in (float(template), int(Decimal(repr(float(template))))):
                raise ValueError(
                    f"{template} was rounded to {given}, as by jq. Write the right number in quotes"
                )
            with suppress(ValueError):
                given = int(given) if isinstance(given, str) else given
        if isinstance(template, ExtType) and given is not None:
            with suppress(KeyError, ValueError, ArithmeticError):
                return _like(template, str(given))
            if not self._has_model:
                raise ValueError(f"{given!r:.100} cannot be read as the type of the stored value")
        return raw(_CODEC.encode(given)) if type(given) is int and abs(given) > EXACT_INT else given


def _like(template: ExtType, text: str) -> Any:
    if template.code == Code.ENUM:
        return ExtType(template.code, pack(text.rsplit(".", 1)))
    new = _PARSERS[template.code](text)
    if isinstance(new, datetime) and new.tzinfo:
        former: Any = _CODEC.decode(pack(template))
        if former.tzinfo and (zoned := new.astimezone(former.tzinfo)).utcoffset() == new.utcoffset():
            new = zoned
    return raw(_CODEC.encode(new))


def _unset(fields: dict[str, Any], rest: Any) -> list[str]:
    """See `PartlySet.from_body`."""
    names = list(fields)
    return [names[one] if isinstance(one, int) else one for one in (rest[0] if rest else ())]


def _shown(value: object) -> object:
    return plain_value(pack(value))


def _text(shown: object) -> str:
    return json.dumps(shown, sort_keys=True)


def _key_text(key: Any) -> str:
    shown: Any = key if isinstance(key, str) else _shown({key: None})
    return key if isinstance(key, str) else str(*shown)
