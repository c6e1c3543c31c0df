"""The state of a `Durable` singleton or entity: values and tables by name, of which only the changes are written.

Its parts are named `<name>` for a value, and `<name>\\0<encoded key>` for a row of a table. Values are kept encoded, so each read
returns a copy, and what is in memory is what will be stored.
"""

import asyncio
from collections.abc import Callable, Iterator, MutableMapping
from contextvars import ContextVar
from itertools import islice
from typing import Any

from quorate.core import Clock, Codec, Timer
from quorate.registry.errors import ClaimLost
from quorate.registry.records.keys import decode_name, encode_name
from quorate.registry.states.owned import FINAL, Owned, Pending

SAVE_S = 1.0  # after which a change is saved if no reply has needed it
AT_ONCE = 2000  # parts that are sorted into their tables in one turn of the loop
VERSION = b"\0version"


class Message:
    """Stands for one message while it is handled."""

    __slots__ = ("over",)

    def __init__(self) -> None:
        self.over = False


CURRENT_MESSAGE: ContextVar[Message | None] = ContextVar("message", default=None)


class Table(MutableMapping[Any, Any]):
    """Rows by key, in no particular order. A key is anything that can be a name; 1, 1.0 and True are different keys.

    A table is a view of the rows that its name has now. `dict(table)` is a copy.
    """

    __slots__ = ("_assignments", "_name", "_state")

    def __init__(self, state: "StoredState", name: bytes) -> None:
        self._state = state
        self._name = name
        self._assignments = state._assignments

    def __getitem__(self, key: Any) -> Any:
        data = self._rows().get(encode_name(key))
        if data is None:
            raise KeyError(key)
        return self._state._decode(data)

    def __setitem__(self, key: Any, value: Any) -> None:
        if self._name in self._state._values:
            raise TypeError(f"state[{self._name.decode()!r}] is no longer a table")
        self._state._change(self._part(key), self._state._encode(value))

    def __delitem__(self, key: Any) -> None:
        if key not in self:
            raise KeyError(key)
        self._state._change(self._part(key), None)

    def __contains__(self, key: object) -> bool:
        return encode_name(key) in self._rows()

    def __iter__(self) -> Iterator[Any]:
        return map(decode_name, list(self._rows()))

    def __len__(self) -> int:
        return len(self._rows())

    def __repr__(self) -> str:
        return f"Table({self._name.decode()!r}, {len(self)} rows)"

    def popitem(self) -> tuple[Any, Any]:
        if not self:
            raise KeyError("the table is empty")
        key = decode_name(next(reversed(self._rows())))
        return key, self.pop(key)

    def clear(self) -> None:
        for key in list(self._rows()):
            self._state._change(b"%s\0%s" % (self._name, key), None)

    def _rows(self) -> dict[bytes, bytes]:
        return self._state._tables.get(self._name, {})

    def _part(self, key: object) -> bytes:
        return b"%s\0%s" % (self._name, encode_name(key))


class StoredState:
    """`Durable.state`. A name that has no value is an empty `Table`, and a `dict` that is assigned becomes one.

    Assignments raise `EncodeError` and `TooLarge` for what cannot be stored, `ValueError` for the view of a table that has just been
    replaced, and `RuntimeError` after `hand_over`.
    """

    def __init__(
        self,
        owned: Owned,
        key: bytes,
        codec: Codec,
        clock: Clock,
        alive: Callable[[], bool],
        on_refusal: Callable[[Exception], None] = lambda _: None,
    ) -> None:
        self._on_refusal = on_refusal
        self._owned = owned
        self._key = key
        self._era = 0
        self._codec = codec
        self._clock = clock
        self._alive = alive
        self._values: dict[bytes, bytes] = {}
        self._tables: dict[bytes, dict[bytes, bytes]] = {}  # none is empty
        self._assignments = 0
        self._replaced: dict[bytes, int] = {}  # tables since the last write, and `_assignments` before that
        self._unsaved: dict[bytes, bytes | None] = {}
        self._saving: Pending[None] | None = None  # the last write
        self._saved_at: float | None = None
        self._failure: Exception | None = None  # why the store will never have what is in memory
        self._refused = False  # the store has refused a write
        self._first: dict[bytes, bytes] = {}  # to be saved with the first change
        self._closed = False
        self._timer: Timer | None = None
        self._changing: set[Message] = set()  # messages in progress that have unsaved changes
        self._retired: ClaimLost | None = None  # nothing is saved any more

    def __getitem__(self, name: str) -> Any:
        part = _encoded(name)
        return self._decode(self._values[part]) if part in self._values else Table(self, part)

    def get(self, name: str, default: Any = None) -> Any:
        """The value or the table with this name; `default` if there is no value and no row."""
        if name not in self:
            return default
        return self[name]

    def __setitem__(self, name: str, value: Any) -> None:
        part = _encoded(name)
        table = Table(self, part)
        new: dict[bytes, bytes | None]
        if isinstance(value, Table) and value._state._replaced.get(value._name, -1) >= value._assignments:
            source = f"state[{value._name.decode()!r}]"
            raise ValueError(
                f"{source} has just been replaced, so this view of it has lost its rows; copy them before, with dict({source})"
            )
        if isinstance(value, dict | Table):
            new = {table._part(key): self._encode(row) for key, row in value.items()}
            new[part] = None
        else:
            new = {part: self._encode(value)}
        if table and not (isinstance(value, Table) and value._name == part):
            self._replaced[part] = self._assignments
        self._assignments += 1
        table.clear()
        for changed, data in new.items():
            self._change(changed, data)

    def __delitem__(self, name: str) -> None:
        self[name] = {}

    def __contains__(self, name: str) -> bool:
        return _encoded(name) in self._values or _encoded(name) in self._tables

    def __iter__(self) -> Iterator[str]:
        return iter([name.decode() for name in (*self._values, *self._tables) if name])

    def __repr__(self) -> str:
        return f"StoredState({', '.join(self)})"

    async def save(self) -> None:
        """Wait until all changes so far are durable, however long the store is away.

        Raises `TooLarge` and `StaleFence`; after those, nothing more can be saved, and the process crashes. Raises `ClaimLost`, also after `retire`.
        """
        await self._saved()
        if self._retired is not None:
            raise self._retired

    async def _saved(self) -> None:
        self._write()
        await self._written()

    async def _written(self) -> None:
        if (saving := self._saving) is not None:
            await saving.result()
            if self._saving is saving:
                self._saving = None
        if self._failure is not None:
            raise self._failure

    # For `Durable`

    async def _load(self) -> None:
        self._era, loaded = await self._owned.load(self._key).result()
        parts = iter(loaded.items())
        while some := list(islice(parts, AT_ONCE)):
            for part, data in some:
                self._set(part, data)
            if len(some) == AT_ONCE:
                await asyncio.sleep(0)

    def _version(self) -> int | None:
        """None if nothing is stored."""
        data = self._tables.get(b"", {}).get(VERSION[1:])
        return int(data) if data is not None else 0 if self._values or self._tables else None

    def _set_version(self, version: int, *, now: bool) -> None:
        """Store the version `now`, or with the first change, so that an entity that is only read stores nothing."""
        self._first = {VERSION: b"%d" % version}
        if now:
            self._change(VERSION, self._first.pop(VERSION))

    def _end(self, message: Message, *, completed: bool) -> None:
        """A message is over. If it was not `completed`, its changes must not be saved, so all unsaved ones are dropped."""
        message.over = True
        if message in self._changing:
            self._changing.remove(message)
            if not completed:
                self._abandon()

    def _abandon(self) -> None:
        if self._unsaved and self._retired is None:
            self._unsaved = {}
            self._failure = RuntimeError("the state has unsaved changes of a message that was aborted")

    def _close(self) -> None:
        """Begin to save the last changes, and refuse further ones."""
        self._write()
        self._closed = True

    # Internal

    def _encode(self, value: object) -> bytes:
        return self._codec.encode(value, "the value", failed="cannot be stored, so nothing was changed")

    def _decode(self, data: bytes) -> Any:
        return self._codec.decode(data, limited=False)

    def _set(self, part: bytes, data: bytes | None) -> bool:
        """Change a part in memory. Returns False if it had that value."""
        name, is_row, key = part.partition(b"\0")
        place, at = (self._tables.setdefault(name, {}), key) if is_row else (self._values, name)
        before = place.get(at)
        if data is None:
            place.pop(at, None)
        else:
            place[at] = data
        if is_row and not place:
            del self._tables[name]
        return before != data

    def _change(self, part: bytes, data: bytes | None) -> None:
        if self._closed:
            raise RuntimeError("the state cannot be changed any more, because it was handed over")
        if self._set(part, data):
            self._unsaved[part] = data
            if (message := CURRENT_MESSAGE.get()) is not None and not message.over:
                self._changing.add(message)
            if data is not None and self._first:
                self._change(*self._first.popitem())
            if self._timer is None:
                self._timer = self._clock.call_later(SAVE_S, self._save_unasked)

    def _save_unasked(self) -> None:
        self._timer = None
        if self._changing and self._alive():  # the changes of a message belong together
            self._timer = self._clock.call_later(SAVE_S, self._save_unasked)
        else:
            self._write()

    def _write(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._alive():  # the next process of an entity may have loaded the state
            self._abandon()
        changes, self._unsaved = self._unsaved, {}
        self._changing.clear()
        self._replaced.clear()
        if not changes or self._failure is not None or self._retired is not None:
            return

        async def attempt() -> None:
            if self._refused:  # these changes depend on those that were refused
                return
            try:
                await self._owned.save(self._key, self._era, changes)
            except FINAL as error:
                self._failure, self._refused = error, True
                if self._owned.lasts() and self._alive() and not self._closed:
                    self._on_refusal(error)
                raise
            self._saved_at = self._clock.monotonic()

        self._saving = self._owned.run(attempt)


def _encoded(name: object) -> bytes:
    if not isinstance(name, str) or not name or "\0" in name:
        raise TypeError(f'a part of the state is named by a str, as in state["jobs"], not by {name!r:.100}')
    return name.encode()
