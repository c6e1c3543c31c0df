"""The signals between processes of different nodes, and their encoding. Pure.

A frame is a msgpack array of the signal's number and its fields. User values (`body`, `args`, `reason`) are bytes inside
it, encoded by a `Codec`. So a value of an unknown type costs one message and not the link. The sending node is the peer
of the link, so a frame contains only the serial of the sending process. The receiver is addressed with the creation of
its node, so no signal reaches a process of an earlier or later start of that node.

`decode` accepts only frames that have exactly the fields of one signal. It raises only `DecodeError`.
"""

import dataclasses
from typing import Any, ClassVar

from quorate.core.errors import DecodeError
from quorate.core.values.packing import pack, unpack
from quorate.core.values.pid import Pid
from quorate.core.values.record import record

CHAIN_LIMIT = 1000  # callers that wait for one another
_LIMIT = 2**63


@record(frozen=True, slots=True)
class Signal:
    """One signal. Serials, creations and ids are integers from 0."""

    op: ClassVar[int] = 0


@record(frozen=True, slots=True)
class Send(Signal):
    """A message to a pid."""

    op: ClassVar[int] = 1
    to: int
    creation: int
    body: bytes


@record(frozen=True, slots=True)
class SendName(Signal):
    """A message to a local name of the receiving node."""

    op: ClassVar[int] = 2
    name: str
    body: bytes


@record(frozen=True, slots=True)
class SendAlias(Signal):
    """A message to an alias of a process."""

    op: ClassVar[int] = 3
    alias: int
    creation: int
    body: bytes


@record(frozen=True, slots=True)
class Call(Signal):
    """A call of a method of the process `to`, or of the one named `name` if `to` is 0.

    The reply goes to `reply_id` on `reply_node` ("": the sender of this frame). For a cast, which has no reply,
    `reply_id` is 0. `chain` holds the pid of each process that waits for this call.
    """

    op: ClassVar[int] = 4
    to: int
    creation: int
    name: str
    method: str
    args: bytes
    reply_id: int
    reply_node: str
    reply_creation: int
    chain: tuple[Pid, ...]


@record(frozen=True, slots=True)
class CallReply(Signal):
    """The reply to a call or a start. `kind` says how to decode `body` (see `call_results.py`)."""

    op: ClassVar[int] = 5
    reply_id: int
    creation: int
    kind: int
    body: bytes


@record(frozen=True, slots=True)
class Forwarded(Signal):
    """The call with this `reply_id` was forwarded to `node`. From now on, it fails if that node is lost."""

    op: ClassVar[int] = 6
    reply_id: int
    creation: int
    node: str


@record(frozen=True, slots=True)
class ExitTo(Signal):
    """An exit signal. `linked` is 1 if it was sent because of a link, and 0 if it was sent explicitly."""

    op: ClassVar[int] = 7
    source: int
    to: int
    creation: int
    linked: int
    reason: bytes


@record(frozen=True, slots=True)
class Link(Signal):
    """`source` has linked itself to `to`."""

    op: ClassVar[int] = 8
    source: int
    to: int
    creation: int


@record(frozen=True, slots=True)
class Unlink(Signal):
    """`source` has unlinked itself from `to`. The receiver acknowledges it with `id`."""

    op: ClassVar[int] = 9
    source: int
    to: int
    creation: int
    id: int


@record(frozen=True, slots=True)
class Unlinked(Signal):
    """The acknowledgement of an `Unlink` of `to`."""

    op: ClassVar[int] = 10
    source: int
    to: int
    creation: int
    id: int


@record(frozen=True, slots=True)
class Monitor(Signal):
    """A process of the sender monitors `to`. The sender has chosen `id`."""

    op: ClassVar[int] = 11
    id: int
    to: int
    creation: int


@record(frozen=True, slots=True)
class Demonitor(Signal):
    """The sender removes its monitor `id`."""

    op: ClassVar[int] = 12
    id: int


@record(frozen=True, slots=True)
class Gone(Signal):
    """The process that the receiver monitors with `id` has exited, or does not exist."""

    op: ClassVar[int] = 13
    id: int
    reason: bytes


@record(frozen=True, slots=True)
class Start(Signal):
    """Start the server class or process function that the receiver exports as `name`. The reply is its pid."""

    op: ClassVar[int] = 14
    name: str
    args: bytes
    reply_id: int
    reply_creation: int


_SIGNALS: tuple[type[Signal], ...] = (
    Send,
    SendName,
    SendAlias,
    Call,
    CallReply,
    Forwarded,
    ExitTo,
    Link,
    Unlink,
    Unlinked,
    Monitor,
    Demonitor,
    Gone,
    Start,
)
_SHAPES: dict[int, tuple[type[Signal], tuple[Any, ...]]] = {
    kind.op: (kind, tuple(field.type for field in dataclasses.fields(kind))) for kind in _SIGNALS
}

_NAMES = {kind.op: tuple(field.name for field in dataclasses.fields(kind)) for kind in _SIGNALS}


def encode(signal: Signal) -> bytes:
    """Return the frame of a signal."""
    fields: list[Any] = [getattr(signal, name) for name in _NAMES[signal.op]]
    if isinstance(signal, Call):
        fields[-1] = [[pid.node, pid.creation, pid.serial] for pid in signal.chain]
    return pack([signal.op, *fields])


def decode(data: bytes | memoryview) -> Signal:
    """Return the signal in a frame. Raises `DecodeError`."""
    fields = unpack(data)
    if type(fields) is not list or not fields or type(fields[0]) is not int:
        raise DecodeError("invalid signal: expected an array that begins with a number")
    op = fields.pop(0)
    known = _SHAPES.get(op)
    if known is None:
        raise DecodeError(f"unknown signal {op}")
    kind, shape = known
    if len(fields) != len(shape):
        raise DecodeError(f"{kind.__name__} has {len(shape)} fields, not {len(fields)}")
    for index, expected in enumerate(shape):
        value = fields[index]
        if expected is int:
            if type(value) is not int or not 0 <= value < _LIMIT:
                raise DecodeError(f"field {index} of {kind.__name__} is not an integer from 0 to 2^63 - 1")
        elif expected is bytes or expected is str:
            if type(value) is not expected:
                raise DecodeError(f"field {index} of {kind.__name__} is not {expected.__name__}")
        else:
            fields[index] = _chain(value)
    return kind(*fields)


def _chain(value: object) -> tuple[Pid, ...]:
    if type(value) is not list or len(value) > CHAIN_LIMIT:
        raise DecodeError(f"invalid chain of calls: expected a list of at most {CHAIN_LIMIT} pids")
    return tuple(_pid(part) for part in value)


def _pid(value: object) -> Pid:
    match value:
        case [str(node), int(creation), int(serial)]:
            return Pid(node, creation, serial)
    raise DecodeError("invalid pid: expected [node, creation, serial]")
