"""How plain data lies in the parts of a state. A class without a model has the same layout, so each reads the other's.

A field is the part `<name>`. A `Table` or a dict is the rows `<name>\\0<key>`. A dict also has `\\0order\\0<name>`, the list of its
encoded keys, which keeps their order and tells an empty dict from a missing one.

A pydantic model with unset fields is stored as a `PartlySet`. If its fields are rows, `\\0unset\\0<name>` lists the unset ones, and
`\\0unset\\0` does so for the state itself. Where these marks are missing, all stored fields count as set.

This is format 1, whose readers may ignore the marks. A later format has to store its number in the part `\\0layout`, and this code then refuses the state.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from typing import Any

from msgpack import ExtType, packb, unpackb

from quorate.core import Codec, DecodeError, EncodeError, TooLarge
from quorate.core.values.codec import Code
from quorate.core.values.partly_set import PartlySet, unset_in
from quorate.durable.transactions.parts import Changes, Readable
from quorate.registry.records.key_order import position
from quorate.registry.records.keys import decode_name, encode_name

from .records import ATOMS
from .unstorable import NOT_SAVED, StateEncodeError, StateTooLarge

ORDERS = b"\0order"
UNSET = b"\0unset"
FORMAT_PART = b"\0layout"
LAYOUT_MARKS = (ORDERS + b"\0", UNSET + b"\0", FORMAT_PART)  # prefixes of parts
FORMAT = b"1"  # also that of a state without the part

_EXACT_KEYS = frozenset({str, int})  # as a name, another key may lose something, such as its time zone
_COLLECTIONS: dict[int, Any] = {Code.TUPLE: tuple, Code.SET: set, Code.FROZENSET: frozenset}


def require_format(parts: Readable) -> None:
    """Raises `DecodeError` for a state that this release would misread."""
    if (found := parts.get(FORMAT_PART)) is not None and found != FORMAT:
        raise DecodeError(
            f"the stored state has format {found.decode(errors='replace'):.20}, but this release of Quorate reads only format "
            f"{FORMAT.decode()}. The state is left as it is. Upgrade Quorate on this node"
        )


def row_part(name: bytes, key: bytes) -> bytes:
    return b"%s\0%s" % (name, key)


def has_field(parts: Readable, name: bytes) -> bool:
    return parts.get(name) is not None or bool(parts.rows(name)) or name in parts.rows(ORDERS)


def single_parts(name: bytes) -> tuple[bytes, ...]:
    """The parts that a field may have besides its rows."""
    return name, row_part(ORDERS, name), row_part(UNSET, name)


def parts_of(parts: Readable, name: bytes) -> dict[bytes, bytes]:
    """Everything that is stored for a field."""
    found = {row_part(name, key): data for key, data in parts.rows(name).items()}
    for part in single_parts(name):
        if (data := parts.get(part)) is not None:
            found[part] = data
    return found


def difference(before: Mapping[bytes, bytes], after: Mapping[bytes, bytes]) -> Changes:
    changes: Changes = {}
    for part in before:
        if part not in after:
            changes[part] = None
    for part, data in after.items():
        if before.get(part) != data:
            changes[part] = data
    return changes


def keys_of(parts: Readable, name: bytes) -> Sequence[bytes]:
    """The encoded keys of a dict or a table, in order. A class without a model changes rows, but not their list."""
    rows, order = parts.rows(name), parts.rows(ORDERS).get(name)
    if order is None:
        return parts.in_order(name)
    listed = [key for key in unpackb(order) if key in rows]
    return listed + sorted(rows.keys() - listed, key=position)


def _unmarked(plain: Any) -> Any:
    if isinstance(plain, dict):
        return {key: _unmarked(one) for key, one in plain.items()}
    return type(plain)(map(_unmarked, plain)) if type(plain) in (list, tuple) else plain


class Layout:
    """Encodes and decodes plain data. `enums` are those of the model."""

    __slots__ = ("_codec", "_enums")

    def __init__(self, codec: Codec, enums: Sequence[type[Enum]]) -> None:
        self._codec = codec
        self._enums = enums

    def encode(self, plain: object, path: str) -> bytes:
        """Raises `EncodeError`, `TooLarge`."""
        try:
            return self._codec.encode(plain, path, failed=NOT_SAVED)
        except EncodeError as error:
            raise StateEncodeError(str(error), error.path) from error.__cause__
        except TooLarge as error:
            with suppress(TooLarge):  # the marks of unset fields do not count
                self._codec.encode(_unmarked(plain))
                return self._codec.encode(plain, limited=False)
            raise StateTooLarge(
                str(error), size_bytes=error.size_bytes, limit_bytes=error.limit_bytes
            ) from None

    def encode_field(self, name: bytes, plain: Any, path: str, *, as_rows: bool) -> dict[bytes, bytes]:
        if as_rows and isinstance(plain, dict):
            # If a key cannot be a name, the dict is one value. If a row is refused, so is that value, with the whole path.
            with suppress(EncodeError, TooLarge):
                keys = list(map(encode_name, plain))
                if _EXACT_KEYS.issuperset(map(type, plain)) or repr([*map(decode_name, keys)]) == repr(
                    [*plain]
                ):
                    names = map(row_part(name, b"").__add__, keys)
                    rows = dict(zip(names, map(self._codec.encode, plain.values()), strict=True))
                    rows[row_part(ORDERS, name)] = self._codec.encode(keys)
                    if unset := unset_in(plain):
                        rows[row_part(UNSET, name)] = self.encode_unset({one: plain[one] for one in unset})
                    return rows
        return {name: self.encode(plain, path)}

    def decode_field(self, parts: Readable, name: bytes) -> Any:
        if (data := parts.get(name)) is not None:
            return self.decode(data)
        rows = parts.rows(name)
        plain = {decode_name(key): self.decode(rows[key]) for key in keys_of(parts, name)}
        if len(plain) < len(rows):
            raise DecodeError(
                "it has keys that are equal in a dict, such as 1 and True, so it must be a Table"
            )
        return PartlySet.of(plain, self.decode_unset(parts, name, plain))

    def encode_unset(self, fields: Mapping[str, object]) -> bytes:
        """Each name, with its value if that is simple. So a load notices an assignment by code that leaves the list as it is."""
        return self._codec.encode(
            [pair if type(pair[1]) in ATOMS else pair[:1] for pair in map(list, fields.items())]
        )

    def decode_unset(self, parts: Readable, name: bytes, fields: Mapping[Any, object]) -> list[str]:
        listed = self.decode(data) if (data := parts.get(row_part(UNSET, name))) else ()
        return [one for one, *value in listed if not value or self.is_same(value[0], fields.get(one))]

    def is_same(self, plain: object, other: object) -> bool:
        """Whether two values have the same stored form, apart from which fields were set."""
        encode = self._codec.encode
        return encode(_unmarked(plain), limited=False) == encode(_unmarked(other), limited=False)

    def differs(self, data: bytes | None, other: bytes | None) -> bool:
        """Whether two parts differ in more than which fields were set."""
        return data != other and not (data and other and self.is_same(self.decode(data), self.decode(other)))

    def decode(self, data: bytes) -> Any:
        """Also reads the exported types that a class without a model has stored, whether or not they still exist."""
        return unpackb(data, ext_hook=self._extension, strict_map_key=False)

    def _extension(self, code: int, data: bytes) -> Any:
        if code in _COLLECTIONS:
            members = self.decode(data)
            try:
                return _COLLECTIONS[code](members)
            except TypeError:  # a set of records
                return members
        if code == Code.MESSAGE:
            return PartlySet.from_body(self.decode(data))
        if code == Code.CONVERTED:  # the model declares a deque's length, and a defaultdict's function
            name, plain = self.decode(data)[:2]
            return plain[0] if name in ("collections.deque", "collections.defaultdict") else plain
        try:
            value = self._codec.decode(packb(ExtType(code, data)), limited=False)  # pyright: ignore[reportArgumentType]  # `packb` returns bytes
        except DecodeError:
            if code not in (Code.ENUM, Code.REGISTERED):
                raise
            name, value = self.decode(data)[:2]
            if code == Code.ENUM:
                value = self._member(name, value)
        return value.value if isinstance(value, Enum) else value

    def _member(self, kind: str, name: str | int) -> object:
        """An exported enum was stored by the name of its member, or by its bits."""
        for enum in self._enums:
            if enum.__name__ == kind.replace(":", ".").rpartition(".")[2] and name in enum.__members__:
                return enum[str(name)]
        return name
