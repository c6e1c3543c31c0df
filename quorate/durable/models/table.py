"""`Table`: the part of a model that may grow without limit."""

from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, MutableMapping, ValuesView
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, Self, TypeVar, get_args
from weakref import ref

from .records import ATOMS
from .rows import Rows

if TYPE_CHECKING:
    K = TypeVar("K", default=Any)
    V = TypeVar("V", default=Any)
else:
    K = TypeVar("K")
    V = TypeVar("V")

MARK = "quorate_table"  # in the metadata of a table's pydantic schema
SHOWN_ROWS = 10


class Keeper(Protocol):
    """The state to which a table belongs, or has belonged."""

    def require_table(self, table: "Table[Any, Any]", /) -> None:
        """Raises `EncodeError` if it was replaced."""

    def row_read(self, table: "Table[Any, Any]", key: object, row: object, /) -> None: ...


class _Keys(KeysView[K]):
    __slots__ = ()
    _mapping: "Table[K, Any]"

    def __iter__(self) -> Iterator[K]:
        return iter(self._mapping)  # unlike the inherited generator, this keeps no reference to the table

    def __reversed__(self) -> Iterator[K]:
        return reversed(self._mapping)


class _Values(ValuesView[V]):
    __slots__ = ()
    _mapping: "Table[Any, V]"

    def __reversed__(self) -> Iterator[V]:
        return (self._mapping[key] for key in reversed(self._mapping))


class _Items(ItemsView[K, V]):
    __slots__ = ()
    _mapping: "Table[K, V]"

    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return ((key, self._mapping[key]) for key in reversed(self._mapping))


class Table(MutableMapping[K, V]):
    """Rows by key, in the state of a `Durable`. A message pays only for the rows that it touches.

        class Purse(BaseModel):
            history: quorate.Table[int, Payment]

    * It is a field of the state's model itself, and starts empty. A dataclass that you also create yourself needs
      `field(default_factory=quorate.Table)`.
    * Rows are changed in place. Each is validated when it is read, and raises `DecodeError` if it does not fit.
    * A key is an enum, or anything that can be a name; 1, 1.0 and True are different keys.
    * Rows are in the order of their keys: numbers, then strings, then tuples, then other types. A loop may delete rows.
    * To replace all rows, assign `quorate.Table({...})`. A `dict` works too, but type checkers reject it. The former
      table keeps its rows, and becomes read-only.
    * In a reply, a table arrives as a `dict`. `Table()` and `Table({...})` are in memory, as a unit test needs them.
    """

    __slots__ = ("__weakref__", "_quorate_keeper", "_quorate_rows")
    _quorate_sent_as_dict = True

    def __init__(self, rows: Mapping[K, V] | Iterable[tuple[K, V]] | Rows = (), /) -> None:
        self._quorate_rows = rows if isinstance(rows, Rows) else Rows()
        self._quorate_keeper: ref[Keeper] | None = None
        if not isinstance(rows, Rows):
            self.update(rows)

    def __getitem__(self, key: K) -> V:
        row: V = self._quorate_rows.get(key)
        if type(row) not in ATOMS and self._quorate_keeper and (keeper := self._quorate_keeper()):
            keeper.row_read(self, key, row)
        return row

    def __setitem__(self, key: K, value: V) -> None:
        if self._quorate_keeper and (keeper := self._quorate_keeper()):
            keeper.require_table(self)
        self._quorate_rows.put(key, value)

    def __delitem__(self, key: K) -> None:
        if self._quorate_keeper and (keeper := self._quorate_keeper()):
            keeper.require_table(self)
        self._quorate_rows.delete(key)

    def __contains__(self, key: object) -> bool:
        return self._quorate_rows.has(key)

    def __iter__(self) -> Iterator[K]:
        return self._quorate_rows.in_order(backwards=False)

    def __reversed__(self) -> Iterator[K]:
        return self._quorate_rows.in_order(backwards=True)

    def __len__(self) -> int:
        return self._quorate_rows.count()

    def __repr__(self) -> str:
        return f"Table({dict(self)!r})" if len(self) <= SHOWN_ROWS else f"Table({len(self)} rows)"

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy is in memory."""
        return Table, (list(self.items()),)

    def __or__(self, other: Mapping[K, V]) -> "Table[K, V]":
        if not isinstance(other, Mapping):  # pyright: ignore[reportUnnecessaryIsInstance]  # the user's
            return NotImplemented
        return Table([*self.items(), *other.items()])

    def __ror__(self, other: Mapping[K, V]) -> "Table[K, V]":
        if not isinstance(other, Mapping):  # pyright: ignore[reportUnnecessaryIsInstance]  # the user's
            return NotImplemented
        return Table([*other.items(), *self.items()])

    def __ior__(self, other: Mapping[K, V] | Iterable[tuple[K, V]]) -> Self:
        self.update(other)
        return self

    def keys(self) -> _Keys[K]:
        """A view of the keys, which reads no row."""
        return _Keys(self)

    def values(self) -> _Values[V]:
        """A view of the rows, which reads each when a loop reaches it."""
        return _Values(self)

    def items(self) -> _Items[K, V]:
        """A view of the keys with their rows, which reads each when a loop reaches it."""
        return _Items(self)

    def copy(self) -> "Table[K, V]":
        """A table in memory with the same rows. It reads all of them, and is shallow, as the copy of a `dict` is."""
        return Table(self)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the row with the highest key. Raises `KeyError` if there is none."""
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("the table is empty")

    def clear(self) -> None:
        """Remove all rows, without reading them."""
        if self._quorate_keeper and (keeper := self._quorate_keeper()):
            keeper.require_table(self)
        self._quorate_rows.clear()

    if (
        not TYPE_CHECKING
    ):  # a type checker keeps the overloads of a mapping, and refuses the methods of a list
        get, setdefault = MutableMapping.get, MutableMapping.setdefault

        def append(self, other: object = None) -> NoReturn:
            """Raises `TypeError`, because each row needs a key."""
            raise TypeError("a Table is not a list: give each row a key, as in table[key] = row")

        extend = append

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: Any) -> Any:
        from pydantic_core import core_schema  # only programs with a model load pydantic

        keys, rows = map(handler.generate_schema, get_args(source) or (Any, Any))
        as_dict = core_schema.dict_schema(keys, rows)
        table = core_schema.no_info_wrap_validator_function(
            lambda value, validate: value if isinstance(value, Table) else Table(validate(value)),
            as_dict,
            metadata={MARK: True},
            serialization=core_schema.wrap_serializer_function_ser_schema(
                lambda value, serialize: serialize(dict(value)), schema=as_dict
            ),
        )
        return core_schema.with_default_schema(table, default_factory=Table)
