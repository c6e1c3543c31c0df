"""A *line* of an export, and the changes that import it.

A line covers the *content* of a state: the user's parts, their marks of `models/layout.py`, and the version. Its `digest` is that of
the content. Its `types` are the content's outline (`templates.py`), as msgpack in base64, after the number of this format.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, NamedTuple

from quorate.core import Codec, pack, slices
from quorate.registry.description import description_of
from quorate.registry.models.layout import LAYOUT_MARKS, ORDERS, UNSET, require_format, row_part
from quorate.registry.states.remains import LEFT, only_remains
from quorate.registry.transactions.parts import FORMER, VERSION, Changes, Parts

from .catalog import AT_ONCE, Look
from .contents import plain_state
from .literals import key_in, text_of_key
from .templates import Restorer, outline, raw
from .validation import conformed, require_upgrades

FORMAT = "1:"
STATE_BYTES = 1024 * 1024
LINE_CHARACTERS = 8 * STATE_BYTES
REMINDER_FIELDS = ("name", "method", "at", "every_s", "tries", "error")


class Order(NamedTuple):
    """The arguments of the message `IMPORT`."""

    line: str
    overwrite: bool
    create: bool
    dry_run: bool


async def line_of(kind: str, key: bytes, look: Look) -> dict[str, Any]:
    """`lacks` says why the line cannot be imported. An owner of 0.4.0 tells too little for a digest."""
    state, version = await plain_state(look)
    due = sorted(look.reminders, key=lambda one: float(one[2]))
    reminders = [dict(zip(REMINDER_FIELDS, one, strict=False)) for one in due]
    line = {"key": text_of_key(key), "state": state, "version": version, "reminders": reminders}
    line |= {"omitted": look.omitted, "class": kind}
    if look.problem or (look.checkpoint is not None and not (look.parts or look.dicts)):
        return line | {"lacks": look.problem or "it has a checkpoint in place of the state of a Durable"}
    if look.marks is None or look.omitted:
        return line
    content, types = dict(zip(look.parts[::2], look.parts[1::2], strict=True)) | look.marks, {}
    _set_version(content, look.version)
    try:
        async for some in slices(content.items(), AT_ONCE):
            types.update({part: pack(outline(raw(data))) if part[0] else data for part, data in some})
    except (ValueError, TypeError, RecursionError):
        return line | {"lacks": "a stored value is damaged"}
    return line | {"digest": await _digest(content), "types": FORMAT + b64encode(pack(types)).decode()}


def key_of(line: Any) -> bytes:
    """The encoded key. Raises `ValueError` unless the line has the form of an export, with a whole state."""
    if not isinstance(line, Mapping):
        raise ValueError("it is no JSON object. Split an array into lines with jq -c '.[]'")  # noqa: TRY004 -- input
    if why := line.get("lacks") or (line.get("omitted") not in (None, 0, "0") and "it is over 1 MiB"):
        raise ValueError(f"the export could not carry this state: {why}. Change it with a method")
    for name, kinds, what in (
        ("key", (str, int), "a text"),
        ("state", (dict, type(None)), "an object"),
        ("version", (int,), "a whole number"),
    ):
        if type(line.get(name, ...)) not in kinds:
            raise ValueError(f'it needs "{name}" as {what}, as an export has it')
    return key_in(str(line["key"]))


async def plan(order: Order, kind: Any, stored: Mapping[bytes, bytes], codec: Codec) -> tuple[str, Changes]:
    """The outcome and the write for an entity of the class `kind`. Any exception is a refusal."""
    line, present = json.loads(order.line), dict[bytes, bytes]()
    async for some in slices(stored.items(), AT_ONCE):
        present.update({part: data for part, data in some if part[0] or part.startswith(LAYOUT_MARKS)})
    _set_version(present, int(stored.get(VERSION, 0)))
    is_current = line.get("digest") == await _digest(present)
    content = await _content(line, kind, present, None if is_current else line.get("types"), codec)
    changes: Changes = {}
    async for names in slices(present | content, AT_ONCE):
        changes.update({part: content.get(part) for part in names if content.get(part) != present.get(part)})
    if not changes:
        return "unchanged", {}
    if line["state"] is None:
        raise ValueError('its "state" is null. To delete an entity, use --delete')
    if not stored or only_remains(stored):
        if not (order.create or is_current):
            raise ValueError(
                "there is no such entity, which may have been deleted. To create it, use --create"
            )
        return "created", changes | ({LEFT: None} if stored else {})
    if not (is_current or order.overwrite):
        why = (
            "has changed since the export"
            if line.get("digest")
            else 'may have changed: the line has no "digest"'
        )
        raise ValueError(f"the state {why}. Export it again, or use --overwrite")
    return "changed", changes | ({FORMER: None} if FORMER in stored else {})


async def _content(
    line: Any, kind: Any, present: dict[bytes, bytes], types: str | None, codec: Codec
) -> dict[bytes, bytes]:
    schema, version = description_of(kind).schema, line["version"]
    if not 0 <= version <= kind.state_version:
        raise ValueError(
            f'it has version {version}, but the class has state_version {kind.state_version}. Convert "state", and set "version"'
        )
    try:
        templates = await Parts.of(
            raw(b64decode(types.removeprefix(FORMAT), validate=True)) if types else present
        )
    except (ValueError, TypeError, AttributeError):
        raise ValueError('its "types" are damaged, or from a later release. Export it again') from None
    require_format(templates)
    if schema is None and "omitted" in line and not (line.get("types") or present):
        raise ValueError('it has no "types", and the class has no model. Export it again with this release')
    restorer, content = Restorer(are_outlines=bool(types), has_model=schema is not None), dict[bytes, bytes]()
    tables = [name for table in schema.rows for name in schema.fields[table].names] if schema else None
    for field, given in (line["state"] or {}).items():
        try:
            if not field or "\0" in field:
                raise ValueError("no field can have this name")
            name = field.encode()
            had_rows = bool(templates.rows(name)) or name in templates.rows(ORDERS)
            is_table = templates.get(name) is None if tables is None else field in tables
            if isinstance(given, dict) and (had_rows or is_table):
                content |= await _rows(name, given, templates, restorer)
            else:
                content[name] = pack(restorer.value(given, raw(templates.get(name))))
        except ValueError as error:
            raise ValueError(f"state.{field}: {error}") from None
    for name, data in templates.rows(UNSET).items():
        if line["state"] and (not name or row_part(ORDERS, name) in content):
            content[row_part(UNSET, name)] = data
    _set_version(content, version)
    accepted = content if await _digest(content) == line.get("digest") else present
    if schema is None:
        async for some in slices(content.items(), AT_ONCE):
            for part, data in some:
                if part[0] and accepted.get(part) != data:
                    codec.decode(data)
    elif content and version < kind.state_version and hasattr(kind, "upgrade"):
        if content != accepted:
            await require_upgrades(kind, key_of(line), schema, codec, content, templates)
    elif content:
        known = templates if int(templates.get(VERSION) or 0) == version else Parts()
        return await conformed(schema, codec, content, accepted, known)
    return content


async def _rows(
    name: bytes, given: dict[str, Any], templates: Parts, restorer: Restorer
) -> dict[bytes, bytes]:
    """A new row takes its types from another one. A dict keeps its order, and gets new keys at its end."""
    known, rows = templates.rows(name), dict[bytes, bytes]()
    other = outline(raw(next(iter(known.values()), None)))
    async for some in slices(given.items(), AT_ONCE):
        for text, row in some:
            if (key := key_in(text)) in rows:
                raise ValueError(f"it has the key {text} twice")
            rows[key] = pack(restorer.value(row, raw(known[key]) if key in known else other))
    content = {row_part(name, key): data for key, data in rows.items()}
    if (order := templates.rows(ORDERS).get(name)) is not None:
        content[row_part(ORDERS, name)] = pack(
            [key for key in dict.fromkeys(raw(order)) | rows if key in rows]
        )
    return content


def _set_version(content: dict[bytes, bytes], version: int) -> None:
    if version:
        content[VERSION] = b"%d" % version


async def _digest(content: Mapping[bytes, bytes]) -> str:
    """It does not depend on the order of the parts, which differs between stores."""
    total = 0
    async for some in slices(content.items(), AT_ONCE):
        for pair in some:
            total ^= int.from_bytes(blake2b(pack(pair), digest_size=12).digest())
    return f"{total:024x}"
