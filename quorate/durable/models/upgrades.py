"""A whole state as plain data, which is what `upgrade` gets and changes in a class with a model."""

from collections.abc import Mapping
from typing import Any

from msgpack import packb

from quorate.core import Codec, DecodeError, slices
from quorate.core.values.partly_set import PartlySet
from quorate.durable.transactions.parts import Changes, Readable
from quorate.registry.records.keys import decode_name

from .flattener import flatten
from .layout import ORDERS, Layout, keys_of, require_format, row_part, single_parts
from .rows import encode_key
from .schema import Schema
from .unknown import UnknownFields
from .unstorable import Unstorable

AT_ONCE = 250  # rows in one turn of the loop


async def plain_state(schema: Schema, parts: Readable, codec: Codec) -> dict[str, Any]:
    """All stored fields by name. Tables and records are dicts. A table of the model is there even if it is empty. Raises `DecodeError`."""
    layout = Layout(codec, schema.types.enums)
    require_format(parts)
    tables = [schema.fields[name] for name in schema.rows]
    state: dict[str, Any] = {
        one.stored_name: {} for one in tables if not any(parts.rows(name.encode()) for name in one.names)
    }
    for name in _names(parts):
        if (data := parts.get(name)) is not None:
            state[name.decode()] = layout.decode(data)
            continue
        rows, table = parts.rows(name), state.setdefault(name.decode(), {})
        async for some in slices(keys_of(parts, name), AT_ONCE):
            table.update((decode_name(key), layout.decode(rows[key])) for key in some)
        if len(table) < len(rows):
            raise DecodeError(
                f"old.state[{name.decode()!r}] has keys that are equal in a dict, such as 1 and True, so upgrade would lose a row. "
                "The state is left as it is. Export it, give these rows other keys, and import it"
            )
        state[name.decode()] = PartlySet.of(table, layout.decode_unset(parts, name, table))
    return state


async def upgraded_parts(schema: Schema, parts: Readable, codec: Codec, state: Mapping[str, Any]) -> Changes:
    """The changes that turn the parts into `state`. Raises `EncodeError`, also for a row that does not fit the model.

    The other fields are validated by the next load.
    """
    upgrade = _Upgrade(schema, parts, codec)
    for name in _names(parts):
        await upgrade.remove(name)
    for field, value in state.items():
        if not isinstance(field, str) or not field or "\0" in field:  # pyright: ignore[reportUnnecessaryIsInstance]  # the user's
            raise TypeError(f"the keys of old.state are names of fields, not {field!r:.100}")
        await upgrade.add(field, value)
    return upgrade.changes


def _names(parts: Readable) -> list[bytes]:
    return sorted({*parts.names(), *parts.rows(ORDERS)})


class _Upgrade:
    def __init__(self, schema: Schema, parts: Readable, codec: Codec) -> None:
        self.changes: Changes = {}
        self._schema = schema
        self._parts = parts
        self._layout = Layout(codec, schema.types.enums)
        self._unknown = UnknownFields(schema.types, codec, lambda _: None)

    async def remove(self, name: bytes) -> None:
        for part in single_parts(name):
            if self._parts.get(part) is not None:
                self.changes[part] = None
        async for some in slices(self._parts.rows(name), AT_ONCE):
            self.changes.update((row_part(name, key), None) for key in some)

    async def add(self, stored: str, value: Any) -> None:
        field = next((one.name for one in self._schema.fields.values() if stored in one.names), stored)
        name, path, is_table = stored.encode(), f"old.state[{stored!r}]", field in self._schema.rows
        was_rows = bool(self._parts.rows(name))
        if not isinstance(value, Mapping) or not (
            is_table or (was_rows and field not in self._schema.values)
        ):
            plain = self._plain(value, path)
            as_rows = was_rows or (field not in self._schema.values and self._parts.get(name) is None)
            for part, data in self._layout.encode_field(name, plain, path, as_rows=as_rows).items():
                self._put(part, data)
            return
        keys = []
        async for some in slices(value.items(), AT_ONCE):
            for key, row in some:
                keys.append(encode_key(key))
                plain = self._plain(row, where := f"{path}[{key!r:.100}]")
                self._put(row_part(name, keys[-1]), self._layout.encode(plain, where))
                if is_table:
                    self._validate(field, key, plain, where)
        if not is_table and name in self._parts.rows(ORDERS):
            self._put(row_part(ORDERS, name), packb(keys))  # pyright: ignore[reportArgumentType]  # `packb` returns bytes

    def _plain(self, value: object, path: str) -> Any:
        try:
            return flatten(value, self._unknown)[0]
        except Unstorable as error:
            raise error.at(path) from None

    def _validate(self, field: str, key: object, plain: object, path: str) -> None:
        try:
            self._schema.keys[field](key, lambda *_: True)  # as the next load will
            self._schema.rows[field](plain, lambda *_: True)
        except Unstorable as error:
            raise error.at(path) from error.__cause__

    def _put(self, part: bytes, data: bytes) -> None:
        if self._parts.get(part) == data:
            del self.changes[part]
        else:
            self.changes[part] = data
