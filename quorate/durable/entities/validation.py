"""Passes an imported state through its model. Errors are `ValueError`, with the path of what does not fit."""

from collections.abc import Mapping
from inspect import iscoroutinefunction
from itertools import islice
from typing import Any

from quorate.core import Codec, pack, slices
from quorate.durable.models.flattener import flatten
from quorate.durable.models.layout import ORDERS, UNSET, Layout, has_field, parts_of, row_part
from quorate.durable.models.rows import encode_key
from quorate.durable.models.schema import Schema
from quorate.durable.models.slices import ROWS_AT_ONCE
from quorate.durable.models.table import Table
from quorate.durable.models.unknown import UnknownFields, only_name
from quorate.durable.models.unstorable import Unstorable
from quorate.durable.models.upgrades import plain_state, upgraded_parts
from quorate.durable.transactions.parts import Parts
from quorate.registry.objects.versions import Versioned
from quorate.registry.records.keys import decode_name

from .effort import Pace

# A model may turn cheap texts into times or decimals. So many of those exceed the usual limit, and the rest need not be encoded.
TRIED_MEMBERS = 12_000


async def conformed(
    schema: Schema, codec: Codec, content: dict[bytes, bytes], accepted: Mapping[bytes, bytes], known: Parts
) -> dict[bytes, bytes]:
    """The parts as the model stores them. Those that are `accepted` stay as they are, and only have to load.

    A field that the model lacks counts as misspelt, unless the `known` parts have it too.
    """
    layout, parts, result = Layout(codec, schema.types.enums), await Parts.of(content), dict(content)
    before = await Parts.of(accepted)
    pace = Pace()

    async def stored_form(field: str, plain: object, value: object, former: bytes, size_bytes: int) -> Any:
        unknown = UnknownFields(schema.types, codec, lambda _: None)
        await pace.step(size_bytes)
        if isinstance(value, list | tuple | set | frozenset) and len(value) > TRIED_MEMBERS:
            beginning, _ = flatten(list(islice(value, TRIED_MEMBERS)), unknown)
            layout.encode(beginning, field)
        unknown.collect(plain, value)
        await pace.step(size_bytes)
        plain, snapshot = flatten(value, unknown)
        await pace.step(size_bytes)
        for kind, names in snapshot.census:
            if new := [name for name in names if pack(name) not in former]:
                raise _no_field(kind, new[0])
        return plain

    async def table(field: str, name: bytes) -> Table[Any, Any]:
        rows: Table[Any, Any] = Table()
        if parts.get(name) is not None:
            raise Unstorable("a Table must be an object with its rows")
        async for some in slices(parts.rows(name).items(), ROWS_AT_ONCE):
            for encoded, data in some:
                await pace.step(len(data))
                overrule = _always if accepted.get(part := row_part(name, encoded)) == data else None
                with Unstorable.below(f"[{decode_name(encoded)!r:.100}]"):
                    try:
                        key = schema.keys[field](decode_name(encoded), overrule)
                    except Unstorable as error:
                        raise Unstorable(
                            f"""{error}. As a row's key, "7" is a number, and "'7'" a text"""
                        ) from None
                    if key in rows:
                        raise Unstorable("another row has the same key")
                    rows[key] = row = schema.rows[field](plain := layout.decode(data), overrule)
                    if overrule is None:
                        del result[part]
                        plain = await stored_form(field, plain, row, known.get(part) or b"", len(data))
                        result[row_part(name, encode_key(key))] = layout.encode(plain, field)
        return rows

    try:
        names, data = dict[str, str](), dict[str, Any]()
        for field, declared in schema.fields.items():
            with Unstorable.below(f".{field}"):
                found = [one for one in declared.names if has_field(parts, one.encode())]
                names[field] = only_name(found, declared.stored_name)
                if field in schema.rows:
                    data[names[field]] = await table(field, names[field].encode())
        for name in sorted({*parts.names(), *parts.rows(ORDERS)} - {*map(str.encode, data)}):
            if name.decode() not in names.values() and not has_field(known, name):
                raise _no_field(schema.model, name.decode())
            data[name.decode()] = layout.decode_field(parts, name)
            await pace.step(_size_bytes(parts_of(parts, name)))
        loaded = schema.whole(data, _always if content == accepted else None)
        for field in schema.values:
            own = parts_of(parts, name := names[field].encode())
            if own and own != parts_of(before, name):
                value, former = getattr(loaded, field), parts_of(known, name)
                with Unstorable.below(f".{field}"):
                    plain = await stored_form(
                        field, data.get(names[field]), value, b"".join(former.values()), _size_bytes(own)
                    )
                for part in own:
                    del result[part]
                result |= layout.encode_field(name, plain, field, as_rows=isinstance(value, dict))
                if (unset := result.get(part := row_part(UNSET, b""))) and plain != schema.defaults[field]:
                    result[part] = codec.encode(
                        [one for one in layout.decode(unset) if one[0] != names[field]]
                    )
    except Unstorable as error:
        raise ValueError(f"state{error.path}: {error}") from None
    return result


async def require_upgrades(
    kind: Any, key: bytes, schema: Schema, codec: Codec, content: dict[bytes, bytes], known: Parts
) -> None:
    """Try `upgrade` on a copy of an older state. The entity may be unable to start, so the instance has only its name."""
    cure = f'convert "state", and set "version" to {kind.state_version}'
    if iscoroutinefunction(kind.upgrade):
        raise ValueError(f"it has an older version, and an async upgrade cannot be tried. So {cure}")
    parts, server = await Parts.of(content), object.__new__(kind)
    server.name, state = decode_name(key), await plain_state(schema, parts, codec)
    try:
        result = server.upgrade(Versioned(state, parts.version() or 0))
    except Exception as error:
        raise ValueError(f"a trial of upgrade raised {error!r:.200}. Correct the line, or {cure}") from error
    changed = content | await upgraded_parts(schema, parts, codec, state if result is None else result)
    await conformed(
        schema, codec, {part: data for part, data in changed.items() if data is not None}, {}, known
    )


def _size_bytes(parts: Mapping[bytes, bytes]) -> int:
    return sum(map(len, parts.values()))


def _always(*_: object) -> bool:
    return True


def _no_field(kind: type, name: str) -> Unstorable:
    return Unstorable(f"{kind.__qualname__} has no field {name!r:.100}. Correct the name, or remove it")
