"""The state of a `Durable` singleton or entity: values and tables by name, of which only the changes are written.

Its parts are named `<name>` for a value, and `<name>\\0<encoded key>` for a row of a table. Values are kept encoded, so each read
returns a copy, and what is in memory is what will be stored.
"""

from asyncio import Event, Future, get_running_loop
from bisect import bisect_left, insort
from collections.abc import Awaitable, Callable, Iterator, Mapping, MutableMapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, NoReturn

from quorate.core import CalleeExited, CallRejected, Clock, Codec, QuorateError, Timer, slices
from quorate.core.goals import reachable
from quorate.core.servers.generators import DELETED
from quorate.registry.errors import ClaimLost
from quorate.registry.records.keys import decode_name, encode_name
from quorate.registry.states.owned import Loaded, Owned, Save

from .copies import IMMUTABLE, Copies

SAVE_S = 1.0  # after which a change is saved if no reply has needed it
AT_ONCE = 2000  # parts that are sorted into their tables in one turn of the loop
REPORTED_LIMIT = 16  # names whose lost changes an object remembers having reported
VERSION = b"\0version"
LIFE = b"\0life"  # see `_begin_life`


@dataclass(eq=False, slots=True)
class Message:
    """Stands for one message while it is handled."""

    endless: bool = False  # a `@reentrant` stream: other changes cannot wait for its end
    brief: bool = False  # it awaits nothing, so no timer can fire before its end
    stalled: bool = False  # its `def` method has returned a coroutine, which has not begun, and may never
    over: bool = False
    before_write: Callable[[], object] | None = None  # called if its changes are saved before it is over
    retires: bool = False  # it has called `retire`, so it knows that its changes are dropped
    answer: tuple[int, bytes] | None = None  # see `KeyedCaller`


@dataclass(slots=True)
class Retirement:
    """A call of `retire`. It `drops` changes if other code had unsaved ones then, or has made any since."""

    decided: Callable[[], Awaitable[None]]  # waits until it has succeeded or failed
    drops: bool = False


Written = Callable[[Exception | None], object]

CURRENT_MESSAGE: ContextVar[Message | None] = ContextVar("message", default=None)


class Table(MutableMapping[Any, Any]):
    """Rows by key. A key is anything that can be a name; 1, 1.0 and True are different keys.

    The rows are in the order of their keys: numbers, then strings, then tuples, then other types. Reading a row returns a copy.
    A table is a view of the rows that its name has now. `dict(table)` is a copy.
    """

    __slots__ = ("_assignments", "_name", "_state")

    def __init__(self, state: "StoredState", name: bytes) -> None:
        self._state = state
        self._name = name
        self._assignments = state._assignments

    def __getitem__(self, key: Any) -> Any:
        data = self._rows().get(encoded := encode_name(key))
        if data is None:
            raise KeyError(key)
        return self._state._read(b"%s\0%s" % (self._name, encoded), data)

    def __setitem__(self, key: Any, value: Any) -> None:
        if self._name in self._state._values:
            raise TypeError(f"state[{self._name.decode()!r}] is no longer a table")
        self._state._change(self._part(key), self._state._encode(value), value)

    def get(self, key: Any, /, default: Any = None) -> Any:
        return self[key] if key in self else self._state._default(self._part(key), default)

    def setdefault(self, key: Any, default: Any = None, /) -> Any:
        if key in self:
            return self[key]
        self[key] = default
        return self._state._default(self._part(key), default)

    def __delitem__(self, key: Any) -> None:
        if key not in self:
            raise KeyError(key)
        self._state._change(self._part(key), None)

    def __contains__(self, key: object) -> bool:
        return encode_name(key) in self._rows()

    def __iter__(self) -> Iterator[Any]:
        return map(decode_name, list(self._state._in_order(self._name)))

    def __len__(self) -> int:
        return len(self._rows())

    def __repr__(self) -> str:
        return f"Table({self._name.decode()!r}, {len(self)} rows)"

    def popitem(self) -> tuple[Any, Any]:
        if not self:
            raise KeyError("the table is empty")
        key = decode_name(self._state._in_order(self._name)[-1])
        return key, self.pop(key)

    def clear(self) -> None:
        self._state._orders.pop(self._name, None)
        for key in list(self._rows()):
            self._state._change(b"%s\0%s" % (self._name, key), None)

    def _not_a_value(self, other: object = None) -> NoReturn:
        name = repr(self._name.decode())
        if self:
            raise TypeError(f"state[{name}] is a table, so it cannot be used like a number or a list")
        raise TypeError(
            f"state[{name}] has no value yet: assign one first, or read it with state.get({name}, default)"
        )

    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = _not_a_value
    __lt__ = __le__ = __gt__ = __ge__ = append = extend = _not_a_value

    def _rows(self) -> dict[bytes, bytes]:
        return self._state._tables.get(self._name, {})

    def _part(self, key: object) -> bytes:
        return b"%s\0%s" % (self._name, encode_name(key))


def _rank(key: object) -> tuple[Any, ...]:
    """What sorts keys of any types."""
    if isinstance(key, int | float):
        return 0, key
    if isinstance(key, str):
        return 1, key
    if isinstance(key, tuple):
        return 2, tuple(map(_rank, key))
    return 3, key if isinstance(key, bytes) else encode_name(key)


def _position(encoded: bytes) -> tuple[Any, ...]:
    return *_rank(decode_name(encoded)), encoded


def without_views(reply: Any) -> Any:
    """A reply in which a table, or each table in a dict such as `dict(state)`, is replaced by a copy."""
    if type(reply) is Table:
        return dict(reply)
    if type(reply) is dict and Table in map(type, reply.values()):
        return {key: dict(one) if type(one) is Table else one for key, one in reply.items()}
    return reply


class StoredState:
    """`Durable.state`. A name that has no value is an empty `Table`, and a `dict` that is assigned becomes one.

    `dict(state)` has the values and the tables, sorted by name. Reading a value returns a copy: see `Durable`.

    Assignments raise `EncodeError` and `TooLarge` for what cannot be stored, `ValueError` for the view of a table that has just been
    replaced, and `RuntimeError` after `hand_over`.

    For `in` and `get`, an empty table does not exist. The tables in `dict(state)` are views, but a reply is always a copy.
    """

    def __init__(
        self,
        owned: Owned,
        key: bytes,
        codec: Codec,
        clock: Clock,
        alive: Callable[[], bool],
        on_refusal: Callable[[Exception], None] = lambda _: None,
        on_lost_change: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._on_lost_change = on_lost_change
        self._on_refusal = on_refusal
        self._owned = owned
        self._key = key
        self._token: Loaded  # set by `_load`
        self._codec = codec
        self._clock = clock
        self._alive = alive
        self._values: dict[bytes, bytes] = {}
        self._tables: dict[bytes, dict[bytes, bytes]] = {}  # none is empty
        self._orders: dict[bytes, list[bytes]] = {}  # the sorted keys of the tables that were iterated
        self._copies: dict[Message | None, Copies] = {}  # by reader; None: outside of messages
        self._reported: tuple[bytes, ...] = ()  # names with a lost change
        self._assignments = 0
        self._replaced: dict[bytes, int] = {}  # tables since the last write, and `_assignments` before that
        self._unsaved: dict[bytes, bytes | None] = {}
        self._saving: Save | None = None  # the last write, until it has ended
        self._waiting: dict[Save, list[Written]] = {}
        self._error: Exception | None = None  # of the last write
        self._next_write: Event | None = None  # if somebody waits for it
        self._saved_at: float | None = None
        self._failure: Exception | None = None  # why the store will never have what is in memory
        self._first: dict[bytes, bytes] = {}  # to be saved with the first change
        self._closed = False
        self._timer: Timer | None = None
        self._changing: dict[Message, None] = {}  # messages in progress that have unsaved changes
        self._retirement: Retirement | None = None
        self._retired: ClaimLost | None = None  # nothing is saved any more

    def __getitem__(self, name: str) -> Any:
        part = _encoded(name)
        return self._read(part, self._values[part]) if part in self._values else Table(self, part)

    def get(self, name: str, default: Any = None) -> Any:
        """The value or the table with this name; `default` if there is no value and no row."""
        part = _encoded(name)
        if part in self._values:
            return self._read(part, self._values[part])
        return Table(self, part) if part in self._tables else self._default(part, default)

    def keys(self) -> list[str]:
        """The names that have a value or rows, sorted."""
        return sorted(name.decode() for name in (*self._values, *self._tables) if name)

    def values(self) -> list[Any]:
        """The values and tables, in the order of their names."""
        return [self[name] for name in self]

    def items(self) -> list[tuple[str, Any]]:
        """The names with their values and tables."""
        return [(name, self[name]) for name in self]

    def __setitem__(self, name: str, value: Any) -> None:
        part = _encoded(name)
        if type(value) in IMMUTABLE and part not in self._tables:
            self._change(part, self._encode(value), value)
            return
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
            self._change(changed, data, value)

    def __delitem__(self, name: str) -> None:
        self[name] = {}

    def __contains__(self, name: str) -> bool:
        part = _encoded(name)
        return part in self._values or part in self._tables

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __repr__(self) -> str:
        return f"StoredState({', '.join(self)})"

    async def save(self) -> None:
        """Wait until all changes so far are durable, however long the store is away.

        Raises `TooLarge` and `StaleFence`; after those, nothing more can be saved, and the process crashes. Raises `ClaimLost`, also after `retire`;
        and `RuntimeError` if a message has crashed or was cancelled with unsaved changes, so that the object is about to stop.
        """
        retirement = self._retirement
        await self._saved()
        if retirement is not None:
            await retirement.decided()
        if self._retired is not None:
            raise self._retired

    async def _saved(self) -> None:
        self._write()
        await self._written()

    async def _saved_by_next_write(self) -> None:
        """Like `_saved`, but leave it to a message in progress when to write."""
        self._next_write = self._next_write or Event()
        await self._next_write.wait()
        await self._written()

    async def _written(self) -> None:
        error = self._error or self._failure
        if self._saving is not None:
            written: Future[Exception | None] = get_running_loop().create_future()
            self._when_written(partial(_resolve, written))
            error = await written
        if error is not None:
            raise error

    def _when_written(self, then: Written) -> None:
        """Call `then` at the end of the last write, which is under way, with the reason why the store lacks the state, if any."""
        assert self._saving is not None
        self._waiting.setdefault(self._saving, []).append(then)

    def _write_ended(self, save: Save, error: Exception | None) -> None:
        if self._saving is save:
            self._saving, self._error = None, error
        refusal = self._token.refusal
        if error is None and refusal is None:
            self._saved_at = self._clock.monotonic()
        elif error is not None and error is refusal:
            self._failure = error
            if self._owned.lasts() and self._alive() and not self._closed:
                self._on_refusal(error)
        for then in self._waiting.pop(save, ()):
            then(error or self._failure)

    # For `Durable`

    async def _load(self) -> None:
        self._token, loaded = await self._owned.load(self._key).result()
        async for some in slices(loaded.items(), AT_ONCE):
            for part, data in some:
                self._set(part, data)

    def _own_rows(self) -> Mapping[bytes, bytes]:
        """The table without a name, which belongs to the library."""
        return self._tables.get(b"", {})

    def _change_apart(self, part: bytes, data: bytes | None) -> None:
        """Make a change that belongs to no message. It is saved with the next write."""
        self._set(part, data)
        self._unsaved[part] = data

    def _change_with_next(self, part: bytes, data: bytes) -> None:
        """Make a change when any other part is next assigned."""
        self._first[part] = data

    async def _save_apart(self, part: bytes, data: bytes) -> None:
        """Save one part now, without the changes of a message in progress."""
        changes, self._first = {**self._first, part: data}, {}
        for changed, value in changes.items():
            self._set(changed, value)
            self._unsaved.pop(changed, None)
        self._saving = Save(self._key, self._token, changes, self._write_ended)
        self._owned.save(self._saving)
        await self._written()

    def _begin_retirement(self, decided: Callable[[], Awaitable[None]]) -> None:
        if (message := _message_in_progress()) is not None:
            message.retires = True
        self._retirement = self._retirement or Retirement(decided)
        self._retirement.drops |= not all(one.retires for one in self._changing)

    def _call_off_retirement(self) -> None:
        if self._retired is None:
            self._retirement = None

    async def _require_kept(self, message: Message) -> None:
        """Fail a message whose reply may depend on changes that `retire` drops. The process goes on, for the one that retires."""
        if self._retirement is not None and self._retirement.drops and not message.retires:
            await self._retirement.decided()
            if self._retired is not None:
                text = (
                    f"{self._retired.name!r} was retired or deleted while it handled the call, so the changes of its state "
                    "are dropped. Other effects of the call may have happened. If it is an entity, call again to start a new one"
                )
                raise CallRejected(CalleeExited(text, DELETED))

    def _version(self) -> int | None:
        """None if nothing is stored."""
        data = self._own_rows().get(VERSION[1:])
        return int(data) if data is not None else 0 if self._values or self._tables else None

    def _set_version(self, version: int, *, now: bool) -> None:
        """Store the version `now`, or with the first change, so that an entity that is only read stores nothing."""
        self._first = {VERSION: b"%d" % version}
        if now:
            self._change(VERSION, self._first.pop(VERSION))

    def _life(self) -> int:
        """0 if the state has none."""
        return int(self._own_rows().get(LIFE[1:], 0))

    def _begin_life(self, fence: int) -> bool:
        """Give the state an identity, unless it has one or is empty. That lasts until it is deleted, or saved empty."""
        begins = not self._life() and self._has_content()
        if begins:
            self._change_apart(LIFE, b"%d" % fence)
        return begins

    def _has_content(self) -> bool:
        return bool(self._values) or len(self._tables) > (b"" in self._tables)

    def _drop_marks(self) -> None:
        """A state that was emptied leaves only its kept replies in the store. Its version is stored again with the next change."""
        if self._life():
            self._change_apart(LIFE, None)
        if self._own_rows().keys() == {VERSION[1:]}:
            self._first = {VERSION: self._own_rows()[VERSION[1:]]}
            self._change_apart(VERSION, None)

    def _end(self, message: Message, *, completed: bool) -> None:
        """A message is over. If it was not `completed`, its changes must not be saved, so all unsaved ones are dropped."""
        message.over = True
        if (copies := self._copies.pop(message, None)) is not None and completed:
            self._report(copies.lost(over=True))
        if message in self._changing:
            del self._changing[message]
            if not completed:
                self._abandon()

    def _abandon(self) -> None:
        if self._unsaved and self._retired is None:
            reachable("states: the changes of an aborted message are dropped")
            self._unsaved = {}
            self._failure = RuntimeError("the state has unsaved changes of a message that was aborted")

    def _close(self) -> None:
        """Begin to save the last changes, and refuse further ones."""
        self._write()
        self._closed = True

    # Internal

    def _encode(self, value: object) -> bytes:
        return self._codec.encode(value, "the value", failed="cannot be stored, so nothing was changed")

    def _read(self, part: bytes, data: bytes) -> Any:
        value = self._codec.decode(data, limited=False)
        if type(value) not in IMMUTABLE:
            self._watch(part, data, value)
        return value

    def _default(self, part: bytes, value: Any) -> Any:
        """An empty container that stands for a missing part is watched like a copy."""
        if type(value) in (list, dict, set) and not value:
            with suppress(QuorateError):
                self._watch(part, self._encode(value), value)
        return value

    def _watch(self, part: bytes, data: bytes, value: object) -> None:
        if self._closed or (self._reported and part.partition(b"\0")[0] in self._reported):
            return
        reader = _message_in_progress()
        if (copies := self._copies.get(reader)) is None:
            copies = self._copies[reader] = Copies(self._codec)
        copies.read(part, data, value)
        if reader is None:
            self._save_later()

    def _report(self, parts: list[bytes]) -> None:
        for part in parts:
            name, is_row, key = part.partition(b"\0")
            if name not in self._reported:
                self._reported = (*self._reported[-REPORTED_LIMIT:], name)
                row = f"[{decode_name(key)!r:.100}]" if is_row else ""
                self._on_lost_change(f"self.state[{name.decode()!r}]{row}")

    def _in_order(self, name: bytes) -> list[bytes]:
        """The encoded keys of a table. They are sorted at the first use, and then kept in order."""
        if name not in self._tables:
            return []
        if name not in self._orders:
            self._orders[name] = sorted(self._tables[name], key=_position)
        return self._orders[name]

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
            self._orders.pop(name, None)
        elif is_row and (order := self._orders.get(name)) is not None:
            if before is None and data is not None:
                insort(order, key, key=_position)
            elif before is not None and data is None:
                del order[bisect_left(order, _position(key), key=_position)]
        return before != data

    def _change(self, part: bytes, data: bytes | None, value: object = None) -> None:
        if self._closed:
            raise RuntimeError("the state cannot be changed any more, because it was handed over")
        message = _message_in_progress()
        if (copies := self._copies.get(message)) is not None:
            copies.assigned(part, value)
        if self._retirement is not None and (message is None or not message.retires):
            self._retirement.drops = True
        if self._set(part, data):
            self._unsaved[part] = data
            if message is not None:
                self._changing[message] = None
            if data is not None and self._first:
                self._change(*self._first.popitem())
            if message is None or not message.brief:
                self._save_later()

    def _save_later(self) -> None:
        if self._timer is None:
            self._timer = self._clock.call_later(SAVE_S, self._save_unasked)

    def _save_unasked(self) -> None:
        self._timer = None
        midway = not all(message.endless for message in self._changing)
        if midway and self._alive():  # the changes of a message belong together
            self._save_later()
        else:
            self._write()

    def _write(self) -> None:
        for message in list(self._changing):
            if message.before_write is not None:
                message.before_write()
            if message.stalled:
                self._abandon()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._alive():  # the next process of an entity may have loaded the state
            self._abandon()
        elif (copies := self._copies.get(None)) is not None:
            self._report(copies.lost(over=False))
        if self._next_write is not None:
            self._next_write.set()
            self._next_write = None
        if self._unsaved and not self._values and not self._has_content():
            self._drop_marks()
        changes, self._unsaved = self._unsaved, {}
        self._changing.clear()
        self._replaced.clear()
        if changes and self._failure is None and self._retired is None:
            self._saving = Save(self._key, self._token, changes, self._write_ended)
            self._owned.save(self._saving)


def _resolve(written: Future[Exception | None], error: Exception | None) -> None:
    if not written.done():  # or its waiter was cancelled
        written.set_result(error)


def _message_in_progress() -> Message | None:
    message = CURRENT_MESSAGE.get()
    return None if message is None or message.over else message


def _encoded(name: object) -> bytes:
    if not isinstance(name, str) or not name or "\0" in name:
        raise TypeError(f'a part of the state is named by a str, as in state["jobs"], not by {name!r:.100}')
    return name.encode()
