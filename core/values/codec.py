"""Encodes users' values as bytes and back, with msgpack. It never uses pickle or eval.

A `Codec` supports msgpack's own types (None, bool, int, float, str, bytes, list, dict), and also tuples, sets, ints of
any size, datetimes with and without a time zone, pids and related values, and exceptions. Frozen dataclasses and enums
have to be exported by name. An exception keeps its type if that is exported, and otherwise arrives as a `RemoteError`.
An exported class itself is sent as its name. bytearray and memoryview arrive as bytes. (`packing.py` has raw msgpack,
for records whose layout the library defines.)

A decoder returns only built-in, library and exported types, and raises only `DecodeError`, whatever the bytes.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum, Flag, IntEnum
from typing import Any, Protocol, TypeVar

import msgpack

from quorate.core.errors import DecodeError, EncodeError, QuorateError, RemoteError, TooLarge

from .attachments import detached, has_large
from .hash_guard import UNGUARDED, HashGuard
from .packing import AS_DATETIME, Packers, explain
from .pid import Alias, Down, ExitSignal, HandlerGone, MonitorRef, NodeLost, NodeUp, Pid, RemoteName
from .record import field_names
from .text import exception_parts, safe_repr, text_of

SIZE_LIMIT_BYTES = 16 * 1024 * 1024 - 1024  # of one value, without its attachments
REASON_LIMIT_BYTES = 256 * 1024  # of an exit reason
DEPTH_LIMIT = 64  # of nested tuples, sets and messages; for lists and dicts, msgpack's limit of 511 applies
ELEMENTS_LIMIT = 256 * 1024  # of one value: members of lists, tuples, sets, dicts and messages, at all depths
NESTED_LIMIT_BYTES = 4 * SIZE_LIMIT_BYTES  # of one value: sum of the sizes of its tuples, sets and messages
_EXTENSION_ELEMENTS = 4
_UNCOUNTED_BYTES = 64
_HASHED_FREELY = 1000  # extension values of a message that are not checked for hash collisions


class Code(IntEnum):
    """Extension types on the wire. A number must never be reused for another type."""

    TUPLE = 1
    SET = 2
    FROZENSET = 3
    BIG_INT = 4
    PID = 5
    ALIAS = 6
    REF = 7
    MONITOR_REF = 8
    ERROR = 9
    MESSAGE = 10
    ENUM = 11
    DATETIME = 12
    DOWN = 13
    EXIT_SIGNAL = 14
    REMOTE_NAME = 15
    NODE_UP = 16
    NODE_LOST = 17
    EXCEPTION = 18
    CLASS = 19
    HANDLER_GONE = 20
    SINGLETON_REF = 21
    SINGLETON_MESSAGE = 22
    ENTITY_REF = 23
    ATTACHMENT = 24


T = TypeVar("T", list[Any], dict[Any, Any])

_NOTHING: dict[str, Any] = {}
_SETS: dict[type, Code] = {set: Code.SET, frozenset: Code.FROZENSET}


class MessageTypes(Protocol):
    """The exported types and their names. `Exports` implements it."""

    def message_name(self, kind: type) -> str | None: ...

    def message_type(self, name: str) -> type | None: ...

    def class_named(self, name: str) -> type | None: ...


class NoMessages:
    """A `MessageTypes` without any exports."""

    def message_name(self, kind: type) -> str | None:
        return None

    def message_type(self, name: str) -> type | None:
        return None

    def class_named(self, name: str) -> type | None:
        return None


# -- values of users --------------------------------------------------------------------------------------


class _Structure:
    """Counts the elements of a large value, because they determine how long decoding blocks the event loop.

    A value with fewer bytes than the limit needs no counting. An extension (a tuple, a set, a message) counts as
    several list elements, since decoding it takes as long. Elements of small extensions are not counted, to save
    time.
    """

    def __init__(self, elements_limit: int) -> None:
        self._elements_limit = elements_limit
        self.elements = 0
        self.nested_bytes = 0
        self._counting: dict[str, Any] = {
            "list_hook": self.container,
            "object_hook": self.container,
            "max_array_len": elements_limit,
        }

    def options(self, size_bytes: int) -> dict[str, Any]:
        """The msgpack options that count the elements of a part of this size."""
        return self._counting if size_bytes > _UNCOUNTED_BYTES else _NOTHING

    def container(self, container: T) -> T:
        self._add(len(container))
        return container

    def _add(self, elements: int) -> None:
        self.elements += elements
        if self.elements > self._elements_limit:
            raise DecodeError(f"more than {self._elements_limit:,} parts")

    def extension(self, size_bytes: int) -> None:
        """Count an extension. Its bytes are limited too, since msgpack holds a copy of each nested extension."""
        self._add(_EXTENSION_ELEMENTS)
        self.nested_bytes += size_bytes
        if self.nested_bytes > NESTED_LIMIT_BYTES:
            raise DecodeError(
                f"more than {NESTED_LIMIT_BYTES:,} bytes of nested tuples, sets and dataclasses in total"
            )

    def check(self, data: bytes) -> None:
        """Count the elements of a whole value without decoding its extensions. Raises `DecodeError`."""
        self.elements = self.nested_bytes = 0
        try:
            self._check(data)
        except ValueError as error:  # a single list or dict is over the limit
            raise DecodeError(f"more than {self._elements_limit:,} parts") from error

    def _check(self, data: bytes) -> None:
        msgpack.unpackb(
            data,
            ext_hook=self._check_extension,
            strict_map_key=False,
            max_map_len=self._elements_limit,
            **self.options(len(data)),
        )

    def _check_extension(self, code: int, data: bytes) -> object:
        self.extension(len(data))
        if code != Code.BIG_INT:
            self._check(data)
        return object()  # unique, since it may be a key of a dict


class _LargeMap(QuorateError):
    """A dict is so large that it has to be built by the `HashGuard`."""


class Codec:
    """Encodes and decodes values for one node. `messages` has the exported types, `monotonic` is for the `HashGuard`."""

    def __init__(
        self,
        messages: MessageTypes | None = None,
        *,
        limit_bytes: int = SIZE_LIMIT_BYTES,
        elements_limit: int = ELEMENTS_LIMIT,
        monotonic: Callable[[], float] | None = None,
    ) -> None:
        self.limit_bytes = limit_bytes
        self._messages: MessageTypes = messages if messages is not None else NoMessages()
        self._depth = 0
        self._packers = Packers(default=self._extension, strict_types=True)
        self._elements_limit = elements_limit
        self._structure = _Structure(elements_limit)
        self._guard = HashGuard(monotonic)
        self._large = False  # this and the following describe the value that is being decoded
        self._limited = True
        self._has_large_map = False
        self._extensions = 0
        self._attached: list[bytes] | None = (
            None  # of the value that is being encoded, if it may have attachments
        )
        self._thorough = False  # they are looked for in all of it
        self._attachments: Sequence[bytes] = ()  # of the value that is being decoded
        self._encoders: dict[type, tuple[int, Callable[[Any], object]]] = {
            tuple: (Code.TUPLE, list),
            Pid: (Code.PID, lambda pid: [pid.node, pid.creation, pid.serial]),
            Alias: (Code.ALIAS, lambda alias: [alias.node, alias.creation, alias.id]),
            MonitorRef: (Code.MONITOR_REF, lambda ref: [ref.node, ref.creation, ref.id]),
            RemoteName: (Code.REMOTE_NAME, lambda name: [name.node, name.name]),
            Down: (Code.DOWN, lambda down: [down.ref, down.pid, down.reason]),
            ExitSignal: (Code.EXIT_SIGNAL, lambda signal: [signal.pid, signal.reason]),
            HandlerGone: (Code.HANDLER_GONE, lambda gone: [gone.manager, gone.handler, gone.reason]),
            NodeUp: (Code.NODE_UP, lambda up: [up.node, up.creation]),
            NodeLost: (Code.NODE_LOST, lambda lost: [lost.node, lost.creation, lost.reason]),
            datetime: (Code.DATETIME, _isoformat),
        }
        self._decoders: dict[int, Callable[[Any], object]] = {
            Code.TUPLE: _tuple,
            Code.SET: _set,
            Code.FROZENSET: lambda body: frozenset(_set(body)),
            Code.PID: lambda body: Pid(*_fields(body, str, int, int)),
            Code.ALIAS: lambda body: Alias(*_fields(body, str, int, int)),
            Code.MONITOR_REF: lambda body: MonitorRef(*_fields(body, str, int, int)),
            Code.REMOTE_NAME: lambda body: RemoteName(*_fields(body, str, str)),
            Code.DOWN: lambda body: Down(*_fields(body, MonitorRef, Pid, object)),
            Code.EXIT_SIGNAL: lambda body: ExitSignal(*_fields(body, Pid, object)),
            Code.HANDLER_GONE: lambda body: HandlerGone(*_fields(body, Pid, str, object)),
            Code.CLASS: self._class,
            Code.NODE_UP: lambda body: NodeUp(*_fields(body, str, int)),
            Code.NODE_LOST: lambda body: NodeLost(*_fields(body, str, int, str)),
            Code.DATETIME: lambda body: datetime.fromisoformat(*_fields([body], str)),
            Code.ERROR: lambda body: RemoteError(*_fields(body, str, str, str)),
            Code.MESSAGE: self._message,
            Code.ENUM: self._enum,
            Code.EXCEPTION: self._exception,
            Code.ATTACHMENT: self._attachment,
        }

    def extend(
        self, kind: type, code: int, to_plain: Callable[[Any], object], from_plain: Callable[[Any], object]
    ) -> None:
        """Encode values of `kind` as extension `code`. `to_plain` converts them to a type that this codec supports.

        `from_plain` may raise `DecodeError`.
        """
        self._encoders[kind] = (code, to_plain)
        self._decoders[code] = from_plain

    # -- encoding

    def encode(
        self,
        value: object,
        what: str = "message",
        *,
        limited: bool = True,
        failed: str = "cannot be sent",
    ) -> bytes:
        """Encode a value for another node. Errors name the offending part by a path from `what`: `message[1].socket`.

        The size and the number of elements are limited, since decoding a large value blocks the receiver's loop.
        `limited=False` lifts both limits, for values that must not be lost; decode them with the same argument.
        `failed` is what an `EncodeError` says about the part.
        Raises `EncodeError`, `TooLarge`.
        """
        outer, self._attached, self._depth = self._attached, None, 0
        try:
            data = self._pack(value)
        except Exception as error:  # the user's attributes and time zones may raise anything
            raise self._explain(value, what, error, failed) from error
        finally:
            self._attached = outer
        if limited and (len(data) > self._elements_limit or len(data) > self.limit_bytes):
            self._check_size(data, what)
        return data

    def _check_size(self, data: bytes, what: str) -> None:
        have, them = ("have", "them") if what.endswith("s") else ("has", "it")
        if len(data) > self.limit_bytes:
            raise TooLarge(
                f"{what} {have} {len(data):,} bytes; the limit is {self.limit_bytes:,}: make {them} smaller",
                size_bytes=len(data),
                limit_bytes=self.limit_bytes,
            )
        if len(data) > self._elements_limit:
            try:
                self._structure.check(data)
            except DecodeError as error:
                raise TooLarge(
                    f"{what} {have} {error}, which is the limit: send {them} in several messages, or packed as bytes",
                    size_bytes=len(data),
                    limit_bytes=self.limit_bytes,
                ) from error

    def encode_attached(self, fields: list[Any], attachments: list[bytes], what: str = "message") -> bytes:
        """Like `encode`, but append large bytes to `attachments` (see `attachments.py`). They do not count for the limit."""
        outer, self._attached, self._depth = self._attached, attachments, 0
        try:
            try:
                data = self._pack(fields)
                if len(data) > self.limit_bytes:
                    attachments.clear()
                    self._thorough = True
                    data = self._pack(fields)
            finally:
                self._attached, self._thorough = outer, False
        except Exception as error:  # as in `encode`
            raise self._explain(fields, what, error, "cannot be sent") from error
        if len(data) > self._elements_limit or len(data) > self.limit_bytes:
            self._check_size(data, what)
        return data

    def encode_call(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> bytes:
        """Encode the arguments of a call. Errors name the part as `args[0]` or `kwargs['by']`."""
        try:
            return self.encode([list(args), dict(kwargs)], "arguments")
        except EncodeError:
            self.encode(list(args), "args")
            self.encode(dict(kwargs), "kwargs")
            raise

    def encode_reason(self, reason: object) -> bytes:
        """Encode an exit reason. If it is too large or cannot be encoded, its `repr` is used, so this never fails."""
        try:
            data = self.encode(reason, "reason")
        except (EncodeError, TooLarge):
            return self.encode(safe_repr(reason), "reason")
        return data if len(data) <= REASON_LIMIT_BYTES else self.encode(safe_repr(reason), "reason")

    def _pack(self, value: object) -> bytes:
        if self._attached is not None and type(value) is list and (self._thorough or has_large(value)):
            value = detached(value, self._attach)
        return self._packers.pack(value)

    def _attach(self, data: bytes) -> object:
        assert self._attached is not None
        self._attached.append(data)
        return msgpack.ExtType(Code.ATTACHMENT, self._packers.pack(len(self._attached) - 1))

    def _extension(self, value: object) -> object:
        """Encode a type that msgpack does not support as an extension. Sets are sorted to make runs reproducible."""
        self._depth += 1
        if self._depth > DEPTH_LIMIT:
            raise EncodeError(f"nested more than {DEPTH_LIMIT} deep")
        try:
            return msgpack.ExtType(*self._body(value))
        finally:
            self._depth -= 1

    def _body(self, value: Any) -> tuple[int, bytes]:
        kind = type(value)
        known = self._encoders.get(kind)
        if known is not None:
            return known[0], self._pack(known[1](value))
        if kind is int:
            return Code.BIG_INT, value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True)
        if kind is set or kind is frozenset:
            header: bytes = msgpack.Packer().pack_array_header(len(value))
            return _SETS[kind], header + b"".join(sorted(map(self._pack, value)))
        if isinstance(value, type):
            known_as = self._messages.message_name(value)
            if known_as is None:
                raise EncodeError(f"the class {value.__qualname__} is not exported")
            return Code.CLASS, self._pack(known_as)
        name = self._messages.message_name(kind)
        if name is not None:
            if isinstance(value, Exception):
                return Code.EXCEPTION, self._pack_exception(name, value)
            if isinstance(value, Enum):
                combined = value.name not in kind.__members__  # a combination of flags, or an empty one
                return Code.ENUM, self._pack([name, value.value if combined else value.name])
            names = field_names(kind)  # type: ignore[arg-type]  # mypy: `type[Any]` is not hashable
            fields = {name: getattr(value, name) for name in names}
            return Code.MESSAGE, self._pack([name, fields])
        if isinstance(value, BaseException):
            return Code.ERROR, self._pack(list(exception_parts(value)))
        problem = (
            "not exported" if dataclasses.is_dataclass(kind) or isinstance(value, Enum) else "not supported"
        )
        raise EncodeError(f"the type {kind.__module__}.{kind.__qualname__} is {problem}")

    def _pack_exception(self, name: str, error: Exception) -> bytes:
        """Encode an exception of an exported type. If its attributes cannot be encoded, it becomes a `RemoteError`."""
        plain = list(exception_parts(error))
        try:
            return self._pack([name, list(error.args), dict(vars(error)), *plain])
        except Exception:  # noqa: BLE001 -- as in `encode`
            return self._pack(["", [], {}, *plain])

    def _explain(self, value: object, what: str, error: Exception, failed: str) -> EncodeError:
        """An error that names the smallest part that cannot be encoded by itself."""
        text = text_of(error)
        too_deep = isinstance(error, RecursionError) or "recursion" in text or "nested" in text
        path, part, why = (what, value, None) if too_deep else self._blame(value, what)
        advice = why if why is not None else text
        kind = type(part)
        return EncodeError(
            f"{path} ({kind.__module__}.{kind.__qualname__}) {failed}: {advice}; use plain values, tuples, "
            "sets, pids, refs, or frozen dataclasses exported with node.export()",
            path,
        )

    def _blame(self, value: object, path: str) -> tuple[str, object, str | None]:
        for name, part in self._parts(value, path):
            if self._refusal(part) is not None:
                return self._blame(part, name)
        return path, value, self._refusal(value)

    def _refusal(self, value: object) -> str | None:
        self._depth = 0
        try:
            self._pack(value)
        except Exception as error:  # noqa: BLE001 -- as in `encode`
            return text_of(error)
        return None

    def _parts(self, value: Any, path: str) -> list[tuple[str, object]]:
        if isinstance(value, dict):
            keys: list[tuple[str, object]] = [(f"key {safe_repr(key, 100)} of {path}", key) for key in value]
            return keys + [(f"{path}[{safe_repr(key, 100)}]", part) for key, part in value.items()]
        if isinstance(value, list | tuple):
            return [(f"{path}[{index}]", part) for index, part in enumerate(value)]
        if isinstance(value, set | frozenset):
            return [(f"{path}{{}}", part) for part in value]
        if dataclasses.is_dataclass(value) and not isinstance(value, type):
            if self._messages.message_name(type(value)) is None and type(value) not in self._encoders:
                return []
            fields = field_names(type(value))
            return [(f"{path}.{name}", getattr(value, name)) for name in fields if _has(value, name)]
        return []

    # -- decoding

    def decode(self, data: bytes, *, limited: bool = True) -> Any:
        """Decode a value that a codec with the same exports encoded. Raises only `DecodeError`.

        The time that this takes is proportional to the size of the value, even if a peer has chosen keys that make
        dicts slow: such a value is refused. With `limited=False` it is not, since it must not be lost.
        """
        if limited and len(data) > self.limit_bytes:
            raise DecodeError(f"{len(data)} bytes are over the limit of {self.limit_bytes}")
        self._limited = limited
        self._large = limited and len(data) > self._elements_limit
        self._has_large_map = False
        try:
            return self._begin(data)
        except _LargeMap:
            self._has_large_map = True
            return self._begin(data)
        finally:
            if len(data) > UNGUARDED:
                self._guard.reset()

    def _begin(self, data: bytes) -> Any:
        self._depth = self._extensions = 0
        if self._large:
            self._structure.elements = self._structure.nested_bytes = 0
        return self._unpack(data)

    def decode_attached(self, data: bytes, attachments: Sequence[bytes]) -> Any:
        """Decode what `encode_attached` has encoded. Raises only `DecodeError`."""
        outer, self._attachments = self._attachments, attachments
        try:
            return self.decode(data)
        finally:
            self._attachments = outer

    def _attachment(self, number: object) -> bytes:
        if type(number) is not int or not 0 <= number < len(self._attachments):
            raise DecodeError("the value refers to an attachment that it does not have")
        return self._attachments[number]

    def decode_call(self, data: bytes) -> tuple[list[Any], dict[str, Any]]:
        """Decode the arguments that `encode_call` encoded."""
        args, kwargs = _fields(self.decode(data), list, dict)
        if not all(type(key) is str for key in kwargs):
            raise DecodeError("the names of keyword arguments must be strings")
        return args, kwargs

    def _unpack(self, data: bytes) -> Any:
        options = self._structure.options(len(data)) if self._large else _NOTHING
        if self._has_large_map:
            maps = {"object_hook": None, "object_pairs_hook": self._map, "max_map_len": self._elements_limit}
            options = {**options, **maps}
        elif self._limited and len(data) > UNGUARDED:
            options = {**options, "max_map_len": UNGUARDED}
        try:
            return msgpack.unpackb(
                data, ext_hook=self._unextend, strict_map_key=False, timestamp=AS_DATETIME, **options
            )
        except QuorateError:
            raise
        except (ValueError, TypeError, OverflowError, RecursionError, MemoryError) as error:
            if "max_map_len" in str(error) and not self._has_large_map:
                raise _LargeMap from error
            raise DecodeError(f"invalid value: {explain(error)}") from error

    def _map(self, pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
        if self._large:
            self._structure.container(pairs)
        return dict(pairs) if len(pairs) <= UNGUARDED else self._guard.build(pairs)

    def _unextend(self, code: int, data: bytes) -> object:
        if self._large:
            self._structure.extension(len(data))
        value = self._extended(code, data)
        self._extensions += 1
        if self._extensions > _HASHED_FREELY:
            self._guard.notice(value)
        return value

    def _extended(self, code: int, data: bytes) -> object:
        if code == Code.BIG_INT:
            return int.from_bytes(data, "big", signed=True)
        decoder = self._decoders.get(code)
        if decoder is None:
            raise DecodeError(f"unknown extension type {code}")
        self._depth += 1
        if self._depth > DEPTH_LIMIT:
            raise DecodeError(f"nested more than {DEPTH_LIMIT} deep")
        try:
            return decoder(self._unpack(data))
        finally:
            self._depth -= 1

    def _message(self, body: Any) -> object:
        name, fields = _fields(body, str, dict)
        kind = self._messages.message_type(name)
        if kind is None or not dataclasses.is_dataclass(kind):
            raise DecodeError(
                f"no message type {name!r:.200} is exported on this node; export it with node.export()"
            )
        try:
            try:
                return kind(**fields)
            except TypeError:
                known = {field.name for field in dataclasses.fields(kind) if field.init}
                if fields.keys() <= known:
                    raise
                return kind(**{key: value for key, value in fields.items() if key in known})
        except Exception as error:  # the user's __post_init__ may raise anything
            raise DecodeError(
                f"cannot create {name!r:.200} from the received fields: {explain(error)}"
            ) from error

    def _exception(self, body: Any) -> object:
        """Decode an exception without calling its `__init__`. Returns a `RemoteError` if its type is not exported."""
        name, args, attributes, *plain = _fields(body, str, list, dict, str, str, str)
        kind = self._messages.message_type(name)
        if kind is None or not issubclass(kind, Exception) or not all(type(key) is str for key in attributes):
            return RemoteError(*plain)
        try:
            error = kind.__new__(kind, *args)
            error.args = tuple(args)
            vars(error).update(attributes)
        except Exception:  # noqa: BLE001 -- the user's __new__ may raise anything
            return RemoteError(*plain)
        error.__cause__ = RemoteError(*plain)
        return error

    def _class(self, body: Any) -> object:
        name = _fields([body], str)[0]
        kind = self._messages.class_named(name)
        if kind is None:
            raise DecodeError(
                f"no class {name!r:.200} is exported on this node; export it with node.export()"
            )
        return kind

    def _enum(self, body: Any) -> object:
        name, member = _fields(body, str, object)
        kind = self._messages.message_type(name)
        if kind is not None and issubclass(kind, Flag) and type(member) is int:
            try:
                return kind(member)
            except ValueError as error:
                raise DecodeError(f"{name!r:.200} has no member with the value {member}") from error
        if (
            kind is None
            or not issubclass(kind, Enum)
            or type(member) is not str
            or member not in kind.__members__
        ):
            raise DecodeError(f"no enum {name!r:.200} with a member {member!r:.200} is exported on this node")
        return kind[member]


def _fields(body: Any, *kinds: type) -> Any:
    """Return `body` if it is a list of values of exactly these types (`object`: any type)."""
    if type(body) is not list or len(body) != len(kinds):
        raise DecodeError(f"expected {len(kinds)} fields")
    for part, kind in zip(body, kinds, strict=True):
        if kind is not object and type(part) is not kind:
            raise DecodeError(f"expected {kind.__name__}, found {type(part).__name__}")
    return body


def _isoformat(value: datetime) -> str:
    offset = value.utcoffset()
    if offset and abs(offset) < timedelta(seconds=1):
        raise EncodeError("a datetime whose time zone has an offset of less than a second is not supported")
    return value.isoformat()


def _tuple(body: Any) -> tuple[Any, ...]:
    if type(body) is not list:
        raise DecodeError("the members of a tuple must be in a list")
    return tuple(body)


def _set(body: Any) -> set[Any]:
    if type(body) is not list:
        raise DecodeError("the members of a set must be in a list")
    return set(body)


def _has(value: object, name: str) -> bool:
    try:
        return hasattr(value, name)
    except Exception:  # noqa: BLE001 -- the user's properties may raise anything
        return False
