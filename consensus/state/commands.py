"""The commands in the replicated log, as values and as bytes.

A command is a msgpack array `[kind, ...]`. Limits are checked when a command is proposed (by `encode`, or by `admit`
for bytes from another node), never when it is applied. So a limit may change between versions without changing what old
entries mean. `decode`, however, must accept and reject the same bytes in every version that shares a log. A new kind,
or a new field of an old kind, may be proposed only once every voter knows it.

A transaction has one form from its caller to the state machine: the tuples that msgpack writes and reads (`Txn`). Every
node decodes every entry, so a compare or an operation costs no object and no call of its own.

For anything but a well-formed command, `decode` raises `ValueError`. Apart from `MemoryError`, it raises nothing else.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final, NamedTuple

from quorate.consensus.store import (
    KEY_LIMIT_BYTES,
    NO_SESSION,
    OPS_LIMIT,
    VALUE_LIMIT_BYTES,
    Compare,
    Delete,
    Get,
    Op,
    Put,
    SessionInfo,
)
from quorate.core import DecodeError, EncodeError, TooLarge, pack, record, unpack

COMMAND_LIMIT_BYTES = 3 * 1024 * 1024  # of one command; with what Raft adds, below the limit of a frame
NAME_LIMIT_BYTES = 512  # a holder's node name
TOKEN_LIMIT_BYTES = 64  # a nonce or the id of a data directory
TTL_LIMIT_S = 24 * 3600.0
_INTEGER_START: Final = -(2**63)
_INTEGER_END: Final = 2**63

_OPEN, _CLOSE, _EXPIRE, _REQUEST, _PROLONG, _RESUME = range(1, 7)
PUT, DELETE, GET = range(3)  # the kinds of operations
CREATE, MOD, VERSION, VALUE, SESSION = range(5)  # the targets of compares
EQUAL, UNEQUAL, LESS, GREATER = range(4)  # their relations
_TARGETS = {"create": CREATE, "mod": MOD, "version": VERSION, "value": VALUE, "session": SESSION}
_RELATIONS = {"==": EQUAL, "!=": UNEQUAL, "<": LESS, ">": GREATER}
_key_of = itemgetter(1)

Compares = tuple[tuple[bytes, int, int, Any], ...]
"""Each is `(key, target, relation, value)`. The value is bytes for the target `VALUE`, and otherwise an integer."""

Branch = tuple[tuple[Any, ...], ...]
"""Operations, in order: `(PUT, key, value, session)`, `(DELETE, key)` or `(GET, key)`. Later ones see earlier ones."""

Txn = tuple[Compares, Branch, Branch]
"""Do the first branch if every compare holds, else the second. Only `pack_txn` and `decode` make one."""


class RequestLimits(NamedTuple):
    """How much replicas remember of one session before they refuse more requests of it.

    `requests` that were applied but not acknowledged, and `size_bytes` of their results together.
    """

    requests: int
    size_bytes: int


REQUEST_LIMITS: Final = RequestLimits(4096, 16 * 1024 * 1024)
"""The limits of an entry, or a snapshot, that names none. They must never change: open sessions with others instead."""


@dataclass(frozen=True, slots=True)
class OpenSession:
    """Open a session for `holder`. `nonce` makes a resent command harmless: a nonce has at most one living session.

    `creation` counts the starts of the node. If there is a `dir_id`, the open also closes the sessions with the same one
    and a lower creation. Only old logs use that, because a data directory can be copied: see `SessionRecord`. Stores
    put the session's terms there (`terms.py`).

    `limits` are part of the log, so that replicas of versions with other defaults refuse the same requests.
    """

    nonce: bytes
    holder: str
    creation: int
    dir_id: bytes
    ttl_s: float
    limits: RequestLimits = REQUEST_LIMITS


@dataclass(frozen=True, slots=True)
class CloseSession:
    """End one session: its holder has stopped acting under it, or is known to be dead."""

    session: int


@dataclass(frozen=True, slots=True)
class ProlongSession:
    """Give a living session a longer lifetime. Has no effect on one that has ended."""

    session: int
    ttl_s: float


@dataclass(frozen=True, slots=True)
class ResumeSession:
    """Raise the number of a living session's last resumption. Only a SQL log has this (`engines/sql/beats.py`)."""

    session: int
    number: int


@dataclass(frozen=True, slots=True)
class ExpireSessions:
    """End sessions that have expired by the leader's clock, unless they have resumed since.

    `resumptions` has the number that was seen for each. It is empty if all are 0.
    """

    sessions: tuple[int, ...]
    resumptions: tuple[int, ...] = ()

    @classmethod
    def of(cls, seen: Sequence[SessionInfo]) -> "ExpireSessions":
        numbers = tuple([one.resumption for one in seen])
        return cls(tuple([one.id for one in seen]), numbers if any(numbers) else ())


@record(frozen=True, slots=True)
class Request:
    """A transaction of one client. It is applied once, however often it arrives.

    `sequence` counts the requests of `session` from 1. The client has received the results of all sequences below
    `acked_below` and will never ask for them again, so `acked_below <= sequence`.
    """

    session: int
    sequence: int
    acked_below: int
    txn: Txn


Command = OpenSession | CloseSession | ProlongSession | ResumeSession | ExpireSessions | Request


def encode(command: Command) -> bytes:
    """Encode `command` for a proposal.

    Raises `TooLarge`, and `EncodeError` for an invalid value.
    """
    packed: bytes
    match command:
        case Request():
            session, sequence, acked_below = command.session, command.sequence, command.acked_below
            if not (0 <= session < _INTEGER_END and 0 <= acked_below <= sequence < _INTEGER_END):
                _integer(session, "session")
                _integer(sequence, "sequence")
                raise EncodeError("acked_below must be from 0 to the sequence", "acked_below")
            packed = pack((_REQUEST, session, sequence, acked_below, *command.txn))
        case OpenSession():
            packed = _pack_open(command)
        case CloseSession(session):
            packed = pack((_CLOSE, _integer(session, "session")))
        case ProlongSession(session, ttl_s):
            packed = pack((_PROLONG, _integer(session, "session"), _ttl(ttl_s)))
        case ResumeSession(session, number):
            packed = pack((_RESUME, _integer(session, "session"), _integer(number, "number")))
        case ExpireSessions(sessions, resumptions):
            numbers = [_integer(number, "resumptions") for number in resumptions]
            packed = pack((_EXPIRE, [_integer(session, "sessions") for session in sessions], *numbers))
        case _:
            raise EncodeError(f"{type(command).__name__} is not a command")
    if len(packed) > COMMAND_LIMIT_BYTES:
        raise _too_large("the request", len(packed), COMMAND_LIMIT_BYTES)
    return packed


def admit(data: bytes) -> Command:
    """Decode a command that another node sent to be proposed here, and check its limits.

    Raises `ValueError` for bytes that are not a command, and `TooLarge`.
    """
    command = decode(data)
    if isinstance(command, Request):
        _require_limits(data, command.txn)
        return command
    try:
        encode(command)
    except EncodeError as error:  # valid in the log, but no client of this version sends it
        raise ValueError(str(error)) from error
    return command


def pack_txn(if_: Sequence[Compare], then: Sequence[Op], else_: Sequence[Op] = ()) -> Txn:
    """A transaction as the log has it. Raises `TooLarge`, and `EncodeError` for an invalid part."""
    txn = _pack_compares(if_), _pack_branch(then, "then"), _pack_branch(else_, "else_") if else_ else ()
    if max(map(len, txn)) > OPS_LIMIT:
        raise _too_many(txn)
    return txn


def require_once(txn: Txn) -> None:
    """Raise `EncodeError` if a branch writes a key twice. The state machine could do that, but etcd could not."""
    for branch in txn[1:]:
        if len(branch) > 1 and len(set(map(_key_of, branch))) < len(branch):
            written = [op[1] for op in branch if op[0] != GET]
            if len(set(written)) < len(written):
                twice = next(key for key in written if written.count(key) > 1)
                raise EncodeError(
                    f"a transaction can write a key only once, and this one writes {twice!r:.100} twice"
                )


def _require_limits(data: bytes, txn: Txn) -> None:
    """Check what `pack_txn` and `encode` do, for a request that was decoded. Raises `TooLarge`."""
    if max(map(len, txn)) > OPS_LIMIT:
        raise _too_many(txn)
    if len(data) <= KEY_LIMIT_BYTES:  # then none of its parts is too large
        return
    if_, then, else_ = txn
    ops = then + else_
    keys = [*map(itemgetter(0), if_), *map(_key_of, ops)]
    _require_size("a key", max(map(len, keys), default=0), KEY_LIMIT_BYTES)
    if len(data) > VALUE_LIMIT_BYTES:
        _require_size("the request", len(data), COMMAND_LIMIT_BYTES)
        values = [one[3] for one in if_ if one[1] == VALUE] + [op[2] for op in ops if op[0] == PUT]
        _require_size("a value", max(map(len, values), default=0), VALUE_LIMIT_BYTES)


def decode(data: bytes) -> Command:
    """Decode a command. Raises `ValueError` for anything else."""
    try:
        # No limit on members: all replicas have to decode what is in the log, in every release.
        raw = unpack(data, use_list=False, members_limit=len(data))
    except DecodeError as error:
        if isinstance(error.__cause__, MemoryError):
            raise error.__cause__ from None  # a problem of this replica; it must not look like a rejected command
        raise ValueError(str(error)) from error
    if type(raw) is not tuple or not raw or type(raw[0]) is not int:
        raise ValueError("a command must be an array that begins with its kind")
    kind = raw[0]
    if kind == _REQUEST:
        return _unpack_request(raw)
    if kind == _OPEN:
        return _unpack_open(raw)
    if kind == _CLOSE:
        _, session = raw
        return CloseSession(_checked_integer(session))
    if kind == _PROLONG:
        _, session, ttl_s = raw
        return ProlongSession(_checked_integer(session), _checked_ttl(ttl_s))
    if kind == _RESUME:
        _, session, number = raw
        return ResumeSession(_checked_integer(session), _checked_integer(number))
    if kind == _EXPIRE:
        _, sessions, *numbers = raw
        if type(sessions) is not tuple or len(numbers) not in (0, len(sessions)):
            raise ValueError("sessions must be an array, with a number for each or for none")
        return ExpireSessions(tuple(map(_checked_integer, sessions)), tuple(map(_checked_integer, numbers)))
    raise ValueError(f"unknown kind of command {kind}")


# Encoding. The names for errors are built only when something is wrong, because they cost more than the checks.


def _pack_compares(compares: Sequence[Compare]) -> Compares:
    packed: list[tuple[bytes, int, int, Any]] = []
    for compare in compares:
        try:
            key, value = compare.key, compare.value
            target, relation = _TARGETS[compare.target], _RELATIONS[compare.op]
        except KeyError, TypeError, AttributeError:
            raise EncodeError(f"{compare!r} is not a valid compare", f"if_[{len(packed)}]") from None
        if target == SESSION:
            key, relation = b"", EQUAL
            if type(value) is not int or not 0 <= value < _INTEGER_END:
                _integer(value, f"if_[{len(packed)}].value")
        elif target == VALUE:
            if type(value) is not bytes or len(value) > VALUE_LIMIT_BYTES:
                _bytes(value, f"if_[{len(packed)}].value", VALUE_LIMIT_BYTES)
        elif type(value) is not int or not _INTEGER_START <= value < _INTEGER_END:
            raise EncodeError(
                f"{compare.target} must be compared with a 64-bit integer", f"if_[{len(packed)}].value"
            )
        if type(key) is not bytes or len(key) > KEY_LIMIT_BYTES:
            _bytes(key, f"if_[{len(packed)}].key", KEY_LIMIT_BYTES)
        packed.append((key, target, relation, value))
    return tuple(packed)


def _pack_branch(ops: Sequence[Op], name: str) -> Branch:
    packed: list[tuple[Any, ...]] = []
    for op in ops:
        fields: tuple[Any, ...]
        if type(op) is Put:
            value, session = op.value, op.session
            if type(value) is not bytes or len(value) > VALUE_LIMIT_BYTES:
                _bytes(value, f"{name}[{len(packed)}].value", VALUE_LIMIT_BYTES)
            if type(session) is not int or not 0 <= session < _INTEGER_END:
                _integer(session, f"{name}[{len(packed)}].session")
            fields = PUT, op.key, value, session
        elif type(op) is Get:
            fields = GET, op.key
        elif type(op) is Delete:
            fields = DELETE, op.key
        else:
            raise EncodeError(f"{op!r} is not a valid operation", f"{name}[{len(packed)}]")
        key = op.key
        if type(key) is not bytes or len(key) > KEY_LIMIT_BYTES:
            _bytes(key, f"{name}[{len(packed)}].key", KEY_LIMIT_BYTES)
        packed.append(fields)
    return tuple(packed)


def _pack_open(command: OpenSession) -> bytes:
    _bytes(command.nonce, "nonce", TOKEN_LIMIT_BYTES)
    _bytes(command.dir_id, "dir_id", TOKEN_LIMIT_BYTES)
    _integer(command.creation, "creation")
    try:
        size_bytes = len(command.holder.encode())
    except AttributeError, UnicodeEncodeError:
        raise EncodeError("a holder must be a string that can be encoded in UTF-8", "holder") from None
    if size_bytes > NAME_LIMIT_BYTES:
        raise EncodeError(f"a holder's name can have at most {NAME_LIMIT_BYTES} bytes", "holder")
    if any(limit > most for limit, most in zip(command.limits, REQUEST_LIMITS, strict=True)):
        raise EncodeError(
            f"replicas remember at most {REQUEST_LIMITS.requests} requests and {REQUEST_LIMITS.size_bytes} bytes "
            f"of a session, not {command.limits.requests} and {command.limits.size_bytes}",
            "limits",
        )
    return pack(
        (
            _OPEN,
            command.nonce,
            command.holder,
            command.creation,
            command.dir_id,
            _ttl(command.ttl_s),
            *pack_limits(command.limits),
        )
    )


def _ttl(value: object) -> float:
    if type(value) not in (int, float) or not 0.0 < value <= TTL_LIMIT_S:  # type: ignore[operator]  # a number
        raise EncodeError(f"a session's ttl must be above 0 and at most {TTL_LIMIT_S:g} s", "ttl_s")
    return float(value)  # type: ignore[arg-type]  # a number


def _integer(value: object, path: str) -> int:
    if type(value) is not int or not 0 <= value < _INTEGER_END:
        raise EncodeError(f"{path} must be an integer from 0 to 2**63 - 1, not {value!r}", path)
    return value


def _bytes(value: object, path: str, limit_bytes: int) -> None:
    if type(value) is not bytes:
        raise EncodeError(f"{path} must be bytes, not {type(value).__name__}", path)
    _require_size(path, len(value), limit_bytes)


def _require_size(what: str, size_bytes: int, limit_bytes: int) -> None:
    if size_bytes > limit_bytes:
        raise _too_large(what, size_bytes, limit_bytes)


def _too_large(what: str, size_bytes: int, limit_bytes: int) -> TooLarge:
    return TooLarge(
        f"{what} has {size_bytes} bytes, the limit is {limit_bytes}",
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )


def _too_many(txn: Txn) -> TooLarge:
    count, name = max(zip(map(len, txn), ("if_", "then", "else_"), strict=True))
    return TooLarge(f"{name} has {count} parts, the limit is {OPS_LIMIT}. Split the transaction")


# Decoding


def _unpack_request(raw: tuple[Any, ...]) -> Request:
    _, session, sequence, acked_below, if_, then, else_ = raw
    if type(session) is not int or type(sequence) is not int or type(acked_below) is not int:
        raise ValueError("session, sequence and acked_below must be integers")
    if not (0 <= session < _INTEGER_END and 0 <= acked_below <= sequence < _INTEGER_END):
        raise ValueError("session, sequence or acked_below out of range")
    if type(if_) is not tuple or type(then) is not tuple or type(else_) is not tuple:
        raise ValueError("the parts of a transaction must be arrays")
    _check_compares(if_)
    _check_operations(then + else_)
    return Request(session, sequence, acked_below, (if_, then, else_))


def _check_compares(compares: tuple[Any, ...]) -> None:
    for compare in compares:
        if type(compare) is not tuple:
            raise ValueError("a compare must be an array")
        key, target, relation, value = compare
        if type(key) is not bytes or type(target) is not int or type(relation) is not int:
            raise ValueError("a compare must be [key, target, relation, value]")
        if not (CREATE <= target <= SESSION and EQUAL <= relation <= GREATER):
            raise ValueError("unknown target or relation of a compare")
        if target == VALUE:
            if type(value) is not bytes:
                raise ValueError("a value must be compared with bytes")
        elif type(value) is not int or value >= _INTEGER_END:  # msgpack has none below `_INTEGER_START`
            raise ValueError("a revision, version or session must be compared with a 64-bit integer")
        elif target == SESSION and (key or relation or value < 0):
            raise ValueError("a compare of a session must have its id, and neither key nor relation")


def _check_operations(ops: tuple[Any, ...]) -> None:
    for op in ops:
        if type(op) is not tuple or not op or type(op[0]) is not int:
            raise ValueError("an operation must be an array that begins with its kind")
        if op[0] == PUT:
            _, key, value, session = op
            if type(key) is not bytes or type(value) is not bytes or type(session) is not int:
                raise ValueError("a put must be [kind, key, value, session]")
            if not NO_SESSION <= session < _INTEGER_END:
                raise ValueError("session out of range")
        else:
            kind, key = op
            if not DELETE <= kind <= GET:
                raise ValueError(f"unknown kind of operation {kind}")
            if type(key) is not bytes:
                raise ValueError("a key must be bytes")


def _unpack_open(raw: tuple[Any, ...]) -> OpenSession:
    _, nonce, holder, creation, dir_id, ttl_s, *limits = raw
    if type(nonce) is not bytes or type(holder) is not str or type(dir_id) is not bytes:
        raise ValueError("nonce and dir_id must be bytes, holder a string")
    return OpenSession(
        nonce, holder, _checked_integer(creation), dir_id, _checked_ttl(ttl_s), unpack_limits(limits)
    )


def _checked_ttl(value: object) -> float:
    if type(value) is not float or not 0.0 < value < math.inf:
        raise ValueError("ttl_s must be a finite float above 0")
    return value


def pack_limits(limits: RequestLimits) -> tuple[int, ...]:
    """The last fields of a record. There are none for `REQUEST_LIMITS`."""
    if limits == REQUEST_LIMITS:
        return ()
    return _integer(limits.requests, "limits.requests"), _integer(limits.size_bytes, "limits.size_bytes")


def unpack_limits(fields: Sequence[object]) -> RequestLimits:
    """Decode the last fields of a record. Raises `ValueError`."""
    if not fields:
        return REQUEST_LIMITS
    requests, size_bytes = fields
    return RequestLimits(_checked_integer(requests), _checked_integer(size_bytes))


def _checked_integer(value: object) -> int:
    if type(value) is not int or not 0 <= value < _INTEGER_END:
        raise ValueError("expected an integer from 0 to 2**63 - 1")
    return value
