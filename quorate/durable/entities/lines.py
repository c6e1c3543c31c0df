"""A *line* of an export, and the changes that import it.

A line covers the *content* of a state: the user's parts, their marks of `models/layout.py`, and the version. Its `digest` is that of
the content. `exact` is the number of this format, and the values are as in `tags.py`. `dicts` and `unset` carry the marks.

The part `IMPORTED` has the ids of the latest imported lines, newest first, so that a repetition undoes no later write. An export has
the newest as `last_import`, so the same edit of a later export has another id.
"""

import io
import json
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Any, NamedTuple

from quorate.core import Codec, DecodeError, pack, slices
from quorate.core.values.frozendicts import raw
from quorate.durable.models.layout import (
    LAYOUT_MARKS,
    ORDERS,
    UNSET,
    keys_of,
    require_format,
    row_part,
)
from quorate.durable.objects.declaration import schema_of
from quorate.durable.stores.remains import LEFT, only_remains
from quorate.durable.transactions.parts import FORMER, IMPORTED, VERSION, Changes, Parts
from quorate.registry.records.keys import decode_name, encode_name
from quorate.registry.records.literals import key_in, text_of_key

from .catalog import AT_ONCE, Look
from .effort import Pace, require_storable
from .tags import CODEC, TOO_DEEP, is_object, tagged, untagged
from .validation import conformed, require_upgrades

FORMAT = 1
ID_BYTES, KEPT_IDS = 12, 16
STATE_BYTES = 1024 * 1024
LINE_CHARACTERS = 8 * STATE_BYTES
TOO_LONG = "it is over 8 MiB. Change such a state with a method"
REMINDER_FIELDS = ("name", "method", "at", "every_s", "tries", "error")


class Order(NamedTuple):
    """The arguments of the message `IMPORT`."""

    line: str
    overwrite: bool
    create: bool
    dry_run: bool


async def line_of(kind: str, key: bytes, look: Look) -> dict[str, Any]:
    """`lacks` says why the line cannot be imported."""
    due = sorted(look.reminders, key=lambda one: float(one[2]))
    reminders = [dict(zip(REMINDER_FIELDS, one, strict=False)) for one in due]
    line: dict[str, Any] = {
        "key": text_of_key(key),
        "state": None,
        "version": look.version,
        "reminders": reminders,
    }
    line |= {"omitted": look.omitted, "class": kind, "exact": FORMAT}
    if look.problem or (look.checkpoint is not None and not (look.parts or look.dicts)):
        return line | {"lacks": look.problem or "it has a checkpoint in place of the state of a Durable"}
    if look.omitted or look.marks is None:
        return line | {"lacks": "it is over 1 MiB"}
    content = dict(zip(look.parts[::2], look.parts[1::2], strict=True)) | look.marks
    line["last_import"] = content.pop(IMPORTED, b"")[:ID_BYTES].hex()
    _set_version(content, look.version)
    try:
        require_format(parts := await Parts.of(content))
        state = {}
        async for names in slices(sorted({*parts.names(), *parts.rows(ORDERS)}), AT_ONCE):
            state.update({name.decode(): await _exported(parts, name) for name in names})
        line["dicts"] = sorted(name.decode() for name in parts.rows(ORDERS))
        line["unset"] = {name.decode(): tagged(raw(data)) for name, data in parts.rows(UNSET).items()}
    except ValueError, TypeError, LookupError, RecursionError, DecodeError:
        return line | {"lacks": "a stored value is damaged, or from a later release"}
    return line | {"state": state or None, "digest": await _digest(content)}


async def _exported(parts: Parts, name: bytes) -> object:
    if (data := parts.get(name)) is not None:
        return tagged(raw(data))
    is_dict, pairs = name in parts.rows(ORDERS), list[Any]()
    async for keys in slices(keys_of(parts, name), AT_ONCE):
        for key in keys:
            shown = tagged(raw(CODEC.encode(decode_name(key)))) if is_dict else text_of_key(key)
            pairs.append([shown, tagged(raw(parts.rows(name)[key]))])
    if not is_dict:
        return {"$table": dict(pairs)}
    return dict(pairs) if is_object(key for key, _ in pairs) else {"$dict": pairs}


def key_of(line: Any) -> bytes:
    """The encoded key. Raises `ValueError` unless the line has the form of an export, with a whole state."""
    if not isinstance(line, Mapping):
        raise ValueError("it is no JSON object")  # noqa: TRY004 -- input
    if why := line.get("lacks") or (line.get("omitted") not in (None, 0, "0") and "it is over 1 MiB"):
        raise ValueError(f"the export could not carry this state: {why}. Change it with a method")
    if "omitted" in line and "exact" not in line:
        raise ValueError(
            "it is from a plain export, which loses types and time zones. Use --export --exact. "
            'If the state is gone, check the values, and add "exact": 1'
        )
    if line.get("exact", FORMAT) != FORMAT:
        raise ValueError(f'its "exact" is not {FORMAT}, so it may be from a later release. Export it again')
    for name, kinds, what in (
        ("key", (str, int), "a text"),
        ("state", (dict, type(None)), "an object"),
        ("version", (int,), "a whole number"),
    ):
        if type(line.get(name, ...)) not in kinds:
            raise ValueError(f'it needs "{name}" as {what}, as an export has it')
    return key_in(str(line["key"]))


async def text_of(line: Mapping[str, Any]) -> str:
    """The line as it is sent. Raises `ValueError` at the limit, without encoding the rest."""
    encoder, text = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")), io.StringIO()
    try:
        async for some in slices(encoder.iterencode(line), 10 * AT_ONCE):
            if text.tell() + sum(map(len, some)) > LINE_CHARACTERS:
                raise ValueError(TOO_LONG)
            text.write("".join(some))
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    return text.getvalue()


async def plan(
    order: Order, kind: Any, stored: Mapping[bytes, bytes], codec: Codec, elements_limit: int
) -> tuple[str, Changes]:
    """The outcome and the write for an entity of the class `kind`. Any exception is a refusal."""
    line, present = json.loads(order.line), dict[bytes, bytes]()
    async for some in slices(stored.items(), AT_ONCE):
        present.update({part: data for part, data in some if part[0] or part.startswith(LAYOUT_MARKS)})
    _set_version(present, int(stored.get(VERSION, 0)))
    ids = stored.get(IMPORTED, b"")
    is_current = (line.get("digest"), line.get("last_import")) == (
        await _digest(present),
        ids[:ID_BYTES].hex(),
    )
    content = await _content(line, kind, present, codec, elements_limit)
    identity = json.dumps([line.get(one) for one in ("state", "version", "digest", "last_import")])
    own_id = blake2b(identity.encode(), digest_size=ID_BYTES).digest()
    mark: Changes = {IMPORTED: (own_id + ids)[: KEPT_IDS * ID_BYTES] if content else None}
    changes: Changes = {}
    async for names in slices(present | content, AT_ONCE):
        changes.update({part: content.get(part) for part in names if content.get(part) != present.get(part)})
    if own_id in ids:
        return "repeated" if changes else "unchanged", {}
    if not changes:
        return "unchanged", mark if order.overwrite and content else {}
    if line["state"] is None:
        raise ValueError('its "state" is null. To delete an entity, use --delete')
    if not stored or only_remains(stored):
        if not (order.create or is_current):
            raise ValueError(
                "there is no such entity, which may have been deleted. To create it, use --create"
            )
        return "created", changes | mark | ({LEFT: None} if stored else {})
    if not (is_current or order.overwrite):
        why = (
            "has changed since the export"
            if line.get("digest")
            else 'may have changed: the line has no "digest"'
        )
        raise ValueError(f"the state {why}. Export it again, or use --overwrite")
    return "changed", changes | mark | ({FORMER: None} if FORMER in stored else {})


async def _content(
    line: Any, kind: Any, present: dict[bytes, bytes], codec: Codec, elements_limit: int
) -> dict[bytes, bytes]:
    schema, version = schema_of(kind), line["version"]
    if not 0 <= version <= kind.state_version:
        raise ValueError(
            f'it has version {version}, but the class has state_version {kind.state_version}. Convert "state", and set "version"'
        )
    require_format(known := await Parts.of(present))
    content, pace = dict[bytes, bytes](), Pace()
    is_older = version < kind.state_version and hasattr(kind, "upgrade")
    tables = [name for table in schema.rows for name in schema.fields[table].names]
    for field, given in (line["state"] or {}).items():
        try:
            if not field or "\0" in field:
                raise ValueError("no field can have this name")
            name, is_dict = field.encode(), field in line.get("dicts", ())
            match given:
                case {"$table": dict(rows), **rest}:
                    if rest:
                        raise ValueError(f'put the row {next(iter(rest))!r:.100} inside "$table"')
                    content |= await _rows(name, rows.items(), pace, is_dict=False)
                case {"$dict": list(pairs)} if is_dict and len(given) == 1:
                    content |= await _rows(name, pairs, pace, is_dict=True)
                case dict() if is_object(given) and (is_dict or (field in tables and not is_older)):
                    content |= await _rows(name, given.items(), pace, is_dict=is_dict)
                case _:
                    content[name] = pack(await untagged(given, pace))
        except (ValueError, TypeError, OverflowError, DecodeError) as error:
            raise ValueError(f"state.{field}: {error}") from None
    for field, unset in line.get("unset", {}).items():
        if line["state"] and (not field or row_part(ORDERS, field.encode()) in content):
            content[row_part(UNSET, field.encode())] = pack(await untagged(unset, pace))
    _set_version(content, version)
    accepted = content if await _digest(content) == line.get("digest") else present
    await require_storable(content, accepted, elements_limit)
    if content and is_older:
        if content != accepted:
            await require_upgrades(kind, key_of(line), schema, codec, content, known)
    elif content:
        known = await Parts.of(accepted if int(accepted.get(VERSION, 0)) == version else {})
        return await conformed(schema, codec, content, accepted, known)
    return content


async def _rows(name: bytes, pairs: Iterable[Any], pace: Pace, *, is_dict: bool) -> dict[bytes, bytes]:
    rows = dict[bytes, bytes]()
    async for some in slices(pairs, AT_ONCE):
        for given, row in some:
            key = encode_name(CODEC.decode(pack(await untagged(given, pace)))) if is_dict else key_in(given)
            if key in rows:
                raise ValueError(f"it has the key {given} twice")
            rows[key] = pack(await untagged(row, pace))
    content = {row_part(name, key): data for key, data in rows.items()}
    return content | ({row_part(ORDERS, name): pack(list(rows))} if is_dict else {})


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
