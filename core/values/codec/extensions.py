"""The layout of the types that msgpack lacks. Each is a msgpack extension: a code, and an encoded body.

These bytes are on disk, so no layout may change. If a body is a list of fields, a later version may append more, and
this version ignores them. Any other change needs a new code.
"""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from enum import IntEnum
from typing import Any
from zoneinfo import ZoneInfo

from quorate.core.errors import DecodeError, EncodeError, RemoteError
from quorate.core.host.real import UUID, ZONE_KEY, load_time_zone
from quorate.core.values.pid import (
    NUMBER_LIMIT,
    Alias,
    Down,
    ExitSignal,
    HandlerGone,
    MonitorRef,
    NodeLost,
    NodeUp,
    Pid,
    RemoteName,
)
from quorate.core.values.text import exception_parts

DECIMAL_LENGTH_LIMIT = 1000  # characters
DECIMAL_EXPONENT_LIMIT = 10_000  # `int(Decimal("1e999999"))` takes half a minute
_TIME_LENGTH_LIMIT = 64  # characters


class Code(IntEnum):
    """Extension types on the wire. A number must never be reused for another type."""

    TUPLE = 1
    SET = 2
    FROZENSET = 3
    BIG_INT = 4  # the only body that is not msgpack: big-endian bytes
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
    UUID = 25
    DECIMAL = 26
    DATE = 27
    TIME = 28
    TIMEDELTA = 29
    ZONE = 30
    LOCAL_DATETIME = 31  # in a `ZoneInfo`, with `fold`, or with a named offset
    REGISTERED = 32
    NAME_REF = 33
    CONVERTED = 34  # see `conversion_of`


def checked(body: Any, *kinds: type) -> list[Any]:
    """The first members of the list `body`, which must have exactly these types (`object`: any type)."""
    if type(body) is not list or len(body) < len(kinds):
        raise DecodeError(f"expected {len(kinds)} fields")
    for index, kind in enumerate(kinds):
        if type(body[index]) is not kind and kind is not object:
            raise DecodeError(f"expected {kind.__name__}, found {type(body[index]).__name__}")
    return body[: len(kinds)]


@dataclass(frozen=True, slots=True)
class Layout:
    """A type whose body is a list of fields with the types `kinds`. `create` takes them as its arguments."""

    code: Code
    to_fields: Callable[[Any], list[Any]]
    kinds: tuple[type, ...]
    create: Callable[..., object]
    optional: int = 0  # further fields, which may be missing

    def from_fields(self, body: Any) -> object:
        return self.create(*checked(body, *self.kinds), *body[len(self.kinds) :][: self.optional])


# -- numbers and times


def _decimal_fields(value: Decimal) -> list[Any]:
    text = str(value).replace("e", "E")  # the letter depends on the thread's context
    if len(text) > DECIMAL_LENGTH_LIMIT or abs(value.adjusted()) > DECIMAL_EXPONENT_LIMIT:
        raise EncodeError(
            f"a Decimal may have {DECIMAL_LENGTH_LIMIT:,} characters, and an exponent of ±{DECIMAL_EXPONENT_LIMIT:,}"
        )
    return [text]


def _decimal(text: str) -> Decimal:
    if len(text) > DECIMAL_LENGTH_LIMIT or abs((value := Decimal(text)).adjusted()) > DECIMAL_EXPONENT_LIMIT:
        raise DecodeError("a Decimal is too long, or its exponent is too large")
    return value


def _zone_fields(zone: ZoneInfo) -> list[Any]:
    if zone.key is None or not ZONE_KEY.fullmatch(zone.key):
        raise EncodeError("a ZoneInfo needs a key of the IANA database, such as 'Europe/Berlin'")
    return [zone.key]


def isoformat(value: datetime | time) -> str:
    """A time with its present offset, if it has one."""
    offset = value.utcoffset()
    if offset and abs(offset) < timedelta(seconds=1):
        raise EncodeError("a time zone with an offset of less than a second is not supported")
    return value.isoformat()


def fixed_isoformat(value: datetime | time) -> str:
    """Like `isoformat`, but refuses a time zone whose rules would be lost."""
    zone = value.tzinfo
    if zone is not None and type(zone) is not timezone and zone.utcoffset(None) is None:
        raise EncodeError(
            f"the time zone must be a ZoneInfo or have a fixed offset, but is a {type(zone).__name__}"
        )
    return isoformat(value)


def is_local(value: datetime) -> bool:
    """Whether a datetime has more than its ISO 8601 text shows, so that it needs `LOCAL_DATETIME`."""
    zone = value.tzinfo
    return value.fold == 1 or (
        zone is not None and zone is not UTC and (type(zone) is ZoneInfo or bool(_own_name(zone)))
    )


def _own_name(zone: tzinfo | None) -> list[bytes]:
    """The name of a fixed offset, such as the "CET" that `astimezone()` gives it. Empty if the offset implies it."""
    if type(zone) is not timezone or (name := zone.tzname(None)) == str(timezone(zone.utcoffset(None))):
        return []
    return [name.encode(errors="replace")]


def without_zone_name(value: Any) -> Any:
    """An equal value, for digests."""
    is_named = type(value) in (datetime, time) and _own_name(value.tzinfo)
    return value.replace(tzinfo=timezone(value.utcoffset())) if is_named else value


def _local_fields(value: datetime | time) -> list[Any]:
    if type(value.tzinfo) is ZoneInfo:
        return [value.replace(tzinfo=None).isoformat(), value.fold, *_zone_fields(value.tzinfo)]
    return [fixed_isoformat(value), value.fold, "", *_own_name(value.tzinfo)]


def _local(kind: type[datetime | time]) -> Callable[[str, int, str], object]:
    def create(text: str, fold: int, key: str, name: object = None) -> object:
        value = kind.fromisoformat(_short(text))
        if type(name) is bytes and (offset := value.utcoffset()) is not None:
            value = value.replace(tzinfo=timezone(offset, name.decode()))
        return value.replace(fold=fold, tzinfo=load_time_zone(key) if key else value.tzinfo)

    return create


def datetime_from_text(body: Any) -> datetime:
    return datetime.fromisoformat(_short(body))


def _short(text: Any) -> str:
    if type(text) is not str or len(text) > _TIME_LENGTH_LIMIT:
        raise DecodeError("expected a time in the form of ISO 8601")
    return text


def _layout(code: Code, kind: type, **fields: type) -> Layout:
    """The layout of a class that is created from these attributes."""
    names = tuple(fields)
    return Layout(code, lambda value: [getattr(value, name) for name in names], tuple(fields.values()), kind)


def _address(kind: type[Pid | Alias]) -> Callable[[str, int, int], object]:
    def create(node: str, creation: int, number: int) -> object:
        if not 0 <= creation | number < NUMBER_LIMIT:  # a signal to it would close the link with its node
            raise DecodeError(f"the numbers of a {kind.__name__} must be from 0 to 2^63 - 1")
        return kind(node, creation, number)

    return create


LAYOUTS: dict[type, Layout] = {
    Pid: Layout(Code.PID, lambda pid: [pid.node, pid.creation, pid.serial], (str, int, int), _address(Pid)),
    Alias: Layout(
        Code.ALIAS, lambda alias: [alias.node, alias.creation, alias.id], (str, int, int), _address(Alias)
    ),
    MonitorRef: _layout(Code.MONITOR_REF, MonitorRef, node=str, creation=int, id=int),
    RemoteName: _layout(Code.REMOTE_NAME, RemoteName, node=str, name=str),
    Down: _layout(Code.DOWN, Down, ref=MonitorRef, pid=Pid, reason=object),
    ExitSignal: _layout(Code.EXIT_SIGNAL, ExitSignal, pid=Pid, reason=object),
    HandlerGone: _layout(Code.HANDLER_GONE, HandlerGone, manager=Pid, handler=str, reason=object),
    NodeUp: _layout(Code.NODE_UP, NodeUp, node=str, creation=int),
    NodeLost: _layout(Code.NODE_LOST, NodeLost, node=str, creation=int, reason=str),
    RemoteError: Layout(Code.ERROR, lambda error: [*exception_parts(error)], (str, str, str), RemoteError),
    UUID: Layout(Code.UUID, lambda value: [value.bytes], (bytes,), lambda data: UUID(bytes=data)),
    Decimal: Layout(Code.DECIMAL, _decimal_fields, (str,), _decimal),
    date: _layout(Code.DATE, date, year=int, month=int, day=int),
    time: Layout(Code.TIME, _local_fields, (str, int, str), _local(time), optional=1),
    timedelta: _layout(Code.TIMEDELTA, timedelta, days=int, seconds=int, microseconds=int),
    ZoneInfo: Layout(Code.ZONE, _zone_fields, (str,), load_time_zone),
    datetime: Layout(Code.LOCAL_DATETIME, _local_fields, (str, int, str), _local(datetime), optional=1),
}

FIELD_COUNTS: dict[int, int] = {
    **{layout.code: len(layout.kinds) for layout in LAYOUTS.values()},
    Code.MESSAGE: 3,
    Code.ENUM: 2,
    Code.EXCEPTION: 6,
    Code.REGISTERED: 2,
    Code.CONVERTED: 2,
    Code.ENTITY_REF: 2,
}
"""How many fields of a body this version reads."""

KEPT_CODES = frozenset((int(Code.PID), int(Code.ENUM)))
"""Values of these types recur and never change, so a codec remembers up to `KEPT_VALUES` of them with their bytes."""
KEPT_VALUES = 4096

OWN_TYPES = frozenset(
    (type(None), bool, int, float, str, bytes, bytearray, memoryview, list, dict, tuple, set, frozenset)
).union(LAYOUTS)
"""The types that need no export."""
